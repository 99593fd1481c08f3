//! `/debug/vars`: a few variables of the process, in the format of Go's `expvar`.

use observe::metrics::METRICS;
use serde_json::{Value, json};

/// The variables as JSON, with one line for each.
pub fn render(raft_status: &Value) -> String {
    METRICS.process.refresh();
    let resident = METRICS.process.resident_bytes.get();
    let variables = [
        ("cmdline", json!(without_secrets(std::env::args()))),
        ("file_descriptor_limit", json!(METRICS.process.fds_limit.get())),
        (
            "memstats",
            json!({ "Sys": METRICS.process.virtual_bytes.get(), "Alloc": resident, "HeapAlloc": resident }),
        ),
        ("raft.status", raft_status.clone()),
    ];
    let lines = variables.map(|(name, value)| format!("\"{name}\": {value}"));
    format!("{{\n{}\n}}\n", lines.join(",\n"))
}

/// The flags whose values contain a password, names of keys, or the place of a backup.
const SECRET_FLAGS: [&str; 5] =
    ["discovery-password", "discovery-user", "prefix-quotas", "archive", "initial-restore"];

/// Hides their values: everybody who reaches the port can read the arguments.
pub(super) fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let is_secret = |flag: &str| SECRET_FLAGS.contains(&flag.trim_start_matches('-'));
    let mut is_value = false;
    let shown = arguments.map(|argument| {
        if std::mem::take(&mut is_value) {
            return "…".to_owned();
        }
        match argument.split_once('=') {
            Some((flag, _)) if is_secret(flag) => return format!("{flag}=…"),
            Some(_) => {}
            None => is_value = is_secret(&argument),
        }
        argument
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden() {
        let shown = |line: &str| without_secrets(line.split(' ').map(str::to_owned)).join(" ");
        assert_eq!(
            shown("etcd --name=a --discovery-password=p --x"),
            "etcd --name=a --discovery-password=… --x"
        );
        assert_eq!(shown("etcd --discovery-user u:p --name a"), "etcd --discovery-user … --name a");
    }
}
