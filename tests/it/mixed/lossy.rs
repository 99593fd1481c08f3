//! A mixed cluster whose Raft messages are lost, late and repeated.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use prost::Message as _;
use proto::raftpb::{EntryKind, Kind, Message};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::replacing::{Writers, ctl, put, swap};
use super::*;
use crate::cluster::move_leader;

/// Takes a message, and returns those that arrive in its place.
type Fate = Arc<Mutex<Box<dyn FnMut(Message) -> Vec<Message> + Send>>>;

/// Members of etcd whose streams pass through `fate`.
async fn behind_proxies(shape: Shape) -> Result<(Cluster, Fate)> {
    let mut cluster = Cluster::prepare(shape).await?;
    let mut urls = Vec::new();
    let fate: Fate = Arc::new(Mutex::new(Box::new(|message| vec![message])));
    for at in 0..cluster.len() {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = cluster[at].peer_port();
        let fate = Arc::clone(&fate);
        cluster[at].options_mut().peer_url = Some(format!("http://{}", listener.local_addr()?));
        urls.push(format!("{}={}", cluster[at].name(), cluster[at].peer_url()));
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let fate = Arc::clone(&fate);
                thread::spawn(move || relay(&caller, port, &fate).and(caller.shutdown(Shutdown::Both)));
            }
        });
    }
    for at in 0..cluster.len() {
        cluster[at].options_mut().initial_cluster = Some(urls.join(","));
    }
    cluster.start_all().await?;
    Ok((cluster, fate))
}

pub fn read_head(from: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while from.read_line(&mut head)? > 2 {}
    Ok(head)
}

fn relay(mut caller: &TcpStream, port: u16, fate: &Fate) -> io::Result<()> {
    let mut request = BufReader::new(caller.try_clone()?);
    let head = read_head(&mut request)?;
    if head.contains("/stream/msgapp") {
        return io::copy(&mut request, &mut io::sink()).map(drop);
    }
    let mut member = TcpStream::connect(("127.0.0.1", port))?;
    caller.set_nodelay(true)?;
    // HTTP/1.0 has one request for each connection, and no chunks.
    member.write_all(
        head.replacen("HTTP/1.1", "HTTP/1.0", usize::from(!head.contains("chunked"))).as_bytes(),
    )?;
    let mut response = BufReader::new(member.try_clone()?);
    thread::spawn(move || io::copy(&mut request, &mut member).and(member.shutdown(Shutdown::Both)));
    if head.contains("/stream/message") {
        let head = read_head(&mut response)?;
        caller.write_all(head.as_bytes())?;
        let mut len = [0; 8];
        while head.contains(" 200 ") {
            response.read_exact(&mut len)?;
            let mut bytes = vec![0; usize::from_be_bytes(len)];
            response.read_exact(&mut bytes)?;
            let messages = fate.lock().unwrap()(Message::decode(&bytes[..])?);
            for bytes in messages.iter().map(Message::encode_to_vec) {
                caller.write_all(&[&bytes.len().to_be_bytes(), &bytes[..]].concat())?;
            }
        }
    }
    io::copy(&mut response, &mut caller).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_members_work_with_lost_late_and_repeated_messages() -> Result<()> {
    let Some(shape) = etcds(5) else { return Ok(()) };
    let (mut cluster, fate) = behind_proxies(shape).await?;
    let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse())?;
    println!("SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut late = Vec::<Message>::new();
    *fate.lock().unwrap() = Box::new(move |message| {
        // etcd applies a repeated proposal twice, and takes an old heartbeat for a repeated read.
        if matches!(message.kind(), Kind::Proposal | Kind::ReadIndex) {
            return vec![message];
        }
        let is_due =
            |old: &mut Message| (old.from, old.to) == (message.from, message.to) && rng.random_bool(0.02);
        let mut arriving: Vec<Message> = late.extract_if(.., is_due).collect();
        // Fewer are repeated than lost. etcd answers each rejection with entries, so the traffic would grow without end.
        late.extend(rng.random_bool(0.08).then(|| message.clone()));
        arriving.extend(rng.random_bool(0.9).then_some(message));
        arriving
    });
    let writers = Writers::start(&cluster);
    for at in [0, 1, 2, 0] {
        swap(&mut cluster[at]).await?;
        move_leader(&mut cluster, at).await?;
        for via in (0..5).cycle().take(15) {
            put(cluster.client(via)).await?;
        }
    }
    writers.check(&cluster.client(0)).await?;
    cluster.finish().await
}

/// All members are killed when the entry of the last step is on this many disks.
async fn last_step_is_killed(disks: usize) -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let (mut cluster, fate) = behind_proxies(shape).await?;
    let writers = Writers::start(&cluster);
    for at in 0..3 {
        swap(&mut cluster[at]).await?;
    }
    move_leader(&mut cluster, 0).await?;
    let spared = [cluster.id(1).await?, cluster.id(2).await?][disks - 1..].to_vec();
    let last = cluster[2].pid().unwrap();
    let seen = Arc::new(tokio::sync::Notify::new());
    let has_seen = Arc::clone(&seen);
    *fate.lock().unwrap() = Box::new(move |message| {
        if message.entries.iter().all(|entry| entry.kind() != EntryKind::Finish) {
            return vec![message];
        }
        rustix::process::kill_process(last, rustix::process::Signal::STOP).ok();
        has_seen.notify_one();
        Vec::from_iter((!spared.contains(&message.to)).then_some(message))
    });
    let client = proto::insight::adoption_client::AdoptionClient::new(cluster.client(0).channel);
    let finishing = eventually("the last step", || async {
        Ok(client.clone().finish_adoption(proto::insight::FinishAdoptionRequest::default()).await?)
    });
    tokio::select! {
        finished = finishing => drop(finished?),
        () = seen.notified(), if disks == 1 => {}
    }
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    *fate.lock().unwrap() = Box::new(|message| vec![message]);
    // The others go on without the leader.
    cluster[1].spawn()?;
    cluster[2].start_again().await?;
    ensure!(cluster[2].log().contains("the adoption is finished") == (disks == 2));
    cluster[0].start_again().await?;
    eventually("the last step", || async { ctl(&cluster[2], "finish-adoption --yes") }).await?;
    eventually("a command of Quorate", || async { ctl(&cluster[2], "quota set 1GB") }).await?;
    writers.check(&cluster.client(2)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncommitted_last_step_can_be_repeated() -> Result<()> {
    last_step_is_killed(1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_missed_the_last_step_learns_of_it() -> Result<()> {
    last_step_is_killed(2).await
}
