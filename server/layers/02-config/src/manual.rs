//! Writes the page `docs/reference/flags.md` from the table of flags. A test keeps the page current.

use super::flags::{ALIASES, Alias, FLAGS, Flag, IGNORED, find};
use super::gates::Gate;

/// The flags that etcd lacks. An integration test compares their section of the page with etcd's help.
const OWN: [&str; 27] = [
    "adopt",
    "adopt-reversibly",
    "archive",
    "archive-base-interval",
    "archive-interval",
    "archive-keep",
    "archive-key-file",
    "audit-log",
    "auto-membership",
    "compress-state",
    "compress-writes",
    "data-check-interval",
    "data-check-rate",
    "db-marker",
    "enable-ui",
    "group-commit-interval",
    "initial-restore",
    "leadership",
    "long-write-rate",
    "max-repairs-per-day",
    "memory-budget",
    "prefix-quotas",
    "replication-threads",
    "request-memory",
    "root-password-file",
    "serve-as-learner",
    "survivor",
];

const INTRODUCTION: &str = "\
<!-- Generated from server/layers/02-config/src/flags.rs: UPDATE_GOLDEN=1 cargo test -p config -p observe golden -->
# Flags

Each flag is also an environment variable: `--data-dir` is `ETCD_DATA_DIR`. With `--config-file`, the member reads a YAML
file with etcd's keys instead, and ignores flags and variables. [The proxies](proxies.md) have flags of their own.

Write each duration of Quorate's own flags with a unit, such as `5ms`, `10s` or `24h`. Write small sizes with a unit too, such as `512MiB`. The member
refuses a small number without one.
";

fn table<'a>(title: &str, flags: impl Iterator<Item = &'a Flag>) -> String {
    let row = |flag: &Flag| {
        let help = flag.help().collect::<Vec<_>>().join(" ");
        let help = help.replace('|', "\\|").replace('<', "\\<").replace('*', "\\*");
        let default = if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
        format!("| `--{}` | {default} | {help} |\n", flag.name())
    };
    format!(
        "\n## {title}\n\n| flag | default | meaning |\n|---|---|---|\n{}",
        flags.map(row).collect::<String>()
    )
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    page += &table("Quorate's own flags", OWN.iter().map(|name| find(name).expect("a flag")));
    let etcds: Vec<&Flag> = FLAGS.iter().filter(|flag| !OWN.contains(&flag.name().as_str())).collect();
    for section in etcds.chunk_by(|a, b| a.section == b.section) {
        page += &table(section[0].section, section.iter().copied());
    }
    page +=
        "\n## Feature gates\n\nSet them with `--feature-gates=NAME=true,…`.\n\n| gate | stage |\n|---|---|\n";
    page.extend(Gate::ALL.iter().map(|gate| format!("| `{}` | {} |\n", gate.name(), gate.stage().as_str())));
    page += "\n## Names from etcd 3.5 and 3.6\n\n| flag | meaning |\n|---|---|\n";
    page.extend(ALIASES.iter().map(|(name, alias)| match alias {
        Alias::Flag(flag) => format!("| `--{name}` | `--{flag}` |\n"),
        Alias::Gate(gate) => format!("| `--{name}` | the gate `{gate}` |\n"),
    }));
    let ignored: Vec<String> = IGNORED.iter().map(|name| format!("`--{name}`")).collect();
    page + &format!("\nThese flags are accepted and ignored: {}.\n", ignored.join(", "))
}

#[test]
fn the_page_of_flags_is_golden() {
    base::golden::assert_equals("docs/reference/flags.md", &page());
}
