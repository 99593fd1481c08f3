//! The stages of a request, and the time that it spends in each one. The log line of a slow request shows them.
//!
//! A request is in one stage at a time, so the times add up to its duration. Any code that works for a request may call
//! [`enter`]: the thread knows which request it polls ([`Stages::during`]).

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// The stages of the request that this thread polls now.
    static POLLED: Cell<Option<Stages>> = const { Cell::new(None) };
}

/// A stage of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The member waits for the client's message.
    Receiving,
    /// The request waits for memory, or for a thread that reads.
    Queue,
    /// The request waits for its read index, and until this member has applied the log up to that index.
    ReadIndex,
    /// The request waits until its command is committed and applied.
    Consensus,
    /// The member checks the request, reads keys, or does other work for it.
    Handling,
    /// The member reads and sends the pieces of a long response, as fast as the client receives them.
    Sending,
}

/// The times of one request.
#[derive(Debug, Clone, Copy)]
pub struct Stages {
    current: Stage,
    since: Instant,
    /// The microseconds in each stage until `since`.
    micros: [u32; Stage::Sending as usize + 1],
}

impl Stages {
    /// The stages of a request that has begun to arrive at this time.
    pub fn new(since: Instant) -> Self {
        Self { current: Stage::Receiving, since, micros: Default::default() }
    }

    /// The stage in which the request is.
    pub fn current(&self) -> Stage {
        self.current
    }

    /// The time in a stage until the last change of the stage; at most 71 minutes.
    pub fn time(&self, stage: Stage) -> Duration {
        Duration::from_micros(self.micros[stage as usize].into())
    }

    /// Ends the current stage at the time `now`, and begins the next one.
    pub fn enter(&mut self, next: Stage, now: Instant) {
        let micros = &mut self.micros[self.current as usize];
        *micros = micros.saturating_add(u32::try_from((now - self.since).as_micros()).unwrap_or(u32::MAX));
        self.current = next;
        self.since = now;
    }

    /// Calls `poll`. Meanwhile [`enter`] changes these stages.
    pub fn during<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        let outer = POLLED.replace(Some(*self));
        let polled = poll();
        *self = POLLED.replace(outer).expect("set above");
        polled
    }
}

/// Moves the current request to the next stage. Does nothing outside of a request.
pub fn enter(next: Stage) {
    if let Some(mut stages) = POLLED.get() {
        stages.enter(next, Instant::now());
        POLLED.set(Some(stages));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_a_stage_add_up() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut stages = Stages::new(start);
        for (stage, at) in [(Stage::Queue, 1), (Stage::Handling, 3), (Stage::Queue, 7), (Stage::Sending, 15)]
        {
            stages.enter(stage, start + ms(at));
        }
        let times =
            [Stage::Receiving, Stage::Queue, Stage::Handling, Stage::Consensus].map(|s| stages.time(s));
        assert_eq!(times, [1, 10, 4, 0].map(ms));
    }

    #[test]
    fn only_the_polled_request_changes_its_stage() {
        let [mut first, mut second] = [Stages::new(Instant::now()); 2];
        first.during(|| enter(Stage::Consensus));
        enter(Stage::Queue);
        second.during(|| ());
        assert_eq!((first.current(), second.current()), (Stage::Consensus, Stage::Receiving));
    }
}
