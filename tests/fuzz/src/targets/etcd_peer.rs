//! The stream of an etcd leader: its frames, messages, entries and snapshots.
//!
//! Input: the length of the pieces in which the stream arrives, then the stream. With the length 0, the rest is one
//! message, and the target adds its frame.
//!
//! Laws
//!  1. The pieces do not change the messages, and each message reads back after it is written again.
//!  2. openraft gets only consecutive entries, after an entry of the log, and none in the place of a committed one.

use prost::Message as _;
use proto::etcdserverpb::{AuthUserAddRequest, PutRequest};
use proto::raftpb::{Entry, Kind, Message, Request, Snapshot, V2Request, request::Body, snapshot::Position};
use snapshot::directory::V2Store;
use state::etcd_log;

use crate::frames::{Frames, append_frame, frame};
use crate::input::{Input, sample};
use crate::plan::{self, Log, Step};

/// The terms of the member's log, by index.
const TERMS: [u64; 6] = [0, 1, 2, 2, 3, 5];
const COMMITTED: u64 = 2;

pub fn run(input: &[u8]) {
    let mut input = Input(input);
    let mut messages = match input.byte() {
        0 => read(&[&(input.0.len() as u64).to_be_bytes(), input.0].concat(), usize::MAX),
        piece => {
            assert_eq!(read(input.0, piece.into()), read(input.0, usize::MAX));
            let appends = read_with(Frames::pop_append, input.0, piece.into());
            assert_eq!(appends, read_with(Frames::pop_append, input.0, usize::MAX));
            [read(input.0, piece.into()), appends].concat()
        }
    };
    messages.dedup_by(|next, before| plan::merge(before, next));
    for message in messages {
        assert_eq!(read(&frame(&message), 7), std::slice::from_ref(&message));
        V2Store::of_snapshot(&message.snapshot.clone().unwrap_or_default().encode_to_vec());
        for entry in &message.entries {
            etcd_log::with_decoded(entry.data.clone(), |decoded| {
                drop(decoded.map(|request| etcd_log::op(request?.1)))
            });
        }
        let log = Log { term_at: &|index| TERMS.get(index as usize).copied(), last: 5, committed: COMMITTED };
        if let Ok(Step::Append { previous, entries, commit }) = plan::step(message, &log) {
            let end = previous.index + entries.len() as u64;
            assert_eq!(TERMS[previous.index as usize], previous.term);
            assert!(entries.iter().map(|entry| entry.index).eq(previous.index.max(COMMITTED) + 1..=end));
            assert!(commit.is_none_or(|commit| commit.index <= end));
        }
    }
}

fn read(stream: &[u8], piece: usize) -> Vec<Message> {
    read_with(Frames::pop, stream, piece)
}

/// The messages before the first error.
fn read_with(
    pop: fn(&mut Frames) -> anyhow::Result<Option<Message>>,
    stream: &[u8],
    piece: usize,
) -> Vec<Message> {
    let mut frames = Frames::default();
    let mut messages = Vec::new();
    for bytes in stream.chunks(piece) {
        frames.push(bytes);
        while let Some(message) = pop(&mut frames).transpose() {
            let Ok(message) = message else { return messages };
            messages.push(message);
        }
    }
    assert!(stream.ends_with(&frames.into_rest()));
    messages
}

pub fn samples() -> Vec<Vec<u8>> {
    let request = |body| Request { header: Some(Default::default()), body: Some(body) }.encode_to_vec();
    let v2 = |path: &str, value: &'static str| {
        V2Request { method: "PUT".into(), path: path.into(), value: value.into() }.encode_to_vec()
    };
    let data = [
        request(Body::Put(PutRequest { key: "k".into(), ..Default::default() })),
        request(Body::UserAdd(AuthUserAddRequest {
            hashed_password: "aGFzaA==".into(),
            ..Default::default()
        })),
        v2("/0/version", "3.5.0"),
        v2("/0/members/a1/attributes", r#"{"name":"m","clientURLs":["http://m:1"]}"#),
    ];
    let entries = (4..)
        .zip(data)
        .map(|(index, data)| Entry { kind: 0, term: 4, index, data: data.into(), release: None })
        .collect();
    let store = r#"{"Root":{"Children":{"1":{"Children":{"k":{"Path":"/1/k"}}},"0":{"Children":{"members":{"Children":
        {"a1":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://m:2\"]}"}}}}}}}}}}"#;
    let snapshot = Some(Snapshot {
        data: store.into(),
        position: Some(Position { index: 9, term: 6, ..Default::default() }),
    });
    let of = |kind: Kind| Message { kind: kind.into(), term: 6, commit: 4, ..Default::default() };
    let messages = [
        Message { index: 3, log_term: 2, entries, ..of(Kind::Append) },
        of(Kind::Heartbeat),
        Message { snapshot, ..of(Kind::Snapshot) },
    ];
    let single = messages.iter().map(|message| sample(&[0], [message.encode_to_vec()]));
    let appends =
        [&[5, 0][..], &append_frame(&messages[0]), &[1], &[1, 0, 4].map(u64::to_be_bytes).concat()].concat();
    single.chain([appends, [&[5][..], &messages.each_ref().map(frame).concat()].concat()]).collect()
}
