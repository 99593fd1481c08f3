//! A guide, as chapters with blocks of commands.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The top folder of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A page of `server/docs`. It records which blocks were taken.
pub struct Guide {
    /// The anchor of its chapter, and the lines of each block.
    blocks: Vec<(String, String)>,
    taken: RefCell<BTreeSet<usize>>,
}

impl Guide {
    /// Reads a page.
    pub fn read(page: &str) -> Self {
        let text = fs::read_to_string(root().join("server/docs").join(page)).expect("the guide exists");
        let mut blocks = Vec::new();
        let mut chapter = String::new();
        for paragraph in text.split("\n\n") {
            if paragraph.starts_with('#') {
                chapter = anchor(paragraph);
            } else if paragraph.starts_with("    ") {
                let lines =
                    paragraph.lines().map(|line| format!("{}\n", line.strip_prefix("    ").unwrap_or(line)));
                blocks.push((chapter.clone(), lines.collect()));
            }
        }
        Self { blocks, taken: RefCell::default() }
    }

    /// A block of a chapter. The first one has the number 0.
    pub fn block(&self, chapter: &str, number: usize) -> String {
        let mut blocks = self.blocks.iter().enumerate().filter(|(_, (anchor, _))| anchor == chapter);
        let (index, (_, block)) =
            blocks.nth(number).unwrap_or_else(|| panic!("no block {number} in {chapter}"));
        self.taken.borrow_mut().insert(index);
        block.clone()
    }

    /// The blocks that nobody has taken.
    pub fn left_out(&self) -> Vec<&(String, String)> {
        let blocks = self.blocks.iter().enumerate();
        blocks.filter(|(index, _)| !self.taken.borrow().contains(index)).map(|(_, block)| block).collect()
    }
}

/// The anchor of a heading: `## No member runs` has `no-member-runs`.
pub fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    words.chars().filter(|c| c.is_alphanumeric() || " -".contains(*c)).collect::<String>().replace(' ', "-")
}
