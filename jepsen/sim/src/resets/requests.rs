//! The requests at a member, in a run with several histories.

use std::sync::Arc;

use histories::HistoryId;
use parking_lot::Mutex;
use proto::command::MemberAttributes;
use proto::command::command::Op;
use proto::etcdserverpb::PutRequest;
use server::node::{Encoded, Node};

use super::ledger::Ledger;
use crate::client::{self, Answer};

/// Publishes the member's client URL, as a real member does before it serves clients.
pub(super) async fn publish(node: Node, url: String) {
    node.raft().ancestry().until_stored().await;
    let member_id = node.member_id();
    let attributes = MemberAttributes { member_id, name: format!("m{member_id}"), client_urls: vec![url] };
    while node.propose(Encoded::new(Op::MemberAttributes(attributes.clone()))).await.is_err() {
        tokio::time::sleep(node.raft().timeouts().heartbeat).await;
    }
}

/// Writes a new key, and reads all keys at the same time.
pub(super) async fn write_and_read(node: Node, history: HistoryId, ledger: Arc<Mutex<Ledger>>) {
    tokio::join!(write(&node, history, &ledger), read(&node, history, &ledger));
}

async fn write(node: &Node, history: HistoryId, ledger: &Mutex<Ledger>) {
    let write = ledger.lock().send(history);
    let put = PutRequest { key: format!("k{write}").into(), ..PutRequest::default() };
    if node.propose(Encoded::new(Op::Put(put))).await.is_ok() {
        ledger.lock().acknowledge(history, write);
    }
}

async fn read(node: &Node, history: HistoryId, ledger: &Mutex<Ledger>) {
    let before = ledger.lock().acknowledged(history);
    let Ok(view) = node.linearizable_view().await else { return };
    let Answer::Rows { rows, .. } = client::rows(&view) else { return };
    let found = rows.iter().filter_map(|row| str::from_utf8(&row.key[1..]).ok()?.parse().ok());
    ledger.lock().read(node.member_id(), history, &before, &found.collect());
}
