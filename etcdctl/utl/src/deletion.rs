//! Finds in an archive when keys or a namespace of Kubernetes were deleted.

mod bursts;

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ffi::OsString;
use std::path::Path;

use archive::changes::{Change, Sections};
use archive::restore::Target;
use archive::{Branch, time};
use bytes::Bytes;
use gocli::failure::Failure;
use gocli::output::print_line;
use gotext::quote;
use k8s::namespace::{self, Deletions};
use objects::Store;

use self::bursts::{Burst, Bursts};
use crate::archive::commands::{Bars, workspace};
use crate::object;

/// The search for a prefix covers at least this many milliseconds. Otherwise a routine deletion after the newest base backup
/// would hide the mistake before it.
const SPAN_MIN: u64 = 3_600_000;
/// The number of other deletions that are printed.
const OTHERS_MAX: usize = 5;

/// The flags of `snapshot export` that search for a deletion.
#[derive(Debug, clap::Args)]
pub(crate) struct Search {
    #[arg(long, value_name = "string", help = "take the state before keys with this prefix were deleted")]
    before_deletion_of: Option<OsString>,
    #[arg(long, value_name = "string")]
    #[arg(help = "take the state before the last deletion of this namespace of Kubernetes")]
    before_deletion_of_namespace: Option<String>,
    #[arg(long, value_name = "string")]
    #[arg(help = "the value of kube-apiserver's flag of this name (default \"/registry\")")]
    etcd_prefix: Option<String>,
}

/// The thing that was deleted.
#[derive(Debug)]
pub(crate) enum Subject {
    Prefix(Bytes),
    /// The key of a Namespace.
    Namespace(Bytes),
}

/// The result of a search.
#[derive(Debug)]
struct Found {
    branch: Option<Branch>,
    bursts: Vec<Burst>,
    /// The searched period, in milliseconds since 1970.
    from: u64,
    to: u64,
}

impl Search {
    /// `None`: no flag asks for a search.
    pub(crate) fn subject(self) -> Result<Option<Subject>, Failure> {
        match (self.before_deletion_of, self.before_deletion_of_namespace) {
            (Some(_), Some(_)) => Err(Failure::args(
                "--before-deletion-of and --before-deletion-of-namespace exclude each other",
            )),
            (None, Some(name)) => {
                namespace::check_name(&name).map_err(Failure::args)?;
                let root = namespace::root(self.etcd_prefix.as_deref());
                Ok(Some(Subject::Namespace(namespace::key(&root, &name).into())))
            }
            _ if self.etcd_prefix.is_some() => {
                Err(Failure::args("--etcd-prefix needs --before-deletion-of-namespace"))
            }
            (prefix, None) => Ok(prefix.map(|prefix| Subject::Prefix(prefix.into_encoded_bytes().into()))),
        }
    }
}

impl Subject {
    /// Prints the deletions before `target`. Returns the branch, and the revision before the chosen deletion. Needs room for
    /// a state below `parent`.
    pub(crate) fn find(
        &self,
        store: &Store,
        branch: Option<Branch>,
        target: Target,
        parent: &Path,
    ) -> Result<(Branch, i64), Failure> {
        let dir = workspace(parent)?;
        let found =
            object::wait(async || self.search(Sections::before(store, branch, target, dir.path())).await)?;
        let Found { branch, mut bursts, from, to } = found.map_err(Failure::general)?;
        let period = format!("from {} to {}", time::show(from), time::show(to));
        bursts.sort_by_key(|burst| Reverse((burst.missing, burst.revision)));
        let (Some(branch), Some((chosen, others))) = (branch, bursts.split_first()) else {
            let (Self::Prefix(key) | Self::Namespace(key)) = self;
            return Err(Failure::general(format!(
                "the archive has no deletion of {} {period}: check the name; if the deletion was later, wait for --archive-interval, \
                 or use --to-time=now instead",
                quote(key)
            )));
        };
        print_line(format!("Searched the archive {period}, and took the state before this deletion:"))?;
        print_line(self.describe(chosen))?;
        if !others.is_empty() {
            print_line("For another deletion, export its state with --to-revision instead:")?;
        }
        others.iter().take(OTHERS_MAX).try_for_each(|other| print_line(self.describe(other)))?;
        Ok((branch, chosen.revision - 1))
    }

    async fn search(&self, mut sections: Sections<'_>) -> Result<Found, archive::Error> {
        let (Self::Prefix(prefix) | Self::Namespace(prefix)) = self;
        let mut found = Found { branch: None, bursts: Vec::new(), from: 0, to: 0 };
        let mut alive_at_end: Option<HashSet<Bytes>> = None;
        let mut bars = Bars::new();
        loop {
            let mut bursts = Bursts::default();
            let mut deletions = Deletions::default();
            let mut visit = |change: Change| match self {
                Self::Prefix(_) => bursts.add(&change),
                Self::Namespace(key) if *key == change.kv.key => {
                    let begins = deletions.begins_with((!change.is_delete).then_some(&change.kv.value));
                    found
                        .bursts
                        .extend(change.time.filter(|_| begins).map(|time| Burst::new(change.revision, time)));
                }
                Self::Namespace(_) => {}
            };
            let mut progress = |phase, done, of| bars.set(phase, done, of);
            let Some(section) = sections.read_next(prefix, &mut visit, &mut progress).await? else {
                return Ok(found);
            };
            let alive_at_end = alive_at_end.get_or_insert_with(|| bursts.alive());
            found.bursts.extend(bursts.finish(alive_at_end));
            found.branch = Some(section.base.branch);
            found.from = section.base.at.time;
            found.to = found.to.max(section.end_time);
            let is_enough =
                matches!(self, Self::Namespace(_)) || found.to.saturating_sub(found.from) >= SPAN_MIN;
            if is_enough && !found.bursts.is_empty() {
                return Ok(found);
            }
        }
    }

    fn describe(&self, burst: &Burst) -> String {
        let Burst { revision, time, deleted, missing, .. } = burst;
        let change = match self {
            Self::Prefix(_) => format!("keys deleted: {deleted}, still missing: {missing}"),
            Self::Namespace(_) => "the deletion of the namespace begins".to_owned(),
        };
        format!(
            "revision {revision}, at {}: {change}; before: --to-revision={}",
            time::show(*time),
            revision - 1
        )
    }
}
