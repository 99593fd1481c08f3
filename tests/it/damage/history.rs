//! Random histories of a lone member, and the model of its data.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use prost::Message;
use proto::authpb::Permission;
use proto::etcdserverpb::{self as pb, compare, request_op::Request};
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use snapshot::bbolt::Database;
use tests::{Caller, Client, Member, Options};

use super::writes::Writes;
use crate::upgrade::add_root;

/// A part of the data that a client can change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Key(Bytes),
    Lease(Bytes),
    /// A user, a role, or the switch of authentication.
    Access(&'static str, Bytes),
}

pub type Content = BTreeMap<Item, Bytes>;

/// The newest content of a snapshot file.
pub fn content_of(file: &Path) -> Result<Content> {
    let database = Database::open(file)?;
    let mut content = Content::new();
    for name in ["key", "lease", "auth", "authUsers", "authRoles"] {
        for row in database.bucket(name.as_bytes())?.context(name)?.rows() {
            let (key, value) = row?;
            match name {
                "key" if key.len() > 17 => content.remove(&Item::Key(KeyValue::decode(value)?.key)),
                "key" => content.insert(Item::Key(KeyValue::decode(value.clone())?.key), value),
                "lease" => content.insert(Item::Lease(key), value),
                "auth" if key != "authEnabled" || value[..] == [0] => None,
                _ => content.insert(Item::Access(name, key), value),
            };
        }
    }
    // A record without a key only raises the revision.
    content.remove(&Item::Key(Bytes::new()));
    Ok(content)
}

/// The revision of the last record of a key in a snapshot file, which may be its deletion. 0 if there is none.
pub fn last_change(file: &Path, key: &[u8]) -> Result<i64> {
    let mut last = 0;
    for row in Database::open(file)?.bucket(b"key")?.context("key")?.rows() {
        let (revision, record) = row?;
        if KeyValue::decode(record)?.key == key {
            last = i64::from_be_bytes(*revision.first_chunk().context("a revision")?);
        }
    }
    Ok(last)
}

/// A member, and all that it has acknowledged.
pub struct History {
    pub member: Member,
    pub content: Content,
    /// The revision of the store right after the last change of each item.
    pub changed: BTreeMap<Item, i64>,
    revision: i64,
    random: StdRng,
    has_authentication: bool,
}

impl History {
    /// Begins with enough writes that the log is purged.
    pub async fn begin(options: Options, seed: u64) -> Result<Self> {
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=5", "--bcrypt-cost=4"];
        let member = Member::start_with(flags.into_iter().fold(options, Options::arg)).await?;
        let client = member.connect().await?;
        let random = StdRng::seed_from_u64(seed);
        add_root(&client, "root").await?;
        // These fill the first segment.
        for value in [vec![1; 900_000], vec![2; 900_000]] {
            client.put("large", value).await?;
        }
        let revision = client.put("large", "").await?.revision;
        client.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await?;
        // The log keeps 1,000 entries in any case.
        let delete = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        for _ in 0..12 {
            try_join_all((0..100).map(|_| async { client.kv.clone().delete_range(delete.clone()).await }))
                .await?;
        }
        Writes::default().put(&client, 0..150).await?;
        let mut history = Self {
            member,
            content: Default::default(),
            changed: Default::default(),
            revision: 0,
            random,
            has_authentication: false,
        };
        history.observe(&client).await?;
        Ok(history)
    }

    /// Makes random requests. Some of them are refused.
    pub async fn go_on(&mut self, requests: usize) -> Result<()> {
        let client = self.member.connect().await?;
        for _ in 0..requests {
            let root = self.root(&client).await?;
            let refusal = self.request(client.clone(), &root).await.err();
            let is_lost = refusal.as_ref().is_some_and(|status| status.code() == tonic::Code::Unavailable);
            ensure!(!is_lost, "{refusal:?}");
            self.observe(&client).await?;
        }
        Ok(())
    }

    pub async fn kill_at_rest(&mut self) -> Result<()> {
        let mut client = self.member.connect().await?;
        let request = self.root(&client).await?.request(pb::StatusRequest {});
        let last = client.maintenance.status(request).await?.into_inner().raft_applied_index;
        super::kill_after_entry(&mut self.member, last).await
    }

    async fn root(&self, client: &Client) -> Result<Caller> {
        Ok(if self.has_authentication { client.log_in("root", "pw").await? } else { Caller::nobody() })
    }

    async fn request(&mut self, mut client: Client, root: &Caller) -> Result<(), tonic::Status> {
        let lease = self.random.random_range(1..5);
        let name = format!("u{}", self.random.random_range(0..3));
        match self.random.random_range(0..22) {
            0..5 => client.kv.put(root.request(self.put(0))).await.map(drop),
            5..9 => client.kv.put(root.request(self.put(lease))).await.map(drop),
            9..11 => client.kv.txn(root.request(self.txn(lease))).await.map(drop),
            11 => client.kv.delete_range(root.request(self.delete())).await.map(drop),
            12..15 => {
                let grant = pb::LeaseGrantRequest { id: lease, ttl: self.random.random_range(4000..9000) };
                client.lease.lease_grant(root.request(grant)).await.map(drop)
            }
            15..17 => {
                client.lease.lease_revoke(root.request(pb::LeaseRevokeRequest { id: lease })).await.map(drop)
            }
            17 => {
                let revision = self.revision - self.random.random_range(0..10);
                client
                    .kv
                    .compact(root.request(pb::CompactionRequest { revision, physical: true }))
                    .await
                    .map(drop)
            }
            18 => {
                let user = pb::AuthUserAddRequest { name, password: "pw".into(), ..Default::default() };
                client.auth.user_add(root.request(user)).await.map(drop)
            }
            19 => client.auth.user_delete(root.request(pb::AuthUserDeleteRequest { name })).await.map(drop),
            20 => {
                client.auth.role_add(root.request(pb::AuthRoleAddRequest { name: name.clone() })).await.ok();
                let perm = Some(Permission { key: self.key(), ..Default::default() });
                let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
                client.auth.role_grant_permission(root.request(grant)).await.map(drop)
            }
            _ => {
                self.has_authentication = !self.has_authentication;
                match self.has_authentication {
                    true => client.auth.auth_enable(pb::AuthEnableRequest {}).await.map(drop),
                    false => {
                        client.auth.auth_disable(root.request(pb::AuthDisableRequest {})).await.map(drop)
                    }
                }
            }
        }
    }

    fn key(&mut self) -> Bytes {
        format!("hot/{:02}", self.random.random_range(0..20)).into()
    }

    fn put(&mut self, lease: i64) -> pb::PutRequest {
        let value = self.random.random::<u64>().to_string().into();
        pb::PutRequest { key: self.key(), value, lease, ..Default::default() }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: self.key(), range_end: self.key(), prev_kv: false }
    }

    /// Its result depends on a stored value.
    fn txn(&mut self, lease: i64) -> pb::TxnRequest {
        let compare = pb::Compare {
            key: self.key(),
            target: compare::CompareTarget::Value.into(),
            result: compare::CompareResult::Less.into(),
            target_union: Some(compare::TargetUnion::Value("5".into())),
            ..Default::default()
        };
        let only = |request| vec![pb::RequestOp { request: Some(request) }];
        let success = Request::RequestPut(self.put(lease));
        let failure = Request::RequestPut(self.put(0));
        pb::TxnRequest { compare: vec![compare], success: only(success), failure: only(failure) }
    }

    /// Takes the member's present data as the model. A read confirms its keys.
    async fn observe(&mut self, client: &Client) -> Result<()> {
        let root = self.root(client).await?;
        let file = self.member.dir().join("model.db");
        let request = root.request(pb::SnapshotRequest {});
        let mut chunks = client.maintenance.clone().snapshot(request).await?.into_inner();
        let mut bytes = vec![];
        while let Some(chunk) = chunks.message().await? {
            bytes.extend(chunk.blob);
        }
        std::fs::write(&file, bytes)?;
        let content = content_of(&file)?;
        let all = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
        let read = client.kv.clone().range(root.request(all)).await?.into_inner();
        let keys = content.iter().filter(|(item, _)| matches!(item, Item::Key(_)));
        ensure!(keys.map(|(_, row)| row.to_vec()).eq(read.kvs.iter().map(Message::encode_to_vec)));
        self.revision = read.header.unwrap_or_default().revision;
        for item in differences(&self.content, &content) {
            let record = content.get(item).filter(|_| matches!(item, Item::Key(_))).cloned();
            let written = record.map(KeyValue::decode).transpose()?.map(|record| record.mod_revision);
            self.changed.insert(item.clone(), written.unwrap_or(self.revision));
        }
        self.content = content;
        Ok(())
    }
}

pub fn differences<'a>(one: &'a Content, other: &'a Content) -> Vec<&'a Item> {
    one.keys().chain(other.keys()).filter(|item| one.get(*item) != other.get(*item)).collect()
}
