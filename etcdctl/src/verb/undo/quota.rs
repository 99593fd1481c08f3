//! Checks that writes fit the storage quota. A write that exceeds it raises an alarm, which stops the writes of all clients.

use proto::etcdserverpb as pb;
use proto::insight::SampleRequest;
use tonic::Code;

use super::Context;
use super::plan::{REQUEST_BYTES_MAX, Write};
use super::rule::Rule;
use crate::client::{CallError, Client};

/// The most bytes that a member stores for a revision of a key, besides the key and the value.
const ROW_OVERHEAD: u64 = 64;
/// The bytes that a member adds to each put of a request, before it compares the request with the quota.
const PUT_OVERHEAD: u64 = 256;
/// etcd rounds each leaf of its tree up to pages of 4 KiB, and a leaf has at least two rows.
const PADDING_MAX: u64 = 2048;
/// Other clients keep this part of the quota, unless the plan itself is smaller.
const RESERVE_DIVISOR: u64 = 20;

/// The result of the check.
#[derive(Debug)]
pub enum Room {
    Enough,
    /// No member has told its quota. The text says so.
    Unknown(&'static str),
    /// The text has the sizes, and the next step.
    Lacking(String),
}

/// The quota of one member, and its use.
#[derive(Debug, Clone, Copy)]
struct Usage {
    /// `None`: there is no limit.
    quota: Option<u64>,
    in_use: u64,
    /// The size of etcd's file. etcd compares it with the quota, even if it has free pages. `None` for Quorate.
    etcd_file: Option<u64>,
}

/// Asks each member that answers, because any of them can raise the alarm.
pub async fn check<'a>(context: &Context<'_>, writes: impl Iterator<Item = &'a Write>) -> Room {
    let sizes: Vec<u64> =
        writes.filter_map(|write| Some((write.key.len() + write.value?.len) as u64)).collect();
    if sizes.is_empty() || !Rule::FitsQuota.holds() {
        return Room::Enough;
    }
    let usages = usages(context).await;
    if usages.is_empty() {
        return Room::Unknown(
            "Warning: no member tells its quota, so undo cannot check that a second copy of the values fits.",
        );
    }
    for usage in usages {
        let needed = usage.quota_needed(&sizes);
        let Some(quota) = usage.quota.filter(|quota| *quota <= needed) else { continue };
        // Room for the writes of other clients until the operator has acted.
        let mebibytes = (needed + needed / 4).div_ceil(1 << 20);
        let remedy = match usage.etcd_file {
            Some(_) => format!("First restart each member with --quota-backend-bytes={}.", mebibytes << 20),
            None => format!("First raise the quota:\n{}", context.commands.set_quota(mebibytes)),
        };
        return Room::Lacking(format!(
            "the plan needs a quota of more than {}, but a member has {}, with {} in use. Do not compact: a compaction would delete the old \
             values. {remedy}",
            gotext::size(needed),
            gotext::size(quota),
            gotext::size(usage.in_use)
        ));
    }
    Room::Enough
}

async fn usages(context: &Context<'_>) -> Vec<Usage> {
    let client = &context.client;
    let mut usages = Vec::from_iter(Usage::read(client).await);
    let list = client.member_list(client.deadline(), pb::MemberListRequest::default()).await;
    let Ok(pb::MemberListResponse { members, .. }) = list else { return usages };
    if members.len() == 1 {
        return usages;
    }
    for member in members.iter().filter(|member| !member.is_learner) {
        if let Ok(client) = Client::open_to(context.settings, &member.client_ur_ls).await {
            usages.extend(Usage::read(&client.without_warnings()).await);
        }
    }
    usages
}

impl Usage {
    /// `None`: the member does not answer, or is an etcd before 3.6, which does not tell its quota.
    async fn read(client: &Client) -> Option<Self> {
        let status = client.status_once(client.deadline(), pb::StatusRequest {}).await.ok()?;
        if status.db_size_quota == 0 {
            return None;
        }
        let sample =
            client.insight(client.deadline(), SampleRequest { depth: 1, ..Default::default() }).await;
        let is_etcd =
            matches!(sample, Err(CallError::Status(status)) if status.code() == Code::Unimplemented);
        Some(Self {
            quota: u64::try_from(status.db_size_quota).ok(),
            in_use: status.db_size_in_use.unsigned_abs(),
            etcd_file: is_etcd.then_some(status.db_size.unsigned_abs()),
        })
    }

    /// The quota with which the member takes puts of these sizes, and still has room for other clients.
    fn quota_needed(self, sizes: &[u64]) -> u64 {
        let stored = |size: &u64| {
            let row = size + ROW_OVERHEAD;
            if self.etcd_file.is_some() { row + row.min(PADDING_MAX) } else { row }
        };
        let growth: u64 = sizes.iter().map(stored).sum();
        let charged: u64 = sizes.iter().map(|size| size + PUT_OVERHEAD).sum();
        let largest = sizes.iter().max().map_or(0, |size| size + PUT_OVERHEAD);
        let one_request = charged.min(REQUEST_BYTES_MAX as u64).max(largest);
        let reserve = growth.min(self.quota.unwrap_or_default() / RESERVE_DIVISOR);
        (self.in_use + growth).max(self.etcd_file.unwrap_or_default()) + one_request + reserve
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA: u64 = 100_000_000;

    #[test]
    fn a_small_plan_fits_a_nearly_full_member_and_a_large_one_leaves_a_reserve() {
        let usage = |in_use| Usage { quota: Some(QUOTA), in_use, etcd_file: None };
        assert!(usage(99_000_000).quota_needed(&[1000]) < QUOTA);
        assert!(usage(50_000_000).quota_needed(&[100_000; 400]) < QUOTA);
        assert!(usage(50_000_000).quota_needed(&[100_000; 470]) > QUOTA);
    }

    #[test]
    fn the_free_pages_of_etcd_take_rows_but_count_for_the_quota() {
        let usage = |file| Usage { quota: Some(QUOTA), in_use: 1_000_000, etcd_file: Some(file) };
        assert!(usage(90_000_000).quota_needed(&[100_000; 400]) < QUOTA);
        assert!(usage(99_500_000).quota_needed(&[100_000; 400]) > QUOTA);
    }
}
