//! The packages: installs them on a copy of the system, and starts the member as its systemd unit does.

mod hosts;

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

/// Shell functions that read the installed unit.
const UNIT: &str = include_str!("packaging/unit.sh");

/// Runs the guide's commands for the backup timer.
const BACKUP: &str = include_str!("packaging/backup.sh");

/// Installs the package and the settings as `server/docs/install.md` does. Then runs the commands of the unit.
const INSTALL_AND_START: &str = r#"set -e
dpkg --install --no-triggers --force-unsafe-io /mnt/quorate.deb
cp /mnt/settings/* /etc/etcd
chgrp etcd /etc/etcd/server.key && chmod 640 /etc/etcd/server.key
install --directory --owner=etcd --mode=700 /var/lib/etcd /var/log/etcd
as_unit ExecStartPre
load_settings
eval "exec $(command_of ExecStart)"
"#;

/// A command that runs `script` on a copy of the system, in which `dir` is `/mnt`.
fn on_a_copy(dir: &Path, script: &str) -> Result<Command> {
    let copy = dir.join("copy");
    fs::create_dir_all(&copy)?;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", ON_A_COPY]).arg(copy).args([
        "sh",
        "-c",
        &format!("{UNIT}\n{script}"),
    ]);
    Ok(command)
}

/// Returns true if the test can run. Otherwise it reports the skip.
fn can_install(dir: &Path, test: &str, tools: &str) -> Result<bool> {
    let search = format!("for tool in systemd-sysusers {tools}; do command -v $tool || exit; done");
    let can_install = program().is_ours() && on_a_copy(dir, &search)?.output()?.status.success();
    if !can_install {
        skipped(test, &format!("needs root, overlayfs, systemd-sysusers and {tools}"));
    }
    Ok(can_install)
}

/// A running process that is killed at the end of the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Makes a folder with the programs of these tests.
fn link_programs(dir: &Path) -> Result<PathBuf> {
    let programs = dir.join("programs");
    fs::create_dir(&programs)?;
    symlink(program().path(), programs.join("etcd"))?;
    symlink(Program::etcdctl(), programs.join("etcdctl"))?;
    symlink(Program::etcdutl(), programs.join("etcdutl"))?;
    Ok(programs)
}

/// Makes the package `quorate.KIND` in `dir`. It contains `programs`, and `native` writes its manual pages.
fn make_package(dir: &Path, kind: &str, programs: &Path, native: &Path) -> Result<PathBuf> {
    let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../server/packaging/build"));
    build.arg(kind).arg(programs).env("NATIVE", native);
    let output = build.env("CARGO_TARGET_DIR", dir).env("DPKG_DEB_COMPRESSOR_TYPE", "none").output()?;
    let package = dir.join("quorate").with_extension(kind);
    ensure!(output.status.success() && package.exists(), "{output:?}");
    Ok(package)
}

/// Writes certificates and an `etcd.env` like those of `server/docs/install.md`. Only root can read the keys.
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

/// The member of the package runs as the user `etcd`, and writes only to its own directories. The unit of the backup
/// timer saves its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_debian_package_runs_a_member_as_its_own_user() -> Result<()> {
    let dir = tempfile::tempdir()?;
    if !can_install(dir.path(), "the Debian package", "dpkg dpkg-shlibdeps systemd-analyze")? {
        return Ok(());
    }
    let programs = link_programs(dir.path())?;
    make_package(dir.path(), "deb", &programs, &programs)?;
    let settings = dir.path().join("settings");
    let client_port = free_port();
    let files = write_settings(&settings, client_port)?;

    let socket = format!("quorate-packaging-{}", std::process::id());
    let listener = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&socket)?)?;
    let log = dir.path().join("log");
    let output = fs::File::create(&log)?;
    let mut command = on_a_copy(dir.path(), INSTALL_AND_START)?;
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
        ("usr/share/quorate/server/docs/runbooks.md", "root root 644"),
        ("usr/share/quorate/server/docs/images/ui-disk.png", "root root 644"),
        ("etc/etcd", "root etcd 2750"),
        ("var/lib/etcd/default", "etcd etcd 700"),
        ("var/log/etcd/audit.log", "etcd etcd 600"),
    ] {
        assert_eq!(access(&system, file)?, expected, "{file}");
    }

    let licences = fs::read_to_string(system.join("usr/share/quorate/LICENCES.txt"))?;
    for text in ["Jason Evans", "The LevelDB Authors", "Yann Collet", ": NOTICE", "==== tonic-prost "] {
        assert!(licences.contains(text), "the licences lack {text}");
    }

    let mut backup = Command::new("chroot");
    backup.arg(&system).args(["sh", "-xc", &format!("{UNIT}\n{BACKUP}")]);
    let output = backup.env("CLIENT_PORT", client_port.to_string()).output()?;
    ensure!(output.status.success(), "the backup timer: {}", String::from_utf8_lossy(&output.stderr));

    let pid = Pid::from_raw(member.0.id().try_into()?).context("a process")?;
    kill_process(pid, Signal::TERM)?;
    assert_eq!(member.0.wait()?.signal(), Some(Signal::TERM.as_raw()));
    Ok(())
}
