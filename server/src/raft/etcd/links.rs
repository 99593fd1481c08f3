//! Receives the messages of each member, on a stream that this member opens, and probes the members.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use http::{Request, StatusCode};
use proto::raftpb::{Kind, Message};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::warn;

use super::client::{VERSION, header, next_bytes, read};
use super::follower::vote_of;
use super::frames::Frames;
use super::release::Versions;
use super::{Etcd, Release, stop};
use crate::observe::repeats::{Repeats, without_current_time};
use crate::raft::peer::http::PROGRAM;
use crate::raft::peers::{ConnectionKind, Link};
use crate::raft::probes::Answer;

static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

impl Etcd {
    /// Keeps the peers equal to the members in the state. Until the state has this member, those from its first start
    /// are newer.
    pub(super) async fn track_members(&self) -> Infallible {
        loop {
            let members = self.settings.reader.members();
            if members.iter().any(|member| member.id == self.peers.member_id()) {
                self.peers.set_all(members.iter().map(|member| (member.id, &member.peer_ur_ls[..])));
                self.releases.lock().retain(|id, _| members.iter().any(|member| member.id == *id));
            }
            sleep(self.peers.timeouts().probe_pause()).await;
        }
    }

    pub(super) async fn keep(self: Arc<Self>, link: Arc<Link>) {
        tokio::join!(self.listen(&link), self.probe(&link));
    }

    /// Takes a message of another member. Waits while too many entries are not on disk.
    pub(super) async fn receive(&self, message: Message, release: Release) {
        // The heartbeat of an idle stream has no receiver.
        if message.to != self.peers.member_id() {
            return;
        }
        match message.kind() {
            Kind::ReadIndexResponse => self.read_index_found(&message),
            Kind::Append | Kind::Heartbeat => {
                let Some(vote) = vote_of(&message).filter(|vote| *vote >= self.status.vote()) else { return };
                self.status.heard_from_leader();
                if message.kind() == Kind::Heartbeat {
                    // A slow disk does not delay this response.
                    let context = message.context.clone();
                    let response = Message { term: message.term, context, ..Message::default() };
                    self.outbox.send(Kind::HeartbeatResponse, message.from, response);
                    if vote == self.status.vote() && message.commit <= self.status.status().committed {
                        return;
                    }
                }
                self.inbox.push(message, release).await;
            }
            _ => {}
        }
    }

    async fn listen(&self, link: &Link) {
        loop {
            let Err(error) = self.read_stream(link).await;
            let (peer, error) = (link.name(), error.root_cause().to_string());
            if LOGGED.allow(&format!("{peer} {}", without_current_time(&error))) {
                warn!(remote_peer_id = peer, error, "lost TCP streaming connection with remote peer");
            }
            sleep(self.peers.timeouts().retry_pause()).await;
        }
    }

    /// etcd also offers a stream only for entries. Without it, they come on this one.
    async fn read_stream(&self, link: &Link) -> anyhow::Result<Infallible> {
        let head = Request::get(format!("/raft/stream/message/{:x}", self.peers.member_id()));
        let limit = self.peers.timeouts().request();
        let (head, mut body) =
            timeout(limit, self.client.open(link, head, Bytes::new())).await??.into_parts();
        if head.status == StatusCode::GONE {
            self.peers.failed(link, ConnectionKind::Control, &Status::permission_denied("removed"));
        }
        if head.status != StatusCode::OK {
            let text = timeout(limit, read(body)).await??;
            bail!("{}: {:.200}", head.status, String::from_utf8_lossy(&text).trim());
        }
        let version = header(&head.headers, VERSION);
        ensure!(!version.is_empty(), "this URL is not the peer port of a member");
        let release = Release::parse(version).unwrap_or_else(|error| stop(&error));
        let mut frames = Frames::default();
        loop {
            let bytes = timeout(limit, next_bytes(&mut body)).await??.context("the peer ended the stream")?;
            link.received.inc_by(bytes.len() as u64);
            frames.push(&bytes);
            // The leader would send a bad frame again and again.
            while let Some(message) = frames.pop().unwrap_or_else(|error| stop(&error)) {
                self.receive(message, release).await;
            }
        }
    }

    async fn probe(&self, link: &Arc<Link>) {
        let timeouts = self.peers.timeouts();
        // The last time when the peer was connected, or did not run.
        let mut in_order = Instant::now();
        loop {
            let url = link.url();
            let answer =
                timeout(timeouts.probe(), self.ask_version(link)).await.context("no answer").flatten();
            let answer = answer.map_err(|error| Status::unavailable(error.root_cause().to_string()));
            match &answer {
                Ok(answer) => link.probed.lock().record(*answer),
                Err(status) => self.peers.failed(link, ConnectionKind::Control, status),
            }
            if answer.is_err() || self.outbox.reaches(link.id) {
                in_order = Instant::now();
            }
            self.peers.record_probe(link, url, answer);
            if in_order.elapsed() > timeouts.request() && LOGGED.allow(&link.name()) {
                warn!(
                    remote_peer_id = link.name(),
                    "a peer runs, but does not connect to this member: check this member's peer URL in `etcdctl member list`, its --listen-peer-urls and its certificate"
                );
            }
            sleep(timeouts.probe_pause()).await;
        }
    }

    async fn ask_version(&self, link: &Link) -> anyhow::Result<Answer> {
        let asked = Instant::now();
        let (head, body) = self.client.open(link, Request::get("/version"), Bytes::new()).await?.into_parts();
        ensure!(head.status.is_success(), "it answers {}", head.status);
        let Versions { etcdserver } = serde_json::from_slice(&read(body).await?)?;
        // Another learner of ours only repeats a release.
        if !head.headers.contains_key(PROGRAM) {
            let release = Release::parse(&etcdserver)?;
            self.releases.lock().insert(link.id, release);
        }
        let log_version = state::log_version::WITH_AUTH;
        Ok(Answer { asked, round_trip: asked.elapsed(), log_write: Duration::ZERO, log_version })
    }
}
