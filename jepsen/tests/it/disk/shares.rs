//! Members and tools on a disk with the limits of a Windows share.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use jepsen::disk::{Disk, NameSync};
use tests::{Member, Options, Program, eventually, files};

use super::disk;
use super::procedures::{fill, run, serve, serves_again, stopped_etcd};

fn share(can_sync_folders: bool) -> Option<Disk> {
    disk(NameSync::Posix).inspect(|disk| disk.become_share(can_sync_folders))
}

fn snapshot(verb: &str, from: impl AsRef<std::ffi::OsStr>, to: &Path) -> Result<()> {
    run(Command::new(Program::etcdutl()).args(["snapshot", verb]).arg(from).arg(to))
}

/// Restores the file into this directory, and checks its 100 keys.
async fn restores(file: &Path, data_dir: &Path) -> Result<()> {
    let mut member = Member::prepare(Options::new(Program::ours()))?;
    member.options_mut().data_dir = Some(data_dir.to_owned());
    run(&mut member.restore(&Program::etcdutl(), file))?;
    serves_again(&mut member, 100, false).await?;
    member.kill().await
}

#[test]
fn the_share_has_its_limits() -> Result<()> {
    let Some(disk) = share(false) else { return Ok(()) };
    let folder = disk.path().join("folder");
    fs::create_dir(&folder)?;
    let file = File::create(folder.join("file"))?;
    ensure!(file.set_permissions(PermissionsExt::from_mode(0o600)).is_err());
    ensure!(fs::hard_link(folder.join("file"), folder.join("link")).is_err());
    ensure!(File::open(&folder)?.sync_all().is_err());
    ensure!(fs::rename(&folder, disk.path().join("other")).is_err());
    Ok(())
}

/// Regression: without a sync of folders, the save, the export and the salvage failed. Without links, the archive did.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_backup_goes_to_a_share() -> Result<()> {
    let Some(disk) = share(false) else { return Ok(()) };
    fs::create_dir(disk.path().join("archive"))?;
    let archive = format!("file://{}", disk.path().join("archive").display());
    let options = Options::new(Program::ours()).arg(format!("--archive={archive}"));
    let mut member = Member::start_with(options).await?;
    fill(&member.connect().await?, 100).await?;
    let [saved, exported, salvaged] = ["saved", "exported", "salvaged"].map(|name| disk.path().join(name));
    run(Command::new(Program::etcdctl())
        .args(["--endpoints", &member.client_url(), "snapshot", "save"])
        .arg(&saved))?;
    eventually("an export", || async {
        let mut export = Command::new(Program::etcdutl());
        run(export.args(["snapshot", "export", "--to-revision=101", &archive]).arg(&exported))
    })
    .await?;
    member.terminate().await?;
    snapshot("salvage", member.data_dir(), &salvaged)?;
    for (number, file) in [saved, exported, salvaged].iter().enumerate() {
        restores(file, &member.dir().join(format!("restored-{number}"))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_starts_and_is_salvaged_and_restored_on_a_share() -> Result<()> {
    let Some(disk) = share(true) else { return Ok(()) };
    let mut member = Member::prepare(Options::new(Program::ours()))?;
    member.options_mut().data_dir = Some(disk.path().join("data"));
    serve(&mut member).await?;
    fill(&member.connect().await?, 100).await?;
    member.terminate().await?;
    serves_again(&mut member, 100, true).await?;
    member.terminate().await?;
    let file = disk.path().join("salvaged");
    snapshot("salvage", member.data_dir(), &file)?;
    restores(&file, &disk.path().join("restored")).await
}

/// Regression: the reversible adoption renamed a folder with an open file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcds_directory_is_adopted_on_a_share() -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    let (mut member, before) = stopped_etcd(etcd).await?;
    member.options_mut().program = Program::ours();
    for variable in ["ETCD_ADOPT", "ETCD_ADOPT_REVERSIBLY"] {
        let Some(disk) = disk(NameSync::Posix) else { return Ok(()) };
        member.options_mut().data_dir = Some(disk.path().join("data"));
        files::copy(&before, &member.data_dir())?;
        disk.become_share(true);
        member.options_mut().env.push((variable.into(), "true".into()));
        serves_again(&mut member, 100, false).await?;
        member.options_mut().env.pop();
        member.kill().await?;
    }
    Ok(())
}
