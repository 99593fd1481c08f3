//! The data directory: its files, the identity of its member, and the lock that keeps other processes out.
//!
//! ```text
//!   DataDir::lock ─► DataDir::survey ─► Disk, Marks ─► the caller decides ─► one method of DataDir changes files
//! ```
//!
//! [`Places`] has each path. This crate decides nothing: the crate `start` does.

mod access;
mod advice;
mod contents;
mod database_file;
mod directory;
mod disks;
mod etcd_files;
mod files;
mod format;
mod founding;
pub mod ids;
mod layout;
mod lock;
mod marker;
pub mod mixed;
mod modes;
mod moves;
mod open_files;
mod record;
mod record_copy;
mod repairs;
mod reserve;
pub mod reset;
pub mod restore;
mod survey;
#[cfg(test)]
mod tests;
mod upgrade;
pub mod url;

pub use advice::{IF_MAJORITY_LOST, IF_NOT_FOLLOWING, IF_REMOVED};
pub use database_file::DatabaseFile;
pub use directory::DataDir;
pub use etcd_files::EtcdFiles;
pub use files::{make_dir, real_path, write};
pub use format::Format;
pub use founding::{
    Founding, Identity, Member, Named, check_duplicates, new_cluster, own_urls, parse_initial_cluster,
};
pub use layout::{COVERED_FILE, LOG_END_FILE, NewDirs, Places};
pub use marker::Marker;
pub use modes::{make_files_private, usual_mode};
pub use moves::replacement::{Rejoin, Replaced};
pub use open_files::storage_files_max;
pub use record::{Cause, Fence};
pub use repairs::{Forbidden, Repair, Repairs};
pub use reserve::Reserve;
pub use survey::{Disk, Emptied, Flaw, Interrupted, LoneLog, Marks};
