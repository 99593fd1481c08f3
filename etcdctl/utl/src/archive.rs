//! Commands for the continuous archive of a cluster (`etcd --archive`).
//!
//! The archive contains log entries, and applying them needs RocksDB. So these commands need the feature `state`.

use std::path::{Path, PathBuf};

use gocli::failure::Failure;
use objects::Keys;
use snapshot::Buckets;

#[cfg(feature = "state")]
use crate::workspace::Workspace;

/// The flags that select a state in an archive.
#[derive(Debug, clap::Args)]
pub struct PastState {
    #[arg(long, value_name = "uint", value_parser = gotext::parse_uint)]
    #[arg(help = "take the state with this revision from an archive (the argument is the URL of --archive)")]
    to_revision: Option<u64>,
    #[arg(long, value_name = "string")]
    #[arg(
        help = "take the last state before this time from an archive, such as 2026-12-20T22:50:00Z or -10m (\"now\": the newest state)"
    )]
    to_time: Option<String>,
    #[arg(
        long,
        value_name = "string",
        help = "the branch of the archive, as \"etcdutl snapshot list\" shows it"
    )]
    branch: Option<String>,
}

/// A state of an archive, in a temporary directory that is removed with this value.
#[derive(Debug)]
pub struct Fetched<T> {
    /// A snapshot file without a digest, or the rows.
    pub content: T,
    #[cfg(feature = "state")]
    _dir: Workspace,
}

impl PastState {
    /// Selects the state with this revision, unless a flag names a revision or a time.
    pub fn default_to_revision(&mut self, revision: u64) {
        if self.to_time.is_none() {
            self.to_revision.get_or_insert(revision);
        }
    }

    /// Returns true if a flag selects a state.
    pub fn is_given(&self) -> bool {
        self.to_revision.is_some() || self.to_time.is_some() || self.branch.is_some()
    }

    /// Writes the selected state to a snapshot file in a new directory below `parent`. `keys` are those of the archive.
    ///
    /// # Errors
    /// If the flags contradict each other, or the archive does not contain the state.
    #[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
    pub fn fetch(
        &self,
        archive: &Path,
        parent: &Path,
        keys: Option<Keys>,
    ) -> Result<Fetched<PathBuf>, Failure> {
        self.check()?;
        #[cfg(feature = "state")]
        return commands::read(self, archive, parent, keys, archive::Replayed::into_file);
        #[cfg(not(feature = "state"))]
        Err(crate::needs_etcdutl("an archive"))
    }

    /// Like [`PastState::fetch`], but writes no snapshot file.
    ///
    /// # Errors
    /// The same.
    #[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
    pub fn fetch_rows(
        &self,
        archive: &Path,
        parent: &Path,
        keys: Option<Keys>,
    ) -> Result<Fetched<Box<dyn Buckets + Send>>, Failure> {
        self.check()?;
        #[cfg(feature = "state")]
        return commands::read(self, archive, parent, keys, |state| Ok(Box::new(state) as _));
        #[cfg(not(feature = "state"))]
        Err(crate::needs_etcdutl("an archive"))
    }

    fn check(&self) -> Result<(), Failure> {
        match (self.to_revision, &self.to_time) {
            (None, None) => Err(Failure::args(
                "--to-revision or --to-time is missing: --to-time=now selects the newest state",
            )),
            (Some(_), Some(_)) => Err(Failure::args("--to-revision and --to-time exclude each other")),
            _ => Ok(()),
        }
    }
}

/// The id of the cluster that has written an archive. `None`: the archive is empty.
///
/// # Errors
/// If the store does not answer.
#[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
pub fn owner(archive: &Path) -> Result<Option<u64>, Failure> {
    #[cfg(feature = "state")]
    return commands::owner(archive);
    #[cfg(not(feature = "state"))]
    Err(crate::needs_etcdutl("an archive"))
}

#[cfg(feature = "state")]
pub(crate) use commands::periods;
#[cfg(feature = "state")]
pub use commands::{ABOUT_EXPORT, Export};

#[cfg(feature = "state")]
pub(crate) mod commands {
    use std::ffi::OsString;
    use std::fs;
    use std::path::{Path, absolute};

    use archive::catalog::{self, Period};
    use archive::plan::Suspect;
    use archive::restore::{self, Phase, Target};
    use archive::{Branch, time};
    use gocli::failure::Failure;
    use gocli::json::array;
    use gocli::log::{Value, console};
    use gocli::output::{Format, line, print_line};
    use gocli::progress::Progress;
    use gocli::table;
    use objects::{Keys, Store};

    use super::{Fetched, PastState};
    use crate::deletion::Search;
    use crate::keys::KeyFile;
    use crate::workspace::Workspace;
    use crate::{file, object, print};

    impl PastState {
        fn target(&self) -> Result<Target, Failure> {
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

        fn branch(&self) -> Result<Option<Branch>, Failure> {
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
        finish: fn(archive::Replayed) -> Result<T, archive::Error>,
    ) -> Result<Fetched<T>, Failure> {
        let target = past.target()?;
        let branch = past.branch()?;
        let store = open(archive)?.with_keys(keys);
        let dir = workspace(parent)?;
        let (restored, content) = object::wait(async || {
            let mut bars = Bars::new();
            let mut report = |phase, done, of| bars.set(phase, done, of);
            let (restored, state) = restore::state(&store, branch, target, dir.path(), &mut report).await?;
            finish(state).map(|content| (restored, content))
        })?
        .map_err(Failure::general)?;
        let at = restored.at;
        let branch = restored.branch.to_string();
        let time = time::show(at.time);
        let fields = [
            ("url", Value::Text(store.url())),
            ("branch", Value::Text(&branch)),
            ("revision", Value::Signed(at.revision)),
            ("time", Value::Text(&time)),
        ];
        console("info", "read the state from the archive", &fields);
        for error in &restored.damaged {
            console(
                "warn",
                "an object is damaged: other objects took its place",
                &[("error", Value::Text(error))],
            );
        }
        if let Some(suspect) = &restored.suspect {
            console("warn", &suspect_text(suspect), &[]);
        }
        if restored.may_be_older {
            let text = "the archive has no later entries before the requested time: either the cluster was idle, or its last writes are not uploaded";
            console("warn", text, &[("requested", Value::Text(past.to_time.as_deref().unwrap_or_default()))]);
        }
        Ok(Fetched { content, _dir: dir })
    }

    /// [`super::owner`]
    pub(super) fn owner(archive: &Path) -> Result<Option<u64>, Failure> {
        let store = open(archive)?;
        let bases = object::wait(async || catalog::all_bases(&store).await)?.map_err(Failure::general)?;
        Ok(bases.first().map(|base| base.name.branch.cluster_id))
    }

    /// The warning about a branch that may lack data.
    pub(crate) fn suspect_text(suspect: &Suspect) -> String {
        let best = suspect.furthest().map(|(branch, _)| branch.to_string()).unwrap_or_default();
        format!(
            "this branch is suspect: {suspect}. Unless an older state was restored on purpose, the members had lost their \
             data: add --branch={best}"
        )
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

    /// A new temporary directory.
    pub(crate) fn workspace(parent: &Path) -> Result<Workspace, Failure> {
        Workspace::new(parent).map_err(|error| {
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

    /// The periods of an archive, in the format of `--write-out`. `None`: there is no archive in the store.
    ///
    /// # Errors
    /// If the store does not answer, or the format is not supported.
    pub(crate) fn periods(store: &Store, format: Format) -> Result<Option<Vec<u8>>, Failure> {
        let periods = object::wait(async || catalog::periods(store).await)?.map_err(Failure::general)?;
        if periods.is_empty() {
            return Ok(None);
        }
        let mut out = Vec::new();
        match format {
            Format::Simple => periods.iter().for_each(|period| line!(out, "{}", row(period).join(", "))),
            Format::Table => {
                let head = ["BRANCH", "FROM", "TO", "FIRST REVISION", "LAST REVISION", "OBJECTS", "SIZE"];
                table::draw(&mut out, &head, &periods.iter().map(row).collect::<Vec<_>>());
            }
            Format::Json => {
                let mut text = String::new();
                array(&mut text, &periods, json);
                line!(out, "{text}");
            }
            Format::Fields | Format::Protobuf => return Err(print::unsupported(format)),
        }
        Ok(Some(out))
    }

    fn row(period: &Period) -> Vec<String> {
        vec![
            period.branch.to_string(),
            time::show(period.from.time),
            time::show(period.to.time),
            period.from.revision.to_string(),
            period.to.revision.to_string(),
            period.objects.to_string(),
            gotext::size(period.bytes),
        ]
    }

    fn json(o: &mut gocli::json::Object<'_>, period: &Period) {
        o.string("branch", &period.branch.to_string());
        o.string("from", &time::show(period.from.time));
        o.string("to", &time::show(period.to.time));
        o.value("firstRevision", period.from.revision);
        o.value("lastRevision", period.to.revision);
        o.value("objects", period.objects);
        o.value("size", period.bytes);
    }

    /// The help text of `snapshot export`.
    pub const ABOUT_EXPORT: &str =
        "Writes a state of the archive to a snapshot file. Then \"snapshot get\" shows keys of this file, also of
earlier revisions. The first argument is the URL of \"etcd --archive\".

With --before-deletion-of or --before-deletion-of-namespace, the command finds the deletion itself, and
writes the state from just before it, for \"etcdctl undo --from\". It searches backwards from the newest
state, or from --to-time or --to-revision. Of several deletions, it takes the one with the most
keys that are still missing.";

    /// The flags and arguments of `snapshot export`.
    #[derive(Debug, clap::Args)]
    pub struct Export {
        #[command(flatten)]
        past: PastState,
        #[command(flatten)]
        search: Search,
        #[command(flatten)]
        keys: KeyFile,
        #[arg(value_name = "<url> <filename>")]
        words: Vec<OsString>,
    }

    impl Export {
        /// Writes the file.
        ///
        /// # Errors
        /// If the file exists, or the archive does not contain the state.
        pub fn run(self) -> Result<(), Failure> {
            let [archive, to] = &self.words[..] else {
                return Err(Failure::args("snapshot export needs a URL and the name of a new file"));
            };
            let to = Path::new(to);
            if to.exists() {
                return Err(Failure::general(format!(
                    "{} exists already: move it away, or choose another name",
                    to.display()
                )));
            }
            let parent =
                to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let archive = file::path(archive);
            let keys = self.keys.read()?;
            let mut past = self.past;
            let subject = self.search.subject()?;
            if let Some(subject) = &subject {
                if past.to_revision.is_some() {
                    past.check()?;
                }
                let store = open(archive)?.with_keys(keys.clone());
                let (branch, revision) = subject.find(&store, past.branch()?, past.target()?, parent)?;
                let to_revision = Some(revision.unsigned_abs());
                past = PastState { to_revision, to_time: None, branch: Some(branch.to_string()) };
            }
            let past = past.fetch(archive, parent, keys)?;
            snapshot::file::append_digest(&past.content)
                .and_then(|()| fs::rename(&past.content, to))
                .map_err(|error| Failure::general(format!("write {}: {error}", to.display())))?;
            subject.map_or(Ok(()), |subject| {
                print_line(format!("This shows the plan:\n{}", subject.undo_command(to)))
            })
        }
    }
}
