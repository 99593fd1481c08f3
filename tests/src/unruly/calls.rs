//! The calls of the bad clients, and the data that they read.

use std::sync::LazyLock;

use anyhow::Result;
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use proto::v3electionpb::LeaderRequest;
use proto::v3lockpb::LockRequest;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::framed;
use crate::Client;

/// A key with a value of 100 kB that no bad client changes.
pub const HONEST_KEY: &str = "honest";
/// A lease with many keys.
const LEASE: i64 = 1;

/// The path of a method, and the messages of its calls.
type Call = (&'static str, Vec<Bytes>);

/// Writes the data: long values, and many leases and keys.
pub async fn load(mut client: Client) -> Result<()> {
    client.put(HONEST_KEY, vec![0; 100_000]).await?;
    for at in 0..10 {
        client.put(format!("data/long/{at}"), vec![0; 1_000_000]).await?;
    }
    for id in 1..=2000 {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 }).await?;
        let key = format!("data/brief/{id:0200}").into();
        client.kv.put(pb::PutRequest { key, lease: LEASE, ..Default::default() }).await?;
    }
    Ok(())
}

/// A call that needs much memory, or in one of three cases any method of the API.
pub(super) fn choose(random: &mut StdRng) -> Call {
    static COSTLY: LazyLock<Vec<Call>> = LazyLock::new(costly);
    static ANY: LazyLock<Vec<Call>> = LazyLock::new(any);
    let calls = if random.random_ratio(1, 3) { &ANY } else { &COSTLY };
    calls.choose(random).expect("there are calls").clone()
}

/// Each method with an empty message, and with a long one whose only field is unknown. Neither changes users or members.
fn any() -> Vec<Call> {
    let mut long = Vec::new();
    prost::encoding::bytes::encode(1000, &vec![0_u8; 1_000_000], &mut long);
    let long = Bytes::from([&[0][..], &(long.len() as u32).to_be_bytes(), &long].concat());
    let with_both = |path| [(path, vec![framed(&())]), (path, vec![long.clone()])];
    proto::schema::METHODS.iter().flat_map(|method| with_both(method.path)).collect()
}

/// Calls with long requests, long responses, or no end.
fn costly() -> Vec<Call> {
    let get = pb::RangeRequest { key: "data/long/0".into(), ..Default::default() };
    let list = pb::RangeRequest { key: "data/".into(), range_end: "data0".into(), ..Default::default() };
    let put =
        pb::PutRequest { key: "data/long/1".into(), value: vec![0; 1_000_000].into(), ..Default::default() };
    let operations = |request: Request, times| vec![pb::RequestOp { request: Some(request) }; times];
    let txn = |request, times| pb::TxnRequest { success: operations(request, times), ..Default::default() };
    let failed_update = pb::TxnRequest {
        compare: vec![pb::Compare { key: get.key.clone(), ..Default::default() }],
        success: operations(
            Request::RequestPut(pb::PutRequest { key: get.key.clone(), ..Default::default() }),
            1,
        ),
        failure: operations(Request::RequestRange(get.clone()), 1),
    };
    let too_many = txn(Request::RequestTxn(txn(Request::RequestTxn(Default::default()), 1)), 100_000);
    // Watches with different ranges cannot share their responses.
    let watch = |start_revision, number: usize| {
        let key = list.key.clone();
        let range_end = format!("data0{number}").into();
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        framed(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    };
    let delete = pb::DeleteRangeRequest { key: put.key.clone(), prev_kv: true, ..Default::default() };
    let equal = [
        ("/etcdserverpb.KV/Range", framed(&get)),
        ("/etcdserverpb.KV/Range", framed(&list)),
        (
            "/etcdserverpb.KV/Range",
            framed(&pb::RangeRequest { sort_order: 2, sort_target: 4, ..list.clone() }),
        ),
        ("/etcdserverpb.KV/RangeStream", framed(&list)),
        ("/etcdserverpb.KV/Put", framed(&pb::PutRequest { prev_kv: true, ..put })),
        ("/etcdserverpb.KV/DeleteRange", framed(&delete)),
        ("/etcdserverpb.KV/Txn", framed(&failed_update)),
        ("/etcdserverpb.KV/Txn", framed(&txn(Request::RequestRange(list.clone()), 1))),
        ("/etcdserverpb.KV/Txn", framed(&too_many)),
        (
            "/etcdserverpb.Lease/LeaseKeepAlive",
            framed(&pb::LeaseKeepAliveRequest { id: LEASE }).repeat(1000).into(),
        ),
        (
            "/etcdserverpb.Lease/LeaseTimeToLive",
            framed(&pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }),
        ),
        ("/etcdserverpb.Lease/LeaseLeases", framed(&())),
        ("/etcdserverpb.Maintenance/Snapshot", framed(&())),
        ("/etcdserverpb.Maintenance/HashKV", framed(&())),
        ("/etcdserverpb.Cluster/MemberList", framed(&())),
        // The oldest key with this prefix has a long value.
        ("/v3electionpb.Election/Leader", framed(&LeaderRequest { name: "data/long".into() })),
        ("/v3electionpb.Election/Observe", framed(&LeaderRequest { name: "data/long".into() })),
        ("/v3lockpb.Lock/Lock", framed(&LockRequest { name: "lock".into(), lease: LEASE + 1 })),
    ];
    let watches =
        [0, 1].map(|start| ("/etcdserverpb.Watch/Watch", (0..200).map(|at| watch(start, at)).collect()));
    equal.into_iter().map(|(path, message)| (path, vec![message])).chain(watches).collect()
}
