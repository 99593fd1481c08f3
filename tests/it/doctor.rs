//! `etcdctl doctor` finds what is wrong with real members.

mod findings;
mod outages;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::{Authority, Cluster, Member, Options, Program, Shape, eventually, skipped};

use crate::program;

/// The findings of `etcdctl doctor -w json`.
pub struct Examination {
    /// The exit status.
    status: Option<i32>,
    /// The whole output.
    pub report: Value,
}

/// Runs `etcdctl doctor` with this endpoint and these flags.
pub fn examine(endpoint: &str, flags: &[String]) -> Result<Examination> {
    let mut command = Command::new(Program::etcdctl());
    command.args(["doctor", "-w", "json", "--endpoints", endpoint]).args(flags);
    let output = tokio::task::block_in_place(|| command.output())?;
    let report = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    Ok(Examination { status: output.status.code(), report })
}

impl Examination {
    /// The severity, the check and the member of each finding, without notes. Leaves out slow or full disks and changes
    /// of the leader, because the machine that runs the tests may be busy.
    pub fn troubles(&self) -> Result<Vec<String>> {
        let findings = self.report["findings"].as_array().context("a list")?;
        let text = |finding: &Value| {
            let fields =
                ["severity", "check", "member"].map(|name| finding[name].as_str().unwrap_or("?").to_owned());
            (fields[0] != "note" && !["disk", "disk-space", "leader-changes"].contains(&fields[1].as_str()))
                .then(|| fields.join(" ").trim_end().to_owned())
        };
        Ok(findings.iter().filter_map(text).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_nothing_in_a_healthy_cluster_and_then_the_stopped_member() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 3)).await?;
    cluster.client(0).put("k", "v").await?;
    // On a busy machine, the leader may be lost for a moment.
    let all_well = || async {
        let examination = examine(&cluster.endpoints()[0], &[])?;
        ensure!(examination.troubles()?.is_empty(), "{:#}", examination.report);
        Ok(examination)
    };
    let Examination { status, report } = eventually("a healthy cluster", all_well).await?;
    ensure!((report["healthy"] == true) == (status == Some(0)), "{status:?}: {report:#}");
    let members = report["members"].as_array().context("a list")?;
    ensure!(members.len() == 3 && report["not_checked"] == Value::Array(Vec::new()), "{report:#}");
    ensure!(members.iter().all(|member| member["hash"].is_u64() && member["hash"] == members[0]["hash"]));

    let leader = cluster.leader().await?;
    let stopped = cluster.others(&[leader])[0];
    cluster[stopped].terminate().await?;
    let its_end = || async {
        let examination = examine(&cluster.endpoints()[leader], &[])?;
        let is_found = examination.troubles()? == [format!("fault answer m{stopped}")];
        ensure!(is_found && examination.status == Some(7), "{:#}", examination.report);
        Ok(())
    };
    eventually("a finding about the stopped member", its_end).await?;
    cluster.finish().await
}

/// Such a member has its former ID and other data, so it looked corrupt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_a_member_that_has_founded_its_own_cluster() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 3).with_network()).await?;
    cluster[2].terminate().await?;
    cluster[2].wipe()?;
    cluster[2].options_mut().initial_cluster = None;
    // A call of its former peers would stop it.
    cluster.network().isolate(&[2]);
    cluster[2].start_again().await?;
    eventually("a finding about the other cluster", || async {
        let examination = examine(&cluster.endpoints()[0], &[])?;
        let report = format!("{:#}", examination.report);
        ensure!(examination.troubles()? == ["fault settings m2"], "{report}");
        ensure!(report.contains("--initial-cluster") && report.contains("have run a restore"), "{report}");
        ensure!(!report.contains("--cacert"), "{report}");
        Ok(())
    })
    .await?;
    cluster[2].kill().await?;
    cluster.finish().await
}

/// Regression: the doctor took the replica's list of members, and advised to make a new cluster from the replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_a_replica_of_the_cluster_before_a_restore() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 1).with_network()).await?;
    let replica = cluster.add_learner(program(), &["--serve-as-learner"]).await?;
    cluster[replica].start_again().await?;
    for _ in 0..20 {
        cluster.client(replica).put("k", "v").await?;
    }
    // Like a restored member, it has its former ID and a short log, and no call of the replica stops it.
    cluster.network().isolate(&[replica]);
    cluster[0].terminate().await?;
    cluster[0].wipe()?;
    cluster[0].start_again().await?;
    eventually("a finding about the replica", || async {
        let examination = examine(&cluster.endpoints().join(","), &[])?;
        ensure!(examination.troubles()? == ["warning stranger"], "{:#}", examination.report);
        Ok(())
    })
    .await?;
    cluster[replica].kill().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_a_full_quota() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--quota-backend-bytes=1048576")).await?;
    let client = member.connect().await?;
    // The server may accept the first one.
    for _ in 0..2 {
        client.put("k", vec![b'x'; 1_400_000]).await.ok();
    }
    let examination = examine(&member.client_url(), &[])?;
    ensure!(examination.troubles()? == ["fault quota m"], "{:#}", examination.report);
    let commands = &examination.report["findings"][0]["commands"];
    ensure!(commands.to_string().contains("etcdctl alarm disarm"), "{commands}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_certificates_that_end_soon() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let certificate = Authority::new(dir.path())?.issue_ending("soon", 12)?;
    let mut options = Options::new(program());
    options.tls = Some(certificate.clone());
    let member = Member::start_with(options).await?;
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let flags =
        [flag("cacert", &certificate.ca), flag("cert", &certificate.cert), flag("key", &certificate.key)];
    let examination = examine(&member.client_url(), &flags)?;
    // One for the member, one for the client.
    ensure!(
        examination.troubles()? == ["warning certificate m", "warning certificate"],
        "{:#}",
        examination.report
    );
    Ok(())
}

/// Regression: with one CA, the certificate of any user could add a member through the peer port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_a_peer_port_that_bypasses_the_users() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let clients = Authority::new(&dir.path().join("a"))?;
    let peers = Authority::new(&dir.path().join("b"))?;
    let root = clients.issue("root")?;
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let flags = [flag("cacert", &root.ca), flag("cert", &root.cert), flag("key", &root.key)];
    for (peer, more, weakness) in [
        (None, "--bcrypt-cost=4", Some("needs no certificate")),
        (Some(clients.issue("peer")?), "--bcrypt-cost=4", Some("accepts the certificates of clients")),
        (Some(clients.issue("named")?), "--peer-cert-allowed-cn=named", None),
        (Some(peers.issue("peer")?), "--bcrypt-cost=4", None),
    ] {
        let mut options = Options::new(program()).arg("--client-cert-auth").arg(more);
        options.tls = Some(root.clone());
        options.peer_tls = peer;
        let member = Member::start_with(options).await?;
        let report = || anyhow::Ok(examine(&member.client_url(), &flags)?.report.to_string());
        ensure!(!report()?.contains("peer-port"), "authentication is off");
        crate::calls::enable_auth(&member.connect().await?).await?;
        let report = report()?;
        ensure!(weakness.map_or(!report.contains("peer-port"), |text| report.contains(text)), "{report}");
    }
    Ok(())
}

/// Two members of etcd itself, restored from different snapshots. etcd does not notice the difference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_different_data_on_members_of_etcd() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("etcdctl doctor on etcd's members", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let mut members = Vec::new();
    for name in ["a", "b"] {
        let mut options = Options::new(etcd.clone());
        options.name = name.to_owned();
        members.push(Member::prepare(options)?);
    }
    let founders: Vec<String> =
        members.iter().map(|member| format!("{}={}", member.name(), member.peer_url())).collect();
    for member in &members {
        let source = Member::start(Program::ours()).await?;
        source.connect().await?.put("k", member.name()).await?;
        let file = member.dir().join("snapshot.db");
        let mut save = Command::new(Program::etcdctl());
        save.args(["snapshot", "save", "--endpoints", &source.client_url()]).arg(&file);
        let mut restore = member.restore(&Program::etcdutl(), &file);
        restore.args(["--initial-cluster", &founders.join(",")]);
        for mut command in [save, restore] {
            let output = tokio::task::block_in_place(|| command.output())?;
            ensure!(output.status.success(), "{output:?}");
        }
    }
    Member::spawn_cluster(&mut members)?;
    for member in &mut members {
        member.ready().await?;
    }
    let examination = examine(&members[0].client_url(), &[])?;
    ensure!(examination.troubles()? == ["fault data", "warning size"], "{:#}", examination.report);
    ensure!(examination.report["not_checked"] == Value::Array(Vec::new()), "{:#}", examination.report);
    Ok(())
}
