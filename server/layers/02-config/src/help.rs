//! The output of `--help` and `--version`.

use std::fmt::Write as _;

use super::flags::FLAGS;

/// The version of etcd with the same interface. kube-apiserver reads it from `Status`.
pub const ETCD_VERSION: &str = "3.7.3";

/// The version of Quorate.
pub const QUORATE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// A short usage text, printed to stderr.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Start a member.

  etcd --version
    Print the version.

  etcd -h | --help
    Print every flag.

  etcd --config-file
    Read the configuration from a file. Flags and environment variables are then ignored.

  etcd gateway
    Run a proxy that passes TCP connections on to the members.

  etcd grpc-proxy
    Run a proxy that serves the gRPC API, and shares watches between its clients.

This program is Quorate, a key-value store with the API of etcd.
";

/// All flags with their defaults, printed to stdout.
pub fn flags() -> String {
    let mut text = String::new();
    let mut section = "";
    for flag in FLAGS {
        if flag.section != section {
            section = flag.section;
            writeln!(text, "\n{section}:").expect("writing to a string");
        }
        match (flag.boolean, flag.default) {
            (true, "false") => writeln!(text, "  --{}", flag.name()),
            (_, default) => writeln!(text, "  --{} '{default}'", flag.name()),
        }
        .expect("writing to a string");
        for line in flag.help() {
            writeln!(text, "    {line}").expect("writing to a string");
        }
    }
    text
}

/// The output of `--version`: etcd's lines, then Quorate's own. Only the program knows its commit, so that a commit compiles
/// nothing else again.
pub fn version(commit: Option<&str>) -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {}\nGo Version: none (Rust)\nGo OS/Arch: {}/{}\nQuorate Version: {QUORATE_VERSION}\n{}",
        commit.unwrap_or("Not provided (use QUORATE_GIT_SHA at build time)"),
        std::env::consts::OS,
        match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        },
        mutants::SAID,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test fails when a flag changes. To accept the change:
    /// `UPDATE_GOLDEN=1 cargo test -p config golden`.
    #[test]
    fn help_is_golden() {
        base::golden::assert_equals("testdata/help.txt", &flags());
    }

    #[test]
    fn the_usage_names_the_product_and_the_proxies() {
        for name in ["Quorate", "etcd gateway", "etcd grpc-proxy"] {
            assert!(USAGE.contains(name), "{name}");
        }
    }

    #[test]
    fn version_begins_like_etcds() {
        let version = version(None);
        let lines: Vec<&str> = version.lines().collect();
        assert!(lines[0].starts_with("etcd Version: 3.7."));
        assert!(lines[1].starts_with("Git SHA: "));
        assert!(lines[4].starts_with("Quorate Version: "));
    }
}
