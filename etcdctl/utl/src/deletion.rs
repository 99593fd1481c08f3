//! Finds in an archive when keys or a namespace of Kubernetes were deleted.

mod tracker;

use std::ffi::OsString;
use std::path::Path;

use archive::changes::Sections;
use archive::restore::Target;
use archive::{Branch, Refusal, time};
use bytes::Bytes;
use gocli::failure::Failure;
use gocli::output::print_line;
use gotext::quote;
use k8s::Layout;
use objects::Store;

use self::tracker::{Keys, Objects, Tracker};
use crate::archive::choices;
use crate::archive::read::{Bars, workspace};
use crate::mistakes::Mistake;
use crate::object;
use gotext::shell_word;

/// The number of deletions that are printed.
const SHOWN_MAX: usize = 6;

/// The flags of `snapshot export` that search for a deletion.
#[derive(Debug, clap::Args)]
pub(crate) struct Search {
    #[arg(long, value_name = "string", help = "take the state before keys with this prefix were deleted")]
    before_deletion_of: Option<OsString>,
    #[arg(long, value_name = "string")]
    #[arg(help = "take the state before this namespace of Kubernetes, or objects in it, were deleted")]
    before_deletion_of_namespace: Option<String>,
    #[arg(long, value_name = "string")]
    #[arg(help = "the value of kube-apiserver's flag of this name (default \"/registry\")")]
    etcd_prefix: Option<String>,
}

/// The thing that was deleted.
#[derive(Debug)]
pub(crate) enum Subject {
    Prefix(Bytes),
    Namespace { layout: Layout, name: String },
}

/// The result of a search.
#[derive(Debug)]
struct Found {
    branch: Option<Branch>,
    /// The most likely one first.
    mistakes: Vec<Mistake>,
    /// The searched period, in milliseconds since 1970.
    from: u64,
    to: u64,
    /// The last revision before each gap in that period.
    gaps: Vec<i64>,
}

impl Search {
    /// `None`: no flag asks for a search.
    pub(crate) fn subject(self) -> Result<Option<Subject>, Failure> {
        match (self.before_deletion_of, self.before_deletion_of_namespace) {
            (Some(_), Some(_)) => Err(Failure::args(
                "--before-deletion-of and --before-deletion-of-namespace exclude each other",
            )),
            (None, Some(name)) => {
                k8s::check_namespace(&name).map_err(Failure::args)?;
                Ok(Some(Subject::Namespace { layout: Layout::new(self.etcd_prefix.as_deref()), name }))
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
        let Found { branch, mistakes, from, to, gaps } =
            found.map_err(|refusal| Failure::general(choices::explain(&refusal)))?;
        let end = time::show(to);
        print_line(format!("Searched the archive from {} to {end}.", time::show(from)))?;
        mistakes.iter().take(SHOWN_MAX).try_for_each(|mistake| print_line(describe(mistake)))?;
        for revision in gaps {
            print_line(format!(
                "Warning: the archive lacks entries after revision {revision}, so the search may have missed the mistake. \
                 `etcdutl snapshot list` shows the periods that the archive has."
            ))?;
        }
        let later =
            format!("If the mistake was after {end}, wait for the next upload, and run the command again");
        let (Some(branch), Some(chosen)) = (branch, mistakes.first().filter(|mistake| mistake.missing > 0))
        else {
            return Err(Failure::general(format!(
                "the archive has no deletion of {self} whose keys are still missing: check the name. {later}. For another state, use \
                 --to-time or --to-revision alone"
            )));
        };
        print_line(format!(
            "The file gets the state before the first deletion of this list. {later}, with another file."
        ))?;
        Ok((branch, chosen.revision - 1))
    }

    /// The command that shows the plan for the exported file.
    pub(crate) fn undo_command(&self, file: &Path) -> String {
        let flags = match self {
            Self::Prefix(prefix) => format!("--prefix={}", shell_word(prefix)),
            Self::Namespace { layout, name } if *layout == Layout::new(None) => {
                format!("--k8s-namespace={name}")
            }
            Self::Namespace { layout, name } => {
                format!("--k8s-namespace={name} --etcd-prefix={}", shell_word(layout.root()))
            }
        };
        format!("etcdctl undo {flags} --from={}", shell_word(file.as_os_str().as_encoded_bytes()))
    }

    async fn search(&self, mut sections: Sections<'_>) -> Result<Found, Refusal> {
        let (prefix, mut tracker): (_, Box<dyn Tracker>) = match self {
            Self::Prefix(prefix) => (&prefix[..], Box::new(Keys::default())),
            Self::Namespace { layout, name } => {
                (layout.root().as_bytes(), Box::new(Objects::new(layout, name)))
            }
        };
        let mut found = Found { branch: None, mistakes: Vec::new(), from: 0, to: 0, gaps: Vec::new() };
        let mut bars = Bars::new();
        let mut progress = |phase, done, of| bars.set(phase, done, of);
        while let Some(section) =
            sections.read_next(prefix, &mut |change| tracker.add(&change), &mut progress).await?
        {
            found.mistakes = tracker.end_section();
            found.branch = Some(section.base.branch);
            found.from = section.base.at.time;
            found.to = found.to.max(section.end_time);
            found.gaps.extend(section.gap_after);
            if tracker.is_enough(&found.mistakes, found.to.saturating_sub(found.from)) {
                break;
            }
        }
        Ok(found)
    }
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Prefix(prefix) => write!(f, "the prefix {}", quote(prefix)),
            Self::Namespace { name, .. } => write!(f, "the namespace {name}"),
        }
    }
}

fn describe(mistake: &Mistake) -> String {
    let Mistake { revision, deleted, missing, .. } = mistake;
    let time = time::show(mistake.time.unwrap_or_default());
    let namespace = if mistake.is_of_namespace { " with the Namespace" } else { "" };
    let before = revision - 1;
    format!(
        "revision {revision}, at {time}: keys deleted: {deleted}{namespace}, still missing: {missing}; before: --to-revision={before}"
    )
}
