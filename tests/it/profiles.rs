//! The profiles of a member, as `go tool pprof` shows them.

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use tests::{Member, Options, Program, skipped};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_shows_memory_by_function_and_cpu_time_by_thread() -> Result<()> {
    if !Command::new("go").arg("version").output().is_ok_and(|output| output.status.success()) {
        skipped("profiles", "there is no Go");
        return Ok(());
    }
    let member = Member::start_with(Options::new(Program::ours()).arg("--enable-pprof")).await?;
    let client = member.connect().await?;
    for key in 0..16 {
        client.put(key.to_string(), vec![b'v'; 1 << 20]).await?;
    }
    let show = |profile: &str| {
        let mut pprof = Command::new("go");
        pprof.args(["tool", "pprof", "-top", "-nodefraction=0", "-nodecount=100000"]);
        pprof.arg(format!("{}/debug/pprof/{profile}", member.client_url())).env("PPROF_TMPDIR", member.dir());
        tokio::task::spawn_blocking(move || pprof.output())
    };
    shows(&show("heap").await??, &["Type: inuse_space", " raft::", " rocksdb::"])?;

    let mut profile = show("profile?seconds=1");
    let output = loop {
        tokio::select! {
            output = &mut profile => break output??,
            put = client.put("key", "value") => drop(put?),
        }
    };
    shows(&output, &["Type: cpu", " apply", " raft"])
}

fn shows(output: &Output, parts: &[&str]) -> Result<()> {
    ensure!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    for part in parts {
        ensure!(text.contains(part), "{part} is not in the profile: {text}");
    }
    Ok(())
}
