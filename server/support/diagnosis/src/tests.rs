use std::fs;
use std::path::Path;

use proto::etcdserverpb::{self as pb, AlarmMember, AlarmType};
use proto::insight::{Health, Interval, SilentPeer, Standing};

use super::*;

mod outages;

/// A change that makes a healthy cluster sick.
type Trouble = fn(&mut Cluster);

const DAY: i64 = 86_400;
const NOW: i64 = 1_800_000_000;

/// Three healthy members of Quorate. The first one leads.
fn healthy() -> Cluster {
    let member = |id: u64| {
        let status = pb::StatusResponse {
            header: Some(pb::ResponseHeader { member_id: id, revision: 41, ..Default::default() }),
            version: "3.7.3".into(),
            leader: 1,
            db_size: 900 << 20,
            db_size_in_use: 500 << 20,
            db_size_quota: 2 << 30,
            ..Default::default()
        };
        let health = Health {
            has_vote: true,
            round_trip_nanos: 250_000_000,
            heartbeat_interval_ms: 100,
            election_timeout_ms: 1_000,
            disk_free_bytes: 40 << 30,
            disk_bytes: 100 << 30,
            standing: Some(Standing { history: Some(7), log_term: 2, log_index: 50, ..Standing::default() }),
            ..Health::default()
        };
        let certificate = |used_for: &str, days| Certificate {
            used_for: used_for.into(),
            file: "/etc/etcd/server.crt".into(),
            begin: NOW - 200 * DAY,
            end: NOW + days * DAY,
            is_authority: false,
        };
        let client_ur_ls = vec![format!("http://n{id}:2379")];
        Member {
            serving: known(Ok(())),
            program: known(Program::Quorate("1.0".into())),
            health: known(health),
            lag: known(0),
            clock: known(Clock { ahead: 0.9, error: 0.01 }),
            disk: known(Disk { log_sync: Some(0.004), state_commit: None, hangs: false, seconds: 600.0 }),
            leader_changes: known(LeaderChanges { times: 1, seconds: 600.0 }),
            certificates: known(vec![certificate("client port", 165), certificate("peer port", 31)]),
            hash: known(Hash { value: 7, revision: 41, compacted: 3 }),
            seconds_without_snapshot: known(3600.0),
            ..Member::new(
                &pb::Member { id, name: format!("n{id}"), client_ur_ls, ..Default::default() },
                known(status),
            )
        }
    };
    Cluster { members: [1, 2, 3].map(member).into(), unix_seconds: NOW, ..Cluster::default() }
}

fn known<T>(value: T) -> Fact<T> {
    Fact::known(value, NOW as f64)
}

fn edit<T>(fact: &mut Fact<T>) -> &mut T {
    match fact {
        Fact::Known { value, .. } => value,
        Fact::Unknown(reason) => panic!("unknown: {reason}"),
    }
}

fn status(cluster: &mut Cluster, at: usize) -> &mut pb::StatusResponse {
    edit(&mut cluster.members[at].status)
}

fn health(cluster: &mut Cluster, at: usize) -> &mut Health {
    edit(&mut cluster.members[at].health)
}

fn silent_for(seconds: u64, ids: &[u64]) -> Vec<SilentPeer> {
    ids.iter()
        .map(|id| SilentPeer { member_id: *id, seconds, reason: "off".into(), is_refused: true })
        .collect()
}

/// Makes all facts about a member unknown.
fn lose(member: &mut Member, state: State) {
    let client_ur_ls = vec![member.endpoint.clone()];
    let listed = pb::Member { id: member.id, name: member.name.clone(), client_ur_ls, ..Default::default() };
    *member = Member::new(&listed, Fact::default());
    member.lose_status(state, "no luck");
}

fn silence(member: &mut Member) {
    lose(member, State::NotRunning);
}

/// Regression: the doctor advised to replace the only member that still had the old data.
#[test]
fn a_member_beside_another_history_is_not_taken_for_a_damaged_one() {
    let mut cluster = healthy();
    health(&mut cluster, 0).other_histories = vec!["member 2 has another history".to_owned()];
    cluster.members[0].lose_status(State::Corrupt, proto::refusal::CORRUPT);
    let findings = diagnose(&cluster);
    assert_eq!(Vec::from_iter(findings.iter().map(|it| (it.check, it.commands.len()))), [("history", 0)]);
    assert!(findings[0].fact.ends_with("member 2 has another history"), "{findings:?}");
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    assert_eq!(diagnose(&healthy()), []);
}

#[test]
fn the_flags_follow_the_slowest_link_or_disk() {
    let fitting = |round_trip, sync| {
        let flags = Flags { heartbeat_ms: 100, election_ms: 1_000 };
        let Flags { heartbeat_ms, election_ms } = Timing { round_trip, sync, flags }.fitting();
        (heartbeat_ms, election_ms)
    };
    assert_eq!(fitting(0.25, Some(0.25)), (100, 1_000));
    assert_eq!(fitting(0.31, None), (200, 2_000));
    assert_eq!(fitting(0.001, Some(0.6)), (300, 3_000));
    assert_eq!(fitting(1e30, None), (5_000, 50_000));
}

#[test]
fn an_ended_certificate_of_the_client_comes_before_its_consequences() {
    let mut cluster = healthy();
    cluster.members.iter_mut().for_each(silence);
    let own = Certificate { end: NOW - DAY, ..Certificate::default() };
    cluster.certificates = vec![own];
    let findings = diagnose(&cluster);
    let place = findings.iter().rposition(|it| it.fact.starts_with("The certificate of this client"));
    assert_eq!(place, Some(0), "{findings:#?}");
    assert!(findings.len() > 1);
}

#[test]
fn an_expired_certificate_must_be_renewed() {
    let mut cluster = healthy();
    silence(&mut cluster.members[1]);
    cluster.members[1].state_without_status = State::NotReachable;
    cluster.members[1].has_met_expired_certificate = true;
    let findings = diagnose(&cluster);
    assert!(findings[0].advice.contains("Renew it"), "{findings:#?}");
}

/// Each trouble, the severity, the check and the member of its only finding, and a part of the text.
#[test]
fn each_trouble_has_its_finding() {
    use Severity::{Fault, Note, Warning};
    let troubles: &[(Trouble, Severity, &str, &str, &str)] = &[
        (|c| silence(&mut c.members[1]), Fault, "answer", "n2", "n2 does not answer"),
        (
            |c| {
                silence(&mut c.members[1]);
                c.members[1].state_without_status = State::NotReachable;
            },
            Fault,
            "settings",
            "n2",
            "cannot be reached with these settings",
        ),
        (
            |c| {
                silence(&mut c.members[1]);
                c.members[1].state_without_status = State::Waiting;
            },
            Fault,
            "answer",
            "n2",
            "n2 at http://n2:2379 runs, but serves no clients",
        ),
        (
            |c| c.members.iter_mut().for_each(|m| m.unchecked = Some(Unchecked::Rights)),
            Warning,
            "not-checked",
            "",
            "The checks of n1, n2 and n3 are incomplete: this user lacks the role root",
        ),
        (|c| health(c, 2).round_trip_nanos = 310_000_000, Warning, "timing", "", "take up to 310 ms"),
        (
            |c| (health(c, 2).heartbeat_interval_ms, health(c, 2).election_timeout_ms) = (1_000, 10_000),
            Warning,
            "timing",
            "",
            "n3 --heartbeat-interval=1000",
        ),
        (
            |c| health(c, 0).undialable_peers = [(2, "connection refused".to_owned())].into(),
            Warning,
            "peer",
            "n2",
            "n1 cannot connect to the peer URL of n2: connection refused",
        ),
        (
            |c| {
                silence(&mut c.members[1]);
                health(c, 0).silent_peers = silent_for(60, &[2]);
                health(c, 2).silent_peers = silent_for(10_800, &[2]);
            },
            Fault,
            "answer",
            "n2",
            "n2 has not answered for 3 hours",
        ),
        (
            |c| {
                c.members[2].name.clear();
                silence(&mut c.members[2]);
            },
            Warning,
            "answer",
            "3",
            "3 was added to the cluster, but has never started",
        ),
        (|c| (0..3).for_each(|at| status(c, at).leader = 0), Fault, "leader", "", "although enough members"),
        (
            |c| health(c, 0).database_file_obstacle = "db has no data".into(),
            Warning,
            "database-file",
            "n1",
            "On n1, db has no",
        ),
        (|c| health(c, 0).archive_failing = true, Warning, "archive", "n1", "n1 cannot write to the archive"),
        (|c| status(c, 1).leader = 0, Fault, "leader", "n2", "n2 knows no leader"),
        (
            |c| {
                let learner = Member { is_learner: true, id: 4, name: "n4".into(), ..c.members[2].clone() };
                c.members.push(learner);
            },
            Warning,
            "vote",
            "n4",
            "n4 has no vote, because it was added as a learner",
        ),
        (
            |c| c.members[2].serving = known(Err("too slow".into())),
            Fault,
            "answer",
            "n3",
            "does not serve: too slow",
        ),
        (
            |c| c.members[2].serving = Fact::unknown("no time"),
            Warning,
            "not-checked",
            "",
            "reads work at n3: no time",
        ),
        (
            |c| c.members[2].is_listed = false,
            Warning,
            "not-checked",
            "",
            "members of the cluster are unknown",
        ),
        (
            |c| {
                let app = proto::insight::Certificate {
                    begin_unix_seconds: NOW - 300 * DAY,
                    end_unix_seconds: NOW + DAY,
                    ..Default::default()
                };
                let app =
                    proto::insight::Certificate { r#use: "app".into(), address: "10.0.0.7".into(), ..app };
                (0..3).for_each(|at| health(c, at).client_certificates = vec![app.clone()]);
            },
            Warning,
            "client-certificate",
            "",
            "The client app has connected from 10.0.0.7 with a certificate that ends in 24 hours",
        ),
        (
            |c| {
                health(c, 2).has_vote = false;
                c.members[2].lag = known(1);
            },
            Note,
            "vote",
            "n3",
            "n3 is new and has no vote yet, and still lacks 1 log entry",
        ),
        (|c| c.members[1].lag = known(5000), Warning, "lag", "n2", "has not applied 5000 log entries"),
        (|c| drop(c.members.split_off(2)), Warning, "size", "", "two voting members"),
        (|c| drop(c.members.split_off(1)), Note, "size", "", "only one voting member"),
        (
            |c| c.members[0].leader_changes = known(LeaderChanges { times: 4, seconds: 600.0 }),
            Warning,
            "leader-changes",
            "",
            "changed 4 times in the last 10 minutes",
        ),
        (
            |c| status(c, 2).version = "3.6.5".into(),
            Warning,
            "version",
            "",
            "n3 3.6.5 (Quorate 1.0); n1 and n2 3.7.3",
        ),
        (
            |c| c.alarms.push(AlarmMember { member_id: 2, alarm: AlarmType::Nospace.into() }),
            Fault,
            "quota",
            "n2",
            "although only 524 MB are in use",
        ),
        (
            |c| {
                let full = |member_id| AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
                c.alarms.extend((1..=3).map(full));
                (0..3).for_each(|at| status(c, at).db_size_in_use = 2 << 30);
            },
            Fault,
            "quota",
            "",
            "The databases of n1, n2 and n3 have reached their quota: 2.1 GB of 2.1 GB",
        ),
        (
            |c| status(c, 0).db_size_in_use = 1800 << 20,
            Warning,
            "quota",
            "n1",
            "The database of n1 has reached 87 % of its quota: 1.9 GB of 2.1 GB",
        ),
        (
            |c| (0..3).for_each(|at| status(c, at).db_size_in_use = (1700 + 50 * at as i64) << 20),
            Warning,
            "quota",
            "",
            "The databases of n1, n2 and n3 have reached up to 87 % of their quota: 1.9 GB of 2.1 GB",
        ),
        (|c| status(c, 2).db_size_quota = 1 << 30, Warning, "quota", "n3", "The quota of n3 is 1.1 GB, less"),
        (|c| status(c, 2).db_size_quota = -1, Warning, "quota", "", "The quota of n1 and n2 is 2.1 GB, less"),
        (|c| c.strangers.push("n4:2379".into()), Warning, "stranger", "", "at n4:2379 is no member"),
        (|c| status(c, 0).db_size = 1200 << 20, Note, "unused-space", "n1", "734 MB of the 1.3 GB"),
        (
            |c| edit(&mut c.members[1].hash).value = 8,
            Fault,
            "data",
            "n2",
            "data of n2 differs from that of the majority (n1 and n3)",
        ),
        (|c| lose(&mut c.members[1], State::Corrupt), Fault, "data", "n2", "refuses all"),
        (|c| health(c, 1).damage = "a bad block".into(), Fault, "data", "n2", "has damaged data"),
        (
            |c| c.members.iter_mut().for_each(|m| m.seconds_without_snapshot = known(8.0 * 86_400.0)),
            Warning,
            "backup",
            "",
            "in the last 8 days",
        ),
        (|c| edit(&mut c.members[1].clock).ahead = -2.0, Warning, "clock", "n2", "2.9 s ahead"),
        (|c| edit(&mut c.members[1].disk).log_sync = Some(0.16), Warning, "disk", "n2", "up to 160 ms"),
        (|c| edit(&mut c.members[1].disk).hangs = true, Fault, "disk", "n2", "The disk of n2 hangs"),
        (|c| health(c, 1).disk_free_bytes = 1 << 30, Warning, "disk-space", "n2", "1.1 GB of 107 GB"),
        (|c| health(c, 1).disk_full = true, Fault, "disk-space", "n2", "refuses writes"),
        (
            |c| edit(&mut c.members[1].certificates)[1].end = NOW + 12 * DAY,
            Warning,
            "certificate",
            "n2",
            "ends in 12 days",
        ),
        (
            |c| edit(&mut c.members[1].certificates)[1].end = NOW - 3 * DAY,
            Fault,
            "certificate",
            "n2",
            "ended 3 days ago",
        ),
    ];
    for (trouble, severity, check, member, text) in troubles {
        let mut cluster = healthy();
        trouble(&mut cluster);
        let mut findings = diagnose(&cluster);
        findings.iter().for_each(check_advice);
        findings.retain(|finding| !finding.fact.starts_with("Instead of raising the quota"));
        let [finding] = &findings[..] else { panic!("{text}: {findings:#?}") };
        assert_eq!((finding.severity, finding.check, finding.member.as_str()), (*severity, *check, *member));
        assert!(finding.fact.contains(text), "{text}: {}", finding.fact);
    }
}

/// The guide exists, and the commands need no editing and collide with no variable.
fn check_advice(finding: &Finding) {
    if let Some(guide) = finding.guide.strip_prefix(GUIDES) {
        let (file, chapter) = guide.split_once('#').unwrap_or((guide, ""));
        let guide = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../..{file}")));
        let guide = guide.expect("the guide exists").to_lowercase().replace([','], "").replace(' ', "-");
        assert!(guide.contains(&format!("#-{chapter}\n")) || chapter.is_empty(), "{}", finding.guide);
    }
    for command in &finding.commands {
        let is_placeholder = |word: &str| word.len() > 1 && word.chars().all(|c| c.is_ascii_uppercase());
        assert!(!command.split([' ', '=', '/', ':']).any(is_placeholder), "{command}");
        assert!(!command.contains("--endpoints") && !command.starts_with("rm "), "{command}");
    }
}

#[test]
fn the_commands_for_a_full_quota_fit_the_members() {
    let commands = |change: fn(&mut Member)| {
        let mut cluster = healthy();
        cluster.alarms.push(AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() });
        status(&mut cluster, 0).db_size_in_use = 2 << 30;
        status(&mut cluster, 0).db_size = 2 << 30;
        cluster.members.iter_mut().for_each(change);
        let verb = |command: &String| {
            command.split("etcdctl ").nth(1).unwrap().split(" -").next().unwrap().to_owned()
        };
        let verbs = |finding: Finding| finding.commands.iter().map(verb).collect::<Vec<_>>().join("; ");
        diagnose(&cluster)
            .into_iter()
            .filter(|finding| finding.check == "quota")
            .map(verbs)
            .collect::<Vec<_>>()
    };
    assert_eq!(commands(|_| {}), ["quota set 4GiB; alarm disarm", "top; compaction; alarm disarm"]);
    assert_eq!(
        commands(|m| edit(&mut m.health).disk_free_bytes = 1 << 30),
        ["top; compaction; alarm disarm"]
    );
    let as_etcd = |member: &mut Member| {
        member.program = known(Program::Etcd);
        member.health = Fact::default();
    };
    assert_eq!(commands(as_etcd), ["top; compaction; defrag; alarm disarm"]);
}

/// Regression: the advice for a CA led to steps that keep it.
#[test]
fn a_ca_that_ends_must_be_replaced() {
    let mut cluster = healthy();
    let certificate = &mut edit(&mut cluster.members[0].certificates)[0];
    certificate.end = NOW + 5 * DAY;
    certificate.is_authority = true;
    let findings = diagnose(&cluster);
    assert!(findings[0].guide.ends_with("#replace-the-cas"), "{findings:#?}");
    check_advice(&findings[0]);
}

/// Regression: a member that had not reported its program counted as another version.
#[test]
fn unknown_facts_cause_no_finding() {
    let mut cluster = healthy();
    let Member { status, serving, .. } = cluster.members[1].clone();
    lose(&mut cluster.members[1], State::Silent);
    cluster.members[1].status = status;
    cluster.members[1].serving = serving;
    assert_eq!(diagnose(&cluster), []);
}

#[test]
fn a_replica_needs_no_step() {
    let mut cluster = healthy();
    cluster.members.push(Member { is_learner: true, id: 4, name: "n4".into(), ..cluster.members[2].clone() });
    health(&mut cluster, 3).serves_as_learner = true;
    assert_eq!(diagnose(&cluster), []);
}

/// Regression: names went raw to the terminal, and unquoted into commands.
#[test]
fn names_are_printable_and_reach_a_command_as_one_word() {
    for name in ["a b", "it's", "$(id);`id`", "m\x1b[31m", "a\nb\\", "\u{9b}1m\u{202e}'é", "-x", "größe", "*"]
    {
        let mut cluster = healthy();
        silence(&mut cluster.members[1]);
        cluster.members[1].name = name.to_owned();
        cluster.members[1].peer_urls = vec!["http://[::1]:2380".to_owned()];
        [0, 2].into_iter().for_each(|at| health(&mut cluster, at).silent_peers = silent_for(100_000, &[2]));
        let Finding { fact, member, commands, .. } = &diagnose(&cluster)[0];
        let shown = format!("{fact}{member}{}", commands.concat());
        assert!(!shown.contains(|c: char| c.is_control() || c == '\u{202e}'), "{shown:?}");
        let script = format!("etcdctl() {{ printf '%s|' \"$@\"; }}; {}", commands[1]);
        let words = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash").stdout;
        assert_eq!(
            String::from_utf8_lossy(&words),
            format!("member|add|--peer-urls=http://[::1]:2380|--|{name}|")
        );
    }
}

/// A certificate for a day must not be reported all the time.
#[test]
fn short_lived_certificates_end_soon_in_their_last_fifth() {
    let hours = |left: i64| {
        let mut cluster = healthy();
        let certificate = &mut edit(&mut cluster.members[0].certificates)[0];
        certificate.begin = NOW + (left - 24) * 3600;
        certificate.end = NOW + left * 3600;
        diagnose(&cluster).iter().map(|finding| finding.severity).collect::<Vec<_>>()
    };
    assert_eq!((hours(12), hours(4)), (vec![], vec![Severity::Warning]));
}

#[test]
fn reported_health_becomes_facts() {
    let interval = |log_sync_seconds, leader_changes| Interval {
        log_sync_seconds,
        leader_changes,
        ..Default::default()
    };
    let mut recent = vec![interval(0.01, 1); 19];
    recent.push(interval(9.0, 3));
    let health = Health {
        unix_nanos: 103_000_000_000,
        running_nanos: 50_000_000_000,
        leader_changes: 3,
        recent,
        ..Default::default()
    };
    let mut member = healthy().members.remove(0);
    member.add_health(health, 100.0, 101.0);
    assert_eq!(member.clock.value(), Some(&Clock { ahead: 2.5, error: 0.5 }));
    // One slow sync is no slow disk.
    assert_eq!(member.disk.value().unwrap().log_sync, Some(0.01));
    assert_eq!(member.leader_changes.value(), Some(&LeaderChanges { times: 2, seconds: 100.0 }));
    assert_eq!(member.seconds_without_snapshot, Fact::known(50.0, 101.0));
}

#[test]
fn times_have_one_unit() {
    let times = [0.0042, 0.16, 3.21, 42.0, 600.0, 7200.0, 86_400.0 * 12.0].map(text::time);
    assert_eq!(times, ["4.2 ms", "160 ms", "3.2 s", "42 s", "10 minutes", "2 hours", "12 days"]);
}

#[test]
fn keys_are_one_line_of_text() {
    assert_eq!(text::key("/größe/".as_bytes()), "/größe/");
    assert_eq!(text::key(b"/a\n\xff/"), "/a\\n\\xff/");
    assert_eq!(text::key("/a\u{202e}b".as_bytes()), "/a\\u202eb");
}

#[test]
fn quantiles_are_interpolated() {
    let quantile = |counts: &[u64], share| histogram::quantile(&[1.0, 2.0, 4.0], counts, share);
    assert_eq!(quantile(&[0, 0, 0, 0], 0.5), None);
    assert_eq!(quantile(&[2, 0, 0, 0], 0.5), Some(0.5));
    assert_eq!(quantile(&[1, 0, 1, 0], 0.99), Some(2.0 + 2.0 * 0.98));
    assert_eq!(quantile(&[0, 0, 0, 5], 0.5), Some(4.0));
}

/// Only `--adopt` checked the release. A promotion, or users that came later, went unnoticed.
#[test]
fn a_vote_beside_an_outdated_etcd_is_a_fault() {
    let mut cluster = healthy();
    let outdated = "etcd 3.6.9 skips some permission checks in transactions".to_owned();
    health(&mut cluster, 0).following = Some(proto::insight::Following { outdated, ..Default::default() });
    for is_learner in [false, true] {
        cluster.members[0].is_learner = is_learner;
        let findings = format!("{:?}", crate::following::check(&cluster));
        assert_eq!(findings.contains("n1 votes, but etcd 3.6.9"), !is_learner);
        assert_eq!(findings.contains("Do not promote it"), is_learner);
    }
}

/// After a slow login, a replaced member counted as an etcd of another release.
#[test]
fn an_unchecked_member_is_not_taken_for_etcd() {
    let mut cluster = healthy();
    cluster.members[0].unchecked = Some(Unchecked::Rights);
    cluster.members[0].program = Fact::default();
    status(&mut cluster, 1).version = "3.7.5".into();
    health(&mut cluster, 2).following = Some(Default::default());
    let findings = format!("{:?}", diagnose(&cluster));
    assert!(findings.contains("Replace no further member"), "{findings}");
    assert!(!findings.contains("different versions"), "{findings}");
}
