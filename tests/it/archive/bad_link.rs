//! The tools reach a store through a bad link or a bad proxy.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use objects::Store;
use rand::Rng as _;
use tests::{BreakingLink, Member, Options, Program, Seaweed, eventually};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;

use crate::program;

const URL: &str = "s3://bucket/a.db";
const MB: u64 = 1_000_000;

/// Saves a snapshot of this size to SeaweedFS and restores it, through a link that breaks at this distance. Returns the
/// bytes on the link for each of both, as multiples of the snapshot's size.
async fn save_and_restore(s3: &Seaweed, bytes: u64, distance: u64) -> Result<[f64; 2]> {
    let options = || Options::new(program()).arg("--quota-backend-bytes=8000000000");
    let member = Member::start_with(options()).await?;
    let client = member.connect().await?;
    let mut value = vec![0; MB as usize];
    for at in 0..bytes / MB {
        rand::rng().fill_bytes(&mut value);
        client.put(format!("k/{at}"), value.clone()).await?;
    }
    let store = Store::with_variables("s3://bucket", s3.variables())?;
    eventually("the server stores", || async { Ok(store.replace("a", &b"1"[..]).await?) }).await?;

    let mut restored = Member::prepare(options())?;
    let mut save = Command::new(Program::etcdctl());
    save.args(["snapshot", "save", URL, "--endpoints", &member.client_url()]);
    let mut sent = [0.0; 2];
    for (mut tool, sent) in
        [save, restored.restore(&Program::etcdutl(), URL.as_ref()).into()].into_iter().zip(&mut sent)
    {
        let link = BreakingLink::start(s3.port(), distance).await?;
        let output = tool
            .envs(s3.variables())
            .env("AWS_ENDPOINT_URL", format!("https://localhost:{}", link.port()))
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
        let len = store.head("a.db").await?.len;
        ensure!(len >= bytes, "{len}");
        *sent = link.bytes() as f64 / len as f64;
        println!("{len} bytes, {} breaks, {sent:.3} times the bytes on the link", link.bytes() / distance);
    }
    restored.start_again().await?;
    let mut hashes = Vec::new();
    for member in [&member, &restored] {
        let mut tool = Command::new(Program::etcdctl());
        tool.args([
            "endpoint",
            "hashkv",
            "-w",
            "json",
            "--command-timeout=10m",
            "--endpoints",
            &member.client_url(),
        ]);
        let answer: serde_json::Value = serde_json::from_slice(&tool.output().await?.stdout)?;
        hashes.push(answer[0]["HashKV"]["hash"].as_u64().context("a hash")?);
    }
    ensure!(hashes[0] == hashes[1], "{hashes:?}");
    Ok(sent)
}

/// Four parts at the same time are longer than this distance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_passes_a_link_that_breaks_often() -> Result<()> {
    let Some(s3) = Seaweed::start("a snapshot through a bad link")?.filter(|_| program().is_ours()) else {
        return Ok(());
    };
    let [_, restore] = save_and_restore(&s3, 50 * MB, 12 * MB).await?;
    ensure!(restore < 1.5, "the download began again: {restore}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs 12 GB of disk, and optimized programs"]
async fn two_gigabytes_pass_a_link_that_breaks() -> Result<()> {
    let Some(s3) = Seaweed::start("2 GB through a bad link")? else { return Ok(()) };
    let sent = save_and_restore(&s3, 2000 * MB, 200 * MB).await?;
    ensure!(sent.iter().all(|sent| *sent <= 1.2), "{sent:?}");
    Ok(())
}

/// Lists a folder in a store, with a proxy in the environment.
async fn list(store: &TcpListener, proxy: &TcpListener, no_proxy: &str) -> Result<Output> {
    let mut tool = Command::new(Program::etcdctl());
    tool.args(["snapshot", "list", "s3://bucket"])
        .env("AWS_ENDPOINT_URL", format!("https://{}", store.local_addr()?));
    tool.env("AWS_ACCESS_KEY_ID", "id").env("AWS_SECRET_ACCESS_KEY", "secret").kill_on_drop(true);
    tool.env("HTTPS_PROXY", format!("http://{}", proxy.local_addr()?))
        .env("NO_PROXY", no_proxy)
        .env_remove("no_proxy");
    Ok(tool.output().await?)
}

/// Regression: one CONNECT without an answer stopped the archive for good.
#[tokio::test]
async fn a_silent_proxy_is_asked_again() -> Result<()> {
    let store = TcpListener::bind("127.0.0.1:0").await?;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let twice = async {
        let (mut unanswered, _) = proxy.accept().await?;
        ensure!(unanswered.read_u8().await? == b'C');
        proxy.accept().await.map(drop).context("the second try")
    };
    tokio::select! {
        asked = twice => asked,
        output = list(&store, &proxy, "") => anyhow::bail!("{output:?}"),
    }
}

/// Regression: these entries worked for members, but not for stores.
#[tokio::test]
async fn no_proxy_has_the_same_rules_as_for_members() -> Result<()> {
    for entry in ["*", "127.0.0.1:PORT"] {
        let store = TcpListener::bind("127.0.0.1:0").await?;
        let proxy = TcpListener::bind("127.0.0.1:0").await?;
        let no_proxy = entry.replace("PORT", &store.local_addr()?.port().to_string());
        tokio::select! {
            _ = store.accept() => {}
            _ = proxy.accept() => anyhow::bail!("the proxy was asked with NO_PROXY={no_proxy}"),
            output = list(&store, &proxy, &no_proxy) => anyhow::bail!("{output:?}"),
        }
    }
    Ok(())
}
