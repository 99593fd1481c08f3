//! The drill of an operator on call, with TLS and authentication. Each step follows the doctor to a chapter of
//! `runbooks.md`, and runs the blocks of that chapter. After each emergency, all data must be there.

use crate::advice::guide::Guide;
use crate::advice::hosts::{Hosts, printed_command};

/// All keys with their values, without revisions.
const DATA: &str = "etcdctl get --prefix '' --hex";

struct Drill {
    hosts: Hosts,
    guide: Guide,
    /// The output of [`DATA`] after the last write.
    data: String,
}

#[test]
fn the_printed_advice_brings_the_cluster_back_with_all_its_data() {
    let mut drill = Drill::begin();
    drill.stop_one_member();
    drill.lose_one_member();
    drill.lose_the_majority();
    drill.delete_by_mistake();
    drill.lose_all_members();
    drill.fill_the_quota();
    drill.salvage_the_last_copy();
    drill.repair_a_lost_log();
    let left_out = drill.guide.left_out();
    assert!(left_out.is_empty(), "the drill must run every block of the guide: {left_out:#?}");
}

impl Drill {
    /// Starts the cluster, and turns authentication on as `security.md` does.
    fn begin() -> Self {
        let mut hosts = Hosts::install("ETCD_ARCHIVE=file:///archive\nETCD_ARCHIVE_INTERVAL=1s\n");
        let guide = Guide::read("runbooks.md");
        let security = Guide::read("security.md");
        hosts.run(1, "mkdir /archive");
        hosts.profile = guide.block("before-you-begin", 0);
        // The machine of the tests may be busy.
        hosts.profile += "export ETCDCTL_DIAL_TIMEOUT=20s ETCDCTL_COMMAND_TIMEOUT=30s\n";
        for host in 1..=3 {
            hosts.run(host, "systemctl start --no-block etcd");
        }
        hosts.repeat(1, "etcdctl endpoint health");
        // Instead of the prompts, the password follows the name.
        let typed = |block: String| {
            let block = block.replace("user add root", "user add root:PASSWORD");
            block.replace("add alice", "add alice:PASSWORD").replace("USER=alice", "USER=alice:PASSWORD")
        };
        hosts.run(1, &typed(security.block("turn-authentication-on", 0)));
        hosts.run(1, &typed(security.block("give-an-application-its-own-keys", 0)));
        hosts.profile += &guide.block("before-you-begin", 1);
        Self { hosts, guide, data: String::new() }
    }

    fn stop_one_member(&mut self) {
        self.write("stop");
        self.hosts.run(2, "systemctl kill etcd");
        let report =
            self.hosts.report(1, &self.doctor(), |r| r.states() == ["running", "not-running", "running"]);
        self.hosts.run(2, &report.commands());
        self.check(3);
    }

    fn lose_one_member(&mut self) {
        self.write("one");
        self.lose(3);
        self.follow_the_doctor(1, "replace-a-dead-member");
        self.add_again(3);
        self.check(3);
    }

    /// Two disks are lost. The doctor must find the way while the last member runs, and after its restart.
    fn lose_the_majority(&mut self) {
        self.write("majority");
        self.hosts.repeat(2, "ETCDCTL_ENDPOINTS=https://10.0.0.2:2379 etcdctl get majority");
        self.lose(1);
        self.lose(3);
        self.hosts.report(2, &self.doctor(), |report| {
            report.chapter() == "the-majority-is-lost"
                && report.states() == ["not-running", "no-leader", "not-running"]
        });
        self.hosts.run(2, "systemctl kill etcd; systemctl start --no-block etcd");
        let report = self.hosts.report(2, &self.doctor(), |report| report.states()[1] == "waiting");
        let chapter = report.chapter();
        assert_eq!(chapter, "the-majority-is-lost", "{report:#?}");
        self.hosts.until(2, &self.guide.block(chapter, 0), |ran| ran.stdout.contains("at entry"));
        assert_eq!(self.hosts.run(2, &self.guide.block(chapter, 1)).lines().count(), 1);
        self.add_again(1);
        self.add_again(3);
        self.check(3);
    }

    fn delete_by_mistake(&mut self) {
        self.hosts.run(
            1,
            r"etcdctl put '/shop/a b' tea; etcdctl put /shop/empty ''; etcdctl put /shop/price 1
              printf '\0\377\n\n' | etcdctl put /shop/bytes; etcdctl put /shop/price 2",
        );
        self.data = self.hosts.run(1, DATA);
        let undo = Guide::read("undo.md");
        let mistake = "etcdctl put /shop/price 1; etcdctl del --prefix /shop/; etcdctl put /shop/price 2";
        let lines = |chapter| undo.block(chapter, 0).lines().map(str::to_owned).collect::<Vec<_>>();
        let run_last_line = |output: &str, like: &str| {
            let printed = output.lines().last().expect("a command");
            let without_numbers = |line: &str| line.replace(|c: char| c.is_ascii_digit(), "");
            assert!(
                without_numbers(printed).ends_with(&without_numbers(like)),
                "{printed} is not like {like}"
            );
            self.hosts.run(1, printed)
        };

        let from_history = lines("put-a-prefix-back");
        self.hosts.run(1, mistake);
        let listing = self.hosts.run(1, &from_history[0]);
        let plan = run_last_line(&listing, &from_history[1]);
        run_last_line(&plan, &from_history[2]);
        self.check(3);

        let from_archive = lines("take-the-keys-from-a-backup");
        self.hosts.run(1, &format!("etcdctl put /shop/new new; {mistake}; etcdctl put /shop/new mark"));
        self.hosts.repeat(1, "etcdutl snapshot get file:///archive /shop/new --to-time=now | grep -q mark");
        self.hosts.run(1, &format!("etcdctl del /shop/new; {}", from_archive[0]));
        let plan = self.hosts.run(1, &from_archive[1]);
        run_last_line(&plan, &from_archive[2]);
        self.hosts.run(1, "etcdctl del /shop/new; rm before.db");
        self.check(3);

        // The tests of `undo` in `tests/kube` run these commands.
        lines("undo-a-deletion");
        lines("undo-an-accident-in-kubernetes");
        lines("put-one-object-of-kubernetes-back");
        lines("put-a-namespace-of-kubernetes-back");
        assert!(undo.left_out().is_empty(), "{:#?}", undo.left_out());
    }

    fn lose_all_members(&mut self) {
        self.write("all");
        // The archive lacks the last seconds.
        self.hosts.repeat(1, "etcdutl snapshot get file:///archive all --to-time=now | grep -q all");
        (1..=3).for_each(|host| self.lose(host));
        self.follow_the_doctor(1, "no-member-runs");
        self.restore(&Guide::read("backups.md").block("restore", 1).replace("-10m", "now"));
    }

    fn salvage_the_last_copy(&mut self) {
        self.hosts.repeat(1, "ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 etcdctl get quota");
        (2..=3).for_each(|host| self.lose(host));
        self.hosts.run(1, "systemctl kill etcd");
        self.hosts.run(1, &self.guide.block("members-have-different-histories", 0));
        self.hosts.run(1, "rm /root/dropped.db /var/lib/etcd/member/snap/state/*/MANIFEST-*");
        // Without the manifest, the tool cannot know that it has all table files.
        let salvage = self.guide.block("the-last-copy-is-damaged", 0);
        self.hosts.run(1, &format!("{} --accept-loss", salvage.trim_end()));
        for host in 2..=3 {
            let [from, to] = [1, host].map(|host| self.hosts.path(host, "root/restore.db"));
            std::fs::copy(from, to).expect("copied");
        }
        self.restore(&Guide::read("backups.md").block("restore", 0));
    }

    fn repair_a_lost_log(&mut self) {
        self.write("repair");
        self.hosts.run(3, "systemctl kill etcd; truncate -s 100 /var/lib/etcd/member/wal/*.seg");
        self.hosts.run(3, &self.guide.block("a-file-is-damaged", 0));
        self.hosts.run(3, "systemctl start --no-block etcd");
        self.hosts.report(1, "etcdctl doctor", |report| {
            report.states() == ["running"; 3] && report.chapter() == "a-file-is-damaged"
        });
        assert_eq!(
            self.hosts.repeat(3, &format!("ETCDCTL_ENDPOINTS=https://10.0.0.3:2379 {DATA}")),
            self.data
        );
    }

    /// Restores the first member with this command, and the others with the one that it prints.
    fn restore(&mut self, first: &str) {
        // A mount point cannot be renamed, and is not empty.
        self.hosts.run(1, "mkdir -p /var/lib/etcd/lost+found; touch /var/lib/etcd/mounted");
        let printed = self.hosts.run(1, first).replace(&*self.hosts.path(1, "").to_string_lossy(), "/");
        for host in 2..=3 {
            self.hosts.run(host, printed_command(&printed));
        }
        for host in 1..=3 {
            self.hosts.run(host, &Guide::read("backups.md").block("restore", 2));
        }
        self.check(3);
        self.hosts.run(1, "rm /var/lib/etcd/mounted");
        self.hosts.run(1, "ETCDCTL_USER=alice:PASSWORD etcdctl get app/color");
        // The archive goes on.
        let key = format!("restored-{}", self.data.len());
        self.write(&key);
        self.hosts.repeat(
            1,
            &format!("etcdutl snapshot get file:///archive {key} --to-time=now | grep -q written"),
        );
    }

    fn fill_the_quota(&mut self) {
        let fill = "head -c 400000 /dev/urandom | etcdctl put large";
        self.hosts.run(1, "etcdctl quota set 1MiB");
        self.hosts.until(1, fill, |ran| ran.stderr.contains("database space exceeded"));
        let chapter = self.follow_the_doctor(1, "the-quota-is-full");
        self.hosts.run(1, "etcdctl del large");
        self.hosts.run(1, &self.guide.block(chapter, 1));
        self.hosts.run(1, &self.guide.block(chapter, 0));
        // This chapter has no other block. `tests/it/cluster/data_check.rs` causes the alarm CORRUPT.
        self.hosts.run(1, &self.guide.block("a-member-reports-corruption", 0));
        self.write("quota");
        self.check(3);
    }

    fn doctor(&self) -> String {
        // Without a leader, each login takes the whole timeout.
        format!("ETCDCTL_DIAL_TIMEOUT=4s {}", self.guide.block("before-you-begin", 2).trim_end())
    }

    /// Waits until the first finding names this chapter.
    fn follow_the_doctor<'a>(&self, host: usize, chapter: &'a str) -> &'a str {
        self.hosts
            .report(host, &self.doctor(), |report| report.chapter() == chapter && report.status == Some(7));
        chapter
    }

    fn add_again(&self, host: usize) {
        self.hosts.repeat(host, &self.guide.block("add-the-member-again", 0));
    }

    /// Kills a member, and takes its disk away.
    fn lose(&self, host: usize) {
        self.hosts.run(host, "systemctl kill etcd; rm -r /var/lib/etcd");
    }

    fn write(&mut self, key: &str) {
        self.hosts.repeat(1, &format!("etcdctl put {key} written"));
        self.data = self.hosts.repeat(1, DATA);
    }

    fn check(&self, members: usize) {
        self.hosts.wait_for_health(1, members);
        assert_eq!(self.hosts.repeat(1, DATA), self.data);
    }
}
