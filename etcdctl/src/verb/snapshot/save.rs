//! `snapshot save`: saves the state of one member to a file or an object store.

use std::ffi::OsString;

use etcdutl::keys::KeyFile;
use gocli::progress::Progress;
use objects::Upload;
use proto::etcdserverpb as pb;
use snapshot::file::{Checker, DIGEST_LEN, Verdict};
use tokio::time::Instant;
use tonic::Streaming;

use super::source;
use super::target::{self, Destination, Draft, Target};
use crate::client::{CallError, Client};
use crate::failure::{Failure, exit};
use crate::globals::{Globals, Settings};
use crate::signals::{Signal, Signals};
use crate::{log, output};

/// The help text.
pub const ABOUT: &str =
    "Saves the state of one member to a file. --endpoints must contain only this member. Both this etcdutl
and etcd's can restore the file. The command checks the digest of the data. The file appears under its
name only when it is complete and on disk.

If <filename> is a directory, the snapshot gets the name etcd-snapshot-<cluster id>-<time>.db in it.
Clusters with the same peer URLs and token have the same ID. So with --keep, use a separate directory
for each cluster. With a directory, --endpoints may have several members. The command then takes one
that is healthy and has all acknowledged writes, and turns to the next if that one fails.

<filename> can also be a URL: s3://bucket/a.db, or s3://bucket/folder as a directory. So can gs:// (Google
Cloud Storage) and az:// (Azure). The credentials are read from the variables of the provider, such as
AWS_ACCESS_KEY_ID. With --archive-key-file, such snapshots are encrypted before they leave this host.

With /dev/stdout, the command prints only the snapshot. It is complete if the exit status is 0.

There is no timeout unless --command-timeout is given.";

/// The argument and flag of `snapshot save`.
#[derive(Debug, clap::Args)]
pub struct Save {
    #[arg(long, value_name = "uint", value_parser = gotext::parse_decimal)]
    #[arg(help = "if <filename> is a directory: keep this number of snapshots in it and remove older ones")]
    keep: Option<u64>,
    #[command(flatten)]
    keys: KeyFile,
    #[arg(value_name = "<filename>")]
    words: Vec<OsString>,
}

impl Save {
    /// Saves the snapshot and prints its path. On an error, leaves no file, and the error text tells how much was
    /// received.
    ///
    /// # Errors
    /// Status 5 if the download failed or the file could not be written.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let [word] = self.words.as_slice() else {
            return Err(Failure::args("snapshot save expects one argument <filename>"));
        };
        let to = Destination::parse(word, self.keys.read()?)?;
        let keep = match self.keep {
            Some(0) => return Err(Failure::args("--keep must keep at least one snapshot")),
            Some(_) if !to.is_directory() => {
                let advice = match to {
                    Destination::Path(_) => "create it first",
                    _ => "leave out the name of the snapshot",
                };
                return Err(Failure::args(format!(
                    "--keep needs a directory, but {to} is not one: {advice}"
                )));
            }
            keep => keep.map(|keep| usize::try_from(keep).unwrap_or(usize::MAX)),
        };
        let mut settings = globals.into_settings(&[])?;
        if settings.endpoints.len() != 1 && !(to.is_directory() && settings.endpoints.len() > 1) {
            let endpoints = settings.endpoints.join(" ");
            return Err(interrupted(format!(
                "snapshot must be requested to one selected node, not multiple [{endpoints}]"
            )));
        }
        // A login is slow on a busy member, and that must not make all members look dead.
        if settings.endpoints.len() > 1 && !settings.dial_timeout.is_zero() {
            settings.dial_timeout = settings.dial_timeout.max(settings.command_timeout);
        }
        let mut end_signals = Signals::stop()?;
        let mut upload = None;
        let saved = tokio::select! {
            saved = save_from_any(&settings, &to, keep, &mut upload) => saved,
            // Dropping the future `save` also removes the partial file.
            signal = end_signals.received() => {
                let name = if signal == Signal::Interrupt { "interrupted" } else { "terminated" };
                Err(interrupted(format!("{name}: nothing was saved")))
            }
        };
        if let Some(upload) = &mut upload {
            target::abort(upload).await;
        }
        let (file, version) = saved?;
        match version.is_empty() {
            _ if matches!(file, Target::Stdout) => Ok(()),
            true => output::print_line(format!("Snapshot saved at {file}")),
            false => output::print_line(format!("Snapshot saved at {file}\nServer version {version}")),
        }
    }
}

/// The failure of one attempt.
enum Unsaved {
    /// Another member may do better.
    Member(Failure),
    /// The destination has failed, or the time is over.
    Final(Failure),
}

/// Tries one usable member after the other.
async fn save_from_any(
    settings: &Settings,
    to: &Destination,
    keep: Option<usize>,
    upload: &mut Option<Upload>,
) -> Result<(Target, String), Failure> {
    let mut endpoints = match &settings.endpoints[..] {
        [_] => settings.endpoints.clone(),
        _ => source::usable(settings).await.map_err(interrupted)?,
    };
    // A silent member may have used the whole timeout.
    let deadline = settings.command_timeout_given.then(|| Instant::now() + settings.command_timeout);
    loop {
        let endpoint = endpoints.remove(0);
        match save(settings, &endpoint, endpoints.is_empty(), to, keep, deadline, upload).await {
            Ok(saved) => return Ok(saved),
            Err(Unsaved::Member(failure)) if !endpoints.is_empty() => {
                let error = failure.message.unwrap_or_default();
                log::warn("turning to the next member", &[("endpoint", &endpoint), ("error", &error)]);
            }
            Err(Unsaved::Member(failure) | Unsaved::Final(failure)) => return Err(failure),
        }
        if let Some(mut upload) = upload.take() {
            target::abort(&mut upload).await;
        }
    }
}

/// Saves the snapshot, then removes old ones. Returns its path or URL, and the storage version. The caller
/// has to end the upload, if there is one.
async fn save(
    settings: &Settings,
    endpoint: &str,
    is_last: bool,
    to: &Destination,
    keep: Option<usize>,
    deadline: Option<Instant>,
    upload: &mut Option<Upload>,
) -> Result<(Target, String), Unsaved> {
    let client =
        Client::open_to(settings, &[endpoint.to_owned()]).await.map_err(|failure| match failure.status {
            exit::BAD_CONNECTION => Unsaved::Member(Failure { status: exit::INTERRUPTED, ..failure }),
            _ => Unsaved::Final(failure),
        })?;
    let target = Target::find(&client, to, keep).await.map_err(of_member)?;
    let draft = target.begin(upload).map_err(for_good)?;
    let stream = match is_last {
        true => client.snapshot(deadline).await,
        // The client would wait without an end for a member that has just stopped.
        false => tokio::time::timeout(settings.command_timeout, client.snapshot(deadline))
            .await
            .unwrap_or(Err(CallError::DeadlineExceeded)),
    };
    let stream = stream.map_err(of_member)?;
    log::info("fetching snapshot", &[("endpoint", &endpoint)]);
    let start = Instant::now();
    let mut download =
        Download { draft, checker: Checker::default(), remaining: None, version: String::new() };
    let fetched = match deadline {
        None => download.fetch(stream).await,
        Some(deadline) => tokio::time::timeout_at(deadline, download.fetch(stream))
            .await
            .unwrap_or_else(|_| Err(for_good(CallError::DeadlineExceeded))),
    };
    if let Err(mut unsaved) = fetched {
        let (Unsaved::Member(failure) | Unsaved::Final(failure)) = &mut unsaved;
        let reason = failure.message.take().unwrap_or_default();
        failure.message = Some(format!("could not write snapshot: {reason} [{}]", download.received()));
        return Err(unsaved);
    }
    let Download { draft, checker, version, .. } = download;
    let size = checker.len();
    match checker.finish() {
        Verdict::Intact(_) => {}
        Verdict::Missing => return Err(of_member(format!("sha256 checksum not found [bytes: {size}]"))),
        Verdict::Mismatch { expected, got } => {
            return Err(of_member(format!(
                "the received snapshot is damaged: expected sha256 {expected}, got {got} [bytes: {size}]"
            )));
        }
    }
    draft.finish().await.map_err(for_good)?;
    log::info(
        "fetched snapshot",
        &[
            ("endpoint", &endpoint),
            ("size", &gotext::size(size)),
            ("took", &gotext::duration(start.elapsed())),
            ("etcd-version", &version),
        ],
    );
    log::info("saved", &[("path", &target)]);
    let removed = target.remove_old().await;
    removed
        .map_err(|error| for_good(format!("saved {target}, but could not remove old snapshots: {error}")))?;
    Ok((target, version))
}

/// A running download.
struct Download<'a> {
    draft: Draft<'a>,
    checker: Checker,
    /// The remaining bytes of the image, according to the last message.
    remaining: Option<u64>,
    /// The storage version, from the member. Empty before etcd 3.6.
    version: String,
}

impl Download<'_> {
    /// Receives the whole stream.
    async fn fetch(&mut self, mut stream: Streaming<pb::SnapshotResponse>) -> Result<(), Unsaved> {
        let mut progress = Progress::new("saving");
        loop {
            let message = match stream.message().await {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(()),
                Err(status) => return Err(of_member(CallError::Status(status))),
            };
            if self.remaining.is_none() {
                // The member does not count the digest.
                self.draft
                    .announce(
                        message.remaining_bytes.saturating_add((message.blob.len() + DIGEST_LEN) as u64),
                    )
                    .map_err(for_good)?;
            }
            self.draft.write(&message.blob).await.map_err(for_good)?;
            self.checker.update(&message.blob);
            self.remaining = Some(message.remaining_bytes);
            if !message.version.is_empty() {
                self.version = message.version;
            }
            progress.set(self.checker.len(), self.checker.len() + message.remaining_bytes);
        }
    }

    /// The received bytes, for an error text.
    fn received(&self) -> String {
        let len = self.checker.len();
        match self.remaining {
            Some(remaining) => format!("bytes: {len} of {}", len.saturating_add(remaining)),
            None => format!("bytes: {len}"),
        }
    }
}

fn of_member(message: impl std::fmt::Display) -> Unsaved {
    Unsaved::Member(interrupted(message))
}

fn for_good(message: impl std::fmt::Display) -> Unsaved {
    Unsaved::Final(interrupted(message))
}

/// An error with status 5: the download did not complete.
fn interrupted(message: impl std::fmt::Display) -> Failure {
    Failure::new(exit::INTERRUPTED, message)
}
