//! Tests that calls go down: the order of the modules and of the crates, and what the state machine must not use.

use std::fs;
use std::path::{Path, PathBuf};

/// The layers of the server and their modules, from the lowest one. Each one uses only those before it. A module that is
/// not listed has the place of its parent. Modules that `+` joins have one place.
const ORDER: [&str; 11] = [
    "base::clock base::error base::simulation base::shutdown base::threads base",
    "config config::version",
    "observe::repeats observe::stages observe::metrics observe::profile observe::spans observe::logging observe",
    "net::descriptors net::forwarding net::timed net::tls net::dial net::listen net::http net",
    "raft::types raft::status raft::transport raft::storage raft::replication raft::consensus raft::election \
     raft::requests raft::grpc raft::etcd raft::member raft",
    "watch::settings watch::changes watch::queue watch::table watch::hub watch",
    "node::insight node::lessor node::quota::size node::auth \
     node+node::insight::report+node::lessor::keep_alive+node::auth::access",
    "jobs::compactor jobs::integrity jobs::expiry jobs::archiver jobs",
    "client::api::wire client::api::call client::api::responses client::api::services client::api \
     client::ui client::json client::serve client",
    "process",
    "proxy",
];

/// The state machine must not use these.
const IMPURE: [&str; 6] = ["SystemTime", "Instant", "std::net", "tokio", "async ", "rand::"];
/// The rules of leadership must not use these.
const IMPURE_RULES: [&str; 6] = ["::now()", ".elapsed()", "tokio", "async ", "rand::", "tracing"];
/// Outside `raft`, only these files may use the adapter for etcd's protocol. Those of `process` only prepare it.
const ADAPTER_USERS: [&str; 6] = [
    "node/mixed",
    "jobs/integrity/etcd_check.rs",
    "process/adoption/running.rs",
    "process/bootstrap.rs",
    "process/parts.rs",
    "process/simulated.rs",
];
/// This file of the state machine measures durations for metrics. No result depends on them.
const STOPWATCH: &str = "mvcc/compaction.rs";

fn server() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    entries(dir).flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The path below `dir` and the code of each source file that is not only for tests.
fn sources(dir: &Path) -> Vec<(String, String)> {
    let is_for_tests = |part: &str| ["tests", "fuzz", "layers"].contains(&part) || part.starts_with("test_");
    let read = |file: PathBuf| {
        let path = file.strip_prefix(dir).ok()?.to_str()?.to_owned();
        let is_code = !path.strip_suffix(".rs")?.split('/').any(is_for_tests);
        is_code.then(|| (path, code(&fs::read_to_string(&file).expect("a source file"))))
    };
    files(dir).into_iter().filter_map(read).collect()
}

/// The text of a file without its comments, and without the module of tests at its end.
fn code(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let begins_tests = |pair: &[&str]| pair[0] == "#[cfg(test)]" && pair[1].ends_with("mod tests {");
    let end = lines.windows(2).position(begins_tests).unwrap_or(lines.len());
    lines[..end].iter().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// The place and the name of the listed module that contains an item such as `net::dial::Dialer`.
fn place(item: &str) -> (usize, &'static str) {
    let modules = ORDER.iter().flat_map(|layer| layer.split(' ')).enumerate();
    let modules = modules.flat_map(|(at, group)| group.split('+').map(move |module| (at, module)));
    let parents = modules.filter(|(_, module)| format!("{item}::").starts_with(&format!("{module}::")));
    parents.max_by_key(|(_, module)| module.len()).unwrap_or_else(|| panic!("`{item}` is not in ORDER"))
}

/// The modules above its own that a file uses. A group such as `crate::{a, b}` has no name, and fails.
fn upward<'a>(path: &str, code: &'a str) -> Vec<&'static str> {
    let (own, _) = place(&path.trim_end_matches(".rs").replace('/', "::"));
    let item = |rest: &'a str| rest.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).next();
    let mut used: Vec<String> = code.split("crate::").skip(1).filter_map(item).map(str::to_owned).collect();
    // A chain of `super` can reach another layer, or another folder of `raft`.
    let depth = path.split('/').count();
    for (supers, parent) in
        [(depth, ""), (depth - 1, "raft::")].into_iter().take(if path.starts_with("raft/") { 2 } else { 1 })
    {
        let chain = "super::".repeat(supers);
        used.extend(code.split(&chain).skip(1).filter_map(item).map(|item| format!("{parent}{item}")));
    }
    // `pub(in crate::raft)` uses nothing.
    used.iter()
        .filter(|item| !path.starts_with(&format!("{}/", item.replace("::", "/"))))
        .map(|item| place(item))
        .filter(|(other, _)| *other > own)
        .map(|(_, name)| name)
        .collect()
}

fn impure(path: &str, code: &str) -> Vec<&'static str> {
    let is_allowed = |word: &str| word == "Instant" && path == STOPWATCH;
    IMPURE.into_iter().filter(|word| code.contains(word) && !is_allowed(word)).collect()
}

/// The folders of the workspace's crates that a manifest uses outside its tests.
fn dependencies<'a>(manifest: &str, workspace: &'a str) -> Vec<&'a str> {
    let used = manifest.split("\n[").filter(|section| {
        let title = section.lines().next().unwrap_or_default();
        title.contains("dependencies") && !title.contains("dev-")
    });
    let names = used.flat_map(str::lines).filter_map(|line| line.split(['.', ' ']).next());
    let folder = |name: &str| {
        let rest = workspace.split_once(&format!("\n{name} = {{ path = \""))?.1;
        rest.split('"').next()
    };
    names.filter_map(folder).collect()
}

#[test]
fn modules_use_only_modules_below_them() {
    for (path, code) in sources(&server().join("src")) {
        if !["lib.rs", "main.rs"].contains(&path.as_str()) {
            let upward = upward(&path, &code);
            assert!(
                upward.is_empty(),
                "{path} uses {upward:?}: move the code down, or the module up in ORDER"
            );
        }
    }
}

/// The modules beside its own that a file uses, such as `sweep` for `table/sweeps.rs`.
fn siblings(code: &str) -> Vec<&str> {
    let names = code.split("super::").skip(1).filter_map(|rest| rest.split_once("::"));
    names.map(|(name, _)| name).filter(|name| name.chars().all(|c| c.is_lowercase() || c == '_')).collect()
}

/// Removes the modules that use none of the others, until only circles and their users are left.
fn circles<'a>(mut uses: Vec<(&'a str, Vec<&'a str>)>) -> Vec<&'a str> {
    loop {
        let left: Vec<&str> = uses.iter().map(|(name, _)| *name).collect();
        uses.retain(|(_, used)| used.iter().any(|name| left.contains(name)));
        if uses.len() == left.len() {
            return left;
        }
    }
}

#[test]
fn the_modules_of_watch_and_the_api_form_no_circle() {
    let roots = ["src/watch", "src/client/api"].map(|root| server().join(root));
    let folders = roots.iter().flat_map(|root| entries(root));
    let folders = folders.filter(|path| path.is_dir() && !path.ends_with("tests"));
    for dir in folders.chain(roots.clone()) {
        let files = sources(&dir);
        let modules = files.iter().filter(|(path, _)| !path.contains('/'));
        let uses = modules.map(|(path, code)| (path.trim_end_matches(".rs"), siblings(code)));
        assert_eq!(circles(uses.collect()), [""; 0], "in {}", dir.display());
    }
}

#[test]
fn crates_use_only_crates_below_them() {
    let read = |dir: &Path| fs::read_to_string(dir.join("Cargo.toml")).expect("a manifest");
    let workspace = read(&server().join(".."));
    let order = ["proto", "server/support/", "server/storage/"];
    let check = |dir: &Path, allowed: &[&str]| {
        for used in dependencies(&read(dir), &workspace) {
            assert!(allowed.iter().any(|folder| used.starts_with(folder)), "{} uses {used}", dir.display());
        }
    };
    entries(&server().join("support")).for_each(|dir| check(&dir, &order[..2]));
    entries(&server().join("storage")).for_each(|dir| check(&dir, &order));
    check(server(), &order);
    for tool in ["../etcdctl", "../etcdctl/utl"] {
        let used = dependencies(&read(&server().join(tool)), &workspace);
        assert!(!used.contains(&"server"), "{tool} links the server");
    }
}

#[test]
fn the_state_machine_uses_no_clock_network_or_task() {
    for (path, code) in sources(&server().join("storage/state/src")) {
        assert_eq!(impure(&path, &code), [""; 0], "in {path}");
    }
}

#[test]
fn the_rules_of_leadership_use_no_clock_task_or_log() {
    let rules = sources(&server().join("src/raft/election"))
        .into_iter()
        .filter(|(path, _)| path.starts_with("engine"));
    let found = rules.map(|(path, code)| (path, IMPURE_RULES.into_iter().find(|word| code.contains(word))));
    let found: Vec<_> = found.collect();
    assert!(found.len() > 1 && found.iter().all(|(_, word)| word.is_none()), "{found:?}");
}

#[test]
fn code_above_raft_asks_for_features_and_not_for_etcd() {
    for (path, code) in sources(&server().join("src")) {
        let may_use = path.starts_with("raft") || ADAPTER_USERS.iter().any(|user| path.starts_with(user));
        let uses = ["etcd::", ".adapter()"].iter().any(|word| code.contains(word));
        assert!(
            may_use || !uses,
            "{path} uses the adapter: ask `Raft::supports`, or add a method to `node/mixed.rs`"
        );
    }
}

#[test]
fn the_proxies_use_nothing_of_consensus() {
    for (path, code) in sources(&server().join("src")) {
        assert!(!path.starts_with("proxy") || !code.contains("raft::"), "{path}");
    }
}

#[test]
fn raft_has_at_most_twelve_modules_side_by_side() {
    let raft = server().join("src/raft");
    for dir in entries(&raft).filter(|path| path.is_dir()).chain([raft.clone()]) {
        assert!(entries(&dir).filter(|path| path.is_file()).count() <= 12, "{}", dir.display());
    }
}

#[test]
fn background_tasks_start_in_one_file() {
    for (path, code) in sources(&server().join("src")) {
        let is_checked = ["process", "jobs", "client/ui"].iter().any(|layer| path.starts_with(layer));
        // This job waits for a disk in a task of its own, which ends with one reading.
        let starts = is_checked && path != "jobs/host.rs" && code.contains("tokio::spawn(");
        assert_eq!(starts, path == "process/tasks.rs", "{path}");
    }
}

#[test]
fn the_file_of_a_module_is_beside_its_folder() {
    let is_wrong = |file: &PathBuf| file.ends_with("mod.rs") && file.iter().any(|part| part == "src");
    let all = ["src", "storage", "support"].into_iter().flat_map(|dir| files(&server().join(dir)));
    let below = all.map(|file| file.strip_prefix(server()).expect("below the server").to_owned());
    assert_eq!(below.filter(is_wrong).collect::<Vec<_>>(), [] as [PathBuf; 0]);
}

/// Regression test: the checks skipped all imports after `mod tests;`, and did not look for `Instant`.
#[test]
fn the_checks_notice_faults() {
    let text = "#[cfg(test)]\nmod tests;\nuse crate::node::Node; // crate::jobs\nuse super::client;\n\
                #[cfg(test)]\nmod tests {\n use crate::process;\n}";
    assert_eq!(upward("raft.rs", &code(text)), ["node", "client"]);
    assert_eq!(upward("node/lessor/table.rs", "crate::node::Node; crate::node::lessor::Lessor"), ["node"]);
    assert_eq!(
        upward("raft/storage/apply.rs", "crate::raft::etcd::Etcd; crate::raft::Raft"),
        ["raft::etcd", "raft"]
    );
    assert_eq!(upward("raft/election.rs", "super::grpc::Grpc; super::status::Shared"), ["raft::grpc"]);
    assert_eq!(upward("watch/queue/item.rs", "crate::watch::table::Table"), ["watch::table"]);
    let uses = vec![("a", siblings("use super::b::B; use super::Table;")), ("b", vec!["a"]), ("c", vec![])];
    assert_eq!(circles(uses), ["a", "b"]);
    assert_eq!(impure("lease.rs", "std::time::Instant::now()"), ["Instant"]);
    let workspace = "\nstate = { path = \"server/storage/state\" }\ntests = { path = \"tests\" }";
    let manifest =
        "\n[dependencies]\nstate.workspace = true\nbytes = \"1\"\n[dev-dependencies]\ntests.workspace = true";
    assert_eq!(dependencies(manifest, workspace), ["server/storage/state"]);
}
