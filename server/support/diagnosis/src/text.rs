//! Figures and names as text for people.

use gotext::shell_word;

/// A time with one unit: `12 ms`, `3.2 s`, `5 minutes`, `12 days`.
pub fn time(seconds: f64) -> String {
    let whole = |unit: f64, name: &str| {
        let number = (seconds / unit).round();
        format!("{number} {name}{}", if number == 1.0 { "" } else { "s" })
    };
    match seconds {
        ..0.0095 => format!("{:.1} ms", seconds * 1e3),
        ..0.9995 => format!("{:.0} ms", seconds * 1e3),
        ..9.95 if (seconds * 10.0).round() % 10.0 != 0.0 => format!("{seconds:.1} s"),
        ..90.0 => format!("{seconds:.0} s"),
        ..5400.0 => whole(60.0, "minute"),
        ..172_800.0 => whole(3600.0, "hour"),
        _ => whole(86_400.0, "day"),
    }
}

/// A size in units of 1000, as etcd's tools print it: `2.1 GB`. A negative size is 0.
pub fn size(bytes: i64) -> String {
    gotext::size(bytes.max(0).unsigned_abs())
}

/// A list in a sentence: `a`, `a and b`, `a, b and c`.
pub fn list(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// A number with its word in singular or plural: `1 entry`, `3 entries`.
pub fn count(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// The text with escapes such as `\x1b` for all characters that a terminal would not show as they are.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| escaped(c).unwrap_or_else(|| c.to_string())).collect()
}

/// A key or a prefix as one line of printable text.
pub fn key(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), printable)
}

/// The command that adds a member. A name that needs quotes, or looks like a flag, comes last, after `--`.
pub fn member_add(name: &str, peer_urls: &[String], is_learner: bool) -> String {
    let learner = if is_learner { " --learner" } else { "" };
    let flags = format!("--peer-urls={}{learner}", shell_word(peer_urls.join(",")));
    match shell_word(name) {
        word if word == name && !name.starts_with('-') => format!("etcdctl member add {word} {flags}"),
        word => format!("etcdctl member add {flags} -- {word}"),
    }
}

/// A command of `etcdctl` for only this endpoint. It sets the variable, because the flag is an error if the user has
/// exported the variable.
pub fn at_endpoint(endpoint: &str, arguments: &str) -> String {
    format!("ETCDCTL_ENDPOINTS={} etcdctl {arguments}", shell_word(endpoint))
}

/// The escape of a character that is not printable.
fn escaped(c: char) -> Option<String> {
    if (' '..='~').contains(&c) {
        return None;
    }
    let quoted = gotext::quote(c.encode_utf8(&mut [0; 4]).as_bytes());
    quoted.contains('\\').then(|| quoted.trim_matches('"').to_owned())
}
