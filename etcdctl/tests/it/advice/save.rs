//! `snapshot save` with several endpoints.

use crate::advice::join::grown;

const SAVE: &str = "ETCDCTL_COMMAND_TIMEOUT=5s etcdctl snapshot save /root/ --keep=1";

#[test]
fn a_backup_takes_a_member_that_is_up_to_date() {
    let hosts = grown("");
    let saved = |expected: &str| {
        hosts.repeat(2, SAVE);
        assert_eq!(hosts.run(2, "etcdctl snapshot get /root/*.db k --print-value-only"), expected);
    };
    // The first endpoint still answers with its old data, but no peer accepts it: neither side trusts the other.
    hosts.run(1, "etcdctl put k old; cp /etc/etcd/ca.crt /etc/etcd/peer-ca.crt; kill -STOP $(cat pid)");
    for host in 2..=3 {
        hosts.run(host, "systemctl kill etcd; systemctl start --no-block etcd");
    }
    hosts.repeat(2, "ETCDCTL_ENDPOINTS=https://10.0.0.2:2379 etcdctl put k new");
    hosts.run(1, "kill -CONT $(cat pid)");
    saved("new\n");
    let stale = "ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 etcdctl get k --consistency=s --print-value-only";
    assert_ne!(hosts.run(1, stale), "new\n");

    hosts.run(1, "systemctl kill etcd");
    hosts.repeat(2, "etcdctl put k newest");
    saved("newest\n");

    hosts.run(3, "systemctl kill etcd");
    let refusal = hosts.attempt(2, SAVE);
    assert!(refusal.status == Some(5) && refusal.stderr.contains("no member is healthy"), "{refusal:?}");
    assert_eq!(hosts.run(2, "ls /root/ | wc -l"), "1\n");
}
