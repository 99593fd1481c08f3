//! `snapshot save`: saves the state of one member to a file or an object store.

use std::ffi::OsString;

use etcdutl::keys::KeyFile;
use gocli::progress::Progress;
use objects::Upload;
use proto::etcdserverpb as pb;
use snapshot::file::{Checker, DIGEST_LEN, Verdict};
use tokio::time::Instant;
use tonic::Streaming;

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
for each cluster.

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
        let settings = globals.into_settings(&[])?;
        let [endpoint] = settings.endpoints.as_slice() else {
            let endpoints = settings.endpoints.join(" ");
            return Err(interrupted(format!(
                "snapshot must be requested to one selected node, not multiple [{endpoints}]"
            )));
        };
        let deadline = settings.command_timeout_given.then(|| Instant::now() + settings.command_timeout);
        let mut end_signals = Signals::stop()?;
        let mut upload = None;
        let saved = tokio::select! {
            saved = save(&settings, endpoint, &to, keep, deadline, &mut upload) => saved,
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

/// Saves the snapshot, then removes old ones. Returns its path or URL, and the storage version. The caller
/// has to end the upload, if there is one.
async fn save(
    settings: &Settings,
    endpoint: &str,
    to: &Destination,
    keep: Option<usize>,
    deadline: Option<Instant>,
    upload: &mut Option<Upload>,
) -> Result<(Target, String), Failure> {
    let client = Client::open(settings).await.map_err(|failure| match failure.status {
        exit::BAD_CONNECTION => Failure { status: exit::INTERRUPTED, ..failure },
        _ => failure,
    })?;
    let target = Target::find(&client, to, keep).await.map_err(interrupted)?;
    let draft = target.begin(upload).map_err(interrupted)?;
    let stream = client.snapshot(deadline).await.map_err(interrupted)?;
    log::info("fetching snapshot", &[("endpoint", &endpoint)]);
    let start = Instant::now();
    let mut download =
        Download { draft, checker: Checker::default(), remaining: None, version: String::new() };
    let fetched = match deadline {
        None => download.fetch(stream).await,
        Some(deadline) => tokio::time::timeout_at(deadline, download.fetch(stream))
            .await
            .unwrap_or_else(|_| Err(CallError::DeadlineExceeded.to_string())),
    };
    fetched.map_err(|reason| {
        interrupted(format!("could not write snapshot: {reason} [{}]", download.received()))
    })?;
    let Download { draft, checker, version, .. } = download;
    let size = checker.len();
    match checker.finish() {
        Verdict::Intact(_) => {}
        Verdict::Missing => return Err(interrupted(format!("sha256 checksum not found [bytes: {size}]"))),
        Verdict::Mismatch { expected, got } => {
            return Err(interrupted(format!(
                "the received snapshot is damaged: expected sha256 {expected}, got {got} [bytes: {size}]"
            )));
        }
    }
    draft.finish().await.map_err(interrupted)?;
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
    removed.map_err(|error| {
        interrupted(format!("saved {target}, but could not remove old snapshots: {error}"))
    })?;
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
    async fn fetch(&mut self, mut stream: Streaming<pb::SnapshotResponse>) -> Result<(), String> {
        let mut progress = Progress::new("saving");
        loop {
            let message = match stream.message().await {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(()),
                Err(status) => return Err(CallError::Status(status).to_string()),
            };
            if self.remaining.is_none() {
                // The member does not count the digest.
                self.draft.announce(
                    message.remaining_bytes.saturating_add((message.blob.len() + DIGEST_LEN) as u64),
                )?;
            }
            self.draft.write(&message.blob).await?;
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

/// An error with status 5: the download did not complete.
fn interrupted(message: impl std::fmt::Display) -> Failure {
    Failure::new(exit::INTERRUPTED, message)
}
