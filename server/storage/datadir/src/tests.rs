//! Tests of whole directories, also with a kill at each step.

mod directory;
mod moves;
mod reset;
mod upgrade;

use std::fs;
use std::path::Path;

use crate::{DataDir, Disk, Founding, Identity, Places};

const SEGMENT: &str = "0000000000000001-0000000000000001.seg";

fn founding(member_id: u64) -> Founding {
    Founding::of_joiner(Identity { cluster_id: 0x1234, member_id }, Vec::new(), histories::Pedigree::ZERO)
}

/// The content after all interrupted moves.
fn disk(places: &Places) -> Disk {
    DataDir::open(places.clone()).unwrap().1
}

fn refusal(places: &Places) -> String {
    match DataDir::open(places.clone()) {
        Ok((_, Disk::OfEtcd(flaw))) => flaw.0,
        opened => format!("{:#}", opened.unwrap_err()),
    }
}

/// Makes the directory that of a member with this id.
fn found(places: &Places, member_id: u64) -> DataDir {
    let (dir, _) = DataDir::open(places.clone()).unwrap();
    dir.save_founding(founding(member_id)).unwrap();
    dir
}

/// Writes a file, and creates its folders.
fn put(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// The beginning of a file of bbolt.
fn database() -> [u8; 64] {
    let mut page = [0; 64];
    page[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
    page
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        crate::files::entries(dir).unwrap().iter().map(|it| crate::files::name_of(it)).collect();
    names.sort();
    names
}

/// Runs a test with a kill after 0, 1, 2… changes, until it needs no more. The test returns whether it was killed.
fn with_each_kill(changes_min: usize, test: impl Fn(usize) -> bool) {
    let changes = (0..).find(|changes| !test(*changes)).unwrap();
    assert!(changes >= changes_min, "only {changes} changes were made");
}
