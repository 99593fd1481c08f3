//! `etcdutl restore` on three hosts, with the usual slips.

use std::time::Duration;

use serde_json::Value;

use crate::advice::hosts::{Hosts, printed_command};
use crate::advice::join::grown;
use crate::advice::printed::one_member;

const VALUE: &str = "etcdctl get k --print-value-only";
const SAVE: &str = "ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 etcdctl snapshot save";

fn on_all(hosts: &Hosts, commands: &str) {
    for host in 1..=3 {
        hosts.run(host, commands);
    }
}

/// Writes a key. Returns the cluster's ID, term and revision.
fn write(hosts: &Hosts, value: &str) -> [u64; 3] {
    let reply: Value =
        serde_json::from_str(&hosts.repeat(1, &format!("etcdctl put k {value} -w json"))).expect("JSON");
    ["cluster_id", "raft_term", "revision"].map(|field| reply["header"][field].as_u64().expect("a number"))
}

#[test]
fn a_grown_cluster_is_restored_from_one_file_and_only_once() {
    let hosts = grown("");
    write(&hosts, "saved");
    hosts.run(1, &format!("{SAVE} ~/saved.db"));
    let [old_id, _, old_revision] = write(&hosts, "later");
    hosts.run(1, &format!("{SAVE} ~/later.db"));
    let restore = "etcdutl restore ~/saved.db";
    assert!(hosts.attempt(1, restore).stderr.contains("must be stopped"));

    on_all(&hosts, "systemctl stop etcd");
    let printed = hosts.run(1, restore);
    assert!(printed.contains("the members n1, n2, n3"), "{printed}");
    let for_others = printed_command(&printed);
    hosts.refused(2, &for_others.replace("saved.db", "later.db"), "another backup");
    hosts.run(2, for_others);
    // Host 3 takes another file without the printed command. It must stay alone.
    hosts.run(3, "etcdutl restore ~/later.db");
    on_all(&hosts, "systemctl start --no-block etcd");
    assert_eq!(hosts.repeat(1, VALUE), "saved\n");
    hosts.repeat(3, "grep -q 'another member answers\\|cluster ID mismatch' journal");
    // The command with only the source gives the same cluster, also later.
    hosts.run(3, &format!("systemctl stop etcd; {restore}; systemctl start etcd"));
    hosts.wait_for_health(1, 3);

    let watch = hosts.attempt(1, &format!("timeout 60 etcdctl watch k --rev={}", old_revision + 1));
    assert!(watch.stderr.contains("required revision has been compacted"), "{watch:?}");
    let [id, _, revision] = write(&hosts, "a-day-later");
    assert!(id != old_id && revision > old_revision);

    on_all(&hosts, "systemctl stop etcd");
    hosts.refused(2, for_others, "already served from this backup");
    let refusal = hosts.refused(1, restore, "already served from this backup");
    on_all(&hosts, &format!("{}; systemctl start --no-block etcd", printed_command(&refusal)));
    assert_eq!(hosts.repeat(1, VALUE), "saved\n");
    let [second_id, _, second_revision] = write(&hosts, "again");
    assert!(second_id != id && second_revision > revision);
    let kept = "for old in /var/lib/etcd/member.before-*; do etcdutl snapshot salvage $old old.db >&2; \
                etcdctl snapshot get old.db k --print-value-only; rm old.db; done";
    assert_eq!(hosts.run(1, kept), "later\na-day-later\n");

    // A host that has missed the restores has the only copy of the later writes.
    hosts.wait_for_health(1, 3);
    let missed = "systemctl stop etcd; cd /var/lib/etcd; set -- member.before-*; rm -r member; mv $1 member";
    let joined = hosts.run(2, &format!("{missed}; etcdctl member join"));
    assert!(joined.contains("another history than this cluster"), "{joined}");
}

#[test]
fn all_hosts_get_one_point_of_an_encrypted_archive_and_continue_it() {
    let hosts = grown(
        "ETCD_ARCHIVE=file:///archive\nETCD_ARCHIVE_INTERVAL=1s\nETCD_ARCHIVE_KEY_FILE=/archive/../../keys\n",
    );
    let archived = |value: &str| {
        let get = "etcdutl snapshot get file:///archive k --to-time=now --archive-key-file=$HOME/keys";
        hosts.repeat(1, &format!("{get} | grep -x {value}"));
    };
    write(&hosts, "good");
    archived("good");
    // This raises no revision. So only an entry of the log can name the state after it.
    hosts.run(1, "etcdctl role add last");
    // A restore may lack the last second.
    std::thread::sleep(Duration::from_secs(2));
    let time = hosts.run(1, "date -u +%FT%T.%3NZ");
    let [old_id, old_term, old_revision] = write(&hosts, "mistake");
    archived("mistake");

    on_all(&hosts, "systemctl stop etcd");
    hosts.run(3, "rm -r /var/lib/etcd; grep -v ARCHIVE= /etc/etcd/etcd.env > slip.env");
    let printed = hosts.run(1, &format!("etcdutl restore --to-time={time}"));
    let for_others = printed_command(&printed);
    hosts.refused(3, &format!("{for_others} file:///archive --env-file=slip.env"), "the same --archive");
    hosts.refused(1, "etcdutl restore --to-time=now --members=n2=https://10.0.0.2:2380", "--members lacks");
    hosts.refused(2, "etcdutl restore --to-time=$(date -u -d '3 hours' +%FT%TZ)", "is in the future");
    hosts.run(2, for_others);
    for host in 1..=2 {
        hosts.run(host, "systemctl start --no-block etcd");
    }
    assert_eq!(hosts.repeat(1, VALUE), "good\n");
    let [id, term, revision] = write(&hosts, "restored");
    assert!(id == old_id && term > old_term && revision > old_revision);
    archived("restored");

    // The archive has a new branch now, and the last host still gets the same data.
    hosts.run(3, &format!("{for_others}; systemctl start etcd"));
    hosts.wait_for_health(1, 3);
    hosts.run(3, "ETCDCTL_ENDPOINTS=https://10.0.0.3:2379 etcdctl role get last");

    // A copy at other addresses must not write to this archive.
    let moved = "sed 's/127.0.1.3/127.0.1.33/; s|/var/lib/etcd|/root/copy|' /etc/etcd/etcd.env > copy.env";
    let copy = "etcdutl restore --to-time=now --env-file=copy.env --members=n3=https://10.0.0.33:2380";
    let refusal = hosts.attempt(3, &format!("{moved}; {copy}"));
    assert!(refusal.stderr.contains("a second cluster in the archive"), "{refusal:?}");
}

#[test]
fn the_configuration_file_and_its_wal_dir_count() {
    let hosts = one_member();
    hosts.run(1, &format!("etcdctl put k saved; {SAVE} saved.db; etcdctl put k later; systemctl stop etcd"));
    hosts.run(
        1,
        r#"printf '%s\n' 'name: n1' 'data-dir: /var/lib/etcd/data' 'wal-dir: /var/lib/etcd/log' \
               listen-peer-urls:\ http://10.0.0.1:2380 initial-advertise-peer-urls:\ http://10.0.0.1:2380 \
               listen-client-urls:\ http://10.0.0.1:2379 advertise-client-urls:\ http://10.0.0.1:2379 > /etc/etcd/etcd.yaml
           echo ETCD_CONFIG_FILE=/etc/etcd/etcd.yaml >> /etc/etcd/etcd.env
           head -c 5000 saved.db > cut.db"#,
    );
    for (source, cause) in [
        ("saved.db", "but the backup lists the voters"),
        ("cut.db", "is damaged, or is no snapshot"),
        ("none.db", "no such file"),
        ("/root/", "is no snapshot"),
        ("--to-time=now", "have no --archive"),
        ("", "needs a backup"),
    ] {
        hosts.refused(1, &format!("etcdutl restore {source}"), cause);
    }
    hosts.run(1, "etcdutl restore saved.db --members=n1=http://10.0.0.1:2380; systemctl start etcd; ls /var/lib/etcd/log/*.seg");
    assert_eq!(hosts.run(1, &format!("ETCDCTL_ENDPOINTS=http://10.0.0.1:2379 {VALUE}")), "saved\n");
}
