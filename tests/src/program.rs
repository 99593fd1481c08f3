//! The programs that tests run.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A server program, ours or etcd's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    path: PathBuf,
    ours: bool,
}

impl Program {
    /// Our server: `ETCD_BIN`, or a program that cargo builds now.
    pub fn ours() -> Program {
        static PATH: OnceLock<PathBuf> = OnceLock::new();
        let path = PATH.get_or_init(|| match std::env::var_os("ETCD_BIN") {
            Some(path) => path.into(),
            None => build("etcd"),
        });
        Program { path: path.clone(), ours: true }
    }

    /// etcd's own server: `REAL_ETCD_BIN`, if it is set.
    pub fn etcd() -> Option<Program> {
        let path = std::env::var_os("REAL_ETCD_BIN")?;
        Some(Program { path: path.into(), ours: false })
    }

    /// etcd's own server, for a test that also runs without it. Reports that part as skipped if it is missing.
    pub fn etcd_or_skip() -> Option<Program> {
        let etcd = Program::etcd();
        if etcd.is_none() {
            crate::skipped("the same on etcd", "REAL_ETCD_BIN is not set");
        }
        etcd
    }

    /// The server at a path, ours or etcd's own.
    pub fn at(path: PathBuf, ours: bool) -> Program {
        Program { path, ours }
    }

    /// Our `etcdctl`: `ETCDCTL_BIN`, or a program that cargo builds now.
    pub fn etcdctl() -> PathBuf {
        match std::env::var_os("ETCDCTL_BIN") {
            Some(path) => path.into(),
            None => build("etcdctl"),
        }
    }

    /// Our `etcdutl`: `ETCDUTL_BIN`, or a program that cargo builds now.
    pub fn etcdutl() -> PathBuf {
        match std::env::var_os("ETCDUTL_BIN") {
            Some(path) => path.into(),
            None => build("etcdutl"),
        }
    }

    /// The program's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether this is our server.
    pub fn is_ours(&self) -> bool {
        self.ours
    }
}

/// Builds a program of this workspace, in the target directory of the running test.
fn build(binary: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    // …/target/debug/deps/it-0123
    let profile =
        test.parent().and_then(Path::parent).expect("cargo puts tests two folders below its target");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `--examples` selects the features of `cargo test`, so no dependency is compiled again. There are no examples.
    cargo.args(["build", "--quiet", "--workspace", "--examples", "--bin", binary]);
    cargo.arg("--target-dir").arg(profile.parent().expect("the profile is a folder of the target"));
    if profile.ends_with("release") {
        cargo.arg("--release");
    }
    // `cargo test` sets these for the test. They would make cargo compile `ring` again, and all that depends on it.
    for (name, _) in std::env::vars_os() {
        let describes_package = |name: &str| {
            ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"].iter().any(|start| name.starts_with(start))
        };
        if name.to_str().is_some_and(describes_package) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    let status = cargo.status().expect("cargo runs");
    assert!(status.success(), "cargo could not build {binary}");
    profile.join(binary)
}

/// Replaces the number of each later patch of etcd 3.7 by the release that our programs name.
pub fn as_our_release(text: &str) -> String {
    (4..=9).fold(text.to_owned(), |text, patch| text.replace(&format!("3.7.{patch}"), "3.7.3"))
}
