//! Three hosts, installed by the blocks of `install.md`.
//!
//! A host is a directory and two loopback addresses. A command runs in bash, after its paths, addresses and ports were
//! replaced by those of the host. Its `PATH` has our programs, and stand-ins for `systemctl` and `journalctl`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tests::{Program, free_port};

use crate::advice::guide::Guide;

/// The longest wait for a result.
const PATIENCE: Duration = Duration::from_secs(90);

/// Runs the member like the unit of the package. `timeout` ends it if the test is killed.
const SYSTEMCTL: &str = r#"#!/bin/bash
runs() { [ -e "$HOST/pid" ] && kill -0 "$(<"$HOST/pid")" 2>/dev/null; }
case $1 in
stop | kill)
    runs && kill -s "$([ "$1" = stop ] && echo TERM || echo KILL)" "$(<"$HOST/pid")"
    while runs; do sleep 0.05; done
    rm -f "$HOST/pid" ;;
start | enable)
    runs && exit
    rm -f "$HOST/pid"
    ready() { grep -c 'ready to serve client requests' "$HOST/journal"; }
    before=$(ready)
    env -i PATH="$PATH" HOST="$HOST" timeout -s KILL 900 bash -c \
        'echo $$ >"$HOST/pid.new" && mv "$HOST/pid.new" "$HOST/pid" && set -a && eval "$(cat "$HOST"/etc/etcd/{cluster-state,etcd}.env)" && exec etcd' \
        </dev/null >>"$HOST/journal" 2>&1 &
    until [ -e "$HOST/pid" ]; do sleep 0.01; done
    await() { until [ "$(ready)" != "$before" ]; do runs || exit 1; sleep 0.05; done; sed -i s/=new/=existing/ "$HOST/etc/etcd/cluster-state.env"; }
    if [[ $* = *--no-block* ]]; then await </dev/null >/dev/null 2>&1 & else await; fi ;;
*) exit 2 ;;
esac
"#;
const UNIT: &str = include_str!("../../../../server/packaging/etcd.service");
const JOURNALCTL: &str = "#!/bin/sh\ncat \"$HOST/journal\"\n";

/// The hosts 1 to 3. Their members are killed at the end.
pub struct Hosts {
    dir: tempfile::TempDir,
    /// In place of 2379, 2380 and 2381.
    ports: [u16; 3],
    /// The commands that each shell runs first.
    pub profile: String,
}

/// The result of commands.
#[derive(Debug)]
pub struct Ran {
    /// The exit status.
    pub status: Option<i32>,
    /// The output.
    pub stdout: String,
    /// The errors.
    pub stderr: String,
}

impl Hosts {
    /// Installs the hosts, with further lines in each `etcd.env`. Starts no member.
    pub fn install(settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let bin = dir.path().join("bin");
        fs::create_dir(&bin).expect("created");
        let ours = Program::ours().path().to_owned();
        for (name, program) in
            [("etcd", ours), ("etcdctl", Program::etcdctl()), ("etcdutl", Program::etcdutl())]
        {
            symlink(program, bin.join(name)).expect("linked");
        }
        for (name, script) in [("systemctl", SYSTEMCTL), ("journalctl", JOURNALCTL)] {
            fs::write(bin.join(name), script).expect("written");
            fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).expect("executable");
        }
        let hosts = Self { dir, ports: [(); 3].map(|()| free_port()), profile: String::new() };
        let block = Guide::read("install.md").block("make-the-certificates-and-settings", 0);
        // The settings keep the paths of the guide until they are copied to a host. The certificates get the real addresses.
        let made = hosts.shell(0, &block.replace("10.0.0.", "127.0.1."));
        assert_eq!(made.status, Some(0), "{made:?}");
        for host in 1..=3 {
            let copy =
                format!("mkdir -p /etc/etcd $HOST/var/lib /root/ && cp ~/etcd-pki/n{host}/* /etc/etcd");
            hosts.run(host, &format!("{copy} && touch $HOST/journal"));
            let file = hosts.path(host, "etc/etcd/etcd.env");
            let env = fs::read_to_string(&file).expect("read") + "ETCD_BCRYPT_COST=4\n" + settings;
            let env = env.replace("127.0.0.1:", &format!("127.0.2.{host}:"));
            fs::write(file, hosts.translated(host, &env)).expect("written");
            let unit = UNIT.replace("User=etcd", "").replace("/etc/default/", "/etc/etcd/default-");
            fs::write(hosts.path(host, "etcd.service"), hosts.translated(host, &unit)).expect("written");
        }
        hosts
    }

    /// A path on a host.
    pub fn path(&self, host: usize, path: &str) -> PathBuf {
        self.dir.path().join(format!("h{host}")).join(path)
    }

    /// Runs commands on a host, until the first one fails.
    pub fn attempt(&self, host: usize, commands: &str) -> Ran {
        self.shell(host, &self.translated(host, &format!("{}\n{commands}", self.profile)))
    }

    /// Runs commands that must succeed. Returns their output.
    #[track_caller]
    pub fn run(&self, host: usize, commands: &str) -> String {
        let ran = self.attempt(host, commands);
        assert_eq!(ran.status, Some(0), "on host {host}: {commands}\n{ran:#?}");
        ran.stdout
    }

    /// Runs commands that must fail with this text, and leave the member's files as they are. Returns their errors.
    #[track_caller]
    pub fn refused(&self, host: usize, commands: &str, text: &str) -> String {
        let files = "find /var/lib/etcd -type f -exec cksum {} + -o -print 2>&1 | sort";
        let before = self.run(host, files);
        let ran = self.attempt(host, commands);
        assert!(ran.status != Some(0) && ran.stderr.contains(text), "on host {host}: {commands}\n{ran:#?}");
        assert_eq!(self.run(host, files), before, "{commands}");
        ran.stderr
    }

    /// Repeats commands until they succeed. Returns their output.
    #[track_caller]
    pub fn repeat(&self, host: usize, commands: &str) -> String {
        self.until(host, commands, |ran| ran.status == Some(0)).stdout
    }

    /// Repeats commands until their result is right.
    #[track_caller]
    pub fn until(&self, host: usize, commands: &str, is_right: impl Fn(&Ran) -> bool) -> Ran {
        let began = Instant::now();
        loop {
            let ran = self.attempt(host, commands);
            if is_right(&ran) {
                return ran;
            }
            assert!(began.elapsed() < PATIENCE, "on host {host}: {commands}\n{ran:#?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Repeats a command of the doctor until its report is right.
    #[track_caller]
    pub fn report(&self, host: usize, doctor: &str, is_right: impl Fn(&Report) -> bool) -> Report {
        let parse =
            |ran: &Ran| Some(Report { status: ran.status, json: serde_json::from_str(&ran.stdout).ok()? });
        let ran =
            self.until(host, &format!("{doctor} -w json"), |ran| parse(ran).is_some_and(|r| is_right(&r)));
        parse(&ran).expect("it was parsed before")
    }

    /// Waits until the doctor finds this number of running members, and no fault.
    #[track_caller]
    pub fn wait_for_health(&self, host: usize, members: usize) {
        self.report(host, "etcdctl doctor", |report| {
            report.states() == vec!["running"; members] && report.troubles().is_empty()
        });
    }

    /// The text with the paths, addresses and ports of a host.
    fn translated(&self, host: usize, text: &str) -> String {
        let mut text = text.replace("10.0.0.", "127.0.1.");
        for (port, free) in [2379, 2380, 2381].into_iter().zip(self.ports) {
            text = text.replace(&format!(":{port}"), &format!(":{free}"));
        }
        for path in ["etc/etcd", "var/lib/etcd", "root/"] {
            // A printed command has the real path already.
            let plain = format!("/{path}");
            let real = self.path(host, path).display().to_string();
            text = text.replace(&real, &plain).replace(&plain, &real);
        }
        // All hosts share one store.
        text.replace("/archive", &self.path(0, "archive").to_string_lossy())
    }

    fn shell(&self, host: usize, script: &str) -> Ran {
        let home = self.path(host, "");
        fs::create_dir_all(&home).expect("created");
        let path =
            format!("{}:{}", self.dir.path().join("bin").display(), std::env::var("PATH").expect("set"));
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).env_clear().env("PATH", path).env("HOST", &home).env("TMPDIR", &home);
        bash.env("SYSTEMD_UNIT_PATH", &home);
        let output = bash.env("HOME", self.dir.path()).current_dir(&home).stdin(Stdio::null()).output();
        let output = output.expect("bash can be started");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ran { status: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 1..=3 {
            self.shell(host, "systemctl kill etcd");
            if std::thread::panicking() {
                eprintln!(
                    "--- journal of host {host} ---\n{}",
                    self.shell(host, "tail -n 15 journal").stdout
                );
            }
        }
    }
}

/// The first command that a text prints on a line of its own.
#[track_caller]
pub fn printed_command(text: &str) -> &str {
    text.lines().find_map(|line| line.strip_prefix("    ")).unwrap_or_else(|| panic!("no command in {text}"))
}

/// The result of `etcdctl doctor -w json`.
#[derive(Debug)]
pub struct Report {
    /// The exit status.
    pub status: Option<i32>,
    /// The output.
    pub json: Value,
}

impl Report {
    /// The states of the members, ordered by their endpoints.
    pub fn states(&self) -> Vec<&str> {
        let mut members: Vec<&Value> = self.json["members"].as_array().expect("a list").iter().collect();
        members.sort_by_key(|member| member["endpoint"].as_str());
        members.into_iter().map(|member| member["state"].as_str().expect("a state")).collect()
    }

    /// The faults and warnings, except those that a busy machine or a small cluster causes.
    pub fn troubles(&self) -> Vec<&Value> {
        let ignored = ["disk", "disk-space", "leader-changes", "timing", "size"];
        let findings = self.json["findings"].as_array().expect("a list").iter();
        findings
            .filter(|finding| {
                finding["severity"] != "note" && !ignored.iter().any(|check| finding["check"] == *check)
            })
            .collect()
    }

    /// The chapter of `runbooks.md` that the first trouble names. Empty if there is none.
    pub fn chapter(&self) -> &str {
        let guide = self.troubles().first().and_then(|finding| finding["guide"].as_str());
        guide
            .and_then(|guide| guide.strip_prefix("/usr/share/quorate/server/docs/runbooks.md#"))
            .unwrap_or("")
    }

    /// The commands of the first trouble, as a script.
    pub fn commands(&self) -> String {
        let commands = self.troubles()[0]["commands"].as_array().expect("a list").iter();
        commands.map(|command| format!("{}\n", command.as_str().expect("text"))).collect()
    }
}
