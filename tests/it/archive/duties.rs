//! Each duty of the leader that fails or hangs is named, with the store's error.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::bucket::{Bucket, Fault, Objects, Request, When};
use tests::{Member, Options, eventually, free_port, http};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::put;
use super::tools::{doctor_says, metric};
use crate::program;

const DUTIES: [&str; 4] = ["log", "base-backup", "verification", "expiry"];
const DENIED: Fault = Fault::Status(403, "AccessDenied");
const COLD: Fault = Fault::Status(403, "InvalidObjectState");

async fn archiving_to(bucket: &Bucket, flags: &[&str]) -> Result<Member> {
    let options = Options::new(program()).arg("--archive=s3://bucket").arg("--archive-interval=100ms");
    let mut options = flags.iter().fold(options, |options, flag| options.arg(*flag));
    options.env = bucket.variables().map(|(name, value)| (name.to_owned(), value)).to_vec();
    Member::start_with(options).await
}

/// Writes until the duty is overdue, or with `None` until no duty is.
async fn overdue(member: &Member, duty: Option<&str>) -> Result<()> {
    let client = member.connect().await?;
    eventually("the metric names the duty", || async {
        put(&client, 1).await?;
        for name in DUTIES.into_iter().filter(|name| duty.is_none_or(|duty| duty == *name)) {
            let seconds = metric(member, &format!("overdue_seconds{{Duty=\"{name}\"}}"))?;
            ensure!((seconds > 0.0) == duty.is_some(), "{name}: {seconds}");
        }
        Ok(())
    })
    .await
}

fn is(request: &Request, method: &str, folder: &str) -> bool {
    request.method.starts_with(method) && request.name.starts_with(folder)
}

/// Regression: a failed verification or expiry was only a line in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_duty_is_named_until_it_works() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let bucket = Bucket::start(Objects::default())?;
    let port = free_port();
    let ui = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let member = archiving_to(&bucket, &["--archive-base-interval=1s", "--archive-keep=1s", &ui]).await?;
    // Without writes, the last entries may expire. Then the verification reads none, and succeeds.
    let client = member.connect().await?;
    let _writer = JoinSet::from_iter([async move {
        while put(&client, 1).await.is_ok() {
            sleep(Duration::from_millis(50)).await;
        }
    }]);
    for (method, folder, duty, words) in [
        ("", "", "log", "the upload of the log is overdue"),
        ("PUT", "log/", "log", "the upload of the log is overdue"),
        ("PUT", "base/", "base-backup", "the base backup is overdue"),
        ("GET", "log/", "verification", "the verification is overdue"),
        ("DELETE", "", "expiry", "the expiry of old objects is overdue"),
    ] {
        bucket.fail(move |request| is(request, method, folder).then_some((DENIED, When::Early)));
        overdue(&member, Some(duty)).await?;
        doctor_says(&member, words).await?;
        doctor_says(&member, "as planned (AccessDenied)").await?;
        eventually("the page and the metric have the error", || async {
            let (_, _, page) = http(port, "GET", "/ui/data")?;
            ensure!(page.contains(words) && page.contains("AccessDenied"), "{page}");
            metric(&member, &format!("error{{Duty=\"{duty}\",Error=\"AccessDenied\"}}"))
        })
        .await?;
        bucket.fail(|_| None);
        overdue(&member, None).await?;
    }
    Ok(())
}

/// Regression: an upload that hung left all metrics of failures at 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_duty_that_hangs_or_is_repeated_is_overdue() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let bucket = Bucket::start(Objects::default())?;
    let member = archiving_to(&bucket, &["--archive-base-interval=1s"]).await?;
    member.connect().await?.put("k", "v").await?;
    eventually("a state", || async {
        ensure!(metric(&member, "complete_until_seconds")? > 0.0);
        Ok(())
    })
    .await?;
    bucket.fail(|request| is(request, "PUT", "base/").then_some((Fault::Stall, When::Early)));
    overdue(&member, Some("base-backup")).await?;
    doctor_says(&member, "the store is slow, or does not answer").await?;
    bucket.fail(|request| is(request, "PUT", "").then_some((Fault::Status(503, "SlowDown"), When::Early)));
    overdue(&member, Some("log")).await?;
    doctor_says(&member, "as planned (SlowDown)").await
}

/// Regression: a rule for Glacier ended all expiry, and the warning blamed the credentials. It also stopped the archive of a
/// quiet cluster at the next election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cold_storage_is_named_and_does_not_stop_the_uploads() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let bucket = Bucket::start(Objects::default())?;
    let mut member = archiving_to(&bucket, &["--archive-base-interval=1s", "--archive-keep=2s"]).await?;
    // Only the first reader of a state gets it.
    let mut read = std::collections::BTreeSet::new();
    bucket.fail(move |request| {
        (is(request, "GET", "base/") && !read.insert(request.name.clone())).then_some((COLD, When::Early))
    });
    overdue(&member, Some("expiry")).await?;
    doctor_says(&member, "it is in cold storage").await?;
    ensure!(!member.log().contains("AWS_ACCESS_KEY_ID"), "{}", member.log());

    member.kill().await?;
    let old = bucket.objects().names();
    bucket.fail(move |request| {
        (request.method == "GET" && old.contains(&request.name)).then_some((COLD, When::Early))
    });
    member.start_again().await?;
    member.logs("moved its newest objects to cold storage").await?;
    let before = metric(&member, "complete_until_seconds")?;
    eventually("the archive goes on", || async {
        put(&member.connect().await?, 1).await?;
        ensure!(metric(&member, "complete_until_seconds")? > before + 1.0);
        Ok(())
    })
    .await
}
