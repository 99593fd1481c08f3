//! Damages one file of a log, and undoes that. Damages a state for good.

use std::{fs, io};

use anyhow::ensure;
use datadir::{Cause, Fence, Format, Places};
use raftlog::Disk;
use raftlog::fake::FakeDisk;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// A damaged file.
pub struct Damage {
    name: String,
    sound: Vec<u8>,
    /// All files after the damage.
    files: Vec<(String, Vec<u8>)>,
}

impl Damage {
    /// Removes a segment, cuts it, flips a bit, or zeroes a block or its end.
    pub fn inject(disk: &FakeDisk, random: &mut StdRng) -> io::Result<Self> {
        let mut segments = files(disk);
        segments.retain(|(name, _)| name.contains(".seg"));
        // The newest one has the most to lose.
        let chosen = if random.random_bool(0.6) { segments.last() } else { segments.choose(random) };
        let (name, sound) = chosen.ok_or(io::ErrorKind::NotFound)?.clone();
        let mut bytes = sound.clone();
        let at = random.random_range(0..=bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0));
        let kind = random.random_range(0..5);
        match kind {
            0 | 1 => bytes.truncate(at),
            2 => bytes[at..].fill(0),
            3 => bytes[at..].iter_mut().take(512).for_each(|byte| *byte = 0),
            _ => bytes[at] ^= 1 << random.random_range(0..8),
        }
        disk.put(&name, bytes);
        if kind == 0 {
            disk.remove(&name)?;
            disk.sync_dir()?;
        }
        tracing::info!(name, kind, at, "damaged a file");
        Ok(Self { name, sound, files: files(disk) })
    }

    /// Brings the file back, after a start that was refused.
    pub fn undo(self, disk: &FakeDisk) -> anyhow::Result<()> {
        ensure!(files(disk) == self.files, "a start that was refused has changed the log");
        disk.put(&self.name, self.sound);
        Ok(())
    }
}

/// Damages the table files of a stopped member: removes them, or flips a bit that an entry has needed.
pub fn state(places: &Places, random: &mut StdRng) -> anyhow::Result<()> {
    let flips = random.random_bool(0.5);
    let name = fs::read_to_string(places.states().join("db.current")).unwrap_or_else(|_| "db".to_owned());
    let mut tables: Vec<_> =
        fs::read_dir(places.states().join(name.trim_end()))?.flatten().map(|file| file.path()).collect();
    tables.retain(|file| file.extension() == Some("sst".as_ref()));
    tables.sort();
    let Some(table) = tables.choose(random) else { return Ok(()) };
    let mut bytes = fs::read(table)?;
    // Other folders have hard links to the file.
    fs::remove_file(table)?;
    if flips {
        bytes[0] ^= 1;
        fs::write(table, bytes)?;
        Format::of(&places.member)
            .set_fence(&Fence { cause: Cause::Stuck, reason: "a simulated bad block".into() })?;
    }
    Ok(())
}

fn files(disk: &FakeDisk) -> Vec<(String, Vec<u8>)> {
    disk.files().into_iter().map(|(name, _)| (name.clone(), disk.content(&name))).collect()
}
