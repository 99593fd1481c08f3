//! The rules on which Raft's safety rests in a mixed cluster.

use prost::Message as _;
use proto::raftpb::member_change::Action;
use proto::raftpb::{self, Entry, EntryKind, Kind, MemberChange, Message, request::Body};

use super::puppet::Puppets;
use super::*;

fn put(term: u64, index: u64) -> Entry {
    let body = Some(Body::Put(pb::PutRequest { key: "k".into(), value: "new".into(), ..Default::default() }));
    let data = raftpb::Request { header: Some(Default::default()), body }.encode_to_vec().into();
    Entry { term, index, data, ..Entry::default() }
}

fn removal(member_id: u64) -> Entry {
    let change = MemberChange { action: Action::Remove.into(), member_id, ..Default::default() };
    Entry { kind: EntryKind::MemberChange.into(), data: change.encode_to_vec().into(), ..Entry::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn votes_and_uncommitted_entries_survive_both_ways() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut puppets = Puppets::new(shape).await?;
    let first = puppets.end;
    let (mut log_term, mut index) = puppets.end;
    let votes = async |puppets: &mut Puppets, candidate, term| {
        let request = Message {
            term,
            log_term: term - 1,
            index: 1000,
            context: "CampaignTransfer".into(),
            ..Message::default()
        };
        puppets.send(Kind::Vote, candidate, request)?;
        anyhow::Ok(!puppets.next_of(Kind::VoteResponse).await?.reject)
    };
    puppets.start(Program::etcd().unwrap()).await?;
    for program in [Program::ours(), Program::etcd().unwrap(), Program::ours()] {
        let term = log_term + 2;
        puppets.send(
            Kind::Append,
            1,
            Message { term, log_term, index, entries: vec![put(term, index + 1)], ..Message::default() },
        )?;
        ensure!(!puppets.next_of(Kind::AppendResponse).await?.reject);
        log_term = term;
        index += 1;
        ensure!(votes(&mut puppets, 1, term + 1).await?);

        puppets.start(program).await?;
        let request = puppets.next_of(Kind::PreVote).await?;
        ensure!(
            (request.term, request.log_term, request.index) == (term + 2, log_term, index),
            "{request:?}"
        );
        ensure!(!votes(&mut puppets, 2, term + 1).await?, "it votes twice in a term");
        ensure!(votes(&mut puppets, 1, term + 1).await?, "it has forgotten its vote");
    }
    puppets.cluster[0].logs(&format!("its log ends in term {log_term} at entry {index}")).await?;
    // A later leader replaces the entries. Its commit index must not commit them.
    let term = log_term + 2;
    let commit = index;
    let (log_term, index) = first;
    for entries in [Vec::new(), vec![Entry { term, index: index + 1, ..Entry::default() }]] {
        puppets.send(
            Kind::Append,
            2,
            Message { term, log_term, index, entries, commit, ..Message::default() },
        )?;
        ensure!(!puppets.next_of(Kind::AppendResponse).await?.reject);
    }
    puppets.elect_ours().await?;
    let client = puppets.cluster[0].connect().await?;
    ensure!(client.get_serializable("k").await?.unwrap().value == "old");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_answer_confirms_no_read() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut puppets = Puppets::new(shape).await?;
    puppets.elect_ours().await?;
    let client = puppets.cluster[0].connect().await?;
    let old = puppets.next_of(Kind::Heartbeat).await?;
    let read =
        tokio::spawn(async move { eventually("a read", || async { Ok(client.get("k").await?) }).await });
    for _ in 0..30 {
        puppets.agree(&old)?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ensure!(!read.is_finished(), "an old heartbeat has confirmed the read");
    while !read.is_finished() {
        let request = puppets.next().await?;
        puppets.agree(&request)?;
    }
    read.await?.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_drops_a_second_change_of_the_members() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut puppets = Puppets::new(shape).await?;
    puppets.elect_ours().await?;
    let [first, second, marker] = [removal(puppets.ids[2]), removal(puppets.ids[1]), put(0, 0)];
    puppets.send(
        Kind::Proposal,
        1,
        Message { entries: vec![first, second.clone()], ..Message::default() },
    )?;
    tokio::time::sleep(Duration::from_millis(300)).await;
    puppets.send(Kind::Proposal, 1, Message { entries: vec![marker.clone()], ..Message::default() })?;
    loop {
        let request = puppets.next().await?;
        let has = |wanted: &Entry| request.entries.iter().any(|entry| entry.data == wanted.data);
        ensure!(!has(&second), "the log has two open changes");
        if has(&marker) {
            return Ok(());
        }
        puppets.agree(&request)?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_is_at_most_one_change_behind() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut puppets = Puppets::new(shape).await?;
    puppets.start(Program::ours()).await?;
    let (term, index) = puppets.end;
    let entries = (index + 1..)
        .zip([2, 1])
        .map(|(index, at)| Entry { term, index, ..removal(puppets.ids[at]) })
        .collect();
    puppets.send(Kind::Append, 1, Message { term, log_term: term, index, entries, ..Message::default() })?;
    let mut requests = 0;
    while requests < 6 {
        let request = puppets.next_of(Kind::PreVote).await?;
        if request.index == index + 2 {
            ensure!(request.to == puppets.ids[1], "it asks a member whose removal is certain");
            requests += 1;
        }
    }
    Ok(())
}
