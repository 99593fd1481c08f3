//! `server/cluster`, the README's cluster of three.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Program, skipped};

/// Follows the printed commands. Then a second cluster must not take the first one for its own, and SIGTERM stops all.
const SCRIPT: &str = r#"
"$0" >printed &
cluster=$!
trap 'kill $cluster 2>/dev/null || true' EXIT
until grep -q 'etcdctl doctor' printed; do kill -0 $cluster; sleep 0.1; done
curl --silent --fail "$(grep -o 'http://[^,]*/ui' printed)" >/dev/null
(mkdir second && cd second && if "$0"; then exit 1; fi)
if "$0"; then exit 1; fi
grep -q 'ready to serve' cluster.etcd/n1.log
(cd second && if "$0" --nope; then exit 1; fi)
unset "${!ETCDCTL_@}"
eval "$(sed -n 's/^    //p' printed | sed 's/^etcdctl get.*/until &; do sleep 1; done/; s/^etcdctl doctor/& || true/')"
kill $cluster
wait $cluster
if curl --silent http://127.0.0.1:12379/health; then exit 1; fi
"#;

#[test]
fn the_printed_commands_work() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let network = root.join("tests/own-network");
    if !Command::new(&network).arg("true").output()?.status.success() {
        skipped("server/cluster", "its fixed ports need a network namespace");
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let programs = tempfile::tempdir()?;
    std::os::unix::fs::symlink(Program::ours().path(), programs.path().join("etcd"))?;
    std::os::unix::fs::symlink(Program::etcdctl(), programs.path().join("etcdctl"))?;
    let mut command = Command::new(network);
    command.args(["timeout", "300", "bash", "-ec", SCRIPT]).arg(root.join("server/cluster"));
    let output = command.env("PROGRAMS", programs.path()).current_dir(&dir).output()?;
    let printed = String::from_utf8(output.stdout)?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{printed}{errors}");
    ensure!(
        printed.starts_with("OK\ngreeting\nhello\n") && printed.contains("n3 does not answer"),
        "{printed}"
    );
    for error in ["has ended", "address already in use", "already runs", "not defined: -nope"] {
        ensure!(errors.contains(error), "no `{error}` in {errors}");
    }
    Ok(())
}
