//! Reads and stores the identity file together with its copy. The copy has a checksum, and counts if the original is damaged.
//!
//! Releases without the copy change only the original. So a difference alone proves no damage. In format 6 the copy lies in
//! `snap`. So it travels with the data, and names the member to which that belongs.

use std::path::Path;
use std::{fs, io};

use anyhow::Context;
use durable::Batch;
use sha1::{Digest, Sha1};
use tracing::warn;

use crate::files::{holds_files, write_at};
use crate::layout::{Places, RECORD, RECORD_COPY};
use crate::record::{NEWEST, Record, WITH_RECORDS_IN_SNAP, WITH_ZSTD, first_format, without_fence};

const FORMAT_LINE_BYTES: usize = "format 2".len();

/// The original, or the copy that takes its place. `None`: the member has no id yet.
pub(crate) fn valid_record(places: &Places) -> anyhow::Result<Option<Record>> {
    let path = places.record();
    let text = match replacement(places).map_or_else(|| fs::read_to_string(&path), Ok) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    Record::parse(&text).map(Some).with_context(|| path.display().to_string())
}

/// Stores a record durably, together with the earlier changes of the batch.
pub(crate) fn store(places: &Places, record: &Record, batch: &mut Batch) -> anyhow::Result<()> {
    let text = record.to_string();
    // The copy comes first: a backup of `snap` and `wal` must not lack a fence, and without the copy, a member that has no
    // data yet would count as emptied.
    if record.is_newest && !record.is_taking_over {
        let copy = places.snap().join(RECORD_COPY);
        batch.replace(&copy, with_checksum(&text)).with_context(|| format!("write {}", copy.display()))?;
    }
    batch.sync().with_context(|| format!("sync the folders of {}", places.data_dir().display()))?;
    write_at(&places.record(), text)
}

/// Replaces a damaged or foreign original by the copy, or else makes the copy equal to the original.
pub(crate) fn mend(places: &Places) -> anyhow::Result<()> {
    if let Some(copy) = replacement(places) {
        warn!(
            path = %places.record().display(),
            "this file is damaged, lost or not that of the data, and its copy replaces it: check the disk, unless you have copied snap and wal"
        );
        return write_at(&places.record(), copy);
    }
    let Ok(text) = fs::read_to_string(places.record()) else { return Ok(()) };
    let copy = places.snap().join(RECORD_COPY);
    // A failure costs only the copy. An older format gets its copy when it is raised.
    if first_format(&text) >= Some(WITH_RECORDS_IN_SNAP)
        && read(&copy).as_ref() != Some(&text)
        && let Err(error) = write_at(&copy, with_checksum(&text))
    {
        warn!(error = format!("{error:#}"), "cannot copy the file {RECORD}");
    }
    Ok(())
}

/// The text of the copy, if it must take the place of the original.
fn replacement(places: &Places) -> Option<String> {
    let [copy, old_copy] = places.in_any_format(RECORD_COPY).map(|path| read(&path));
    if copy.is_none() && old_copy.is_none() {
        return None;
    }
    let original = fs::read(places.record());
    if let (Ok(original), Some(copy)) = (&original, &copy)
        && are_of_two_members(&String::from_utf8_lossy(original), copy)
    {
        return Some(copy.clone());
    }
    // Without a state, the old copy may be left from a member that went back to etcd.
    let old_copy = old_copy.filter(|_| holds_files(&places.states()).unwrap_or(false));
    old_copy.or(copy).filter(|copy| match &original {
        Ok(original) => is_damaged(original, copy),
        Err(error) => error.kind() != io::ErrorKind::PermissionDenied,
    })
}

/// Members of two histories may have the same ids.
fn are_of_two_members(original: &str, copy: &str) -> bool {
    let (Ok(original), Ok(copy)) = (Record::parse(original), Record::parse(copy)) else { return false };
    let [original, copy] = [original, copy].map(|it| (it.founding.identity, it.founding.lineage.pedigree));
    original != copy
}

/// Damage is a text that does not parse, is cut short, or has one other byte. No release makes such a change, except to format 4.
fn is_damaged(original: &[u8], copy: &str) -> bool {
    let text = String::from_utf8_lossy(original);
    let format = first_format(&text);
    if text.as_bytes() != original || Record::parse(&text).is_err() {
        return format.is_none_or(|format| format <= NEWEST);
    }
    let may_be_raised = format == Some(WITH_ZSTD) && first_format(copy) < Some(WITH_RECORDS_IN_SNAP);
    let text = without_fence(&text);
    let copy = without_fence(copy);
    let differences = text.bytes().zip(copy.bytes()).filter(|(one, other)| one != other).count();
    let is_raised = may_be_raised && text.get(FORMAT_LINE_BYTES..) == copy.get(FORMAT_LINE_BYTES..);
    differences == 0 && text.len() < copy.len() || differences == 1 && text.len() == copy.len() && !is_raised
}

fn read(path: &Path) -> Option<String> {
    let file = fs::read_to_string(path).ok()?;
    let (_, text) = file.split_once('\n')?;
    (file == with_checksum(text)).then(|| text.to_owned())
}

pub(crate) fn with_checksum(text: &str) -> String {
    let checksum: String = Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{checksum}\n{text}")
}
