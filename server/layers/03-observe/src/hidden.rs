//! Stand-ins for names that a caller may not learn, such as prefixes of keys and the URL of the archive.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// The metrics whose only label is a prefix of keys begin like this.
const WITH_PREFIX: &str = "quorate_prefix_";

/// A stand-in such as `hidden-3f2a9c01d4e7`. Equal names get equal ones until the process ends. A random key keeps a caller
/// from testing a guess.
pub fn name(name: &[u8]) -> String {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    format!("hidden-{:012x}", KEY.hash_one(name) >> 16)
}

/// Metrics in Prometheus' text format, with stand-ins for the prefixes. The series stay, so alerts on them still fire.
pub fn in_metrics(text: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let open =
            line.iter().position(|byte| *byte == b'"').filter(|_| line.starts_with(WITH_PREFIX.as_bytes()));
        let close = open.and_then(|_| line.iter().rposition(|byte| *byte == b'"'));
        match open.zip(close).filter(|(open, close)| open < close) {
            Some((open, close)) => {
                shown.extend([&line[..=open], name(&line[open..close]).as_bytes(), &line[close..]].concat())
            }
            None => shown.extend(line),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_prefix_keeps_its_own_series() {
        let text = "quorate_prefix_keys{Prefix=\"/jane \\\"roe\\\"/\"} 3\nquorate_prefix_keys{Prefix=\"/b/\"} 4\n\
                    quorate_prefix_writes_total{Prefix=\"/b/\"} 5\netcd_server_id{server_id=\"7\"} 1\n";
        let shown = String::from_utf8(in_metrics(text.as_bytes())).unwrap();
        let labels: Vec<&str> = shown.lines().filter_map(|line| line.split('"').nth(1)).collect();
        assert!(
            labels[..3].iter().all(|label| label.starts_with("hidden-")) && !shown.contains("roe"),
            "{shown}"
        );
        assert_eq!((labels[0] == labels[1], labels[1] == labels[2], labels[3]), (false, true, "7"));
        assert!(shown.contains("\"} 3\n"), "{shown}");
    }
}
