//! Watches: sends changes to the clients that watch the keys.
//!
//! The apply thread publishes each change and does not wait. Events only go into the queues of the streams. When a queue
//! is full, its watchers lag and catch up later. So nothing waits for a slow client, and a slow client costs no more
//! memory than its queue.
//!
//! # The ways of an event
//!
//! ```text
//!          hub/                                 table/                      queue/
//!   apply ─┬─ few events: direct ───────┐
//!          └─ inbox ─► dispatch ────────┼─► live watcher ────┬─► Item::Events ────┐
//!                                       │                    │ no memory          │
//!   store ─► catch_up ─┬─ shared sweep ─┤                    ├─► Item::Postponed ─┼─► stream ─► client
//!                      └─ own sweep ────┤                    │ no memory          │
//!                                       └─► other watcher ─► draft ─► Item::History
//! ```
//!
//! A watcher is *live* once it has been up to date. It gets its events at once, in small responses. Any other watcher gets
//! etcd's long responses, which take several steps of a sweep: until then they are *drafts*. A *postponed* response has
//! only the positions of its events, and the stream reads them when the client takes it.
//!
//! # The states of a watcher
//!
//! ```text
//!              start ≤ now                  reached the store's revision
//!   create ──────────────────► catching up ─────────────────────────────► synced ◄── create (start 0 or > now)
//!                               │  ▲  ▲  ▲                                 │
//!         compacted ◄───────────┘  │  │  └─────────────────────────────────┤ the inbox is dropped
//!                                  │  └─ the queue has space ─── lagging ◄─┤ the queue is full
//!                                  └──── the client takes it ─── sending ◄─┘ a response is postponed
//! ```
//!
//! A watcher that catches up also goes to *lagging* and *sending*, for the same reasons.
//!
//! Each folder uses only those before it: `changes` encodes changes and finds their watchers, `queue` holds the responses
//! of a stream, `table` has the states of the watchers, and `hub` has the threads.

mod changes;
mod hub;
mod queue;
mod settings;
mod table;
#[cfg(test)]
pub(crate) mod test_store;
#[cfg(test)]
mod tests;

pub use changes::encoding::{first_event, first_revision, whole_revisions};
pub use changes::store::Store;
pub use hub::Hub;
pub use hub::stream::Stream;
pub use queue::item::Item;
pub use queue::postponed::{Division, Postponed};
pub use settings::{Options, RESPONSE_BYTES_MAX};
pub use table::Counts;
pub use table::listeners::Listeners;
pub use table::watcher::Create;
