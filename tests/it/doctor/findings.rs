//! The commands of findings, and the findings as metrics.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tests::{Authority, Client, Member, Options, Program, eventually, free_port, http};

use super::examine;
use crate::program;

/// Regression: the printed compaction had the revision from before the delete, so the alarm came back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_compaction_frees_keys_that_were_deleted_afterwards() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--quota-backend-bytes=2000000")).await?;
    let client = member.connect().await?;
    for n in 0..30 {
        client.put(format!("/junk/{n}"), vec![b'x'; 100_000]).await.ok();
    }
    let report = examine(&member.client_url(), &[])?.report;
    let findings = report["findings"].as_array().context("a list")?;
    let freeing = findings.iter().find(|it| it["commands"].to_string().contains("compaction"));
    let commands = freeing.and_then(|it| it["commands"].as_array()).with_context(|| format!("{report:#}"))?;
    let mut script: Vec<&str> = commands.iter().filter_map(|command| command.as_str()).collect();
    let delete = format!("etcdctl del --prefix /junk/ --endpoints={}", member.client_url());
    script.insert(1, &delete);
    // A second compaction must not fail.
    script.push(script[2]);
    let mut shell = Command::new("bash");
    shell
        .arg("-ec")
        .arg(format!("etcdctl() {{ \"$0\" \"$@\"; }}\n{}", script.join("\n")))
        .arg(Program::etcdctl());
    let output = tokio::task::block_in_place(|| shell.output())?;
    ensure!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("/junk/"),
        "{output:?}"
    );
    client.put("k", vec![b'x'; 1_000_000]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn findings_certificates_and_snapshots_are_metrics() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let own = authority.issue("member")?;
    let port = free_port();
    let mut options = Options::new(program()).arg(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
    options.tls = Some(own.clone());
    let member = Member::start_with(options.arg("--enable-ui=false")).await?;
    let application = Client::lazy(&member.client_url(), Some(&authority.issue_ending("secret-name", 5)?))?;
    application.put("k", "v").await?;
    let values = |name: &str| -> Result<Vec<f64>> {
        let (_, _, text) = http(port, "GET", "/metrics")?;
        ensure!(!text.contains("secret-name") && !text.contains("member.crt"), "{text}");
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(|line| Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)).collect()
    };
    eventually("the finding is a metric", || async {
        ensure!(values(r#"quorate_findings{Check="client-certificate",Severity="warning"}"#)? == [1.0]);
        ensure!(values(r#"quorate_findings{Check="leader",Severity="fault"}"#)? == [0.0]);
        Ok(())
    })
    .await?;
    let now = values("quorate_findings_time_seconds")?[0];
    let ends = values("quorate_client_certificate_end_seconds")?;
    ensure!(ends.iter().any(|end| ((end - now) / 86_400.0).round() == 5.0), "{ends:?} at {now}");
    ensure!(values("quorate_certificate_end_seconds")?.len() == 2, "the member's certificate, and the CA");
    ensure!(values("quorate_snapshot_complete_seconds")? == [0.0]);

    let files = [("cacert", &own.ca), ("cert", &own.cert), ("key", &own.key)];
    let flags = files.map(|(name, path)| format!("--{name}={}", path.display()));
    let mut save = Command::new(Program::etcdctl());
    save.args(["snapshot", "save", "--endpoints", &member.client_url()])
        .arg(dir.path().join("s.db"))
        .args(&flags);
    ensure!(tokio::task::block_in_place(|| save.output())?.status.success());
    eventually("the snapshot is a metric", || async {
        ensure!(values("quorate_snapshot_complete_seconds")?[0] >= now);
        Ok(())
    })
    .await?;
    let report = examine(&member.client_url(), &flags)?.report.to_string();
    ensure!(report.contains("The client secret-name has connected from 127.0.0.1"), "{report}");
    Ok(())
}
