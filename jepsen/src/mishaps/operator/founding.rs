//! Starts the cluster that the settings of a script describe.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb::LeaseGrantRequest;
use tests::{Caller, Client, Cluster, Program, Shape, eventually};

use super::probes::PAUSE;
use super::processes::EXISTING;
use super::{Change, Copies, Host, Listed, Operator, Patience};
use crate::client::ask;
use crate::disk::{Disk, NameSync};
use crate::history::Action;
use crate::mishaps::kinds::Needs;
use crate::mishaps::script::{Feature, LEARNER, Script};
use crate::stopwatch::Stopwatch;
use crate::workload::first_changes;

/// The name of the member that founds an old cluster, and is then removed.
const FOUNDER: char = 'F';
/// The log entries that make a cluster old. Quorate keeps at least 1,000.
const OLD_ENTRIES: usize = 1_300;
/// How many of these entries are proposed at the same time.
const AT_ONCE: usize = 100;
/// How long the leadership may take to reach A, on a busy machine.
const LEAD_TIME_MAX: Duration = Duration::from_secs(60);

impl Operator {
    /// Starts a cluster, and waits until A leads it. With `has_pages`, members without TLS serve the page `/ui`.
    pub async fn found(script: &Script, program: Program, has_pages: bool) -> Result<Operator> {
        let mut operator = Operator::prepare(script, program, has_pages).await?;
        let settings = &script.settings;
        match operator.named(FOUNDER) {
            Some(founder) => operator.grow_old(founder).await?,
            None if settings.has(Feature::Grown) => operator.grow(0, 1..settings.voters).await?,
            None => operator.bootstrap(&(0..settings.voters).collect::<Vec<_>>()).await?,
        }
        if let Some(learner) = operator.named(LEARNER) {
            operator.join(learner, true).await?;
        }
        if settings.has(Feature::TlsAndUsers) {
            operator.enable_users().await?;
        }
        operator.let_lead(0).await?;
        operator.read_list(0).await.context("A does not list the members")?;
        for at in operator.all() {
            let list = operator.cluster[at].options().initial_cluster.clone();
            operator.hosts[at].old_list = list.unwrap_or_default();
        }
        if settings.has(Feature::ListsOfOne) {
            operator.shorten_lists();
        }
        operator.copies = Copies::new(settings.voters);
        operator.changes.clear();
        operator.has_begun = true;
        operator.clock = Stopwatch::start();
        operator.note("the cluster is ready");
        Ok(operator)
    }

    /// Creates the hosts, and starts no member.
    async fn prepare(script: &Script, program: Program, has_pages: bool) -> Result<Operator> {
        let settings = script.settings.clone();
        let mut names = settings.names();
        names.extend(settings.has(Feature::Old).then_some(FOUNDER));
        let is_ours = program.is_ours();
        // These are etcd's default times.
        let mut shape = Shape { heartbeat_ms: 100, election_ms: 1000, ..Shape::new(program, names.len()) };
        shape.tls = settings.has(Feature::TlsAndUsers);
        shape = shape.with_network().without_turn().arg("--max-learners=2");
        if settings.has(Feature::Old) {
            shape = shape.arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10");
        }
        let mut cluster = Cluster::prepare(shape).await?;
        cluster.hide_logs();
        let root =
            settings.has(Feature::TlsAndUsers).then(|| cluster.authority().issue("root")).transpose()?;
        let archive = cluster.dir().join("archive");
        std::fs::create_dir(&archive)?;
        let mut hosts = Vec::new();
        for (at, name) in names.into_iter().enumerate() {
            let disk = script.needs(Needs::Disks).then(|| Disk::mount(NameSync::Journal)).transpose()?;
            let options = cluster[at].options_mut();
            options.name = name.to_string();
            options.data_dir = disk.as_ref().map(|disk| disk.path().join("data"));
            if is_ours && settings.has(Feature::Archive) {
                options.args.push(format!("--archive=file://{}", archive.display()));
                options.args.push("--archive-interval=1s".to_owned());
            }
            // With that flag, a learner would ask for its promotion, while etcd's stays a learner.
            if is_ours && settings.has(Feature::AutoMembership) && !script.has_learner(name) {
                options.args.push("--auto-membership".to_owned());
            }
            let page_port = (has_pages && root.is_none()).then(tests::free_port);
            options
                .args
                .extend(page_port.map(|port| format!("--listen-metrics-urls=http://127.0.0.1:{port}")));
            hosts.push(Host {
                name,
                client: Client::lazy(&cluster[at].client_url(), root.as_ref())?,
                disk,
                listed: Listed::No,
                is_learner: false,
                may_be_promoted: false,
                id: 0,
                is_retired: true,
                right_options: None,
                urls: vec![cluster[at].peer_url()],
                new_ports: Vec::new(),
                old_list: String::new(),
                page_port,
            });
        }
        Ok(Operator {
            cluster,
            hosts,
            settings,
            root,
            clock: Stopwatch::start(),
            probes: Vec::new(),
            copies: Copies::new(1),
            crashed: BTreeSet::new(),
            changes: Vec::new(),
            last_leader: 0,
            has_begun: false,
        })
    }

    /// Starts these members as the founders of a cluster.
    async fn bootstrap(&mut self, founders: &[usize]) -> Result<()> {
        let list = self.initial_cluster(founders);
        for &at in founders {
            self.cluster[at].options_mut().initial_cluster = Some(list.clone());
            self.hosts[at].listed = Listed::Yes;
            self.hosts[at].is_retired = false;
            self.start(at).await?;
        }
        for &at in founders {
            self.cluster[at].ready().await?;
        }
        Ok(())
    }

    /// Lets one member found the cluster, and adds these voters.
    async fn grow(&mut self, founder: usize, voters: Range<usize>) -> Result<()> {
        // The founder then accepts each change at once, and does not wait 5 s for the new connections.
        self.cluster[founder].options_mut().args.push("--strict-reconfig-check=false".to_owned());
        self.bootstrap(&[founder]).await?;
        for at in voters {
            self.join(at, false).await?;
        }
        // From its next start on, it checks changes as the others do.
        self.cluster[founder].options_mut().args.pop();
        Ok(())
    }

    /// Gives each voter the flags that `kubeadm upgrade` writes. They count only on an empty disk.
    fn shorten_lists(&mut self) {
        for at in 0..self.settings.voters {
            let list = self.initial_cluster(&[at]);
            let options = self.cluster[at].options_mut();
            options.initial_cluster = Some(list);
            options.args.retain(|flag| flag != EXISTING);
        }
    }

    /// Lets one member found the cluster, adds the voters, removes the founder, and fills the log until it is purged.
    async fn grow_old(&mut self, founder: usize) -> Result<()> {
        self.grow(founder, 0..self.settings.voters).await?;
        self.let_lead(0).await?;
        self.remove(founder, Patience::Waits).await?;
        ensure!(self.hosts[founder].listed != Listed::Yes, "the founder is not removed");
        self.retire(founder).await?;
        // A lease without keys needs a log entry, but no revision. So the history of the clients begins at revision 1.
        let grant = || {
            eventually("a lease is granted", || async {
                let request = LeaseGrantRequest { id: 0, ttl: 3600 };
                Ok(self.hosts[0].client.lease.clone().lease_grant(request).await?)
            })
        };
        for _ in 0..OLD_ENTRIES / AT_ONCE {
            try_join_all((0..AT_ONCE).map(|_| grant())).await?;
        }
        Ok(())
    }

    /// Adds a member, starts it, and waits until it is ready.
    async fn join(&mut self, at: usize, is_learner: bool) -> Result<()> {
        self.add(at, is_learner, Patience::Waits).await?;
        ensure!(!self.hosts[at].is_retired, "{} is not added", self.hosts[at].name);
        // etcd refuses to join until its young cluster has decided on a version.
        for _ in 0..5 {
            self.start_and_wait(at).await?;
        }
        self.cluster[at].ready().await
    }

    async fn let_lead(&mut self, at: usize) -> Result<()> {
        let deadline = Instant::now() + LEAD_TIME_MAX;
        while Instant::now() < deadline {
            if self.leader().await == Some(at) {
                return Ok(());
            }
            self.change(at, Change::Lead, Patience::Waits).await;
            tokio::time::sleep(PAUSE).await;
        }
        anyhow::bail!("{} does not become the leader", self.hosts[at].name)
    }

    /// Enables authentication. The certificate of the clients identifies them as `root`.
    async fn enable_users(&self) -> Result<()> {
        for change in first_changes() {
            ask(self.hosts[0].client.channel.clone(), &Caller::nobody(), &Action::Access(change)).await?;
        }
        Ok(())
    }
}
