//! The states that the doctor tells apart, and the commands that it and the errors print.

use crate::advice::guide::Guide;
use crate::advice::hosts::Hosts;

const FLAGS: &str = "--endpoints=https://10.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/client.crt --key=/etc/etcd/client.key";

/// Host 1 as a cluster of its own. The shells have the variables of the guide.
pub fn one_member() -> Hosts {
    let mut hosts = Hosts::install("ETCD_INITIAL_CLUSTER=n1=https://10.0.0.1:2380\n");
    hosts.run(1, "systemctl start etcd");
    hosts.profile = Guide::read("runbooks.md").block("before-you-begin", 0);
    hosts.profile += "export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 ETCDCTL_DIAL_TIMEOUT=10s\n";
    hosts
}

/// Adds host 2 as a learner, and starts it.
fn add_learner(hosts: &Hosts) {
    let add = "etcdctl member add n2 --learner --peer-urls=https://10.0.0.2:2380 | grep ^ETCD_ >> /etc/etcd/etcd.env";
    hosts.repeat(2, add);
    hosts.run(2, "systemctl start etcd");
}

/// Runs the commands of the first finding, which must be of this check.
fn follow(hosts: &Hosts, doctor: &str, check: &str) {
    let report =
        hosts.report(1, doctor, |r| r.troubles().first().is_some_and(|first| first["check"] == check));
    hosts.repeat(1, &report.commands());
}

/// Regression: the commands collided with the variables, or lacked the flags with which the doctor had been called.
#[test]
fn the_commands_of_the_doctor_end_the_fault_with_variables_and_with_flags() {
    let mut hosts = one_member();
    let variables = std::mem::take(&mut hosts.profile);
    for (profile, flags) in [("", FLAGS), (variables.as_str(), "")] {
        hosts.profile = profile.to_owned();
        let doctor = format!("etcdctl doctor {flags}");
        let fill = "head -c 300000 /dev/urandom | etcdctl put large";
        hosts.run(1, &format!("etcdctl quota set 1MiB {flags}"));
        let refusal = hosts.until(1, &format!("{fill} {flags}"), |ran| ran.status != Some(0));
        assert!(refusal.stderr.contains("`etcdctl doctor`"), "{refusal:?}");
        follow(&hosts, &doctor, "quota");
        hosts.run(1, &format!("{fill} {flags}"));
        hosts.run(1, &format!("etcdctl quota set 1GiB {flags}"));

        hosts.repeat(
            1,
            &format!("etcdctl member add never --learner --peer-urls=https://10.0.0.3:2380 {flags}"),
        );
        follow(&hosts, &doctor, "answer");
        hosts.report(1, &doctor, |report| report.troubles().is_empty());
    }
    add_learner(&hosts);
    follow(&hosts, "etcdctl doctor", "vote");
    hosts.wait_for_health(1, 2);
}

/// Regression: each error in reaching a member made it "dead", and a user without rights got "healthy".
#[test]
fn a_member_that_runs_is_never_called_dead() {
    let mut hosts = one_member();
    add_learner(&hosts);
    for settings in
        ["unset ETCDCTL_CACERT", "unset ETCDCTL_CERT ETCDCTL_KEY", "ETCDCTL_ENDPOINTS=http://10.0.0.1:2379"]
    {
        let report =
            hosts.report(1, &format!("{settings}; etcdctl doctor"), |r| r.states() == ["not-reachable"]);
        assert!(report.status == Some(7) && report.commands().is_empty(), "{settings}: {report:#?}");
    }
    let at_learner = "ETCDCTL_ENDPOINTS=https://10.0.0.2:2379 etcdctl doctor";
    hosts.report(1, at_learner, |report| report.states() == ["running"; 2]);

    hosts.run(1, "etcdctl user add root:pw; etcdctl user add alice:pw; etcdctl auth enable");
    hosts.report(1, "etcdctl doctor --user=alice:pw", |report| {
        report.states() == ["not-checked"; 2] && report.status == Some(6) && report.json["healthy"] == false
    });
    assert_eq!(hosts.attempt(1, "etcdctl doctor --user=root:wrong").status, Some(2));
    hosts.profile += "export ETCDCTL_USER=root:pw\n";
    hosts.report(1, "etcdctl doctor", |report| report.states() == ["running"; 2]);
    hosts.report(1, at_learner, |report| report.states() == ["running"; 2]);
    hosts.until(1, "etcdctl top --once --cluster", |ran| ran.stdout.contains(" learner "));

    // The learner listens elsewhere than it says. Its leader still hears it.
    let elsewhere = "echo ETCD_LISTEN_CLIENT_URLS=https://10.0.0.22:2379 >> /etc/etcd/etcd.env";
    hosts.run(2, &format!("systemctl stop etcd; {elsewhere}; systemctl start etcd"));
    hosts.report(1, "etcdctl doctor", |report| report.states() == ["running", "not-reachable"]);

    // The limit of `timeout` is far above the doctor's, and far below the limit for a connection.
    hosts.run(1, "kill -STOP $(cat pid)");
    let hurried = "ETCDCTL_DIAL_TIMEOUT=1h timeout 60 etcdctl doctor --command-timeout=5s";
    hosts.report(1, hurried, |report| report.states() == ["waiting"]);
}

/// Regression: the refusal advised to remove the directory of a removed member, and `--force-new-cluster` failed on it.
#[test]
fn the_directory_of_a_learner_or_of_a_removed_member_becomes_a_cluster() {
    let force = Guide::read("runbooks.md").block("the-majority-is-lost", 1);
    for is_removed in [false, true] {
        let mut hosts = one_member();
        hosts.run(1, "etcdctl put k precious");
        add_learner(&hosts);
        if is_removed {
            // A leader applies its own removal. So its state names it as removed, too.
            follow(&hosts, "etcdctl doctor", "vote");
            let id = "$(etcdctl member list | grep ' n2,' | cut -d, -f1)";
            hosts.repeat(1, &format!("etcdctl move-leader {id}"));
            hosts.repeat(1, &format!("etcdctl member remove {id} || test -z \"{id}\""));
            hosts.repeat(2, "! kill -0 $(cat pid)");
            assert_eq!(hosts.attempt(2, "systemctl start etcd").status, Some(1));
            assert!(hosts.run(2, "tail -n 1 journal").contains("start once with --force-new-cluster"));
        }
        hosts.run(1, "systemctl kill etcd");
        hosts.profile += "export ETCDCTL_ENDPOINTS=https://10.0.0.2:2379\n";
        hosts.run(2, &force);
        // The next start needs no flag, and the member can have peers again.
        hosts.run(2, "systemctl kill etcd; systemctl start etcd");
        assert_eq!(hosts.repeat(2, "etcdctl get k --print-value-only"), "precious\n");
        hosts.repeat(3, &Guide::read("runbooks.md").block("add-the-member-again", 0));
        hosts.wait_for_health(2, 2);
    }
}

/// Regression: the marker was a socket. kubeadm could not copy the directory, and an operator replaced the member.
#[test]
fn the_marker_is_a_regular_file_or_on_request_a_socket() {
    let hosts = one_member();
    hosts.run(1, "etcdctl put k v; test -f /var/lib/etcd/member/snap/db; echo ETCD_DB_MARKER=socket >> /etc/etcd/etcd.env");
    hosts.run(1, "systemctl stop etcd; systemctl start etcd; systemctl stop etcd; test -S /var/lib/etcd/member/snap/db");
    hosts.run(1, "etcdutl defrag --data-dir=/var/lib/etcd; systemctl start etcd");
    assert_eq!(hosts.run(1, "etcdctl get k --print-value-only"), "v\n");
}
