//! `snapshot`: saves the state of a member to a file or object store, and works with such snapshots.
//!
//! Only `save` needs a cluster. The others are the commands of `etcdutl`. They accept the flags for connections, because
//! guides for older releases use them.

mod directory;
mod names;
mod part;
mod save;
mod source;
mod target;

use std::ffi::OsString;

use crate::failure::Failure;
use crate::globals::Globals;
use crate::help;

/// The commands under `snapshot`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Shows keys in a snapshot file
    #[command(long_about = etcdutl::get::ABOUT)]
    Get(etcdutl::get::Get),
    /// Shows the snapshots in a directory or object store
    #[command(long_about = etcdutl::list::ABOUT)]
    List(etcdutl::list::List),
    /// Creates a member's data directory from a snapshot file
    #[cfg(target_os = "linux")]
    #[command(long_about = etcdutl::restore::ABOUT)]
    Restore(etcdutl::restore::Restore),
    #[cfg(not(target_os = "linux"))]
    #[command(hide = true)]
    Restore {
        #[arg(allow_hyphen_values = true)]
        _words: Vec<OsString>,
    },
    /// Saves the state of one member to a file
    #[command(long_about = save::ABOUT, alias = "s")]
    Save(save::Save),
    /// Shows a summary of a snapshot file
    #[command(long_about = etcdutl::snapshot::ABOUT)]
    Status(etcdutl::snapshot::Status),
    /// Checks everything in a snapshot file
    #[command(long_about = etcdutl::verify::ABOUT)]
    Verify(etcdutl::verify::Verify),
}

impl Group {
    /// Runs the command that was given.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        match self.verb {
            None => help::show(&["snapshot".to_owned()]),
            Some(Verb::Get(get)) => get.run(|| globals.printer()),
            Some(Verb::List(list)) => list.run(&offline(globals)?),
            Some(Verb::Save(save)) => save.run(globals).await,
            #[cfg(not(target_os = "linux"))]
            Some(Verb::Restore { .. }) => {
                Err(Failure::args("members run on Linux: restore the snapshot there"))
            }
            #[cfg(target_os = "linux")]
            Some(Verb::Restore(restore)) => {
                offline(globals)?;
                restore.run()
            }
            Some(Verb::Status(status)) => status.run(&offline(globals)?),
            Some(Verb::Verify(verify)) => verify.run(&offline(globals)?),
        }
    }
}

/// The settings for the commands of `etcdutl`.
fn offline(globals: Globals) -> Result<etcdutl::Settings, Failure> {
    let defaults = etcdutl::Settings::default();
    let write_out = globals.write_out(&[])?.unwrap_or(defaults.write_out);
    Ok(etcdutl::Settings { write_out, ..defaults })
}
