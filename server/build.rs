//! Gives an optimized build the commit for `etcd --version`, unless `QUORATE_GIT_SHA` names one.
//!
//! Other builds get none, because each commit would compile the server again.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_GIT_SHA");
    if env::var_os("QUORATE_GIT_SHA").is_some() || env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        return;
    }
    // An unpacked archive may lie in another project's repository.
    if !Path::new("../.git").exists() {
        return;
    }
    if let Some(commit) = git(&["rev-parse", "--short=9", "HEAD"]) {
        println!("cargo::rustc-env=QUORATE_GIT_SHA={commit}");
    }
    // Each commit and each checkout changes one of these files.
    for file in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// The output of git. `None` if it is not installed, or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
