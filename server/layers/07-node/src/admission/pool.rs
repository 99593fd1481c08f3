//! Divides something between connections: memory, or threads.
//!
//! A connection gets another part only if it then has no more than is still free. So one connection alone gets half of
//! the pool, two get a third each, and a new one finds something free. (Choudhury and Hahne 1998 divide the buffers of a
//! switch in this way.) The last quarter is for connections without a part, and half of it also for small requests.
//!
//! Requests that do not get their part wait. The connections take turns, whatever number of requests each one has. A
//! request waits for at most a quarter of the pool. So even the largest one gets its part while others use the pool. Small
//! requests wait before the large ones of their connection.
//!
//! Parts above a quarter are oversized. A few of them cannot take the last quarter away from connections without a part.
//!
//! A part that is already in use is booked without waiting, also beyond the size of the pool.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use observe::stages::{self, Stage};
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A request is small up to this many times the amount that each connection may always have.
const SMALL_PER_MODEST: usize = 4;
/// After a connection's first request has waited for this time, its newest requests go first. The clients of a proxy
/// share one connection, and the backlog of one of them must not stop the others.
const BACKLOG_AGE: Duration = Duration::from_secs(5);

/// After a request has waited for this time, the newest connection gets each second turn. Each stalled client keeps its
/// part for some seconds, so a crowd of them would stop a new client for minutes.
const CROWD_AGE: Duration = Duration::from_secs(2);

/// A pool of bytes or threads.
pub(crate) struct Pool {
    size: usize,
    /// Each connection may always have this much.
    modest: usize,
    gauges: Option<Gauges>,
    state: Mutex<State>,
}

/// The metrics of a pool.
pub(crate) struct Gauges {
    pub taken: IntGauge,
    pub waiting: IntGauge,
}

#[derive(Default)]
struct State {
    taken: usize,
    /// The same by [`Pool::as_ordinary`].
    ordinary: usize,
    /// The connections that have a part or wait for one.
    connections: BTreeMap<u64, Share>,
    /// The connections with waiting requests, in the order of their turns.
    turns: VecDeque<u64>,
    /// The number of the next waiting request.
    ticket: u64,
    waiting: usize,
    /// True if `grant` has moved the newest connection to the front of `turns`.
    newest_is_next: bool,
}

#[derive(Default)]
struct Share {
    taken: usize,
    waiting: BTreeMap<Ticket, Waiter>,
}

/// The place of a request in the queue of its connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    is_large: bool,
    number: u64,
}

struct Waiter {
    amount: usize,
    since: Instant,
    granted: oneshot::Sender<Permit>,
}

/// A waiting request. It leaves the queue when this value is dropped.
struct Queued<'a> {
    pool: &'a Arc<Pool>,
    connection: u64,
    ticket: Ticket,
}

/// A part of a pool. It is free again when this value is dropped.
pub struct Permit {
    pool: Arc<Pool>,
    connection: u64,
    amount: usize,
}

impl Pool {
    pub(crate) fn new(size: usize, modest: usize, gauges: Option<Gauges>) -> Arc<Self> {
        Arc::new(Self { size, modest, gauges, state: Mutex::default() })
    }

    /// A pool of threads.
    pub(crate) fn of_threads(threads: usize) -> Arc<Self> {
        Self::new(threads, 0, None)
    }

    /// Takes a part. Waits until the connection has its turn.
    pub(crate) async fn take(self: &Arc<Self>, connection: u64, amount: usize) -> Permit {
        let (ticket, permit) = {
            let mut state = self.state.lock();
            let free = self.size.saturating_sub(state.taken);
            let ordinary = state.ordinary;
            let share = state.connections.entry(connection).or_default();
            let is_first = share.waiting.is_empty();
            if self.passes(share.taken, amount, free)
                || is_first && self.allows(share.taken, amount, free, ordinary)
            {
                return self.hand_out(&mut state, connection, amount);
            }
            let (granted, permit) = oneshot::channel();
            let waiter = Waiter { amount, since: Instant::now(), granted };
            let ticket = Ticket { is_large: !self.is_small(amount), number: state.ticket };
            state.connections.entry(connection).or_default().waiting.insert(ticket, waiter);
            state.waiting += 1;
            state.ticket = ticket.number + 1;
            state.turns.extend(is_first.then_some(connection));
            self.show(&state);
            (ticket, permit)
        };
        let _queued = Queued { pool: self, connection, ticket };
        stages::enter(Stage::Queue);
        let permit = permit.await.expect("only its permit or its own end takes a request from the queue");
        stages::enter(Stage::Handling);
        permit
    }

    /// Takes a part if half of the pool stays free, and no request waits.
    pub(crate) fn take_of_plenty(self: &Arc<Self>, connection: u64, amount: usize) -> Option<Permit> {
        let mut state = self.state.lock();
        (state.waiting == 0 && state.taken + amount <= self.size / 2)
            .then(|| self.hand_out(&mut state, connection, amount))
    }

    fn hand_out(self: &Arc<Self>, state: &mut State, connection: u64, amount: usize) -> Permit {
        state.connections.entry(connection).or_default().taken += amount;
        state.taken += amount;
        state.ordinary += self.as_ordinary(amount);
        self.show(state);
        self.permit(connection, amount)
    }

    /// Books a part that is already in use.
    pub(crate) fn book(self: &Arc<Self>, connection: u64, amount: usize) -> Permit {
        let mut permit = self.permit(connection, 0);
        permit.resize(amount);
        permit
    }

    /// How much a connection has, and how much is free.
    pub(crate) fn usage(&self, connection: u64) -> (usize, usize) {
        let state = self.state.lock();
        (state.taken_by(connection), self.size.saturating_sub(state.taken))
    }

    /// True if this connection should free memory: it waits for more itself, a connection that holds less waits, or the pool is
    /// overdrawn.
    pub(crate) fn is_needed(&self, connection: u64) -> bool {
        let state = self.state.lock();
        let taken = state.taken_by(connection);
        let gains = |other: &u64| *other == connection || state.taken_by(*other) < taken;
        taken > 0 && (state.ordinary > self.size || state.turns.iter().any(gains))
    }

    /// The number of waiting requests, and for how long the oldest one has waited.
    pub(crate) fn waiting(&self) -> (usize, Duration) {
        let state = self.state.lock();
        let shares = state.turns.iter().filter_map(|connection| state.connections.get(connection));
        let firsts = shares.flat_map(|share| [false, true].map(|is_large| share.queue(is_large).next()));
        let longest = firsts.flatten().map(|(_, waiter)| waiter.since.elapsed()).max();
        (state.waiting, longest.unwrap_or_default())
    }

    /// An oversized part counts a little. Otherwise any number of parts could pass with low estimates, and then grow.
    fn as_ordinary(&self, amount: usize) -> usize {
        if amount > self.size.div_ceil(4) { self.size / 32 } else { amount }
    }

    fn is_small(&self, amount: usize) -> bool {
        amount <= SMALL_PER_MODEST * self.modest
    }

    /// Returns true if a connection that has `taken` may take another part without a turn.
    fn passes(&self, taken: usize, amount: usize, free: usize) -> bool {
        taken + amount <= self.modest || self.is_small(amount) && free >= amount + self.size / 8
    }

    /// Returns true if a connection that has `taken` may take another part when it has its turn.
    fn allows(&self, taken: usize, amount: usize, free: usize, ordinary: usize) -> bool {
        if taken == 0 && ordinary + amount <= self.size / 4 {
            return true;
        }
        let amount = amount.min(self.size.div_ceil(4));
        taken + amount <= free && (taken == 0 || free - amount >= self.size / 4)
    }

    /// Gives waiting requests their parts, in turns, until nothing more fits.
    fn grant(self: &Arc<Self>, state: &mut State) {
        let mut skipped = 0;
        while skipped < state.turns.len()
            && let Some(connection) = state.turns.pop_front()
        {
            let Some(share) = state.connections.get_mut(&connection) else { continue };
            let taken = share.taken;
            let free = self.size.saturating_sub(state.taken);
            let fits =
                |amount| self.passes(taken, amount, free) || self.allows(taken, amount, free, state.ordinary);
            let next = share.next().filter(|(_, waiter)| fits(waiter.amount)).map(|(ticket, _)| *ticket);
            skipped += 1;
            if let Some(Waiter { amount, granted, since }) = next.and_then(|next| share.waiting.remove(&next))
            {
                skipped = 0;
                state.waiting -= 1;
                state.newest_is_next = !state.newest_is_next && since.elapsed() > CROWD_AGE;
                state.turns.rotate_right(usize::from(state.newest_is_next && !state.turns.is_empty()));
                match granted.send(self.permit(connection, amount)) {
                    Ok(()) => {
                        share.taken += amount;
                        state.taken += amount;
                        state.ordinary += self.as_ordinary(amount);
                    }
                    // The client has given up. Nothing was taken, so nothing must be given back.
                    Err(mut unused) => unused.amount = 0,
                }
            }
            if share.waiting.is_empty() {
                state.forget_idle(connection);
            } else {
                state.turns.push_back(connection);
            }
        }
        self.show(state);
    }

    fn permit(self: &Arc<Self>, connection: u64, amount: usize) -> Permit {
        Permit { pool: Arc::clone(self), connection, amount }
    }

    fn show(&self, state: &State) {
        if let Some(Gauges { taken, waiting }) = &self.gauges {
            taken.set(state.taken as i64);
            waiting.set(state.waiting as i64);
        }
    }
}

impl Share {
    /// The small or the large requests that wait, the oldest first.
    fn queue(&self, is_large: bool) -> impl DoubleEndedIterator<Item = (&Ticket, &Waiter)> {
        self.waiting.range(Ticket { is_large, number: 0 }..=Ticket { is_large, number: u64::MAX })
    }

    /// The request that gets the next part.
    fn next(&self) -> Option<(&Ticket, &Waiter)> {
        let (ticket, first) = self.waiting.first_key_value()?;
        let is_backlog = first.since.elapsed() > BACKLOG_AGE;
        if is_backlog { self.queue(ticket.is_large).next_back() } else { Some((ticket, first)) }
    }
}

impl State {
    fn taken_by(&self, connection: u64) -> usize {
        self.connections.get(&connection).map_or(0, |share| share.taken)
    }

    fn forget_idle(&mut self, connection: u64) {
        let is_idle = |share: &Share| share.taken == 0 && share.waiting.is_empty();
        if self.connections.get(&connection).is_some_and(is_idle) {
            self.connections.remove(&connection);
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        let Some(share) = state.connections.get_mut(&self.connection) else { return };
        if share.waiting.remove(&self.ticket).is_none() {
            return;
        }
        if share.waiting.is_empty() {
            state.turns.retain(|connection| *connection != self.connection);
            state.forget_idle(self.connection);
        }
        state.waiting -= 1;
        // The requests behind this one may need less.
        self.pool.grant(&mut state);
    }
}

impl Permit {
    /// The size of this part.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Replaces an estimate by the real size. Never waits.
    pub fn resize(&mut self, amount: usize) {
        let before = std::mem::replace(&mut self.amount, amount);
        if before == amount {
            return;
        }
        let mut state = self.pool.state.lock();
        state.taken = state.taken - before + amount;
        state.ordinary = state.ordinary - self.pool.as_ordinary(before) + self.pool.as_ordinary(amount);
        let share = state.connections.entry(self.connection).or_default();
        share.taken = share.taken - before + amount;
        state.forget_idle(self.connection);
        self.pool.grant(&mut state);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    fn take(pool: &Arc<Pool>, connection: u64, amount: usize) -> Option<Permit> {
        pool.take(connection, amount).now_or_never()
    }

    fn wait(pool: &Arc<Pool>, connection: u64, amount: usize) -> BoxFuture<'_, Permit> {
        let mut turn = pool.take(connection, amount).boxed();
        assert!(granted(&mut turn).is_none(), "it should wait");
        turn
    }

    /// The permit, if the request has had its turn.
    fn granted(turn: &mut BoxFuture<'_, Permit>) -> Option<Permit> {
        turn.now_or_never()
    }

    /// Takes parts until the connection gets no more.
    fn take_all(pool: &Arc<Pool>, connection: u64, amount: usize) -> Vec<Permit> {
        std::iter::from_fn(|| take(pool, connection, amount)).collect()
    }

    fn assert_empty(pool: &Pool) {
        let state = pool.state.lock();
        assert_eq!((state.taken, state.waiting, state.connections.len(), state.turns.len()), (0, 0, 0, 0));
        assert_eq!(state.ordinary, 0);
    }

    #[test]
    fn greedy_connections_always_leave_something() {
        let pool = Pool::new(12_000, 2, None);
        let parts: Vec<_> = (0..100).map(|connection| take_all(&pool, connection, 10)).collect();
        assert_eq!((parts[0].len(), parts[1].len()), (600, 300));
        // Regression: each of them took half of the rest, and after a few connections nothing was left.
        assert!(parts[2..].iter().all(|parts| parts.len() == 1));
        assert!(take(&pool, 200, 1000).is_some(), "a new connection gets a part at once");
        drop(parts);
        assert_empty(&pool);
    }

    /// The clients of a proxy share one connection.
    #[test]
    fn small_requests_pass_the_backlog_of_their_connection() {
        let pool = Pool::new(800, 2, None);
        let _large = take_all(&pool, 1, 100);
        let _backlog = wait(&pool, 1, 100);
        let _small = take_all(&pool, 1, 4);
        assert_eq!(pool.usage(1), (700, 100), "the last eighth stays free");
        let _overdrawn = pool.book(2, 10_000);
        assert_eq!(take_all(&pool, 3, 1).len(), 2, "a modest connection never waits");
    }

    /// Regression: a small request that arrived while the pool was overdrawn waited behind all large ones.
    #[test]
    fn small_requests_wait_before_large_ones() {
        let pool = Pool::new(800, 2, None);
        let _large = take_all(&pool, 1, 100);
        let mut backlog = wait(&pool, 1, 100);
        let overdrawn = pool.book(2, 10_000);
        let mut small = wait(&pool, 1, 4);
        drop(overdrawn);
        assert!(granted(&mut small).is_some() && granted(&mut backlog).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn new_requests_pass_an_old_backlog() {
        let pool = Pool::of_threads(1);
        let taken = take(&pool, 1, 1).expect("free");
        let [mut first, mut second, mut third] = [(); 3].map(|()| wait(&pool, 1, 1));
        drop(taken);
        let taken = granted(&mut first).expect("in order");
        tokio::time::advance(2 * BACKLOG_AGE).await;
        assert_eq!(pool.waiting(), (2, 2 * BACKLOG_AGE));
        drop(taken);
        assert!(granted(&mut second).is_none() && granted(&mut third).is_some());
        assert!(granted(&mut second).is_some());
    }

    /// Regression: a put waited behind 40 stalled uploads until its deadline.
    #[tokio::test(start_paused = true)]
    async fn a_new_connection_passes_a_crowd_which_still_gets_its_turns() {
        let pool = Pool::of_threads(1);
        let taken = take(&pool, 0, 1).expect("free");
        let mut crowd: Vec<_> = (1..40).map(|connection| wait(&pool, connection, 1)).collect();
        let mut new = wait(&pool, 40, 1);
        tokio::time::advance(2 * CROWD_AGE).await;
        drop(taken);
        assert!(granted(&mut crowd[0]).is_some());
        assert!(granted(&mut new).is_some());
        assert!(granted(&mut crowd[1]).is_some());
    }

    #[test]
    fn connections_take_turns() {
        let pool = Pool::of_threads(4);
        let mut taken: Vec<_> =
            [1, 1, 2, 3].map(|connection| take(&pool, connection, 1).expect("free")).into();
        assert!(!pool.is_needed(1));
        let mut greedy: Vec<_> = (0..5).map(|_| wait(&pool, 1, 1)).collect();
        // Regression: a paused client lost its stream to a connection that had more, and waited only for its own share.
        assert_eq!([1, 2, 4].map(|id| pool.is_needed(id)), [true, false, false]);
        let mut modest = wait(&pool, 4, 1);
        assert!(pool.is_needed(2));
        // The greedy connection was first, but has two units already.
        drop(taken.pop());
        assert!(greedy.iter_mut().all(|turn| granted(turn).is_none()));
        let modest = granted(&mut modest).expect("its turn");
        drop((taken, modest));
        assert!(greedy.iter_mut().any(|turn| granted(turn).is_some()), "now there is enough for both");
        drop(greedy);
        assert_empty(&pool);
    }

    /// Regression: a large request that was given up stayed first. Its connection got nothing more.
    #[test]
    fn a_request_that_was_given_up_delays_no_others() {
        let pool = Pool::of_threads(9);
        let taken = [3, 1].map(|amount| take(&pool, 1, amount).expect("free"));
        let large = wait(&pool, 1, 3);
        let mut small = wait(&pool, 1, 1);
        drop(large);
        assert!(granted(&mut small).is_some());
        drop((taken, small));
        assert_empty(&pool);
    }

    #[test]
    fn a_permit_that_nobody_receives_is_given_back() {
        let pool = Pool::of_threads(2);
        let taken = take(&pool, 1, 1).expect("free");
        let granted = wait(&pool, 1, 1);
        drop(taken);
        assert_eq!(pool.usage(1), (1, 1));
        drop(granted);
        assert_empty(&pool);
    }

    /// Regression: a list waited for a minute, while 30 huge responses were not read and were reset in turn.
    #[test]
    fn oversized_parts_leave_a_quarter_to_others() {
        let pool = Pool::new(100, 0, None);
        let huge = (take(&pool, 1, 1000), wait(&pool, 2, 1000));
        let lists = [3, 4].map(|connection| take(&pool, connection, 10).expect("it passes"));
        let mut third = wait(&pool, 5, 10);
        drop(lists);
        assert!(granted(&mut third).is_some());
        let grown = [(); 7].map(|()| pool.book(6, 1000));
        assert!(take(&pool, 7, 10).is_none());
        drop((huge, third, grown));
        assert_empty(&pool);
    }

    /// Regression: an estimate stayed booked until the client had read a much shorter response.
    #[test]
    fn a_request_above_the_pool_gets_its_part_and_is_corrected() {
        let pool = Pool::new(100, 0, None);
        let mut estimate = take(&pool, 1, 1000).expect("it must not wait for ever");
        let mut next = wait(&pool, 2, 30);
        estimate.resize(5);
        assert!(granted(&mut next).is_some());
    }
}
