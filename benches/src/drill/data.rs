//! The data of the drill: pods, half of them history, and many small keys.

use anyhow::Result;
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::{Client, eventually};

use crate::kubernetes::objects::Kind;
use crate::load::closed_loop;

/// So 12,000 megabytes have more than five million.
const SMALL_KEYS_PER_MEGABYTE: u64 = 420;
/// The mean length of a small key with its value.
const SMALL_BYTES: u64 = 100;
/// The mean length of a pod.
const POD_BYTES: u64 = 15_000;
/// The number of concurrent transactions.
const LOADERS: usize = 8;

/// The numbers of the loaded keys.
pub(super) struct Data {
    pub objects: u64,
    pub small_keys: u64,
}

pub(super) async fn load(client: &Client, megabytes: u64) -> Result<Data> {
    let small_keys = megabytes * SMALL_KEYS_PER_MEGABYTE;
    let objects = (megabytes * 1_000_000 - small_keys * SMALL_BYTES) / (2 * POD_BYTES);
    let small = |number: u64| {
        let name = Kind::Lease.key(number as usize);
        ([b"/small", &name[..]].concat().into(), format!("{:032x}", rand::random::<u128>()).into())
    };
    let pod = |number: u64| (Kind::Pod.key(number as usize), Kind::Pod.value(number as usize));
    put_all(client, small_keys, 128, small).await?;
    for _ in 0..2 {
        put_all(client, objects, 16, pod).await?;
    }
    Ok(Data { objects, small_keys })
}

/// Puts `count` keys, with `at_once` in each transaction.
async fn put_all(client: &Client, count: u64, at_once: u64, pair: fn(u64) -> (Bytes, Bytes)) -> Result<()> {
    let client = client.clone();
    let send = move |_, transaction: u64| {
        let put = |(key, value)| pb::RequestOp {
            request: Some(Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })),
        };
        let numbers = transaction * at_once..count.min((transaction + 1) * at_once);
        let request = pb::TxnRequest { success: numbers.map(pair).map(put).collect(), ..Default::default() };
        let client = client.clone();
        async move {
            eventually("a transaction", || async {
                Ok(client.kv.clone().txn(request.clone()).await.map(drop)?)
            })
            .await
        }
    };
    let seen = closed_loop(LOADERS, count.div_ceil(at_once), send).await?;
    eprintln!("loaded {count} keys in {:.0?}", seen.wall);
    Ok(())
}
