//! Finds a disk of the member that `/etc/fstab` names, and that is not mounted. Its empty mount point looks like lost data.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io, thread};

use datadir::{Places, real_path};
use gocli::failure::Failure;
use gocli::output::eprint_line;

const PAUSE: Duration = Duration::from_secs(1);

/// A mount point without its disk.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Missing(PathBuf);

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let point = self.0.display();
        write!(
            f,
            "{point} holds data of the member, and is not mounted: mount it, or take a lost disk out of /etc/fstab"
        )
    }
}

/// The arguments of `wait-for-mounts`, which are those of the member.
#[derive(Debug, clap::Args)]
pub struct Wait {
    #[arg(value_name = "-- <flags of etcd>")]
    words: Vec<OsString>,
}

impl Wait {
    /// Waits for the disks of the member that has these arguments, and the variables of this process.
    ///
    /// # Errors
    /// If the lists of mounts cannot be read.
    pub fn run(self) -> Result<(), Failure> {
        let text = |word: OsString| word.to_string_lossy().into_owned();
        let arguments = Vec::from_iter(self.words.into_iter().map(text));
        let variables =
            BTreeMap::from_iter(std::env::vars_os().map(|(name, value)| (text(name), text(value))));
        // The member reports its wrong settings itself, and then touches no data.
        let Ok(config) = config::load(&arguments, &variables) else { return Ok(()) };
        let places = super::places(&config, Path::new("."));
        let mut reported = None;
        while let Some(mount) = missing(&places).map_err(Failure::general)? {
            if reported.as_ref() != Some(&mount) {
                eprint_line(format!("etcd waits: {mount}."));
            }
            reported = Some(mount);
            thread::sleep(PAUSE);
        }
        Ok(())
    }
}

pub(super) fn missing(places: &Places) -> io::Result<Option<Missing>> {
    let table = read("/etc/fstab")?;
    if table.is_empty() {
        return Ok(None);
    }
    Ok(first_missing(&table, &read("/proc/self/mounts")?, &[places.snap(), places.wal.clone()]))
}

/// `table` and `mounted` have the format of `/etc/fstab`.
fn first_missing(table: &str, mounted: &str, folders: &[PathBuf]) -> Option<Missing> {
    let mounted = Vec::from_iter(entries(mounted).map(|(point, _)| point));
    let folders = Vec::from_iter(folders.iter().flat_map(|folder| folder.ancestors()).map(resolved));
    let wanted = entries(table).filter(|(_, options)| options.split(',').all(|option| option != "noauto"));
    // The root may be missing among the mounts, as in a `chroot`.
    let mut points = wanted.map(|(point, _)| resolved(&point)).filter(|point| point.parent().is_some());
    points
        .find(|point| folders.iter().any(|folder| folder.starts_with(point)) && !mounted.contains(point))
        .map(Missing)
}

/// Also follows a link whose target does not exist, because that may lie on the missing disk.
fn resolved(path: &Path) -> PathBuf {
    let target =
        fs::read_link(path).map_or_else(|_| path.to_owned(), |target| durable::parent(path).join(target));
    real_path(&target).unwrap_or(target)
}

/// The mount point and the options of each line.
fn entries(table: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    table.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut fields = line.split_whitespace();
        let point = fields.nth(1).filter(|point| point.starts_with('/'))?;
        let point = point.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
        Some((PathBuf::from(point), fields.nth(1).unwrap_or_default()))
    })
}

/// A missing file is empty.
fn read(path: &str) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(io::Error::new(error.kind(), format!("read {path}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_disk_below_the_data_counts() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("linked/etcd", root.join("link")).unwrap();
        let folders = ["my data/member/snap", "link/wal"].map(|folder| root.join(folder));
        for (line, is_mounted, expected) in [
            ("disk ROOT/my\\040data/ ext4 nofail 0 2", false, Some("my data")),
            ("disk ROOT/my\\040data ext4 nofail 0 2", true, None),
            ("disk\tROOT/my\\040data/member/snap xfs\r", false, Some("my data/member/snap")),
            ("disk ROOT/linked ext4 defaults", false, Some("linked")),
            ("disk ROOT/linked ext4 ro,noauto", false, None),
            (" # disk ROOT/linked ext4 defaults", false, None),
            ("disk ROOT/my ext4 defaults\ndisk / ext4 defaults\ndisk none swap sw", false, None),
        ] {
            let table = line.replace("ROOT", root.to_str().unwrap());
            let found = first_missing(&table, if is_mounted { &table } else { "" }, &folders);
            assert_eq!(found, expected.map(|point| Missing(root.join(point))), "{line}");
        }
    }
}
