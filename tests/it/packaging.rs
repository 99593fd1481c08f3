//! The Debian package: installs it, and starts the member as its systemd unit does.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tests::{Authority, Client, Program, free_port, skipped};

use crate::program;
use crate::starting::until_ready;

/// Runs `$@` on a copy of the system, whose changes are lost afterwards. `$0` is an empty directory for the copy. Its
/// parent becomes `/mnt`.
const ON_A_COPY: &str = r#"set -e
mount -t tmpfs copy "$0"
cd "$0" && mkdir upper work root
mount -t overlay copy -o lowerdir=/,upperdir=upper,workdir=work root
mount --rbind /proc root/proc
mount --rbind /dev root/dev
mount --bind .. root/mnt
exec chroot root "$@"
"#;

/// Installs the package. Then runs the command of its unit as the user of the unit, with the settings in /etc/etcd.
const INSTALL_AND_START: &str = r#"set -e
dpkg --install --no-triggers --force-unsafe-io /mnt/quorate.deb
cp /mnt/settings/* /etc/etcd
unit() { sed -n "s/^$1=+*//p" /usr/lib/systemd/system/etcd.service; }
user=$(unit User)
install --directory --owner="$user" --mode=700 /var/lib/etcd /var/log/etcd
$(unit ExecStartPre)
set -a
eval "$(unit Environment | sed 's/%H/host/')"
. /etc/etcd/etcd.env
eval "exec setpriv --reuid=$user --regid=$user --init-groups --pdeathsig KILL $(unit ExecStart)"
"#;

/// A running process that is killed at the end of the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Makes the package in `dir`, from the programs of these tests.
fn make_package(dir: &Path) -> Result<()> {
    let programs = dir.join("programs");
    fs::create_dir(&programs)?;
    symlink(program().path(), programs.join("etcd"))?;
    symlink(Program::etcdctl(), programs.join("etcdctl"))?;
    symlink(Program::etcdutl(), programs.join("etcdutl"))?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/packaging/build");
    let mut build = Command::new(script);
    build.arg("deb").arg(&programs).env("CARGO_TARGET_DIR", dir).env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    let output = build.output()?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(dir.join("quorate.deb").exists(), "{output:?}");
    Ok(())
}

/// Writes certificates and an `etcd.env` like those of `server/docs/three-hosts.md`. Only root can read the keys.
fn write_settings(settings: &Path, client_port: u16) -> Result<tests::KeyPair> {
    let files = Authority::new(settings)?.issue("server")?;
    let peer_port = free_port();
    let env = format!(
        "ETCD_LISTEN_PEER_URLS=https://127.0.0.1:{peer_port}
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:{peer_port}
ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:{client_port}
ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:{client_port}
ETCD_CERT_FILE=/etc/etcd/server.crt
ETCD_KEY_FILE=/etc/etcd/server.key
ETCD_TRUSTED_CA_FILE=/etc/etcd/ca.crt
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE=/etc/etcd/server.crt
ETCD_PEER_KEY_FILE=/etc/etcd/server.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/ca.crt
ETCD_AUDIT_LOG=/var/log/etcd/audit.log
"
    );
    fs::write(settings.join("etcd.env"), env)?;
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    fs::set_permissions(&files.key, private)?;
    Ok(files)
}

/// The user, the group and the permissions of a file, such as `root etcd 640`. `system` is the root of its system.
fn access(system: &Path, file: &str) -> Result<String> {
    let metadata = fs::metadata(system.join(file)).with_context(|| file.to_owned())?;
    let name = |list: &str, id: u32| -> Result<String> {
        let list = fs::read_to_string(system.join(list))?;
        let line = list.lines().find(|line| line.split(':').nth(2) == Some(&id.to_string()));
        Ok(line.and_then(|line| line.split(':').next()).context("an unknown owner")?.to_owned())
    };
    let user = name("etc/passwd", metadata.uid())?;
    let group = name("etc/group", metadata.gid())?;
    Ok(format!("{user} {group} {:o}", metadata.mode() & 0o7777))
}

/// The member of the package runs as the user `etcd`, reads keys that root has copied, and writes only to its own
/// directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_debian_package_runs_a_member_as_its_own_user() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let copy = dir.path().join("copy");
    fs::create_dir(&copy)?;
    let on_a_copy = |command: &[&str]| {
        let mut all = Command::new("unshare");
        all.args(["--mount", "sh", "-c", ON_A_COPY]).arg(&copy).args(command);
        all
    };
    let needed = "command -v dpkg dpkg-shlibdeps systemd-sysusers systemd-tmpfiles";
    if !program().is_ours() || !on_a_copy(&["sh", "-c", needed]).output()?.status.success() {
        skipped("the Debian package", "needs root, overlayfs, dpkg-dev and systemd's programs");
        return Ok(());
    }
    make_package(dir.path())?;
    let settings = dir.path().join("settings");
    let client_port = free_port();
    let files = write_settings(&settings, client_port)?;

    let socket = format!("quorate-packaging-{}", std::process::id());
    let listener = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&socket)?)?;
    let log = dir.path().join("log");
    let output = fs::File::create(&log)?;
    let mut command = on_a_copy(&["sh", "-c", INSTALL_AND_START]);
    command.env("NOTIFY_SOCKET", format!("@{socket}")).stdout(output.try_clone()?).stderr(output);
    let mut member = Running(command.spawn()?);
    until_ready(&listener).with_context(|| fs::read_to_string(&log).unwrap_or_default())?;

    let client = Client::connect(&format!("https://127.0.0.1:{client_port}"), Some(&files)).await?;
    client.put("a", "1").await?;
    let system = PathBuf::from(format!("/proc/{}/root", member.0.id()));
    for (file, expected) in [
        ("usr/bin/etcd", "root root 755"),
        ("usr/bin/etcdctl", "root root 755"),
        ("usr/bin/etcdutl", "root root 755"),
        ("usr/lib/systemd/system/etcd.service", "root root 644"),
        ("usr/share/man/man1/etcd.1.gz", "root root 644"),
        ("usr/share/man/man1/etcdctl-snapshot-save.1.gz", "root root 644"),
        ("usr/share/bash-completion/completions/etcdctl", "root root 644"),
        ("usr/share/quorate/server/docs/emergencies.md", "root root 644"),
        ("usr/share/quorate/server/docs/images/ui-disk.png", "root root 644"),
        ("etc/etcd", "root etcd 2750"),
        ("etc/etcd/server.key", "root etcd 640"),
        ("var/lib/etcd/default", "etcd etcd 700"),
        ("var/log/etcd/audit.log", "etcd etcd 600"),
    ] {
        assert_eq!(access(&system, file)?, expected, "{file}");
    }

    let pid = Pid::from_raw(member.0.id().try_into()?).context("a process")?;
    kill_process(pid, Signal::TERM)?;
    assert_eq!(member.0.wait()?.signal(), Some(Signal::TERM.as_raw()));
    Ok(())
}
