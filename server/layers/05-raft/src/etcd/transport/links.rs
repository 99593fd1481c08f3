//! The connections that this member opens to each peer: two streams with its messages, single messages, and probes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use datadir::mixed::RELEASE;
use http::{Request, StatusCode};
use observe::metrics::METRICS;
use observe::repeats::{Repeats, without_current_time};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tracing::warn;

use super::client::{VERSION, next_bytes, read};
use super::frames::Frames;
use crate::etcd::release::Versions;
use crate::etcd::{Etcd, Release, stop};
use crate::transport::http::PROGRAM;
use crate::transport::link::Link;
use crate::transport::peers::refusal_of_removed;
use crate::transport::probes::Answer;

/// Takes the next message of a stream.
type Pop = fn(&mut Frames) -> anyhow::Result<Option<proto::raftpb::Message>>;

static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

impl Etcd {
    /// Keeps the connections to all members.
    pub(crate) async fn connect(self: Arc<Self>) {
        let keep = |link: Arc<Link>| {
            let etcd = Arc::clone(&self);
            async move {
                // etcd can do without the second stream. But it would keep the dead one of a replaced etcd, and at its
                // failure count this member as inactive for good.
                let messages = etcd.listen(&link, "message", Frames::pop);
                let appends = etcd.listen(&link, "msgapp", Frames::pop_append);
                tokio::join!(messages, appends, etcd.post(&link), etcd.probe(&link));
            }
        };
        tokio::join!(self.peers.for_each_link(keep), self.remember_release());
    }

    /// Probes a peer now.
    pub(crate) async fn ping(&self, link: &Link) -> Result<Answer, Status> {
        let answer = timeout(self.peers.timeouts().probe(), self.ask_version(link))
            .await
            .context("no answer")
            .flatten();
        answer.map_err(|error| Status::unavailable(error.root_cause().to_string()))
    }

    /// The members need etcd's release even when none of them runs etcd.
    async fn remember_release(&self) {
        let mut release = self.release.subscribe();
        release.mark_changed();
        while release.changed().await.is_ok() {
            if let Some(release) = self.release()
                && let Err(error) = self.record(RELEASE, release.to_string()).await
            {
                warn!(error = format!("{error:#}"), "cannot record the release of etcd");
            }
        }
    }

    async fn listen(self: &Arc<Self>, link: &Link, stream: &str, pop: Pop) {
        loop {
            let Err(error) = self.read_stream(link, stream, pop).await;
            let peer = link.name();
            let error = error.root_cause().to_string();
            if LOGGED.allow(&format!("{peer} {}", without_current_time(&error))) {
                warn!(remote_peer_id = peer, error, "lost TCP streaming connection with remote peer");
            }
            sleep(self.peers.timeouts().retry_pause()).await;
        }
    }

    async fn read_stream(
        self: &Arc<Self>,
        link: &Link,
        stream: &str,
        pop: Pop,
    ) -> anyhow::Result<Infallible> {
        let head = Request::get(format!("/raft/stream/{stream}/{:x}", self.peers.member_id()));
        let limit = self.peers.timeouts().request();
        let (head, mut body) =
            timeout(limit, self.client.open(link, head, Body::empty())).await??.into_parts();
        if head.status == StatusCode::GONE {
            self.peers.note_refusal(link, &refusal_of_removed(self.peers.member_id()));
        }
        if head.status != StatusCode::OK {
            let text = timeout(limit, read(body)).await??;
            bail!("{}: {:.200}", head.status, String::from_utf8_lossy(&text).trim());
        }
        ensure!(head.headers.contains_key(VERSION), "this URL is not the peer port of a member");
        let release = Release::of_sender(&head.headers)?;
        let mut frames = Frames::default();
        loop {
            let bytes = timeout(limit, next_bytes(&mut body)).await??.context("the peer ended the stream")?;
            link.received.inc_by(bytes.len() as u64);
            link.probed.lock().note_answer();
            frames.push(&bytes);
            // The leader would send a bad frame again and again.
            while let Some(message) = pop(&mut frames).unwrap_or_else(|error| stop(&error)) {
                self.receive(message, release).await;
            }
        }
    }

    async fn probe(&self, link: &Arc<Link>) {
        let timeouts = self.peers.timeouts();
        // The last time when the peer was connected, or did not run.
        let mut in_order = Instant::now();
        while !self.is_finished() {
            let url = link.connections.url();
            let answer = self.ping(link).await;
            let pause = answer
                .as_ref()
                .map_or(timeouts.retry_pause(), |answer| timeouts.probe_pause(answer.round_trip));
            match &answer {
                Ok(answer) => link.probed.lock().record(*answer),
                Err(_) => {
                    METRICS.network.peer_sent_failures.with_label_values(&[&link.name()]).inc();
                    link.connections.next_url();
                }
            }
            if answer.is_err() || self.outbox.reaches(link.id) {
                in_order = Instant::now();
            }
            self.outbox.set_one_way(link.id, in_order.elapsed() > timeouts.election);
            self.peers.record_probe(link, Some(url), answer);
            if in_order.elapsed() > timeouts.request() && LOGGED.allow(&link.name()) {
                warn!(
                    remote_peer_id = link.name(),
                    "a peer runs, but does not connect to this member: check this member's peer URL in `etcdctl member list`, its --listen-peer-urls and its certificate"
                );
            }
            sleep(pause).await;
        }
    }

    async fn ask_version(&self, link: &Link) -> anyhow::Result<Answer> {
        let asked = Instant::now();
        let (head, body) =
            self.client.open(link, Request::get("/version"), Body::empty()).await?.into_parts();
        ensure!(head.status.is_success(), "it answers {}", head.status);
        let Versions { etcdserver } = serde_json::from_slice(&read(body).await?)?;
        let release = Release::parse(&etcdserver)?;
        let mut programs = self.programs.lock();
        programs.insert(link.id, Some(release).filter(|_| !head.headers.contains_key(PROGRAM)));
        // Quorate only repeats a release.
        let lowest = programs.values().flatten().min().copied().or(self.release()).unwrap_or(release);
        self.release.send_if_modified(|known| known.replace(lowest) != Some(lowest));
        Ok(Answer::new(asked, Instant::now(), 0))
    }
}
