//! Watches: sends changes to the clients that watch the keys.
//!
//! The apply thread publishes each change and does not wait. Events only go into the queues of the streams. When a queue
//! is full, its watchers lag and catch up later. So nothing waits for a slow client. The queues, the drafts and the paused
//! sweeps of all clients share one memory budget.
//!
//! # The ways of an event
//!
//! New changes wait in the *inbox* for the dispatcher. A *sweep* is one pass through the history, for the watchers that are
//! behind. It reads in *steps*, so that several sweeps can take turns.
//!
//! ```text
//!   apply ─┬─ few events: direct ──┐
//!          └─ inbox ─► dispatch ───┤                   ┌─► Item::Events ────────────────┐
//!                                  ├─► live watcher ───┤                                │
//!   store ─┬─ shared sweep ─┬──────┘                   └─► no memory: Item::Postponed ──┤
//!          └─ own sweep ────┤                                                           ├─► queue ─► client
//!                           │                 ┌─► all in one step: Item::Events ────────┤     │
//!                           └─► other watcher ┼─► draft of events ─► Item::History ─────┤     │ the client reads nothing:
//!                                             └─► draft of positions ─► Item::Postponed ┘     ▼ a sweep reads them again
//! ```
//!
//! A *live* watcher gets small responses. Any other watcher gets etcd's large ones, which take several steps: until then they are
//! *drafts*. A watcher becomes live when it is first synced, and stays live while it lags. It is no longer live after the store
//! was replaced, or after events from before that time were taken back. The member's own watches are always live.
//!
//! A *postponed* response has only the positions of its events, and the stream reads them when the client takes it. A draft has
//! positions if memory is short, or if the events could be too large (`Watcher::drafts_positions`).
//!
//! # The states of a watcher
//!
//! Being live chooses the form of the responses. The state says which part of the program moves the watcher's position.
//!
//! ```text
//!              start ≤ now                  reached the store's revision
//!   create ──────────────────► catching up ─────────────────────────────► synced ◄── create (start 0 or > now)
//!                               │  ▲  ▲  ▲                                 │
//!         compacted ◄───────────┘  │  │  └─────────────────────────────────┤ the inbox is dropped, or the store replaced
//!             ▲                    │  └─ the queue has space ─── lagging ◄─┤ the queue is full
//!             │                    └──── the client takes it ─── sending ◄─┘ a response is postponed
//!             └─────────────────── its events are compacted ────────┘
//! ```
//!
//! A watcher that catches up also goes to *lagging* and *sending*, for the same reasons. A watcher in any state goes to
//! *lagging* when its events are taken back (`table/stalled.rs`). A compaction ends a live watcher only if it stays behind for long
//! (`hub/grace.rs`).
//!
//! Each folder uses only those before it: `changes` encodes changes and finds their watchers, `queue` holds the responses
//! of a stream, `table` has the states of the watchers, and `hub` has the threads.

mod changes;
mod hub;
mod queue;
mod settings;
mod table;
#[cfg(any(test, feature = "testing"))]
pub mod test_store;
#[cfg(test)]
mod tests;

pub use changes::encoding::{first_event, first_revision, whole_revisions};
pub use changes::store::{Store, View};
pub use hub::Hub;
pub use hub::stream::Stream;
pub use queue::item::Item;
pub use queue::postponed::{Division, Postponed};
pub use settings::{Options, RESPONSE_BYTES_MAX};
pub use table::Counts;
pub use table::listeners::Listeners;
pub use table::watcher::Create;
