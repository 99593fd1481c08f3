//! `repair`: allows a member to replace its data by that of the others.

use std::ffi::OsString;
use std::path::Path;

use datadir::{Places, Repairs};
use gocli::failure::Failure;
use gocli::output;

/// The help text.
pub const ABOUT: &str =
    "Allows one repair of a member that is fenced, or refuses to start on damaged files. The member then
gets its data from the other members, and keeps its old files. If its Raft log is damaged, it gets
a new member ID. A running member begins at once, and a stopped one at its next start.

The command only creates the file member/repair. A running member that has found no damage removes it.";

/// The arguments of `repair`.
#[derive(Debug, clap::Args)]
pub struct Repair {
    #[arg(value_name = "<data-dir>")]
    words: Vec<OsString>,
}

impl Repair {
    /// Writes the request.
    ///
    /// # Errors
    /// If the directory has no member, or cannot be written.
    pub fn run(self) -> Result<(), Failure> {
        let [dir] = &self.words[..] else {
            return Err(Failure::args("repair needs exactly one data directory"));
        };
        let places = Places::in_data_dir(Path::new(dir));
        let dir = Path::new(dir).display();
        if !places.member.is_dir() {
            return Err(Failure::general(format!(
                "{dir} is not a data directory: name the directory that contains the folder member"
            )));
        }
        Repairs::request(&places).map_err(|error| Failure::general(format!("{error:#}")))?;
        output::print_line(format!(
            "The member with the directory {dir} may repair itself once, if other members have its data. Start it if it is stopped, and read its log."
        ))
    }
}
