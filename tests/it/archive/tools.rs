//! Helpers for the tests of the archive.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Member, Program, eventually};

/// The environment variables for an object store.
pub type Variables = [(&'static str, String)];

/// Runs a `snapshot` command of a tool with an object store. It must succeed. Returns stdout.
pub fn snapshot(tool: impl AsRef<OsStr>, args: &[&str], variables: &Variables) -> Result<String> {
    let output = Command::new(tool).arg("snapshot").args(args).envs(variables.to_vec()).output()?;
    ensure!(output.status.success(), "{args:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command of `etcdutl snapshot` on an archive. Returns whether it succeeded, stdout and stderr.
pub fn utl(verb: &str, archive: &Path, args: &[&str]) -> Result<(bool, String, String)> {
    let output =
        Command::new(Program::etcdutl()).args(["snapshot", verb]).arg(archive).args(args).output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
}

/// The report of `snapshot verify`. Its verdict must match the exit status.
pub fn verify(archive: &Path, args: &[&str]) -> Result<Value> {
    let (succeeded, out, errors) = utl("verify", archive, &[args, &["-w", "json"]].concat())?;
    let report: Value = serde_json::from_str(&out).context(errors)?;
    ensure!(report["sound"] == succeeded, "{report}");
    Ok(report)
}

/// The objects of a kind, such as `base`, in the order of their names.
pub fn objects(archive: &Path, kind: &str) -> Result<Vec<PathBuf>> {
    let mut folders = vec![archive.join(kind)];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() { folders.push(path) } else { files.push(path) }
        }
    }
    files.retain(|file| file.extension().is_some_and(|end| end != "part"));
    files.sort_by_key(|file| file.file_name().map(ToOwned::to_owned));
    Ok(files)
}

/// The newest object of a kind.
pub fn newest(archive: &Path, kind: &str) -> Result<PathBuf> {
    objects(archive, kind)?.pop().context("there is no such object")
}

/// Changes a byte in the middle of a file.
pub fn damage(file: &Path) -> Result<()> {
    let mut bytes = fs::read(file)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(file, bytes)?)
}

/// The value of a metric `quorate_archive_*`.
pub fn metric(member: &Member, name: &str) -> Result<f64> {
    member.metric(&format!("quorate_archive_{name}"))
}

/// Waits until `etcdctl doctor` prints a text.
pub async fn doctor_says(member: &Member, text: &str) -> Result<()> {
    eventually(text, || async {
        let report = Command::new(Program::etcdctl())
            .args(["doctor", "--endpoints", &member.client_url()])
            .output()?;
        let words = String::from_utf8_lossy(&report.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(words.contains(text), "{report:?}");
        Ok(())
    })
    .await
}
