//! `undo`: puts deleted keys back, from the history or from a snapshot.
//!
//! ```text
//!   past state ────┐                        without --apply: print the plan
//!                  ├─► plan, with guards ─►
//!   present state ─┘                        with --apply: write it
//! ```
//!
//! Invariants
//!  1. Nothing changes without `--apply`.
//!  2. `--apply=R` reads the present at revision R. So it makes the plan that the operator has seen.
//!  3. Each write is guarded by the key's state at R. So it can be repeated, and a later write wins.
//!  4. All old values are read before the first write. So a compaction cannot stop the command halfway.
//!  5. The quota and the size of each request are checked before the first write.

mod apply;
mod commands;
mod history;
mod kubernetes;
mod listing;
mod plan;
mod prefix;
mod quota;
mod report;
mod rule;
mod search;
mod source;
mod spool;
mod warnings;

use std::ffi::OsString;

use bytes::Bytes;
use etcdutl::keys::KeyFile;
use k8s::Layout;

use self::apply::Run;
use self::commands::Commands;
use self::kubernetes::{ObjectName, Subject, Target};
use self::plan::Plan;
use self::quota::Room;
use self::report::Report;
use self::source::{Source, SourceError};
use self::spool::Spool;
use crate::client::Client;
use crate::failure::Failure;
use crate::globals::{Globals, Settings};

/// The help text.
pub const ABOUT: &str = "Puts deleted keys back, from the history of the cluster or from a snapshot. It also works with etcd.

    etcdctl undo --prefix /shop/                    lists the last deletions and changes
    etcdctl undo --prefix /shop/ --rev 41           shows the plan for going back to revision 41
    etcdctl undo --prefix /shop/ --from backup.db   the same, from a snapshot file or an object
    etcdctl undo --k8s                              lists the last incidents in Kubernetes
    etcdctl undo --k8s --rev 41                     shows the plan for one of them
    etcdctl undo --k8s-namespace shop               the plan for all deleted objects of a namespace
    etcdctl undo --k8s-object secret/shop/password  the plan for one object

Nothing changes without --apply. The last line of a plan is the command that applies it. A key that somebody has
written since the plan stays as it is, and is reported. A second run completes an interrupted one. Keys with a
lease do not come back. The exit status is 0 if all keys of the plan are back and no object is marked
LOST, and 1 otherwise.

With --apply, the old values need room in TMPDIR or /var/tmp.";

/// The flags of `undo`.
#[derive(Debug, clap::Args)]
pub struct Undo {
    #[arg(long, value_name = "string", help = "put back keys with this prefix")]
    prefix: Option<OsString>,
    #[arg(long, help = "list the incidents in Kubernetes; with --rev, put back the objects of one")]
    k8s: bool,
    #[arg(long, value_name = "string")]
    #[arg(help = "put back one object of Kubernetes: KIND/NAMESPACE/NAME, or KIND/NAME")]
    k8s_object: Option<String>,
    #[arg(long, value_name = "string", help = "put back this namespace of Kubernetes, with its objects")]
    k8s_namespace: Option<String>,
    #[arg(long, value_name = "string")]
    #[arg(help = "the value of kube-apiserver's flag of this name (default \"/registry\")")]
    etcd_prefix: Option<String>,
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i64), help = "go back to this revision")]
    rev: Option<i64>,
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i64))]
    #[arg(help = "with --k8s and --rev, take all deletions up to this revision for one incident")]
    until: Option<i64>,
    #[arg(long, value_name = "string", help = "read the old keys from this snapshot file or object")]
    from: Option<OsString>,
    #[command(flatten)]
    keys: KeyFile,
    #[arg(long, help = "also give changed keys their old values")]
    changed: bool,
    #[arg(long, help = "also delete keys that were created later")]
    created: bool,
    #[arg(long, help = "also write objects of Kubernetes that the API server may be unable to read")]
    force: bool,
    #[arg(long, help = "go on without the values that are too large for a request")]
    skip_too_large: bool,
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(i64))]
    #[arg(help = "make the changes; the value is the revision of the plan, from its last line")]
    apply: Option<i64>,
    #[arg(hide = true)]
    words: Vec<OsString>,
}

/// The keys that the command is about.
#[derive(Debug)]
enum Scope {
    Prefix(Bytes),
    Kubernetes(Subject),
}

/// The parts of one run of the command.
struct Context<'a> {
    flags: &'a Undo,
    settings: &'a Settings,
    client: Client,
    /// The cluster's history.
    cluster: Source,
    /// The file of `--from`.
    file: Option<Source>,
    /// The revision of the plan.
    revision: i64,
    commands: Commands,
    report: Report,
}

impl Undo {
    /// Lists the last changes, prints a plan, or applies it.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let scope = self.scope()?;
        let commands = Commands::new(&self, &scope, &globals);
        let settings = globals.into_settings(&[])?;
        let report = Report::new(settings.printer.format)?;
        let client = Client::open(&settings).await?.without_warnings();
        let now = source::newest_revision(&client, scope.prefix()).await?;
        if let Some(revision) = self.apply.filter(|revision| *revision > now) {
            return Err(Failure::general(format!(
                "--apply={revision} is no plan of this cluster, which is at revision {now}: run the command without --apply"
            )));
        }
        if let Some(revision) = self.rev.filter(|revision| self.from.is_none() && *revision > now) {
            return Err(Failure::general(format!(
                "--rev={revision} is a future revision: the cluster is at {now}"
            )));
        }
        if let Scope::Kubernetes(subject) = &scope {
            match kubernetes::print_rescue(&client, subject, &report).await {
                Ok(()) => {}
                Err(SourceError::Other(failure)) => return Err(failure),
                Err(SourceError::Compacted(_)) => {
                    return Err(Failure::general(
                        "a compaction has ended the search for volumes: run the command again",
                    ));
                }
            }
        }
        let file = self.from.as_ref().map(|path| Source::open_file(path, &self.keys)).transpose()?;
        let cluster = Source::Cluster(client.clone());
        let revision = self.apply.unwrap_or(now);
        let context =
            Context { flags: &self, settings: &settings, client, cluster, file, revision, commands, report };
        let done = match &scope {
            Scope::Prefix(prefix) if self.rev.is_none() && self.from.is_none() => {
                listing::print(&context, prefix).await
            }
            Scope::Prefix(prefix) => undo_prefix(&context, prefix).await,
            Scope::Kubernetes(subject) => kubernetes::undo(&context, subject).await,
        };
        match done {
            Ok(()) => Ok(()),
            Err(SourceError::Other(failure)) => Err(failure),
            Err(SourceError::Compacted(revision)) => Err(context.explain_compaction(revision).await),
        }
    }

    /// Checks the flags.
    fn scope(&self) -> Result<Scope, Failure> {
        let refuse = |text: &str| Err(Failure::args(text));
        if !self.words.is_empty() {
            return refuse(
                "undo takes no arguments: name the keys with --prefix, and write --apply=REVISION",
            );
        }
        if self.rev.is_some_and(|revision| revision < 1) || self.apply.is_some_and(|revision| revision < 1) {
            return refuse("--rev and --apply need a revision of 1 or more");
        }
        let selectors =
            [self.prefix.is_some(), self.k8s, self.k8s_namespace.is_some(), self.k8s_object.is_some()];
        match selectors.into_iter().filter(|is_set| *is_set).count() {
            0 => return refuse("undo needs --prefix, --k8s, --k8s-namespace or --k8s-object"),
            1 => {}
            _ => return refuse("--prefix, --k8s, --k8s-namespace and --k8s-object exclude each other"),
        }
        if self.until.is_some_and(|until| !self.k8s || self.rev.is_none_or(|revision| revision >= until)) {
            return refuse("--until needs --k8s, and an earlier revision in --rev");
        }
        let is_applied_without_rev = self.apply.is_some() && self.rev.is_none();
        match &self.prefix {
            Some(_) if self.force || self.etcd_prefix.is_some() => {
                refuse("--force and --etcd-prefix are for objects of Kubernetes, and not for --prefix")
            }
            Some(_) if is_applied_without_rev && self.from.is_none() => {
                refuse("--apply needs --rev or --from")
            }
            Some(prefix) => Ok(Scope::Prefix(super::bytes(prefix.clone()))),
            None if self.changed || self.created => {
                refuse("--changed and --created need --prefix: in Kubernetes, undo only creates objects")
            }
            None if is_applied_without_rev && self.k8s => refuse("--apply needs the --rev of an incident"),
            None => {
                let layout = Layout::new(self.etcd_prefix.as_deref());
                Ok(Scope::Kubernetes(Subject { layout, target: self.target()? }))
            }
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        if let Some(name) = &self.k8s_namespace {
            k8s::check_namespace(name).map_err(Failure::args)?;
            return Ok(Target::Namespace(name.clone()));
        }
        self.k8s_object
            .as_deref()
            .map_or(Ok(Target::Incident), |name| ObjectName::parse(name).map(Target::Object))
    }
}

impl Scope {
    /// The prefix of all keys that the command reads.
    fn prefix(&self) -> &[u8] {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Kubernetes(subject) => subject.layout.root().as_bytes(),
        }
    }
}

async fn undo_prefix(context: &Context<'_>, prefix: &[u8]) -> Result<(), SourceError> {
    prefix::refuse_kubernetes(prefix, b"")?;
    let past = context.past().state(prefix, context.flags.rev.unwrap_or_default()).await?;
    context.check_order(past.revision)?;
    let present = context.cluster.state(prefix, context.revision).await?;
    let mut spool = context.spool()?;
    let mut plan = prefix::plan(&past, &present, context.flags, &mut spool).await?;
    if context.flags.apply.is_none() {
        plan.notes = warnings::about(context, &plan, &past, prefix).await?;
        return Ok(context.show(plan).await?);
    }
    let run = Run::prepare(context, &plan, prefix).await?;
    if plan.writes.is_empty() && past.revision == plan.revision && run.revision_before > plan.revision {
        let text = "the old revision is also that of --apply, so there is nothing to put back; make a plan, and run its last line";
        return Err(Failure::args(format!("{text}:\n{}", context.commands.plan(context.flags.rev))).into());
    }
    Ok(run.write(&mut spool).await?)
}

impl Context<'_> {
    /// The source of the old keys.
    fn past(&self) -> &Source {
        self.file.as_ref().unwrap_or(&self.cluster)
    }

    /// The place for the old values. Only `--apply` needs them.
    fn spool(&self) -> Result<Spool, Failure> {
        if self.flags.apply.is_some() { Spool::create() } else { Ok(Spool::discarding()) }
    }

    /// Prints a plan, with a note if the quota may stop it.
    async fn show(&self, mut plan: Plan) -> Result<(), Failure> {
        match quota::check(self, plan.writes.iter()).await {
            Room::Enough => {}
            Room::Unknown(warning) => plan.notes.insert(0, warning.to_owned()),
            Room::Lacking(text) => plan.notes.insert(0, format!("--apply will refuse this plan: {text}")),
        }
        self.report.plan(&plan, &self.commands)
    }

    /// Refuses a past that is later than the plan. A file may have any revision, because its cluster may be another one.
    fn check_order(&self, past: i64) -> Result<(), Failure> {
        if self.file.is_none() && past > self.revision {
            return Err(Failure::args(format!("--rev={past} is later than --apply={}", self.revision)));
        }
        Ok(())
    }

    /// The error for a revision that the cluster no longer has, with the next step.
    async fn explain_compaction(&self, revision: i64) -> Failure {
        // Without a file, the old values of an earlier plan are compacted too.
        let has_old_values = self.file.is_some() || self.flags.apply.is_none();
        if revision >= self.revision && has_old_values {
            return Failure::general(format!(
                "revision {} of the plan is compacted, and this run has changed nothing; make a new plan:\n{}",
                self.revision,
                self.commands.plan(self.flags.rev)
            ));
        }
        let advice = self.commands.advice_without_history(&self.client, self.revision).await;
        Failure::general(format!(
            "revision {revision} is compacted, and this run has changed nothing. {advice}"
        ))
    }
}
