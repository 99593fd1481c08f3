//! The number of the directory's format. A release refuses a higher number than it knows.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use tracing::warn;

use crate::{IDENTITY_FILE, write};

/// The format of a new directory. This release also reads older ones. In format 1 the state was in `snap/db`.
pub(crate) const USUAL: u32 = 2;
/// The format of a member that follows etcd: format 2, with etcd's entries in the log and with `snap/state/etcd`.
pub(crate) const BESIDE_ETCD: u32 = 3;
/// Format 2 or 3, with a state whose files may need Zstandard.
pub(crate) const WITH_ZSTD: u32 = 4;
/// In format 4, this line of the identity file says that the directory had format 3.
const WAS_BESIDE_ETCD: &str = "beside-etcd";

/// The format of an opened directory, for the time in which its member runs.
#[derive(Debug)]
pub struct Format {
    pub(crate) member: PathBuf,
}

impl Format {
    /// Changes the format to 4, durably. Must be called after the record of the first start is stored.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn raise_for_zstd(&self) -> anyhow::Result<()> {
        let path = self.member.join(IDENTITY_FILE);
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        if has_format(&text, WITH_ZSTD) {
            return Ok(());
        }
        let mut raised = format!("format {WITH_ZSTD}\n");
        let others = text.lines().filter(|line| !line.starts_with("format "));
        raised.extend(
            others.chain(follows_etcd(&text).then_some(WAS_BESIDE_ETCD)).flat_map(|line| [line, "\n"]),
        );
        write(&self.member, IDENTITY_FILE, &raised)?;
        warn!(
            dir = %self.member.display(),
            "the directory now has format {WITH_ZSTD}: releases without --compress-state cannot open it, or get its state"
        );
        Ok(())
    }
}

/// Returns true if the member first joined a cluster of etcd. `text` is the content of its file `quorate-format`.
pub(crate) fn follows_etcd(text: &str) -> bool {
    has_format(text, BESIDE_ETCD) || text.lines().any(|line| line == WAS_BESIDE_ETCD)
}

fn has_format(text: &str, format: u32) -> bool {
    text.lines().any(|line| line == format!("format {format}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataDir, Founding, Identity};

    #[test]
    fn a_raised_format_keeps_the_record_of_the_first_start() {
        for follows_etcd in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let open = || DataDir::open(root.path(), &root.path().join("wal")).unwrap();
            let (identity, (founders, peers, adopted)) =
                (Identity { cluster_id: 1, member_id: 2 }, Default::default());
            let founding = Founding { identity, founders, peers, adopted, follows_etcd };
            open().save_founding(founding.clone()).unwrap();
            for _ in 0..2 {
                open().format().raise_for_zstd().unwrap();
                let text = fs::read_to_string(root.path().join("member").join(IDENTITY_FILE)).unwrap();
                assert!(text.starts_with("format 4\n"), "{text}");
                assert_eq!(open().founding(), Some(&founding));
            }
        }
    }
}
