//! The file `member/last-reset`. It outlives the member's data, so that the next restore knows about the last one.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::files::write_at;

const FORMAT: u32 = 1;

/// The facts about a reset. The names of the fields are durable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The backup from which the data comes. Empty: it is unknown.
    pub source: String,
    /// The number of the restore with which the new data begins. 0: the cluster was never restored.
    pub generation: u64,
    /// The highest such number that is used up even if the new data never serves.
    pub generation_before: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    note: Note,
}

impl Note {
    /// `None`: the file does not exist.
    pub(super) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let shown = path.display();
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("read {shown}"))?,
        };
        let stored: Stored = serde_json::from_slice(&bytes)
            .with_context(|| format!("{shown} is damaged: rename that file"))?;
        ensure!(stored.format == FORMAT, "{shown} was written by a newer release: use that release");
        Ok(Some(stored.note))
    }

    pub(super) fn write(&self, path: &Path) -> anyhow::Result<()> {
        write_at(path, serde_json::to_vec(&Stored { format: FORMAT, note: self.clone() })?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_never_changes_and_another_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("note");
        assert_eq!(Note::read(&path).unwrap(), None);
        let note = Note { source: "a".into(), generation: 2, generation_before: 1 };
        note.write(&path).unwrap();
        let text = r#"{"format":1,"source":"a","generation":2,"generation_before":1}"#;
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(Note::read(&path).unwrap(), Some(note));
        fs::write(&path, text.replacen('1', "2", 1)).unwrap();
        assert!(Note::read(&path).unwrap_err().to_string().contains("newer release"));
        fs::write(&path, &text[1..]).unwrap();
        assert!(Note::read(&path).unwrap_err().to_string().contains("is damaged"));
    }
}
