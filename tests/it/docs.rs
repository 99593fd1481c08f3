//! Links, anchors and paths in the docs must exist, and so must the pages that code and alerts name.
//!
//! A word in backticks counts as a path if it has the extension of a source file, or if it begins with a folder at the
//! top of the repository or of a crate. So `member/snap/db` is none. It may be relative to its page, or the tail of a
//! tracked path. Give a file that a program writes a placeholder, as in `<out>/matrix.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

const SOURCE_EXTENSIONS: [&str; 5] = [".rs", ".md", ".go", ".proto", ".toml"];
const CRATE_FOLDERS: [&str; 2] = ["src", "docs"];
/// The files that are searched for names of pages.
const CODE_EXTENSIONS: [&str; 2] = [".rs", ".yml"];
/// All files in this folder are searched too: units, scripts and the chart print links.
const PACKAGING: &str = "server/packaging/";
/// Packages install the pages below this folder.
const INSTALLED: &str = "usr/share/quorate/";
/// This file has dead paths as examples.
const THIS_FILE: &str = "tests/it/docs.rs";

struct Repository {
    /// All files, with the text of those that are checked.
    files: BTreeMap<String, String>,
    folders: BTreeSet<String>,
}

impl Repository {
    fn tracked() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let git = Command::new("git").args(["ls-files", "-z"]).current_dir(&root).output().expect("git runs");
        assert!(git.status.success(), "git ls-files: {}", String::from_utf8_lossy(&git.stderr));
        let names = String::from_utf8(git.stdout).expect("the names of files are UTF-8");
        Self::new(names.split_terminator('\0').filter(|name| root.join(name).exists()).map(|name| {
            let is_checked = name.ends_with(".md") || is_code(name);
            (name, if is_checked { fs::read_to_string(root.join(name)).expect(name) } else { String::new() })
        }))
    }

    fn new<'a>(files: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let files: BTreeMap<_, _> = files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
        let above =
            files.keys().flat_map(|name| name.match_indices('/').map(|(at, _)| name[..at].to_owned()));
        Self { folders: above.collect(), files }
    }

    /// All dead references, each as `file: reference`.
    fn dead(&self) -> Vec<String> {
        let mut dead = Vec::new();
        for (file, text) in &self.files {
            let mut found = Vec::new();
            if file.ends_with(".md") {
                for paragraph in without_fences(text).split("\n\n") {
                    found.extend(
                        links(paragraph).filter(|link| !self.has_link(file, link)).map(str::to_owned),
                    );
                    let paths = paragraph.split('`').skip(1).step_by(2).filter_map(|code| self.path_in(code));
                    found.extend(paths.filter(|path| !self.has_path(file, path)).map(str::to_owned));
                }
            } else if is_code(file) {
                found.extend(pages(text).filter(|page| !self.has_path(file, page)).map(str::to_owned));
            }
            dead.extend(found.iter().map(|reference| format!("{file}: {reference}")));
        }
        dead
    }

    /// The path at the beginning of a code span. Of a pattern such as `src/*.rs`, only the folder counts.
    fn path_in<'a>(&self, code: &'a str) -> Option<&'a str> {
        let (path, rest) = code.split_at(code.find(|c| !is_path_char(c)).unwrap_or(code.len()));
        let is_pattern = rest.starts_with(['*', '{', '<', '…']);
        let path = if is_pattern { &path[..=path.rfind('/')?] } else { path };
        let (name, _) = split_anchor(path);
        let is_source = SOURCE_EXTENSIONS.iter().any(|it| name.ends_with(it) && name != *it);
        let is_inside = name
            .split_once('/')
            .is_some_and(|(first, _)| self.folders.contains(first) || CRATE_FOLDERS.contains(&first));
        (!name.starts_with('/') && (is_source || is_inside)).then_some(path)
    }

    fn has_link(&self, from: &str, link: &str) -> bool {
        let (name, anchor) = split_anchor(link);
        let target = if name.is_empty() { Some(from.to_owned()) } else { resolve(from, name) };
        target.is_some_and(|target| self.has(&target, anchor))
    }

    fn has_path(&self, from: &str, path: &str) -> bool {
        let (name, anchor) = split_anchor(path);
        let tail = format!("/{}", name.trim_end_matches('/'));
        let is_match = |known: &String| {
            let is_named = *known == tail[1..] || known.ends_with(&tail) || in_layer(known) == tail[1..];
            is_named && self.has(known, anchor)
        };
        self.has_link(from, path) || self.files.keys().chain(&self.folders).any(is_match)
    }

    fn has(&self, name: &str, anchor: &str) -> bool {
        match self.files.get(name) {
            Some(text) => anchor.is_empty() || anchors(text).contains(anchor),
            None => anchor.is_empty() && self.folders.contains(name),
        }
    }
}

/// Shortens `server/layers/05-raft/src/log.rs` to `raft/log.rs`.
fn in_layer(path: &str) -> String {
    let after_number = path.strip_prefix("server/layers/").and_then(|rest| rest.split_once('-'));
    after_number.map_or_else(String::new, |(_, rest)| rest.replacen("/src/", "/", 1))
}

fn is_code(name: &str) -> bool {
    let has_extension = CODE_EXTENSIONS.iter().any(|extension| name.ends_with(extension));
    name != THIS_FILE && (has_extension || name.starts_with(PACKAGING))
}

fn is_path_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "/._-#".contains(c)
}

fn split_anchor(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// The path of a link from the top of the repository, unless it leads outside.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part == ".." {
            parts.pop()?;
        } else {
            parts.push(part);
        }
    }
    Some(parts.join("/"))
}

fn without_fences(page: &str) -> String {
    let mut is_code = false;
    let prose = page.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    });
    prose.collect::<Vec<_>>().join("\n")
}

/// The targets of links and images. A target with a colon is a URL or an item for rustdoc.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    let defined =
        text.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")?.1.split(' ').next());
    inline.chain(defined).filter(|target| !target.contains(':'))
}

/// The pages that code names with a folder or an anchor. A bare name may be a file that the code writes.
fn pages(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c| !is_path_char(c))
        .map(|word| word.split_once(INSTALLED).map_or(word, |(_, page)| page).trim_end_matches('.'))
        .filter(|word| {
            split_anchor(word).0.ends_with(".md") && word.contains(['/', '#']) && !word.starts_with('/')
        })
}

/// The anchors of a page's headings, by GitHub's rules.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in without_fences(page).lines().filter(|line| line.starts_with('#')) {
        let mut title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let mut anchor = title.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{title}-{repeats}");
        }
    }
    anchors
}

#[test]
fn all_links_and_paths_exist() {
    let repository = Repository::tracked();
    assert!(repository.files.contains_key("README.md"), "git lists no README.md");
    let dead = repository.dead();
    assert!(dead.is_empty(), "dead links and paths:\n{}", dead.join("\n"));
}

/// `all_links_and_paths_exist` checks that these sections exist.
#[test]
fn each_alert_names_the_installed_path_of_its_runbook() {
    let repository = Repository::tracked();
    let alerts = &repository.files["server/packaging/monitoring/alerts.yml"];
    let runbook = format!("runbook: /{INSTALLED}server/docs/runbooks.md#");
    // An alert with a second severity refers to the annotations of its first one.
    let lacks_runbook = |alert: &&str| !alert.contains(&runbook) && !alert.contains("annotations: *");
    let without: Vec<&str> = alerts.split("- alert: ").skip(1).filter(lacks_runbook).collect();
    assert!(alerts.contains(&runbook) && without.is_empty(), "{without:#?}");
}

#[test]
fn only_dead_links_and_paths_are_reported() {
    let dead = |file, text: &str| {
        let target = "# Free `space`, now\n```\n# comment\n```\n## Twice\n## Twice";
        let files = [("server/docs/a.md", target), ("server/src/raft/log.rs", ""), (file, text)];
        Repository::new(files.map(|(name, text)| (name, text.to_owned()))).dead()
    };
    let page = "server/docs/page.md";
    for (file, text) in [
        (
            page,
            "[a](a.md#free-space-now) [b](../docs/a.md#twice-1) [c](../src/) [d](https://example.com/b.md)",
        ),
        (page, "# Here\n[a](#here) [`b`](crate::b)\n```\n[c](gone.md)\n```"),
        (page, "`server/src/raft/log.rs:7` `raft/log.rs` `../src/raft/log.rs` `src/raft/*.rs` `a.md#twice`"),
        (page, "`member/snap/db` `/etc/etcd/b.toml` `target/release/etcd` `.rs` `<out>/matrix.md`"),
        ("server/src/lib.rs", "// See docs/a.md#twice. Writes matrix.md, as https://example.com/b.md says."),
    ] {
        assert_eq!(dead(file, text), [""; 0], "{text}");
    }
    for (file, text, reference) in [
        (page, "[a](gone.md)", "gone.md"),
        (page, "[a]: gone.md", "gone.md"),
        (page, "![a](images/gone.svg)", "images/gone.svg"),
        (page, "[a](server/docs/a.md)", "server/docs/a.md"),
        (page, "[a](../../../server/docs/a.md)", "../../../server/docs/a.md"),
        (page, "[a](a.md#comment)", "a.md#comment"),
        (page, "[a](#gone)", "#gone"),
        (page, "`aft/log.rs`", "aft/log.rs"),
        (page, "`server/run --help`", "server/run"),
        (page, "`src/gone/{a,b}`", "src/gone/"),
        ("server/src/lib.rs", "//! (`docs/decisions/gone.md`).", "docs/decisions/gone.md"),
        ("server/src/lib.rs", "see /usr/share/quorate/server/docs/gone.md", "server/docs/gone.md"),
        ("alerts.yml", "runbook: server/docs/a.md#gone", "server/docs/a.md#gone"),
        ("server/packaging/a.service", "file:/usr/share/quorate/server/docs/gone.md", "server/docs/gone.md"),
    ] {
        assert_eq!(dead(file, text), [format!("{file}: {reference}")]);
    }
}
