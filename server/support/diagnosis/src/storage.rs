//! Alarms, the quota, unused space, different data, backups.

use std::collections::BTreeMap;

use proto::etcdserverpb::{AlarmMember, AlarmType, StatusResponse};

use crate::answers::CORRUPTION;
use crate::text::{at_endpoint, list, size, time};
use crate::{Cluster, Finding, Hash, Member, Program, Severity};

/// From this percentage of the quota on, a database is nearly full.
const QUOTA_PERCENT: i64 = 80;
/// Less unused space than this is never reported.
const UNUSED_BYTES_MIN: i64 = 512 << 20;
/// The time after which a backup is old.
const BACKUP_SECONDS_MAX: f64 = 7.0 * 86_400.0;

const BACKUPS: &str = "server/docs/backups.md#save-a-snapshot-every-day";
/// Deletes the history before the revision of the moment at which it runs. So it also frees keys that were deleted just before.
const COMPACTION: &str = "etcdctl compaction --physical now";
const LARGEST: &str = "etcdctl top --once";
const DISARM: &str = "etcdctl alarm disarm";

const FULL_QUOTA: &str = "server/docs/runbooks.md#the-quota-is-full";

/// Checks the data of the members.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = full(cluster).or_else(|| nearly_full(cluster)).unwrap_or_default();
    findings.extend(alarms(cluster));
    findings.extend(lower_quota(cluster));
    findings.extend(cluster.members.iter().filter_map(unused));
    findings.extend(different_data(cluster));
    findings.extend(backup(cluster));
    findings
}

/// The bytes that count for the quota of a member.
fn used(member: &Member) -> Option<i64> {
    let status = member.status.value()?;
    // etcd compares the size of its file with the quota, Quorate the size of the data.
    Some(match member.program.value()? {
        Program::Etcd => status.db_size,
        Program::Quorate(_) => status.db_size_in_use,
    })
}

/// The quota of a member in bytes. `None`: unknown, or no quota of the member can stop the cluster.
fn quota(member: &Member) -> Option<i64> {
    Some(member.status.value()?.db_size_quota).filter(|bytes| *bytes > 0 && member.following().is_none())
}

/// The percentage of its [`quota`] that a member uses.
fn percent(member: &Member) -> Option<i64> {
    Some(used(member)?.saturating_mul(100) / quota(member)?)
}

fn statuses(cluster: &Cluster) -> impl Iterator<Item = &StatusResponse> {
    cluster.members.iter().filter_map(|member| member.status.value())
}

/// The command that doubles the quota. `None`: a member cannot change its quota, or its disk lacks the space.
fn raise_quota(cluster: &Cluster) -> Option<String> {
    let largest = statuses(cluster).map(|status| status.db_size_quota.max(status.db_size_in_use)).max()?;
    let bytes = u64::try_from(largest).ok().filter(|bytes| *bytes > 0)?;
    let has_space = |member: &Member| member.space().is_some_and(|space| space.free > 2 * bytes);
    // Only Quorate reports its space.
    cluster.members.iter().filter(|member| member.answers()).all(has_space).then(|| {
        match (2 * bytes).div_ceil(1 << 20) {
            mebibytes if mebibytes % 1024 == 0 => format!("etcdctl quota set {}GiB", mebibytes / 1024),
            mebibytes => format!("etcdctl quota set {mebibytes}MiB"),
        }
    })
}

/// Adds the ways to make room to a finding. A higher quota comes first, because it loses nothing. The other way then is a note.
fn make_room(cluster: &Cluster, mut finding: Finding) -> Vec<Finding> {
    let has_alarm = finding.severity == Severity::Fault;
    let last_step = if has_alarm { " Then disarm the alarm." } else { "" };
    let disarm = has_alarm.then(|| DISARM.to_owned());
    let has_etcd = cluster.members.iter().any(Member::runs_etcd);
    let mut freeing = vec![LARGEST.to_owned(), COMPACTION.to_owned()];
    // After a timeout, the next member would stop serving while the first one still does not serve.
    freeing.extend(has_etcd.then(|| "ETCDCTL_COMMAND_TIMEOUT=10m etcdctl defrag --cluster".to_owned()));
    freeing.extend(disarm.clone());
    let free = "See whether the history or the current keys take the space, and delete the keys that are not needed. The compaction \
                then deletes all revisions before the present one.";
    let Some(raise) = raise_quota(cluster) else {
        let raise = match has_etcd {
            true => "raise --quota-backend-bytes of the members",
            false => "enlarge the disks and use `etcdctl quota set`",
        };
        finding.advice = format!("{free} Or {raise}.{last_step}");
        finding.commands = freeing;
        return vec![finding];
    };
    finding.advice = format!("Raise the quota, or free space as the note on the quota says.{last_step}");
    finding.commands = [raise].into_iter().chain(disarm).collect();
    let mut other_way =
        Finding::note("quota", "Instead of raising the quota, you can free space".to_owned(), free);
    other_way.commands = freeing;
    vec![finding, other_way.see(FULL_QUOTA)]
}

/// The name of a member, or its ID if it is not in the list of members.
fn label(cluster: &Cluster, id: u64) -> String {
    let member = cluster.members.iter().find(|member| member.id == id);
    member.map_or_else(|| format!("{id:x}"), Member::label)
}

/// The fact that databases have reached a share of their quota, for example `87 % of `, and the member of the finding.
/// All members have the same data, so usually there are several databases. Then the finding belongs to no single member.
fn reached(share: &str, mut labels: Vec<String>, fullest: Option<&Member>) -> Option<(String, String)> {
    labels.sort();
    let (databases, member) = match &labels[..] {
        [] => return None,
        [label] => (format!("The database of {label} has reached {share}its quota"), label.clone()),
        labels => {
            (format!("The databases of {} have reached {share}their quota", list(labels)), String::new())
        }
    };
    let sizes = fullest.and_then(|member| {
        Some(format!(": {} of {}", size(used(member)?), size(member.status.value()?.db_size_quota)))
    });
    Some((databases + &sizes.unwrap_or_default(), member))
}

/// Databases that have reached their quota.
fn full(cluster: &Cluster) -> Option<Vec<Finding>> {
    let alarms = cluster.alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Nospace);
    let ids: Vec<u64> = alarms.map(|alarm| alarm.member_id).collect();
    let labels = ids.iter().map(|id| label(cluster, *id)).collect();
    let answering =
        cluster.members.iter().find(|member| member.status.value().is_some() && ids.contains(&member.id));
    let (fact, member) = reached("", labels, answering)?;
    let has_room = cluster.members.iter().filter_map(percent).max().is_some_and(|most| most < QUOTA_PERCENT);
    let refusal = |fact: String, advice: &str| {
        let finding = Finding::fault("quota", fact + ". All members refuse writes", advice).see(FULL_QUOTA);
        Finding { member, ..finding }
    };
    let Some(in_use) = statuses(cluster).map(|status| status.db_size_in_use).max().filter(|_| has_room)
    else {
        return Some(make_room(cluster, refusal(fact, "")));
    };
    let fact = format!("The alarm NOSPACE is on, although only {} are in use", size(in_use));
    let advice = "Disarm the alarm. If it comes back, a single write needs more than the free space: raise the quota with \
                  `etcdctl quota set` (members of etcd: with --quota-backend-bytes).";
    Some(vec![refusal(fact, advice).run([DISARM])])
}

/// Databases that will soon reach their quota.
fn nearly_full(cluster: &Cluster) -> Option<Vec<Finding>> {
    let members = cluster.members.iter().filter_map(|member| Some((percent(member)?, member)));
    let members: Vec<(i64, &Member)> = members.filter(|(percent, _)| *percent >= QUOTA_PERCENT).collect();
    let (most, fullest) = *members.iter().max_by_key(|(percent, _)| percent)?;
    let is_equal = members.iter().all(|(percent, _)| *percent == most);
    let share = format!("{}{most} % of ", if is_equal { "" } else { "up to " });
    let labels = members.iter().map(|(_, member)| member.label()).collect();
    let (fact, member) = reached(&share, labels, Some(fullest))?;
    let finding =
        Finding::warning("quota", fact + ". At 100 %, the cluster refuses writes", "").see(FULL_QUOTA);
    Some(make_room(cluster, Finding { member, ..finding }))
}

/// Members with a lower quota than others. Even a replica raises the alarm for the whole cluster.
fn lower_quota(cluster: &Cluster) -> Option<Finding> {
    let lowest = cluster.members.iter().filter_map(quota).min()?;
    // 0: the member does not report its quota. Negative: it has none.
    let has_more = |member: &Member| {
        member.following().is_none()
            && member.status.value().is_some_and(|status| !(0..=lowest).contains(&status.db_size_quota))
    };
    if !cluster.members.iter().any(has_more) {
        return None;
    }
    let members = cluster.members.iter().filter(|member| quota(member) == Some(lowest));
    let labels: Vec<String> = members.map(Member::label).collect();
    let fact = format!(
        "The quota of {} is {}, less than that of other members. When the data reaches it, all members refuse writes",
        list(&labels),
        size(lowest)
    );
    let advice = "Give all members and replicas the same --quota-backend-bytes.";
    let mut finding = Finding::warning("quota", fact, advice).see(FULL_QUOTA);
    if let [label] = &labels[..] {
        finding.member.clone_from(label);
    }
    Some(finding)
}

/// The alarms that no other check reports.
fn alarms(cluster: &Cluster) -> Vec<Finding> {
    // Only the list of members has their peer URLs.
    let is_other = |member: &Member, id: u64| member.id != id && !member.peer_urls.is_empty();
    let was_removed = |id: u64| id != 0 && cluster.members.iter().all(|member| is_other(member, id));
    let finding = |alarm: &AlarmMember| {
        let label = label(cluster, alarm.member_id);
        let mut finding = match alarm.alarm() {
            AlarmType::Nospace => return None,
            AlarmType::Corrupt if was_removed(alarm.member_id) => {
                let fact = format!(
                    "The removed member {label} has left the alarm CORRUPT. All members refuse writes"
                );
                Finding::fault("data", fact, "Disarm the alarm.").run([DISARM]).see(CORRUPTION)
            }
            AlarmType::Corrupt => {
                let fact = format!("{label} has the alarm CORRUPT. All members refuse writes");
                let advice = "Replace the member with the wrong data. Then disarm the alarm.";
                Finding::fault("data", fact, advice).run(["etcdctl endpoint health"]).see(CORRUPTION)
            }
            AlarmType::None => {
                let fact = format!("{label} has an unknown alarm ({})", alarm.alarm);
                Finding::fault("alarm", fact, "Read the log of this member.").run(["etcdctl alarm list"])
            }
        };
        finding.member = label;
        Some(finding)
    };
    cluster.alarms.iter().filter_map(finding).collect()
}

fn unused(member: &Member) -> Option<Finding> {
    let status = member.status.value()?;
    let unused = status.db_size - status.db_size_in_use;
    if unused < UNUSED_BYTES_MIN || unused < status.db_size_in_use {
        return None;
    }
    let label = member.label();
    let all = size(status.db_size);
    let fact = format!("{} of the {all} that the database of {label} takes on disk are unused", size(unused));
    let advice = match member.program.value()? {
        Program::Etcd => "Defragment this member. It serves no requests meanwhile.",
        Program::Quorate(_) => {
            "Defragment this member, if the disk needs the space. It serves requests meanwhile."
        }
    };
    let defragment = at_endpoint(&member.endpoint, "defrag");
    Some(Finding::note("unused-space", fact, advice).of(member).run([&defragment]))
}

/// Members with different data. Only hashes of the same revisions can be compared.
fn different_data(cluster: &Cluster) -> Vec<Finding> {
    let mut comparable: BTreeMap<(i64, i64), BTreeMap<u32, Vec<&Member>>> = BTreeMap::new();
    for member in &cluster.members {
        if let Some(&Hash { value, revision, compacted }) = member.hash.value() {
            let same = comparable.entry((revision, compacted)).or_default();
            same.entry(value).or_default().push(member);
        }
    }
    let finding = |((revision, _), hashes): ((i64, i64), BTreeMap<u32, Vec<&Member>>)| {
        let voters = cluster.members.iter().filter(|member| !member.is_learner).count();
        let labels =
            |members: &[&Member]| list(&members.iter().map(|member| member.label()).collect::<Vec<_>>());
        let (most_frequent, most) = hashes.iter().max_by_key(|(_, members)| members.len())?;
        let others = hashes.iter().filter(|(hash, _)| *hash != most_frequent);
        let others: Vec<&Member> = others.flat_map(|(_, members)| members.iter().copied()).collect();
        let wrong = labels(&others);
        let right = labels(most);
        let is_majority = most.len() > voters / 2;
        let fact = match is_majority {
            _ if others.is_empty() => return None,
            true => format!(
                "The data of {wrong} differs from that of the majority ({right}) at revision {revision}"
            ),
            false => format!("Members have different data at revision {revision}: {right} and {wrong}"),
        };
        let advice = match is_majority {
            true => "Trust the majority. Replace the other members.",
            false => "No majority of the members has the same data. Restore a backup.",
        };
        let mut finding = Finding::fault("data", fact, advice).see(CORRUPTION);
        finding.commands.push(format!("etcdctl endpoint hashkv --cluster --rev={revision}"));
        if let ([wrong], true) = (&others[..], is_majority) {
            finding.commands.push(format!("etcdctl member remove {:x}", wrong.id));
            finding = finding.of(wrong);
        }
        Some(finding)
    };
    comparable.into_iter().filter_map(finding).collect()
}

/// Only known if all members answered, and count the snapshots that they send.
fn backup(cluster: &Cluster) -> Option<Finding> {
    let times: Option<Vec<f64>> =
        cluster.members.iter().map(|member| member.seconds_without_snapshot.value().copied()).collect();
    let shortest = times?.into_iter().min_by(f64::total_cmp)?;
    if shortest < BACKUP_SECONDS_MAX {
        return None;
    }
    let fact = format!("No client has saved a snapshot in the last {}", time(shortest));
    let advice = "Save a snapshot every day, unless the data is saved in another way.";
    // In a directory, the snapshot gets a new name. So it replaces no file.
    let save = at_endpoint(&cluster.members.first()?.endpoint, "snapshot save .");
    Some(Finding::warning("backup", fact, advice).run([&save]).see(BACKUPS))
}
