//! Divides something between connections: memory, or threads.
//!
//! A connection gets another part only if it then has no more than is still free. So one connection alone gets half of
//! the pool, two get a third each, and a new one finds something free for its small requests. (Choudhury and Hahne 1998
//! divide the buffers of a switch in this way.)
//!
//! Waiting requests get the last quarter of the pool only if their connection has little or nothing. Otherwise a few
//! clients that stop reading their lists would keep the whole pool, because each one takes half of the rest.
//!
//! Requests that do not get their part wait. The connections take turns, whatever number of requests each one has. No
//! part is larger than a quarter of the pool. So even the largest requests get theirs while others use the pool.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::oneshot;

/// A connection with up to this part of the pool may use its last quarter.
const MODEST_PART: usize = 512;

/// A pool of bytes or threads.
pub(super) struct Pool {
    size: usize,
    /// The number of requests of one connection that may wait. Further ones are refused.
    waiting_max: usize,
    /// Shows how much is taken.
    taken: Option<IntGauge>,
    state: Mutex<State>,
}

struct State {
    free: usize,
    /// The connections that have a part or wait for one.
    connections: BTreeMap<u64, Share>,
    /// The connections with waiting requests, in the order of their turns.
    turns: VecDeque<u64>,
}

#[derive(Default)]
struct Share {
    taken: usize,
    waiting: VecDeque<Waiter>,
}

struct Waiter {
    amount: usize,
    permit: oneshot::Sender<Permit>,
}

/// The answer to a request for a part of a pool.
pub(super) enum Asked {
    Taken(Permit),
    Waits(Turn),
    /// Too many requests of this connection wait already.
    Refused,
}

/// A request that waits. It ends with the permit when the request has its turn. The request leaves the queue when this
/// value is dropped.
pub(super) struct Turn {
    pool: Arc<Pool>,
    granted: oneshot::Receiver<Permit>,
}

/// A part of a pool. It is free again when this value is dropped.
pub struct Permit {
    pool: Arc<Pool>,
    connection: u64,
    amount: usize,
}

impl Pool {
    pub(super) fn new(size: usize, waiting_max: usize, taken: Option<IntGauge>) -> Arc<Self> {
        let state = State { free: size, connections: BTreeMap::new(), turns: VecDeque::new() };
        Arc::new(Self { size, waiting_max, taken, state: Mutex::new(state) })
    }

    /// Asks for a part. More than a quarter of the pool counts as a quarter.
    pub(super) fn ask(self: &Arc<Self>, connection: u64, amount: usize) -> Asked {
        let amount = amount.min(self.size.div_ceil(4));
        let mut state = self.state.lock();
        let State { free, connections, turns } = &mut *state;
        let share = connections.entry(connection).or_default();
        share.forget_ended();
        if share.waiting.is_empty() && self.allows(share, amount, *free) {
            share.taken += amount;
            *free -= amount;
            self.show(*free);
            return Asked::Taken(self.permit(connection, amount));
        }
        if share.waiting.len() >= self.waiting_max {
            // Some clients may have given up.
            share.waiting.retain(|waiter| !waiter.permit.is_closed());
            if share.waiting.len() >= self.waiting_max {
                return Asked::Refused;
            }
        }
        if !turns.contains(&connection) {
            turns.push_back(connection);
        }
        let (permit, granted) = oneshot::channel();
        share.waiting.push_back(Waiter { amount, permit });
        Asked::Waits(Turn { pool: Arc::clone(self), granted })
    }

    /// Takes a part without waiting. `None`: the connection has its share.
    pub(super) fn take_now(self: &Arc<Self>, connection: u64, amount: usize) -> Option<Permit> {
        let mut state = self.state.lock();
        let taken = state.connections.get(&connection).map_or(0, |share| share.taken);
        if taken + amount > state.free {
            return None;
        }
        state.connections.entry(connection).or_default().taken += amount;
        state.free -= amount;
        self.show(state.free);
        Some(self.permit(connection, amount))
    }

    /// Returns true if a connection may take another part now.
    fn allows(&self, share: &Share, amount: usize, free: usize) -> bool {
        let is_modest = share.taken == 0 || share.taken + amount <= self.size / MODEST_PART;
        share.taken + amount <= free && (is_modest || free - amount >= self.size / 4)
    }

    fn give_back(self: &Arc<Self>, connection: u64, amount: usize) {
        let mut state = self.state.lock();
        state.free += amount;
        if let Some(share) = state.connections.get_mut(&connection) {
            share.taken -= amount;
        }
        state.forget_idle(connection);
        self.grant(&mut state);
        self.show(state.free);
    }

    /// Gives waiting requests their parts, in turns, until nothing more fits.
    fn grant(self: &Arc<Self>, state: &mut State) {
        let mut skipped = 0;
        while skipped < state.turns.len()
            && let Some(connection) = state.turns.pop_front()
        {
            let Some(share) = state.connections.get_mut(&connection) else { continue };
            share.forget_ended();
            match share.waiting.pop_front() {
                Some(waiter) if !self.allows(share, waiter.amount, state.free) => {
                    skipped += 1;
                    share.waiting.push_front(waiter);
                }
                Some(waiter) => {
                    skipped = 0;
                    match waiter.permit.send(self.permit(connection, waiter.amount)) {
                        Ok(()) => {
                            share.taken += waiter.amount;
                            state.free -= waiter.amount;
                        }
                        // The client has given up. Nothing was taken, so nothing must be given back.
                        Err(mut unused) => unused.amount = 0,
                    }
                }
                None => {}
            }
            if share.waiting.is_empty() {
                state.forget_idle(connection);
            } else {
                state.turns.push_back(connection);
            }
        }
    }

    fn permit(self: &Arc<Self>, connection: u64, amount: usize) -> Permit {
        Permit { pool: Arc::clone(self), connection, amount }
    }

    fn show(&self, free: usize) {
        if let Some(taken) = &self.taken {
            taken.set(i64::try_from(self.size - free).unwrap_or(i64::MAX));
        }
    }
}

impl State {
    fn forget_idle(&mut self, connection: u64) {
        let is_idle = |share: &Share| share.taken == 0 && share.waiting.is_empty();
        if self.connections.get(&connection).is_some_and(is_idle) {
            self.connections.remove(&connection);
        }
    }
}

impl Share {
    /// Removes the first requests if they no longer wait. They would delay the ones behind them.
    fn forget_ended(&mut self) {
        while self.waiting.front().is_some_and(|waiter| waiter.permit.is_closed()) {
            self.waiting.pop_front();
        }
    }
}

impl Future for Turn {
    type Output = Option<Permit>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Permit>> {
        Pin::new(&mut self.granted).poll(context).map(Result::ok)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.granted.close();
        // The requests behind this one may need less.
        let mut state = self.pool.state.lock();
        self.pool.grant(&mut state);
        self.pool.show(state.free);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.pool.give_back(self.connection, self.amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn take(pool: &Arc<Pool>, connection: u64, amount: usize) -> Option<Permit> {
        match pool.ask(connection, amount) {
            Asked::Taken(permit) => Some(permit),
            Asked::Waits(_) | Asked::Refused => None,
        }
    }

    fn wait(pool: &Arc<Pool>, connection: u64, amount: usize) -> Turn {
        match pool.ask(connection, amount) {
            Asked::Waits(granted) => granted,
            Asked::Taken(_) | Asked::Refused => panic!("it should wait"),
        }
    }

    /// The permit, if the request has had its turn.
    fn granted(turn: &mut Turn) -> Option<Permit> {
        turn.now_or_never().flatten()
    }

    /// Takes single units until the connection gets no more.
    fn take_all(pool: &Arc<Pool>, connection: u64) -> Vec<Permit> {
        std::iter::from_fn(|| take(pool, connection, 1)).collect()
    }

    #[test]
    fn greedy_connections_always_leave_something() {
        let pool = Pool::new(1200, 10, None);
        let first = take_all(&pool, 1);
        assert_eq!(first.len(), 600);
        let second = take_all(&pool, 2);
        assert_eq!(second.len(), 300);
        let third = take_all(&pool, 3);
        assert_eq!(third.len(), 2);
        // Regression: each of them took half of the rest, and after a few connections nothing was left.
        let others: Vec<_> = (4..100).map(|connection| take_all(&pool, connection)).collect();
        assert!(others.iter().all(|parts| parts.len() == 2));
        assert!(take(&pool, 200, 100).is_some(), "a new connection gets a part at once");
        drop((first, second, third, others));
        let state = pool.state.lock();
        assert_eq!((state.free, state.connections.len(), state.turns.len()), (1200, 0, 0));
    }

    #[test]
    fn connections_take_turns() {
        let pool = Pool::new(4, 10, None);
        let mut taken: Vec<_> =
            [1, 1, 2, 3].map(|connection| take(&pool, connection, 1).expect("free")).into();
        let mut greedy: Vec<_> = (0..5).map(|_| wait(&pool, 1, 1)).collect();
        let mut modest = wait(&pool, 4, 1);
        // The greedy connection was first, but has two units already.
        drop(taken.pop());
        assert!(greedy.iter_mut().all(|turn| granted(turn).is_none()));
        let modest = granted(&mut modest).expect("its turn");
        drop((taken, modest));
        assert!(greedy.iter_mut().any(|turn| granted(turn).is_some()), "now there is enough for both");
    }

    #[test]
    fn a_request_that_was_given_up_takes_nothing() {
        let pool = Pool::new(2, 1, None);
        let taken = take(&pool, 1, 1).expect("free");
        drop(wait(&pool, 1, 1));
        let mut next = wait(&pool, 1, 1);
        assert!(matches!(pool.ask(1, 1), Asked::Refused), "one may wait");
        drop(taken);
        drop(granted(&mut next).expect("its turn"));
        assert_eq!(pool.state.lock().free, 2);
    }

    /// Regression: a large request that had waited for too long stayed first. Its connection got nothing more.
    #[test]
    fn a_request_that_was_given_up_delays_no_others() {
        let pool = Pool::new(9, 10, None);
        let taken = [3, 1].map(|amount| take(&pool, 1, amount).expect("free"));
        let large = wait(&pool, 1, 3);
        let mut small = wait(&pool, 1, 1);
        assert!(granted(&mut small).is_none(), "it is behind the large one");
        drop(large);
        assert!(granted(&mut small).is_some());
        assert!(take(&pool, 1, 1).is_some());
        drop(taken);
    }

    #[test]
    fn a_permit_that_nobody_receives_is_given_back() {
        let pool = Pool::new(2, 1, None);
        let taken = take(&pool, 1, 1).expect("free");
        let granted = wait(&pool, 1, 1);
        drop(taken);
        assert_eq!(pool.state.lock().free, 1);
        drop(granted);
        assert_eq!(pool.state.lock().free, 2);
    }

    /// A request that needs more than the whole pool must not wait forever.
    #[test]
    fn every_amount_fits_into_an_empty_pool() {
        let pool = Pool::new(100, 1, None);
        assert!(take(&pool, 1, 1000).is_some());
    }
}
