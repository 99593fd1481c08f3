//! `etcdctl member join` on three hosts, with the usual slips.

use crate::advice::guide::Guide;
use crate::advice::hosts::Hosts;

const JOIN: &str = "etcdctl member join";
const MEMBERS: &str = "etcdctl member list | sort";

/// A cluster that began on host 1, and has grown to three. So no host's `--initial-cluster` lists its members.
pub fn grown(settings: &str) -> Hosts {
    let mut hosts = Hosts::install(&format!("ETCD_INITIAL_CLUSTER=n1=https://10.0.0.1:2380\n{settings}"));
    hosts.run(1, "mkdir /archive; (umask 077; echo key $(printf %064d 5) > ~/keys); systemctl start etcd");
    // The machine of the tests may be busy.
    hosts.profile = "export ETCDCTL_DIAL_TIMEOUT=20s ETCDCTL_COMMAND_TIMEOUT=20s\n".to_owned();
    for host in 2..=3 {
        hosts.run(host, &Guide::read("operate.md").block("add-a-member", 2));
    }
    hosts.profile += &Guide::read("runbooks.md").block("before-you-begin", 0);
    hosts
}

#[test]
fn a_host_joins_or_replaces_only_its_own_member() {
    let hosts = grown("ETCD_ARCHIVE=file:///archive\n");
    hosts.run(1, "etcdctl put k precious");
    let members = hosts.run(1, MEMBERS);
    let running = hosts.attempt(3, JOIN);
    assert!(running.status == Some(1) && running.stderr.contains("must be stopped"), "{running:?}");

    hosts.run(3, "systemctl kill etcd");
    for (setting, cause) in [
        ("ETCD_NAME=n2", "has this name, but another peer URL"),
        ("ETCD_LISTEN_PEER_URLS=https://10.0.0.2:2380", "another process listens"),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.9:2380", "does not lead to this host"),
        (
            "ETCD_PEER_KEY_FILE=/etc/etcd/client.key\nETCD_PEER_CERT_FILE=/etc/etcd/client.crt",
            "on its peer port",
        ),
        ("ETCD_ARCHIVE=", "lack --archive"),
        ("ETCD_FORCE_NEW_CLUSTER=true", "would drop all others"),
        ("export ETCD_NAME=n3", "systemd ignores the line"),
    ] {
        hosts.run(3, &format!("echo '{setting}' > slip.env"));
        hosts.refused(3, &format!("{JOIN} --env-file=/etc/etcd/etcd.env --env-file=slip.env"), cause);
    }
    assert_eq!(hosts.run(1, MEMBERS), members);

    let joined = hosts.run(3, JOIN);
    assert!(joined.contains("Removed the member n3") && joined.contains("member.before-"), "{joined}");
    assert!(!joined.contains("another history"), "{joined}");
    let members = hosts.run(1, MEMBERS);
    assert!(hosts.run(3, JOIN).contains("has joined already"));
    assert_eq!(hosts.run(1, MEMBERS), members);

    // An interrupted command has added the member, and stored nothing.
    hosts.run(3, "mv /var/lib/etcd/member /var/lib/etcd/gone");
    hosts.run(3, &format!("{JOIN} && systemctl start etcd"));
    hosts.wait_for_health(1, 3);
    hosts.run(1, "systemctl kill etcd");
    hosts.repeat(3, "etcdctl put voted yes");
    hosts.run(3, "etcdutl snapshot salvage /var/lib/etcd/member.before-* old.db");
    assert_eq!(hosts.run(3, "etcdctl snapshot get old.db k --print-value-only"), "precious\n");
}
