//! Plays two stopped members of etcd for the third one, message by message.

use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use prost::Message as _;
use proto::raftpb::{Kind, Message};
use tokio::sync::mpsc;

use super::lossy::read_head;
use super::*;

pub struct Puppets {
    /// Only its first member is started again.
    pub cluster: Cluster,
    pub ids: [u64; 3],
    /// The term and the index of the last entry.
    pub end: (u64, u64),
    cluster_id: u64,
    heard: mpsc::UnboundedReceiver<Message>,
}

impl Puppets {
    pub async fn new(shape: Shape) -> Result<Self> {
        let mut cluster = Cluster::start(shape).await?;
        let ids = [cluster.id(0).await?, cluster.id(1).await?, cluster.id(2).await?];
        eventually("the cluster has its version", || async {
            let versions = http(cluster[0].peer_port(), "GET", "/version")?.2;
            ensure!(!versions.contains("3.0.0") && !versions.contains("not_decided"));
            Ok(())
        })
        .await?;
        crate::cluster::move_leader(&mut cluster, 1).await?;
        let cluster_id = cluster.client(0).put("k", "old").await?.cluster_id;
        let status = cluster.client(0).status().await?;
        cluster[0].terminate().await?;
        cluster[0].options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
        let (hear, heard) = mpsc::unbounded_channel();
        for at in [1, 2] {
            cluster[at].kill().await?;
            let listener = TcpListener::bind(("127.0.0.1", cluster[at].peer_port()))?;
            let hear = hear.clone();
            let version = status.version.clone();
            std::thread::spawn(move || {
                let mut messages =
                    listener.incoming().flatten().filter_map(|stream| answer(&stream, &version).ok()?);
                messages.all(|message| hear.send(message).is_ok())
            });
        }
        Ok(Self { cluster, ids, end: (status.raft_term, status.raft_index), cluster_id, heard })
    }

    /// Kills the real member, and starts this program on its directory.
    pub async fn start(&mut self, program: Program) -> Result<()> {
        if self.cluster[0].runs() {
            self.cluster[0].kill().await?;
        }
        self.cluster[0].change_program(program)?;
        self.cluster[0].spawn()?;
        // It runs once it asks for votes.
        while self.heard.try_recv().is_ok() {}
        self.next_of(Kind::PreVote).await.map(drop)
    }

    pub fn send(&self, kind: Kind, from: usize, message: Message) -> Result<()> {
        let message = Message { kind: kind.into(), to: self.ids[0], from: self.ids[from], ..message };
        let response = refusals::post(&self.cluster[0], self.cluster_id, "/raft", &message.encode_to_vec())?;
        ensure!(response.contains(" 204 "), "{response}");
        Ok(())
    }

    pub async fn next(&mut self) -> Result<Message> {
        Ok(tokio::time::timeout(EXIT_TIME, self.heard.recv()).await?.unwrap())
    }

    pub async fn next_of(&mut self, kind: Kind) -> Result<Message> {
        let waiting = async {
            loop {
                let message = self.next().await?;
                if message.kind() == kind {
                    return Ok(message);
                }
            }
        };
        tokio::time::timeout(EXIT_TIME, waiting).await?
    }

    /// Answers as a follower that has all entries.
    pub fn agree(&self, request: &Message) -> Result<()> {
        let index = request.index + request.entries.len() as u64;
        let response =
            Message { term: request.term, index, context: request.context.clone(), ..Message::default() };
        self.send(Kind::try_from(request.kind + 1)?, if request.to == self.ids[1] { 1 } else { 2 }, response)
    }

    /// Lets Quorate lead, and waits until it serves clients.
    pub async fn elect_ours(&mut self) -> Result<()> {
        self.start(Program::ours()).await?;
        while !self.cluster[0].is_ready() {
            let request = self.next().await?;
            self.agree(&request)?;
        }
        Ok(())
    }
}

/// Refuses streams, so that each message comes as a request.
fn answer(mut stream: &TcpStream, version: &str) -> Result<Option<Message>> {
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    let mut request = BufReader::new(stream);
    let head = read_head(&mut request)?.to_lowercase();
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
    let mut body = vec![0; len.parse()?];
    request.read_exact(&mut body)?;
    let response = match head.split(' ').nth(1) {
        Some("/version") => format!("200 OK\r\n\r\n{{\"etcdserver\":\"{version}\"}}"),
        Some("/raft") => "204 No Content\r\n\r\n".to_owned(),
        _ => "404 Not Found\r\n\r\n".to_owned(),
    };
    stream.write_all(format!("HTTP/1.0 {response}").as_bytes())?;
    Ok(head.starts_with("post /raft ").then(|| Message::decode(&body[..])).transpose()?)
}
