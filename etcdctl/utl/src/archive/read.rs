//! Reads a state from an archive.

use std::path::{Path, absolute};

use archive::restore::{self, Phase, Request, Restored, Target};
use archive::{Branch, Refusal, catalog, time};
use gocli::failure::Failure;
use gocli::log::{Value, console};
use gocli::progress::Progress;
use objects::{Keys, Store};

use super::{Checks, Fetched, PastState, choices};
use crate::object;
use crate::workspace::Workspace;

impl PastState {
    pub(crate) fn target(&self) -> Result<Target, Failure> {
        match (self.to_revision, self.to_time.as_deref()) {
            (Some(revision), _) => Ok(Target::Revision(revision.try_into().unwrap_or(i64::MAX))),
            (None, None | Some("now")) => Ok(Target::Newest),
            (None, Some(text)) => parse_time(text).map(Target::Time).ok_or_else(|| {
                Failure::args(format!(
                    "--to-time needs a time such as 2026-12-20T22:50:00Z or -10m, not {text:?}"
                ))
            }),
        }
    }

    pub(crate) fn branch(&self) -> Result<Option<Branch>, Failure> {
        self.branch.as_deref().map(str::parse).transpose().map_err(Failure::args)
    }
}

/// Reads a time, or a duration before now such as `-10m`.
fn parse_time(text: &str) -> Option<u64> {
    let Some(age) = text.strip_prefix('-') else { return time::parse(text) };
    time::now().checked_sub(gotext::parse_duration(age).ok()?.as_millis().try_into().ok()?)
}

/// [`PastState::fetch`]
pub(super) fn read<T: Send>(
    past: &PastState,
    archive: &Path,
    parent: &Path,
    keys: Option<Keys>,
    checks: Checks,
    finish: fn(archive::Replayed) -> Result<T, archive::Error>,
) -> Result<Fetched<T>, Failure> {
    let request =
        Request { target: past.target()?, branch: past.branch()?, is_checked: checks == Checks::All };
    let store = open(archive)?.with_keys(keys);
    let (restored, fetched) = state(&store, request, parent, finish)?;
    log(&store, past, &restored);
    Ok(fetched)
}

/// Builds the requested state in a new directory below `parent`.
pub(crate) fn state<T: Send>(
    store: &Store,
    request: Request,
    parent: &Path,
    finish: fn(archive::Replayed) -> Result<T, archive::Error>,
) -> Result<(Restored, Fetched<T>), Failure> {
    let dir = workspace(parent)?;
    let (restored, content) = object::wait(async || {
        let mut bars = Bars::new();
        let mut report = |phase, done, of| bars.set(phase, done, of);
        let (restored, state) = restore::state(store, request, dir.path(), &mut report).await?;
        Ok::<_, Refusal>((restored, finish(state)?))
    })?
    .map_err(|refusal| Failure::general(choices::explain(&refusal)))?;
    Ok((restored, Fetched { content, _dir: dir }))
}

/// Tells which state the command has read.
pub(crate) fn log(store: &Store, past: &PastState, restored: &Restored) {
    let branch = restored.branch.to_string();
    let time = time::show(restored.at.time);
    let fields = [
        ("url", Value::Text(store.url())),
        ("branch", Value::Text(&branch)),
        ("revision", Value::Signed(restored.at.revision)),
        (if restored.is_timed { "time" } else { "after" }, Value::Text(&time)),
    ];
    console("info", "read the state from the archive", &fields);
    for error in &restored.damaged {
        console(
            "warn",
            "an object is damaged: other objects took its place",
            &[("error", Value::Text(error))],
        );
    }
    if restored.is_after_end {
        let text = "the archive has no later entries before the requested time, so this is its newest revision: either the cluster was idle, or its last writes are not uploaded";
        let requested = past.to_time.as_deref().unwrap_or_default();
        console("warn", text, &[("requested", Value::Text(requested)), ("time", Value::Text(&time))]);
    }
}

/// [`super::owner`]
pub(super) fn owner(archive: &Path) -> Result<Option<u64>, Failure> {
    let store = open(archive)?;
    let bases = object::wait(async || catalog::all_bases(&store).await)?.map_err(Failure::general)?;
    Ok(bases.first().map(|base| base.name.branch.cluster_id))
}

/// The progress bar of the running phase of a restore.
pub(crate) struct Bars(Option<(Phase, Progress)>);

impl Bars {
    pub(crate) fn new() -> Self {
        Self(None)
    }

    pub(crate) fn set(&mut self, phase: Phase, done: u64, of: u64) {
        self.0.take_if(|(shown, _)| *shown != phase);
        let new = || match phase == Phase::Download {
            true => Progress::new("downloading"),
            false => Progress::counting("applying", "entries"),
        };
        self.0.get_or_insert_with(|| (phase, new())).1.set(done, of);
    }
}

/// A new temporary directory for a state. It lies in `parent`, if a state can be written there.
pub(crate) fn workspace(parent: &Path) -> Result<Workspace, Failure> {
    let parent = if durable::can_sync(parent) { parent.to_owned() } else { object::temporary_directory() };
    Workspace::new(&parent).map_err(|error| {
        let parent = parent.display();
        let error = gotext::io_error(&error);
        Failure::general(format!("cannot create a temporary directory in {parent}: {error}"))
    })
}

/// The archive at a URL or in a directory.
pub(crate) fn open(archive: &Path) -> Result<Store, Failure> {
    let text = archive.to_string_lossy();
    if objects::is_url(&text) {
        return Store::open(&text).map_err(Failure::args);
    }
    let path = absolute(archive).map_err(Failure::general)?;
    Store::open(&format!("file://{}", path.display())).map_err(Failure::args)
}
