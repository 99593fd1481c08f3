//! Runs the clients and the watchers until they are told to stop.

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use crate::client::{Client, Endpoints};
use crate::history::{Action, Operation, Outcome, Watch};
use crate::stopwatch::Stopwatch;
use crate::watcher::{Observed, Until, Watcher};
use crate::workload::{Numbers, Script, Step, Workload, World};

/// The first client number of observers; the member number is added.
const OBSERVERS: u32 = 1_000_000;
/// The first client number of other watchers; each client has [`WATCHERS_MAX`] of these numbers.
const WATCHERS: u32 = 2_000_000;
/// The most watchers that a client may start in a run.
const WATCHERS_MAX: u32 = 10_000;
/// The longest time observers may take for the remaining events, once all members are healthy.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);
/// The most attempts for a final read.
const FINAL_ATTEMPTS: u32 = 20;

/// Number and rate of the clients.
#[derive(Debug, Clone, PartialEq)]
pub struct Load {
    /// Number of clients.
    pub clients: u32,
    /// Requests per second, of all clients together.
    pub rate: f64,
    /// How long a client waits for a response.
    pub patience: Duration,
}

/// The running clients and watchers.
pub struct Driver {
    load: Load,
    endpoints: Endpoints,
    clock: Stopwatch,
    rng: StdRng,
    until: watch::Sender<Until>,
    stop: watch::Sender<bool>,
    clients: JoinSet<(Vec<Operation>, JoinSet<Watch>)>,
    observers: JoinSet<Watch>,
    operations: Vec<Operation>,
    watchers: Vec<JoinSet<Watch>>,
}

impl Driver {
    /// Starts the observers and all clients.
    pub fn start(
        workload: &dyn Workload,
        load: Load,
        endpoints: Endpoints,
        clock: Stopwatch,
        mut rng: StdRng,
    ) -> Driver {
        let (until, _) = watch::channel(Until::NotYet);
        let (stop, _) = watch::channel(false);
        let observed = Observed::default();
        let numbers = Numbers::default();
        let mut clients = JoinSet::new();
        let mut observers = JoinSet::new();
        for (number, member) in (OBSERVERS..).zip(0..endpoints.len()) {
            let endpoints = endpoints.clone();
            let rng = split(&mut rng);
            let until = until.subscribe();
            let watcher = Watcher::observer(number, member, observed.clone(), endpoints, clock, rng, until);
            observers.spawn(watcher.run());
        }
        for number in 0..load.clients {
            let mut client = Client::new(
                number,
                load.clients + 1,
                endpoints.clone(),
                load.patience,
                clock,
                split(&mut rng),
            );
            if let Some(member) = workload.member_of(number) {
                client.stay_at(member);
            }
            let worker = Worker {
                number,
                client,
                script: workload.script(number),
                rng: split(&mut rng),
                period: Duration::from_secs_f64(f64::from(load.clients) / load.rate),
                endpoints: endpoints.clone(),
                clock,
                observed: observed.clone(),
                numbers: numbers.clone(),
                until: until.clone(),
                watchers: JoinSet::new(),
            };
            clients.spawn(worker.run(stop.subscribe()));
        }
        let operations = Vec::new();
        let watchers = Vec::new();
        Driver { load, endpoints, clock, rng, until, stop, clients, observers, operations, watchers }
    }

    /// The numbers of the members whose addresses the clients have.
    pub fn members(&self) -> Range<usize> {
        0..self.endpoints.len()
    }

    /// Stops all clients after their current operations. Watchers continue.
    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        while let Some(done) = self.clients.join_next().await {
            let (operations, watchers) = done.expect("clients do not panic");
            self.operations.extend(operations);
            self.watchers.push(watchers);
        }
    }

    /// Sends the final reads to each of these members, from a client of its own.
    pub async fn finish(&mut self, actions: &[Action], members: impl IntoIterator<Item = usize>) {
        let number = self.load.clients;
        let mut client = Client::new(
            number,
            number + 1,
            self.endpoints.clone(),
            self.load.patience,
            self.clock,
            split(&mut self.rng),
        );
        for member in members {
            // The action before may have been a login.
            client.log_out();
            for action in actions {
                for _ in 0..FINAL_ATTEMPTS {
                    client.turn_to(member);
                    let operation = client.execute(action.clone()).await;
                    if matches!(operation.outcome, Outcome::Done(_)) {
                        break;
                    }
                    sleep(Duration::from_millis(250)).await;
                }
            }
        }
        self.operations.extend(client.into_operations());
    }

    /// Ends all watchers; observers only after the events up to revision `last`. With 0, observers end at once too.
    ///
    /// The flag tells whether all observers received these events in time.
    pub async fn end(mut self, last: i64) -> (Vec<Operation>, Vec<Watch>, bool) {
        self.stop().await;
        self.until.send_replace(if last == 0 { Until::Now } else { Until::Revision(last) });
        let mut watches = Vec::new();
        let complete = timeout(DRAIN_TIME_MAX, async {
            while let Some(watch) = self.observers.join_next().await {
                watches.push(watch.expect("observers do not panic"));
            }
        });
        let complete = complete.await.is_ok();
        self.until.send_replace(Until::Now);
        watches.extend(self.observers.join_all().await);
        watches.sort_by_key(|watch| watch.client);
        for watchers in self.watchers {
            watches.extend(watchers.join_all().await);
        }
        self.operations.sort_by_key(|operation| operation.invoked);
        (self.operations, watches, complete)
    }
}

/// A new random generator, seeded from this one.
pub fn split(rng: &mut StdRng) -> StdRng {
    StdRng::seed_from_u64(rng.random())
}

/// A client and its script.
struct Worker {
    number: u32,
    client: Client,
    script: Box<dyn Script>,
    rng: StdRng,
    period: Duration,
    endpoints: Endpoints,
    clock: Stopwatch,
    observed: Observed,
    numbers: Numbers,
    until: watch::Sender<Until>,
    watchers: JoinSet<Watch>,
}

impl Worker {
    async fn run(mut self, stop: watch::Receiver<bool>) -> (Vec<Operation>, JoinSet<Watch>) {
        // The first requests are spread over one period.
        let mut due = Instant::now() + self.period.mul_f64(self.rng.random_range(0.0..1.0));
        let mut started = 0;
        while !*stop.borrow() {
            sleep_until(due.into()).await;
            // A late client does not send faster to catch up.
            due = Instant::now().max(due + self.period);
            let elapsed = self.clock.began().elapsed();
            let mut world = World::new(&mut self.rng, self.observed.revision(), elapsed, &self.numbers);
            match self.script.next(&mut world) {
                Step::Ask(action) => self.script.on_result(self.client.execute(action).await),
                Step::Wait(time) => {
                    let mut stopped = stop.clone();
                    let ended = stopped.wait_for(|stop| *stop);
                    // Ends early when the run stops.
                    timeout(time, ended).await.ok();
                }
                Step::Watch(plan) => {
                    let client = WATCHERS + self.number * WATCHERS_MAX + started;
                    started = (started + 1) % WATCHERS_MAX;
                    let rng = split(&mut self.rng);
                    let until = self.until.subscribe();
                    let watcher = Watcher::new(client, plan, self.endpoints.clone(), self.clock, rng, until);
                    self.watchers.spawn(watcher.run());
                }
            }
        }
        (self.client.into_operations(), self.watchers)
    }
}
