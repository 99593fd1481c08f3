//! The limits of `--prefix-quotas`: publishes those of this member, and adds those of all members to a write.
//!
//! The state machine decides (`state::prefix_quota`).

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::command::command::Op;
use proto::command::{PrefixLimit, PrefixQuotas};
use proto::etcdserverpb::{PutRequest, TxnRequest, request_op::Request};

use crate::quota::prefixes::prefix_of;
use crate::{Encoded, Failure, Node};

impl Node {
    /// Adds the limits of the prefixes into which a command puts keys. `op` is the decoded command.
    pub fn limited(&self, command: Encoded, op: &Op) -> Encoded {
        let Some(settings) = self.reader().prefix_quotas() else { return command };
        let puts = match op {
            Op::Put(put) => vec![put],
            Op::Txn(txn) => puts_of(txn),
            _ => Vec::new(),
        };
        let mut limits = BTreeMap::new();
        for PrefixLimit { prefix: pattern, bytes } in settings.values().flatten() {
            for prefix in puts.iter().filter_map(|put| prefix_of(pattern, &put.key)) {
                let lowest = limits.entry(prefix).or_insert(*bytes);
                *lowest = *bytes.min(lowest);
            }
        }
        let limit = |(prefix, bytes)| PrefixLimit { prefix: Bytes::copy_from_slice(prefix), bytes };
        if limits.is_empty() { command } else { command.limited(limits.into_iter().map(limit).collect()) }
    }

    /// Publishes this member's limits if the cluster has other ones for it. Removes those of former members.
    ///
    /// # Errors
    /// The same errors as [`Node::propose`].
    pub async fn publish_prefix_limits(&self) -> Result<(), Failure> {
        let published = self.reader().prefix_quotas().unwrap_or_default();
        let members = self.reader().members();
        let former = published.keys().filter(|id| members.iter().all(|member| member.id != **id));
        let wanted = former.map(|id| (*id, Vec::new())).chain([(self.member_id(), self.prefixes().limits())]);
        for (member_id, limits) in wanted.collect::<Vec<_>>() {
            if published.get(&member_id).map_or(&[][..], Vec::as_slice) != limits {
                let command = Encoded::new(Op::PrefixQuotas(PrefixQuotas { member_id, limits }));
                self.propose_as_member(command).await?;
            }
        }
        Ok(())
    }
}

/// The puts in both branches, also in those of nested transactions.
fn puts_of(txn: &TxnRequest) -> Vec<&PutRequest> {
    let puts = txn.success.iter().chain(&txn.failure).flat_map(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => vec![put],
        Some(Request::RequestTxn(inner)) => puts_of(inner),
        _ => Vec::new(),
    });
    puts.collect()
}
