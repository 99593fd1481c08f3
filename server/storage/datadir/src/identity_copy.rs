//! A copy of the file `quorate-format`, with a checksum. A start takes it if the original is damaged.
//!
//! Releases without the copy change only the original. So a difference alone proves no damage. In format 6 the copy lies in
//! `snap`. So it travels with the data, and names the member to which that belongs.

use std::fs;
use std::path::Path;

use sha1::{Digest, Sha1};
use tracing::warn;

use crate::format::{NEWEST, WITH_ZSTD, is_newest, without_fence};
use crate::{IDENTITY_FILE, STATE, access, holds_files, lock, parse_founding, read_founding, write};

pub(crate) const FILE: &str = "identity-copy";
const FORMAT_LINE_BYTES: usize = "format 2".len();

/// Makes the copy equal to the original. A failure costs only the copy.
pub(crate) fn update(member: &Path) {
    let Ok(text) = fs::read_to_string(member.join(IDENTITY_FILE)) else { return };
    let folder = if is_newest(&text) { member.join("snap") } else { member.to_owned() };
    if read(&folder).as_ref() != Some(&text)
        && let Err(error) = store(member, &text)
    {
        warn!(error = format!("{error:#}"), "cannot copy the file {IDENTITY_FILE}");
    }
}

/// Writes the copy of this text.
pub(crate) fn store(member: &Path, text: &str) -> anyhow::Result<()> {
    let folder = if is_newest(text) { member.join("snap") } else { member.to_owned() };
    write(&folder, FILE, format!("{}\n{text}", checksum(text)))
}

/// The text of the copy, if it must take the place of the original.
pub(crate) fn replacement(member: &Path) -> Option<String> {
    let snap = member.join("snap");
    if let Some(copy) = read(&snap).filter(|copy| is_of_another_member(member, copy)) {
        return Some(copy);
    }
    // Without a state, the copy may be left from a member that went back to etcd.
    let has_state = || holds_files(&snap.join(STATE)).unwrap_or(false);
    let old_copy = read(member).filter(|_| has_state());
    old_copy.or_else(|| read(&snap)).filter(|copy| is_damaged(member, copy))
}

/// Replaces a damaged or foreign original by the copy.
pub(crate) fn restore(member: &Path) -> anyhow::Result<()> {
    let Some(copy) = replacement(member) else { return Ok(()) };
    let _lock = lock(member)?;
    let path = member.join(IDENTITY_FILE);
    warn!(
        path = %path.display(),
        "this file is damaged, lost or not that of the data, and its copy replaces it: check the disk, unless you have copied snap and wal"
    );
    write(member, IDENTITY_FILE, copy)
}

fn is_of_another_member(member: &Path, copy: &str) -> bool {
    let (Ok(Some(original)), Ok(copy)) = (read_founding(member), parse_founding(member, copy)) else {
        return false;
    };
    original.identity != copy.identity
}

fn is_damaged(member: &Path, copy: &str) -> bool {
    let bytes = fs::read(member.join(IDENTITY_FILE)).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let format = text.lines().next().and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
    match read_founding(member) {
        Ok(None) => true,
        Err(error) => !access::is_denied(&error) && format.is_none_or(|format| format <= NEWEST),
        Ok(Some(_)) => {
            // A release may have raised the format.
            let may_be_raised = format == Some(WITH_ZSTD) && !is_newest(copy);
            let text = without_fence(&text);
            let copy = without_fence(copy);
            let differences = text.bytes().zip(copy.bytes()).filter(|(one, other)| one != other).count();
            let is_raised = may_be_raised && text.get(FORMAT_LINE_BYTES..) == copy.get(FORMAT_LINE_BYTES..);
            differences == 0 && text.len() < copy.len()
                || differences == 1 && text.len() == copy.len() && !is_raised
        }
    }
}

fn read(folder: &Path) -> Option<String> {
    let file = fs::read_to_string(folder.join(FILE)).ok()?;
    let (sum, text) = file.split_once('\n')?;
    (sum == checksum(text)).then(|| text.to_owned())
}

fn checksum(text: &str) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataDir, Founding, Identity};

    #[test]
    fn each_cut_and_each_wrong_bit_is_repaired_but_no_other_identity_is_replaced() {
        let root = tempfile::tempdir().unwrap();
        let open = || DataDir::open(root.path(), &root.path().join("wal"));
        let founding = |member_id| Founding {
            identity: Identity { cluster_id: 0x1234, member_id },
            founders: Vec::new(),
            peers: Vec::new(),
            adopted: None,
            follows_etcd: false,
        };
        let mut dir = open().unwrap();
        dir.save_founding(founding(0x5678)).unwrap();
        dir.prepare().unwrap();
        fs::create_dir(dir.state()).unwrap();
        drop(dir);
        let path = root.path().join("member").join(IDENTITY_FILE);
        let text = fs::read(&path).unwrap();
        for at in 0..text.len() {
            let flipped = (0..8).map(|bit| [&text[..at], &[text[at] ^ 1 << bit], &text[at + 1..]].concat());
            for damaged in flipped.chain([text[..at].to_vec()]) {
                fs::write(&path, &damaged).unwrap();
                assert_eq!(open().unwrap().founding(), Some(&founding(0x5678)), "{}", damaged.escape_ascii());
            }
        }
        let raised = String::from_utf8(text).unwrap().replace("format 2", "format 4");
        fs::write(&path, &raised).unwrap();
        drop(open().unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), raised);
        fs::remove_file(&path).unwrap();
        open().unwrap().save_founding(founding(0x9abc)).unwrap();
        assert_eq!(open().unwrap().founding(), Some(&founding(0x9abc)));
        fs::write(&path, "format 7\n").unwrap();
        assert!(open().unwrap_err().to_string().contains("newer release"));
    }
}
