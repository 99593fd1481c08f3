//! The commands of `etcdctl` and `etcdutl`. Each store runs with its own tools.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::check::{expect, expect_text, expect_values};
use super::leases::{TTL, grant};
use super::operation::Interface::{Etcdctl, Etcdutl};
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe};
use super::users::add_users;

pub(super) fn operations() -> Vec<Operation> {
    let etcdctl = [
        operation!("put beside N keys", 1_000, Stays, |p, n| beside_keys(p, n, "put other v", "OK")),
        operation!("get of N keys", 1_000, Grows, get).large_values(200),
        operation!("get --hex of N keys", 1_000, Grows, get_hex).large_values(50),
        operation!("get -w json of N keys", 1_000, Grows, get_json).large_values(200),
        operation!("get -w fields of N keys", 1_000, Grows, get_fields).large_values(50),
        operation!("del --prev-kv of N keys", 1_000, Grows, delete),
        operation!("watch of N past revisions", 200, Grows, watch).large_values(100),
        operation!("lease list of N leases", 200, Grows, leases),
        operation!("user list of N users", 30, Grows, users),
        operation!("member list beside N keys", 1_000, Stays, |p, n| beside_keys(
            p,
            n,
            "member list",
            "started"
        )),
        operation!("endpoint status beside N keys", 1_000, Stays, |p, n| {
            beside_keys(p, n, "endpoint status -w table", "true")
        }),
        operation!("snapshot save of N keys", 3_000, Grows, save).large_values(500),
    ];
    let etcdutl = [
        operation!("snapshot status of N keys", 3_000, Grows, status).large_values(500),
        operation!("hashkv of N keys", 3_000, Grows, hash_kv).large_values(500),
    ];
    let etcdctl = etcdctl.map(|operation| operation.through(Etcdctl));
    let etcdutl = etcdutl.map(|operation| operation.through(Etcdutl));
    etcdctl.into_iter().chain(etcdutl).collect()
}

/// An `etcdctl` for the member, with the arguments in this line.
fn etcdctl(probe: &Probe, line: &str) -> Command {
    let mut command = Command::new(&probe.side.etcdctl);
    command.args(["--endpoints", &probe.member.client_url(), "--command-timeout=10m"]).args(line.split(' '));
    command
}

/// Measures a command whose output contains the expected text, and this many values.
async fn repeat(probe: &Probe, command: impl Fn() -> Command, expected: &[u8], values: u64) -> Result<Cost> {
    let run = async |_: &mut _| {
        let output = probe.run_tool(command(), None).await?;
        expect_text(&output, expected)?;
        expect_values(output.len(), values, probe.draw.value_len)
    };
    probe.repeated(run).await
}

async fn beside_keys(probe: &Probe, keys: u64, line: &str, expected: &str) -> Result<Cost> {
    probe.fill(0..keys).await?;
    repeat(probe, || etcdctl(probe, line), expected.as_bytes(), 0).await
}

/// Measures a list of all keys in one format.
async fn list(probe: &Probe, keys: u64, format: &str, expected: &[u8]) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let line = format!("get --prefix k/ {format}");
    repeat(probe, || etcdctl(probe, &line), expected, keys).await
}

async fn get(probe: &Probe, keys: u64) -> Result<Cost> {
    list(probe, keys, "-w simple", &probe.draw.value(keys - 1)).await
}

async fn get_hex(probe: &Probe, keys: u64) -> Result<Cost> {
    let bytes: Vec<String> = probe.key(keys - 1).iter().map(|byte| format!("\\x{byte:02x}")).collect();
    list(probe, keys, "--hex", bytes.concat().as_bytes()).await
}

async fn get_json(probe: &Probe, keys: u64) -> Result<Cost> {
    list(probe, keys, "-w json", format!(r#""count":{keys}"#).as_bytes()).await
}

async fn get_fields(probe: &Probe, keys: u64) -> Result<Cost> {
    list(probe, keys, "-w fields", format!(r#""Count" : {keys}"#).as_bytes()).await
}

async fn delete(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let delete = async {
        let output = probe.run_tool(etcdctl(probe, "del --prefix k/ --prev-kv"), None).await?;
        expect_text(&output, probe.draw.value(keys - 1))
    };
    let cost = probe.once(delete).await?;
    probe.expect_keys(0).await?;
    Ok(cost)
}

async fn watch(probe: &Probe, revisions: u64) -> Result<Cost> {
    probe.write_history(revisions, |number| number).await?;
    // An event has three lines: its type, its key and its value.
    let event_len = |number| "PUT\n\n\n".len() + probe.key(number).len() + probe.draw.value_len;
    let output_len = (0..revisions).map(event_len).sum::<usize>() as u64;
    let replay = async {
        let output = probe.run_tool(etcdctl(probe, "watch --prefix k/ --rev 1"), Some(output_len)).await?;
        expect("bytes of output", output.len(), output_len)
    };
    probe.once(replay).await
}

async fn leases(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    repeat(probe, || etcdctl(probe, "lease list"), format!("{leases:016x}").as_bytes(), 0).await
}

async fn users(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    repeat(probe, || etcdctl(probe, "user list"), format!("-{}\n", users - 1).as_bytes(), 0).await
}

/// Saves a snapshot of the member, which has this many keys. Returns its path.
pub(super) async fn save_snapshot(probe: &Probe, keys: u64) -> Result<PathBuf> {
    let file = probe.member.dir().join("snapshot.db");
    let mut command = etcdctl(probe, "snapshot save");
    command.arg(&file);
    probe.run_tool(command, None).await?;
    expect_values(file.metadata()?.len() as usize, keys, probe.draw.value_len)?;
    Ok(file)
}

async fn save(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    probe.once(async { save_snapshot(probe, keys).await.map(drop) }).await
}

/// Measures an `etcdutl` with the arguments in this line, on a snapshot of the member.
async fn on_snapshot(probe: &Probe, keys: u64, line: &str, expected: &str) -> Result<Cost> {
    let file = save_snapshot(probe, keys).await?;
    let etcdutl = || {
        let mut command = Command::new(&probe.side.etcdutl);
        command.args(line.split(' ')).arg(&file);
        command
    };
    repeat(probe, etcdutl, expected.as_bytes(), 0).await
}

async fn status(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    on_snapshot(probe, keys, "snapshot status -w json", &format!(r#""totalKey":{keys},"#)).await
}

async fn hash_kv(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let hash = probe.client.hash_kv(0).await?.hash;
    on_snapshot(probe, keys, "hashkv -w json", &format!(r#""hash":{hash},"#)).await
}
