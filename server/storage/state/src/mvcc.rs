//! The key space with its revisions.
//!
//! A put never overwrites a record. It adds a record at the next revision, and the index of the keys then points to it.
//! Old records are deleted only after a compaction.
//!
//! ```text
//!   Mvcc (one writer)                      View (any number of readers)
//!     │ staged changes of a group            │ page table, revision
//!     ▼ commit: one batch, then visible      ▼
//!   index   page table ─► pages of about 100 keys, loaded from `idx`, limited in bytes
//!             "a" ─► { changed 7, older 4 }
//!   disk    rev   4.0 ─► a=1     7.0 ─► a=2     7.1 ─► b=9
//! ```
//!
//! Invariants
//!  1. One batch contains a command's records, its index rows and the applied log id. So after a crash all of them
//!     exist or none, and the replay of the log neither repeats nor skips a command.
//!  2. A command that changes no key gets no revision.
//!  3. The index contains nothing that is not on disk: a page can be dropped from memory at any time and loaded again.
//!     A page may be newer than the view that reads it, but never older: it contains the history that the view needs.
//!  4. A view can read all its rows for as long as it exists, even if a compaction deletes them meanwhile: see `epoch`.

mod bounds;
mod cache;
mod compaction;
pub(crate) mod compared;
mod core;
mod entry;
mod epoch;
mod forecast;
mod history;
mod index;
mod lookup;
pub(crate) mod marks;
mod page;
mod query;
mod read_ahead;
mod read_buffer;
mod record;
mod rows;
#[cfg(test)]
pub(crate) mod sample;
mod scales;
mod sort_filter;
mod state_row;
mod table;
mod tail;
mod usage;
mod value_order;
mod view;
mod weight;
mod writer;

pub(crate) use forecast::Forecast;
pub use query::{Order, Query, Selection, Sort, Target};
pub use read_ahead::ReadAhead;
pub use record::Record;
pub use rows::Rows;
pub use scales::Scales;
pub(crate) use state_row::{FIRST_REVISION, Progress, applied, persisted_applied};
pub(crate) use tail::Tail;
pub use usage::Usage;
pub use view::{View, Views};
pub use weight::Weight;
pub use writer::Mvcc;
pub(crate) use writer::import::{IMPORTING, ImportedState};
pub(crate) use writer::runs::{Run, Runs};
