//! Checks the archive: its progress, the settings of the members, and its branch.

use proto::insight::{Archive, OverdueDuty};

use crate::text::{list, time};
use crate::{Cluster, Finding, Member};

const GUIDE: &str = "server/docs/backups.md#turn-the-archive-on";
const PROGRESS: &str = "server/docs/runbooks.md#the-archive-fails";
const BRANCHES: &str = "server/docs/runbooks.md#the-archive-has-a-suspect-branch";
const KEYS: &str = "server/docs/backups.md#encrypt-the-backups";

/// A member that has reported on the archive.
type Reported<'a> = (&'a Member, &'a Archive);

/// Checks the archive. Finds nothing if the cluster has none.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let all = cluster.members.iter().filter_map(|member| Some((member, member.archive()?)));
    let (with, without): (Vec<Reported<'_>>, Vec<_>) = all.partition(|(_, archive)| !archive.url.is_empty());
    let mut findings: Vec<Finding> = cluster.members.iter().filter_map(failure).collect();
    if with.is_empty() {
        findings.extend(turned_off(cluster, &without));
        return findings;
    }
    findings.extend(
        without
            .iter()
            .filter(|(member, _)| member.following().is_none())
            .map(|(member, _)| without_flag(member, with[0])),
    );
    findings.extend(with.iter().flat_map(|it| it.1.overdue.iter().map(|duty| overdue(*it, duty))));
    findings.extend(behind(&with).filter(|_| cluster.members.iter().any(Member::leads)));
    findings.extend(with.iter().filter_map(|other| other_url(with[0], *other)));
    findings.extend(with.iter().filter_map(|own| with.iter().find_map(|other| other_keys(*own, *other))));
    findings.extend(with.iter().filter_map(|(_, archive)| suspect(cluster, archive)));
    findings
}

fn is_failing(member: &Member) -> bool {
    member.health.value().is_some_and(|health| health.archive_failing)
}

fn failure(member: &Member) -> Option<Finding> {
    let name = member.label();
    let error = member.archive().map(|archive| &archive.error[..]).filter(|error| !error.is_empty());
    let is_reported =
        |error| member.archive().into_iter().flat_map(|it| &it.overdue).any(|duty| duty.error == error);
    let (fact, advice) = match (is_failing(member), error) {
        (true, Some(error)) if is_reported(error) => return None,
        (true, error) => (
            format!("{name} cannot write to the archive: {}", error.unwrap_or("its log has the reason")),
            "Remove the cause. After 1 GiB of further writes, the archive has a gap.",
        ),
        (false, Some(error)) => (
            format!("{name} cannot use the archive: {error}"),
            "It tries again each minute. If the store works, correct the member's settings, and restart it. If it leads before that, the archive does not go on.",
        ),
        (false, None) => return None,
    };
    Some(Finding::warning("archive", fact, advice).of(member).see(GUIDE))
}

fn overdue((member, archive): Reported<'_>, duty: &OverdueDuty) -> Finding {
    let (work, result) = match &duty.name[..] {
        "log" => ("the upload of the log", "After 1 GiB of further writes, the archive has a gap."),
        "base-backup" => {
            ("the base backup", "Until then, a restore applies more entries, and no old objects are removed.")
        }
        "verification" => ("the verification", "Until then, damage in the archive can go unnoticed."),
        "expiry" => ("the expiry of old objects", "Until then, the archive grows."),
        other => (other, ""),
    };
    let name = member.label();
    let since = time(duty.seconds as f64);
    let reason = match &duty.error[..] {
        "" => "the store is slow, or does not answer",
        error => error,
    };
    let fact = match is_failing(member) && archive.error == duty.error {
        true => format!("{name} cannot write to the archive: {work} is overdue ({since}): {reason}"),
        false => format!("{work} is overdue in the archive of {name} ({since}): {reason}"),
    };
    Finding::warning("archive", fact, &format!("Remove the cause. {result}")).of(member).see(PROGRESS)
}

fn turned_off(cluster: &Cluster, without: &[Reported<'_>]) -> Option<Finding> {
    let is_off =
        without.len() == cluster.members.len() && without.iter().any(|(_, archive)| archive.has_begun);
    let fact = "the cluster has had an archive, but no member has --archive now".to_owned();
    is_off.then(|| {
        Finding::note("archive", fact, "Unless that is intended, start all members with it.").see(GUIDE)
    })
}

fn without_flag(member: &Member, (other, archive): Reported<'_>) -> Finding {
    let name = member.label();
    let advice = format!("Restart it with --archive={}, as {} has it.", archive.url, other.label());
    let finding = match member.leads() {
        true => Finding::fault(
            "archive",
            format!("{name} leads and has no --archive: nothing is archived"),
            &advice,
        ),
        false => Finding::warning(
            "archive",
            format!("{name} has no --archive: if it leads, nothing is archived"),
            &advice,
        ),
    };
    finding.of(member).see(PROGRESS)
}

/// The shortest lag counts: a member that is cut off does not learn of the progress.
fn behind(with: &[Reported<'_>]) -> Option<Finding> {
    let (_, best) = with.iter().min_by_key(|(_, archive)| archive.lag_ms)?;
    if !with.iter().any(|(_, archive)| archive.is_behind) || best.lag_ms <= best.interval_ms.saturating_mul(3)
    {
        return None;
    }
    let lag = time(best.lag_ms as f64 / 1e3);
    let finding = match best.complete_until_unix_seconds {
        0 => Finding::warning(
            "archive",
            format!("the archive has no complete state after {lag}: nothing can be restored yet"),
            "The first upload copies all data. If it should have ended, read the leader's log.",
        ),
        _ => Finding::fault(
            "archive",
            format!("the archive is behind: its newest restorable second is {lag} old"),
            "Later writes have no backup. The leader's log names the cause, unless the store is only slow. In a \
             mixed cluster, read the log of the member with --archive.",
        ),
    };
    Some(finding.see(PROGRESS))
}

fn other_url((first, expected): Reported<'_>, (member, archive): Reported<'_>) -> Option<Finding> {
    let places = [(first, expected), (member, archive)]
        .map(|(member, it)| format!("{} to {}", member.label(), it.url));
    let fact = format!("the members archive to different places: {}", list(&places));
    let advice = "Give all members the same --archive. Otherwise each new leader begins another branch.";
    (archive.url != expected.url).then(|| Finding::warning("archive", fact, advice).of(member).see(GUIDE))
}

/// Compares the keys of a member with the key by which another one encrypts.
fn other_keys((member, own): Reported<'_>, (other, theirs): Reported<'_>) -> Option<Finding> {
    let used = theirs.keys.last()?;
    let name = member.label();
    let other = other.label();
    let key = &used.name;
    let fact = match own.keys.iter().find(|key| key.name == used.name) {
        None => format!("{name} lacks the key {key}, by which {other} encrypts the archive"),
        Some(own) if own != used => {
            format!("{name} and {other} have different keys with the name {key} for the archive")
        }
        Some(_) => return None,
    };
    let advice = "Copy the --archive-key-file of the member that writes the archive to all hosts, and restart the others. \
                  Keep each replaced file under another name.";
    Some(Finding::warning("archive", fact, advice).of(member).see(KEYS))
}

fn suspect(cluster: &Cluster, archive: &Archive) -> Option<Finding> {
    let suspect = archive.suspect.as_ref()?;
    if cluster.restored_branch.as_ref() == Some(&suspect.branch) {
        return None;
    }
    let age = cluster.unix_seconds.saturating_sub(suspect.began_unix_seconds.cast_signed()).max(0);
    let fact = format!(
        "the branch {} of the archive is suspect: it began {} ago with revision {}, but the earlier branch {} ends with \
         revision {}",
        suspect.branch,
        time(age as f64),
        suspect.first_revision,
        suspect.earlier_branch,
        suspect.earlier_revision
    );
    let advice = format!(
        "If the members have lost their data, restore it with --branch={}, before --archive-keep has passed. If they have the \
         right data, give the doctor --restored-branch={}; a restore then needs that branch in --branch.",
        suspect.earlier_branch, suspect.branch
    );
    Some(Finding::warning("archive", fact, &advice).see(BRANCHES))
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::insight::{ArchiveKey, Health, SuspectBranch};

    use super::*;
    use crate::Fact;
    use crate::Severity::{self, Fault, Note, Warning};

    /// The findings for three members after a change of their reports. The first member leads.
    fn findings(change: fn(&mut [Archive; 3])) -> Vec<Finding> {
        let mut reports = [0; 3].map(|_| Archive {
            url: "s3://b/a".into(),
            interval_ms: 10_000,
            has_begun: true,
            complete_until_unix_seconds: 100,
            keys: vec![ArchiveKey { name: "k".into(), check_value: 1 }],
            ..Archive::default()
        });
        change(&mut reports);
        let member = |(id, archive)| {
            let listed = pb::Member { id, name: format!("n{id}"), ..Default::default() };
            let status = pb::StatusResponse { leader: 1, ..Default::default() };
            let health = Fact::known(Health { archive: Some(archive), ..Health::default() }, 0.0);
            Member { health, ..Member::new(&listed, Fact::known(status, 0.0)) }
        };
        check(&Cluster {
            members: (1..).zip(reports).map(member).collect(),
            unix_seconds: 100_000,
            restored_branch: Some("deliberate".into()),
            ..Cluster::default()
        })
    }

    fn lag(archive: &mut Archive) {
        archive.lag_ms = 300_000;
        archive.is_behind = true;
    }

    fn began(second: u64) -> Option<SuspectBranch> {
        Some(SuspectBranch { began_unix_seconds: second, earlier_branch: "a-1".into(), ..Default::default() })
    }

    fn due(name: &str, error: &str) -> Vec<OverdueDuty> {
        vec![OverdueDuty { name: name.into(), seconds: 7200, error: error.into() }]
    }

    #[test]
    fn each_trouble_has_its_finding() {
        assert_eq!(findings(|_| {}), []);
        assert_eq!(findings(|all| all.fill(Archive::default())), []);
        assert_eq!(findings(|all| lag(&mut all[2])), [], "a member that is cut off");
        let deliberate = |all: &mut [Archive; 3]| {
            all[0].suspect = began(99_000).map(|it| SuspectBranch { branch: "deliberate".into(), ..it });
        };
        assert_eq!(findings(deliberate), []);
        type Change = fn(&mut [Archive; 3]);
        let troubles: [(Change, Severity, &str); 12] = [
            (
                |all| all[0].overdue = due("expiry", "cold"),
                Warning,
                "old objects is overdue in the archive of n1 (2 hours): cold",
            ),
            (|all| all[0].overdue = due("log", ""), Warning, "does not answer"),
            (|all| all.iter_mut().for_each(lag), Fault, "second is 5 minutes old"),
            (|all| all[0].url.clear(), Fault, "n1 leads and has no --archive"),
            (|all| all[1].url.clear(), Warning, "n2 has no --archive"),
            (|all| all.iter_mut().for_each(|it| it.url.clear()), Note, "no member has --archive"),
            (|all| all[2].url.push('2'), Warning, "n3 to s3://b/a2"),
            (|all| all[2].error = "denied".into(), Warning, "n3 cannot use the archive: denied"),
            (|all| all[2].keys[0].check_value = 2, Warning, "different keys with the name k"),
            (|all| all[2].keys.clear(), Warning, "n3 lacks the key k"),
            (|all| all[0].suspect = began(99_000), Warning, "the earlier branch a-1"),
            (|all| all[0].suspect = began(1), Warning, "is suspect"),
        ];
        for (change, severity, text) in troubles {
            let found = findings(change);
            let fits = |finding: &Finding| finding.severity == severity && finding.fact.contains(text);
            assert!(!found.is_empty() && found.iter().all(fits), "{text}: {found:#?}");
        }
    }
}
