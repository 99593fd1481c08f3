//! Objects, snapshots and the archive in real programs: SeaweedFS for `s3://`, and Azurite for `az://`.
//!
//! `tests/run buckets` runs the ignored tests.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use archive::catalog;
use objects::{Created, Error, Store};
use serde_json::Value;
use tests::{Azurite, Member, Options, Program, Seaweed, eventually};

use super::put;
use super::tools::{Variables, snapshot};
use crate::program;

/// Names that both programs take, as they are written in a URL. Azurite cannot list other control characters.
const FOREIGN: [&str; 5] =
    ["tab%09", "line%0Abreak", "a%26%3Cb%3E", "base/tab%09", "base/db-1/2026-12-31.db"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_works_in_a_real_s3_server() -> Result<()> {
    const URL: &str = "s3://bucket/archive";
    if !program().is_ours() {
        return Ok(());
    }
    let Some(s3) = Seaweed::start("the archive in a real S3 server")? else { return Ok(()) };
    let store = Store::with_variables("s3://bucket/other", s3.variables())?;
    eventually("the server stores", || async { Ok(store.replace("a", &b"1"[..]).await?) }).await?;
    ensure!(store.upload("a").create().await? == Created::AlreadyThere);
    let stranger = Store::with_variables(
        URL,
        s3.variables().into_iter().chain([("AWS_SECRET_ACCESS_KEY", "x".into())]),
    )?;
    let refused = stranger.list("").await;
    ensure!(matches!(refused, Err(Error::Denied { .. })), "{refused:?}");
    archive_works(URL, &s3.variables()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a part of the stage buckets"]
async fn seaweedfs_works_beside_foreign_objects() -> Result<()> {
    let Some(s3) = Seaweed::start("foreign objects in SeaweedFS")? else { return Ok(()) };
    let variables = s3.variables();
    let store = Store::with_variables("s3://bucket/other", variables.clone())?;
    eventually("the server stores", || async { Ok(store.replace("a", &b"1"[..]).await?) }).await?;
    for name in FOREIGN {
        s3.create_foreign(&format!("shared/{name}"))?;
    }
    objects_work("s3://bucket/objects", &variables).await?;
    snapshots_work("s3://bucket/shared", &variables).await?;
    archive_works("s3://bucket/shared", &variables).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a part of the stage buckets"]
async fn azurite_works_beside_foreign_objects() -> Result<()> {
    let azurite = Azurite::start()?;
    let variables = azurite.variables();
    azurite.create_foreign("shared")?;
    for name in FOREIGN.into_iter().chain(["", "/a", "log/a//b", "hash//", "folder.db/"]) {
        azurite.create_foreign(&format!("shared/{name}"))?;
    }
    objects_work("az://bucket/objects", &variables).await?;
    snapshots_work("az://bucket/shared", &variables).await?;
    archive_works("az://bucket/shared", &variables).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a part of the stage buckets"]
async fn azurite_takes_a_signature_until_it_expires() -> Result<()> {
    let azurite = Azurite::start()?;
    let variables = |signature: &str| {
        let endpoint = azurite.endpoint();
        let text = format!("AccountName=tests;BlobEndpoint={endpoint}/;SharedAccessSignature={signature}");
        [("AZURE_STORAGE_CONNECTION_STRING", text)]
    };
    // Azurite does not implement the request for removals with this kind of signature.
    let store = Store::with_variables("az://bucket/objects", variables(Azurite::SAS))?;
    store.replace("a", &b"1"[..]).await?;
    ensure!(store.read("a").await? == "1");
    ensure!(store.list("").await?.len() == 1);
    let expired = Store::with_variables("az://bucket/objects", variables(Azurite::EXPIRED_SAS))?;
    let refusal = expired.list("").await.err().context("a refusal")?.to_string();
    ensure!(refusal.contains("the shared access signature has expired"), "{refusal}");
    Ok(())
}

/// Each operation of a store, with an object in one request and an object in three parts.
async fn objects_work(url: &str, variables: &Variables) -> Result<()> {
    let store = Store::with_variables(url, variables.to_vec())?;
    store.replace("below/a", &b"1"[..]).await?;
    for len in [1, (16 << 20) + 1] {
        let first = vec![1; len];
        let second = vec![2; len];
        ensure!(store.create("a", &first[..]).await? == Created::Yes);
        let mut late = store.upload("a");
        late.write(&second).await?;
        ensure!(late.create().await? == Created::AlreadyThere);
        ensure!(store.read("a").await? == first);
        store.replace("a", &second[..]).await?;
        ensure!(store.read("a").await? == second);

        let listed = store.list_folder("").await?;
        ensure!(listed.len() == 1 && listed[0].name == "a" && listed[0].len == len as u64, "{listed:?}");
        ensure!(store.list("").await?.len() == 2);
        store.remove("a").await?;
        store.remove("a").await?;
        let gone = store.head("a").await;
        ensure!(matches!(gone, Err(Error::Missing { .. })), "{gone:?}");
    }
    Ok(())
}

/// Saves with `--keep`, and reads the snapshots that are left.
async fn snapshots_work(url: &str, variables: &Variables) -> Result<()> {
    let member = Member::start_with(Options::new(program())).await?;
    member.connect().await?.put("order", "paid").await?;
    for _ in 0..3 {
        let args = ["save", url, "--keep=2", "--endpoints", &member.client_url()];
        snapshot(Program::etcdctl(), &args, variables)?;
    }
    let list = snapshot(Program::etcdutl(), &["list", url], variables)?;
    ensure!(list.lines().count() == 2, "{list}");
    for name in list.lines().filter_map(|line| line.split(", ").next()) {
        let found = snapshot(Program::etcdutl(), &["get", &format!("{url}/{name}"), "order"], variables)?;
        ensure!(found == "order\npaid\n", "{found}");
    }
    Ok(())
}

/// A state in several parts, encryption, a new leader, and the removal of old objects.
async fn archive_works(url: &str, variables: &Variables) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, format!("key {}", "5a".repeat(32)))?;
    let keys = format!("--archive-key-file={}", file.path().display());
    let mut options = Options::new(program()).arg(format!("--archive={url}")).arg(&keys);
    options.env = variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    let mut member =
        Member::start_with(options.arg("--archive-interval=200ms").arg("--archive-keep=1s")).await?;
    let is_verified = async |revision: i64| {
        eventually("the archive is verified", || async {
            let mut command = Command::new(Program::etcdutl());
            let output = command
                .args(["snapshot", "verify", url, &keys, "-w", "json"])
                .envs(variables.to_vec())
                .output()?;
            let report: Value = serde_json::from_slice(&output.stdout).context(format!("{output:?}"))?;
            ensure!(output.status.success() && report["compared"]["revision"] == revision, "{report}");
            Ok(())
        })
        .await
    };
    let client = member.connect().await?;
    is_verified(put(&client, 5).await?).await?;
    for at in 0..8 {
        client.put(format!("large/{at}"), vec![at; 1 << 20]).await?;
    }
    member.kill().await?;
    member.options_mut().args.push("--archive-base-interval=1s".into());
    member.start_again().await?;
    let client = member.connect().await?;
    let states = Store::with_variables(url, variables.to_vec())?;
    eventually("only large states are left", || async {
        put(&client, 1).await?;
        let states = catalog::all_bases(&states).await?;
        ensure!(states.iter().all(|state| state.bytes > 8 << 20), "{states:?}\n{}", member.log_tail());
        Ok(())
    })
    .await?;
    member.logs("removed old objects").await?;
    let revision = put(&client, 1).await?;
    is_verified(revision).await?;
    ensure!(member.log().matches("a new branch").count() == 0, "{}", member.log());
    Ok(())
}
