//! Formats the figures as lines of text.
//!
//! Fits all lines to the given width: sentences are wrapped, and a table loses its least useful columns. The caller limits the number of lines with [`fit`].

use std::time::Duration;

use diagnosis::text::printable;

use super::figures::{Caller, Figures, Hot, Latency, Member, Rates, Usage};
use super::sizes::{Branch, Size};

/// The width if stdout is not a terminal.
pub const WIDTH_OF_TEXT: usize = 140;
/// The maximum number of prefixes in a list.
const PREFIXES_SHOWN: usize = 20;
/// The maximum number of users, and of addresses.
const CALLERS_SHOWN: usize = 5;
/// The number of spaces between columns.
const GAP: usize = 2;

/// A line of text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The text, without control characters.
    pub text: String,
    /// Whether the line is bold.
    pub bold: bool,
}

fn plain(text: impl Into<String>) -> Line {
    Line { text: text.into(), bold: false }
}

fn bold(text: impl Into<String>) -> Line {
    Line { text: text.into(), bold: true }
}

/// All lines, cut to `width`. `interval` is set for a screen that updates itself.
pub fn lines(figures: &Figures, interval: Option<Duration>, width: usize) -> Vec<Line> {
    let mut lines = vec![bold(head(figures, interval)), plain("")];
    lines.extend(members(&figures.members, width));
    for member in &figures.members {
        let errors = member.errors.iter().chain(&member.error);
        let errors = errors.flat_map(|error| wrapped(&format!("{}: {error}", member.endpoint), " ", width));
        lines.extend(errors.map(bold));
    }
    lines.push(plain(""));
    if let Some(rates) = &figures.rates {
        lines.extend(wrapped(&rates_line(rates), ", ", width).into_iter().map(plain));
    }
    lines.extend(counts_line(figures).map(plain));
    if !figures.latencies.is_empty() {
        lines.push(plain(""));
        lines.extend(table(&LATENCY, figures.latencies.iter().map(latency).collect(), width));
    }
    let tree = table(&TREE, figures.sizes.tree.iter().map(branch).collect(), width);
    for block in [callers(figures, width), tree, prefixes(figures, width)] {
        if !block.is_empty() {
            lines.push(plain(""));
            lines.extend(block);
        }
    }
    if !figures.usage.is_empty() {
        lines.push(plain(""));
        lines.extend(table(&USAGE, figures.usage.iter().take(PREFIXES_SHOWN).map(usage).collect(), width));
    }
    if !figures.left_out.is_empty() {
        lines.push(plain(""));
        lines.extend(figures.left_out.iter().flat_map(|reason| wrapped(reason, " ", width)).map(plain));
    }
    for line in &mut lines {
        line.text = cut(&line.text, width);
    }
    lines
}

/// The first lines that fit into `height`. If some do not fit, the last line shows their number.
pub fn fit(mut lines: Vec<Line>, width: usize, height: usize) -> Vec<Line> {
    if lines.len() > height {
        let hidden = lines.len() - height.saturating_sub(1);
        lines.truncate(height.saturating_sub(1));
        lines.push(plain(cut(&format!("… {hidden} more lines"), width)));
        lines.truncate(height);
    }
    lines
}

fn head(figures: &Figures, interval: Option<Duration>) -> String {
    let growth =
        figures.revisions_per_second.map(|rate| format!(" (+{}/s)", decimal(rate))).unwrap_or_default();
    let keys = interval.map(|it| format!("  every {}  q quits", gotext::duration(it))).unwrap_or_default();
    match figures.cluster_id.as_str() {
        "" => format!("etcdctl top  cluster -  revision -{keys}"),
        id => format!("etcdctl top  cluster {id}  revision {}{growth}{keys}", figures.revision),
    }
}

/// The column headers of a table. Columns whose header begins with a minus sign are left-aligned.
type Head = [&'static str];

const MEMBER: [&str; 12] = [
    "-ENDPOINT",
    "-ID",
    "-NAME",
    "-ROLE",
    "-VERSION",
    "DB SIZE",
    "IN USE",
    "QUOTA",
    "TERM",
    "INDEX",
    "APPLIED",
    "LAG",
];

/// The columns that a narrow screen lacks, the least useful one first.
const MEMBER_OPTIONAL: [&str; 7] = ["TERM", "APPLIED", "-VERSION", "DB SIZE", "INDEX", "-ID", "QUOTA"];

/// The table of the members. Columns are left out before an endpoint is shortened.
fn members(members: &[Member], width: usize) -> Vec<Line> {
    let mut head = MEMBER.to_vec();
    let mut rows = members.iter().map(member).collect::<Vec<_>>();
    for optional in MEMBER_OPTIONAL {
        if table(&head, rows.clone(), usize::MAX).iter().all(|line| line.text.chars().count() <= width) {
            break;
        }
        let column = head.iter().position(|name| *name == optional).expect("a column of MEMBER");
        head.remove(column);
        for row in &mut rows {
            row.remove(column);
        }
    }
    table(&head, rows, width)
}

fn member(member: &Member) -> Vec<String> {
    if member.error.is_some() {
        return [member.endpoint.clone()]
            .into_iter()
            .chain((1..MEMBER.len()).map(|_| "-".to_owned()))
            .collect();
    }
    let size = |bytes: i64| bytes_of(bytes.max(0) as f64);
    vec![
        member.endpoint.clone(),
        member.id.clone(),
        member.name.clone(),
        member.role.to_owned(),
        member.version.clone(),
        size(member.db_size),
        size(member.db_size_in_use),
        if member.db_size_quota == 0 { "-".to_owned() } else { size(member.db_size_quota) },
        member.raft_term.to_string(),
        member.raft_index.to_string(),
        member.raft_applied_index.to_string(),
        member.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
    ]
}

fn rates_line(rates: &Rates) -> String {
    let parts = [
        ("puts", rates.puts),
        ("ranges", rates.ranges),
        ("deletes", rates.deletes),
        ("txns", rates.txns),
        ("lease grants", rates.lease_grants),
        ("keep-alives", rates.lease_keepalives),
        ("watch events", rates.watch_events),
        ("failed", rates.failed),
        ("keys changed", rates.keys_changed),
    ];
    let parts: Vec<String> = parts.iter().map(|(name, rate)| format!("{name} {}", decimal(*rate))).collect();
    format!("per second: {}", parts.join(", "))
}

fn counts_line(figures: &Figures) -> Option<String> {
    let (keys, leases) = figures.keys.zip(figures.leases)?;
    let (watchers, streams) = figures.watchers.zip(figures.watch_streams)?;
    let slow = figures.slow_watchers.filter(|slow| *slow > 0).map(|slow| format!(" ({slow} behind)"));
    let slow = slow.unwrap_or_default();
    Some(format!("now: keys {keys}, leases {leases}, watchers {watchers}{slow} on {streams} streams"))
}

const LATENCY: [&str; 4] = ["-LATENCY", "PER SECOND", "P50", "P99"];

fn latency(latency: &Latency) -> Vec<String> {
    let Latency { what, per_second, p50_seconds, p99_seconds } = latency;
    vec![what.clone(), decimal(*per_second), seconds(*p50_seconds), seconds(*p99_seconds)]
}

/// The three lists of prefixes, side by side if the width allows.
fn prefixes(figures: &Figures, width: usize) -> Vec<Line> {
    let changed = figures.changed.iter().take(PREFIXES_SHOWN).map(hot).collect();
    let read = figures.read.iter().take(PREFIXES_SHOWN).map(|read| hot(read)[..2].to_vec()).collect();
    let largest = figures.sizes.largest.iter().take(PREFIXES_SHOWN).map(size).collect();
    let lists: [(&Head, Vec<Vec<String>>); 3] = [
        (&["-CHANGED MOST", "PER SECOND", "BYTES"], changed),
        (&["-READ MOST", "PER SECOND"], read),
        (&["-MOST KEYS", "KEYS", "BYTES"], largest),
    ];
    side_by_side(lists, width)
}

/// The busiest users and addresses.
fn callers(figures: &Figures, width: usize) -> Vec<Line> {
    let rows = |callers: &[Caller]| {
        callers.iter().take(CALLERS_SHOWN).map(|it| vec![it.name.clone(), decimal(it.per_second)]).collect()
    };
    let lists: [(&Head, Vec<Vec<String>>); 2] = [
        (&["-BUSIEST USERS", "CALLS PER SECOND"], rows(&figures.users)),
        (&["-BUSIEST ADDRESSES", "CALLS PER SECOND"], rows(&figures.addresses)),
    ];
    side_by_side(lists, width)
}

/// Tables beside each other if the width allows, or else below each other.
fn side_by_side<const N: usize>(lists: [(&Head, Vec<Vec<String>>); N], width: usize) -> Vec<Line> {
    let lists: Vec<_> = lists.into_iter().filter(|(_, rows)| !rows.is_empty()).collect();
    if lists.is_empty() {
        return Vec::new();
    }
    let column = width.saturating_sub(GAP * (lists.len() - 1)) / lists.len();
    if column < 36 {
        let stacked = lists.into_iter().flat_map(|(head, rows)| table(head, rows, width));
        return stacked.collect();
    }
    let blocks: Vec<Vec<Line>> = lists.into_iter().map(|(head, rows)| table(head, rows, column)).collect();
    let height = blocks.iter().map(Vec::len).max().unwrap_or(0);
    let row = |at: usize| {
        let cells = blocks.iter().map(|block| block.get(at).map_or("", |line| line.text.as_str()));
        let cells: Vec<String> = cells.map(|text| format!("{text:column$}")).collect();
        Line { text: cells.join(&" ".repeat(GAP)), bold: at == 0 }
    };
    (0..height).map(row).collect()
}

fn hot(hot: &Hot) -> Vec<String> {
    let bytes = hot.bytes_per_second.map_or_else(String::new, bytes_of);
    vec![prefix(&hot.prefix), decimal(hot.per_second), bytes]
}

fn size(size: &Size) -> Vec<String> {
    let mark = if size.undivided { "…" } else { "" };
    vec![
        format!("{}{mark}", prefix(&size.prefix)),
        size.keys.to_string(),
        bytes_of(size.bytes_estimate as f64),
    ]
}

const TREE: [&str; 5] = ["-MOST BYTES", "BYTES", "CURRENT", "HISTORY", "KEYS"];

fn branch(branch: &Branch) -> Vec<String> {
    let name = match (branch.kind, branch.level) {
        ("rest", _) => "(other keys)",
        (_, 0) => "(all keys)",
        _ => &branch.prefix,
    };
    let Branch { current_bytes, history_bytes, .. } = *branch;
    let sizes =
        [current_bytes + history_bytes, current_bytes, history_bytes].map(|bytes| bytes_of(bytes as f64));
    let indent = "  ".repeat(branch.level as usize);
    [format!("{indent}{name}")].into_iter().chain(sizes).chain([branch.keys.to_string()]).collect()
}

const USAGE: [&str; 5] = ["-CONFIGURED PREFIX", "KEYS", "BYTES", "LIMIT", "CHANGES PER SECOND"];

fn usage(usage: &Usage) -> Vec<String> {
    let limit = if usage.limit_bytes == 0 { "-".to_owned() } else { bytes_of(usage.limit_bytes as f64) };
    let writes = usage.writes_per_second.map_or_else(|| "-".to_owned(), decimal);
    vec![prefix(&usage.prefix), usage.keys.to_string(), bytes_of(usage.bytes as f64), limit, writes]
}

fn prefix(text: &str) -> String {
    if text.is_empty() { "(no prefix)".to_owned() } else { text.to_owned() }
}

/// A table. If it is too wide, the first column is shortened.
fn table(head: &Head, rows: Vec<Vec<String>>, width: usize) -> Vec<Line> {
    if rows.is_empty() {
        return Vec::new();
    }
    // Names and versions come from the members, and may contain escape codes of terminals.
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let names: Vec<&str> = head.iter().map(|name| name.trim_start_matches('-')).collect();
    let width_of = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([names[column].chars().count()]).max().unwrap_or(0)
    };
    let mut widths: Vec<usize> = (0..head.len()).map(width_of).collect();
    let rest: usize = widths[1..].iter().map(|width| width + GAP).sum();
    widths[0] = widths[0].min(width.saturating_sub(rest).max(8));
    let row = |cells: Vec<&str>| {
        let cells = cells.iter().zip(&widths).enumerate().map(|(column, (cell, &width))| {
            let cell = if column == 0 { shorten_middle(cell, width) } else { (*cell).to_owned() };
            if head[column].starts_with('-') { format!("{cell:width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join(&" ".repeat(GAP))
    };
    let mut lines = vec![bold(row(names.clone()))];
    lines.extend(rows.iter().map(|cells| plain(row(cells.iter().map(String::as_str).collect()))));
    lines
}

/// Breaks a text into printable lines, after a separator.
fn wrapped(text: &str, separator: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for part in printable(text).split_inclusive(separator) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + part.trim_end().chars().count() <= width => *line += part,
            Some(_) => lines.push(format!("  {part}")),
            None => lines.push(part.to_owned()),
        }
    }
    lines
}

/// Cuts the end of a text to this width.
fn cut(text: &str, width: usize) -> String {
    text.chars().take(width).collect()
}

/// Shortens a text to this width by removing its middle, because prefixes differ at both ends.
fn shorten_middle(text: &str, width: usize) -> String {
    let length = text.chars().count();
    if length <= width || width == 0 {
        return cut(text, width);
    }
    let head = (width - 1) / 2;
    let tail = width - 1 - head;
    text.chars().take(head).chain(['…']).chain(text.chars().skip(length - tail)).collect()
}

/// A short number: 0.5, 12, 3.4k.
fn decimal(number: f64) -> String {
    match number {
        n if n < 0.05 => "0".to_owned(),
        n if n < 9.95 => format!("{n:.1}"),
        n if n < 9_999.5 => format!("{n:.0}"),
        n if n < 999_950.0 => format!("{:.1}k", n / 1e3),
        n if n < 999_950_000.0 => format!("{:.1}M", n / 1e6),
        n => format!("{:.1}G", n / 1e9),
    }
}

/// Bytes in units of 1024.
fn bytes_of(bytes: f64) -> String {
    diagnosis::text::size(bytes.round() as i64)
}

fn seconds(seconds: f64) -> String {
    match seconds {
        s if s < 0.001 => format!("{:.0} µs", s * 1e6),
        s if s < 1.0 => format!("{:.1} ms", s * 1e3),
        s => format!("{s:.1} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verb::top::figures::tests::samples;

    fn shown(width: usize) -> String {
        let (before, now) = samples();
        let figures = Figures::between(Some(&before), &now);
        let lines = lines(&figures, Some(Duration::from_secs(1)), width);
        assert!(lines.iter().all(|line| line.text.chars().count() <= width), "{lines:#?}");
        lines.iter().map(|line| format!("{}\n", line.text.trim_end())).collect()
    }

    #[test]
    fn a_wide_screen() {
        let text = "\
etcdctl top  cluster c0ffee  revision 1100 (+50/s)  every 1s  q quits

ENDPOINT         ID  NAME  ROLE      VERSION  DB SIZE   IN USE    QUOTA  TERM  INDEX  APPLIED  LAG
127.0.0.1:2379   a   one   leader    3.7.3     3.1 MB   1.0 MB  2.1 GB     2    600      600    0
127.0.0.1:22379  b   two   follower  3.7.3     3.1 MB   1.0 MB  2.1 GB     2    600      590   10
127.0.0.1:32379  -   -     -         -              -        -        -     -      -        -    -
127.0.0.1:32379: context deadline exceeded

per second: puts 50, ranges 200, deletes 0, txns 0, lease grants 0, keep-alives 0, watch events 200, failed 1.5, keys changed 50
now: keys 1234567, leases 3, watchers 20 (1 behind) on 2 streams

LATENCY  PER SECOND     P50     P99
Put             100  1.0 ms  3.9 ms

BUSIEST USERS  CALLS PER SECOND    BUSIEST ADDRESSES  CALLS PER SECOND
apiserver                   200    10.0.0.7                        200

MOST BYTES       BYTES  CURRENT  HISTORY  KEYS
(all keys)       20 MB   5.0 MB    15 MB  5000
  /registry/     16 MB   4.0 MB    12 MB  4000
  (other keys)  4.0 MB   1.0 MB   3.0 MB  1000

CHANGED MOST       PER SECOND  BYTES            READ MOST       PER SECOND                     MOST KEYS           KEYS    BYTES
/registry/leases/          50  500 B            /registry/pods/          50                    /registry/pods/…  1000000   3.2 GB
/registry/events/         0.5    5 B

CONFIGURED PREFIX  KEYS    BYTES    LIMIT  CHANGES PER SECOND
/tenants/a/          12   1.0 MB  1.1 GB                  50

127.0.0.1:22379 is a server without quorate.Insight: its rates, latencies, watchers, leases and prefixes are unknown
";
        let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let shown = shown(140);
        for (found, expected) in shown.lines().zip(text.lines()) {
            assert_eq!(squeezed(found), squeezed(expected));
        }
        assert_eq!(shown.lines().count(), text.lines().count());
        // The columns are aligned with their headers.
        let column = |line: &str, word: &str| {
            line.find(word).map(|at| line[..at].chars().count() + word.chars().count())
        };
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(column(lines[2], "APPLIED"), column(lines[4], " 590"));
        assert_eq!(column(lines[22], "KEYS   BYTES"), column(lines[23], "3.2 GB"));
    }

    #[test]
    fn a_narrow_screen_stacks_the_lists() {
        let text = shown(60);
        let heads = ["CHANGED MOST", "READ MOST", "MOST KEYS"].map(|head| text.find(head).expect(head));
        assert!(heads.is_sorted());
        assert!(text.contains("\nREAD MOST") && text.contains("\nMOST KEYS"));
        shown(10);
        shown(0);
    }

    /// Regression: at 80 columns, each endpoint was `htt…2379`, and names went raw to the terminal.
    #[test]
    fn eighty_columns_show_whole_endpoints_and_all_rates() {
        let (before, now) = samples();
        let mut figures = Figures::between(Some(&before), &now);
        for host in ["10.0.0.1", "etcd-0.etcd.kube-system.svc"] {
            let endpoint = format!("https://{host}:2379");
            let member = &mut figures.members[0];
            member.endpoint = endpoint.clone();
            member.id = "8e9e05c52164694d".to_owned();
            member.name = "m\x1b[31m".to_owned();
            member.errors = vec!["\u{9b}2J".to_owned()];
            let lines = lines(&figures, Some(Duration::from_secs(1)), 80);
            let text = lines.iter().map(|line| line.text.as_str()).collect::<Vec<_>>().join("|");
            assert!(lines[3].text.starts_with(&endpoint) && lines[2].text.ends_with("LAG"), "{text}");
            assert!(text.contains(r"m\x1b[31m") && !text.contains(char::is_control), "{text}");
            assert!(text.contains("keys changed 50") && text.contains("are unknown"), "{text}");
        }
    }

    #[test]
    fn counts_hidden_lines() {
        let lines: Vec<Line> = (0..10).map(|n| plain(n.to_string())).collect();
        assert_eq!(fit(lines.clone(), 80, 10), lines);
        let cut = fit(lines.clone(), 80, 4);
        assert_eq!(cut.len(), 4);
        assert_eq!(cut[3].text, "… 7 more lines");
        assert_eq!(fit(lines, 80, 0), []);
    }

    #[test]
    fn numbers_are_short() {
        let decimals =
            [(0.0, "0"), (0.5, "0.5"), (9.96, "10"), (1234.0, "1234"), (12_345.0, "12.3k"), (2.5e6, "2.5M")];
        for (number, text) in decimals {
            assert_eq!(decimal(number), text);
        }
        for (bytes, text) in
            [(0.0, "0 B"), (999.0, "999 B"), (1536.0, "1.5 kB"), (3e12, "3.0 TB"), (200e6, "200 MB")]
        {
            assert_eq!(bytes_of(bytes), text);
        }
        assert_eq!(["a".repeat(3), "abcdefgh".into()].map(|text| shorten_middle(&text, 5)), ["aaa", "ab…gh"]);
        assert_eq!([0.0002, 0.0456, 2.0].map(seconds), ["200 µs", "45.6 ms", "2.0 s"]);
    }
}
