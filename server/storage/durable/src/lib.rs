//! Changes of files that survive a power cut.
//!
//! A file system may lack a feature: squashfs and some shares cannot sync a folder, and a Windows share has no links and no
//! modes, and renames no folder with an open file. Each function then takes another way. Any other error is returned.

mod background;
mod batch;
mod files;
mod folders;
mod killing;

pub use background::Syncing;
pub use batch::{Batch, replace};
#[cfg(unix)]
pub use files::symlink_or_copy;
pub use files::{copy, link_or_copy};
pub use folders::{can_sync, create_folders, parent, rename_folder, sync_folder, sync_parent};
pub use killing::kill_point;
#[cfg(any(test, feature = "killing"))]
pub use killing::killed_after;
