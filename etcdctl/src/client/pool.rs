//! The connections of a client, at most one per endpoint.
//!
//! The client tries all endpoints at the same time and uses the first that answers. It repeats failed
//! attempts until the caller's deadline: a call waits for a connection. If that takes long, the log says
//! which endpoints do not answer, and why.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::connector::{ConnectError, Connector};
use super::endpoint::Endpoint;
use super::tls;
use crate::failure::Failure;
use crate::globals::Settings;
use crate::log;

/// The pause before the next attempt for a failed endpoint. It doubles each time, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The time without a connection before the reason is logged.
const PATIENCE: Duration = Duration::from_secs(1);
/// The timeout of one attempt, as in grpc-go.
const ATTEMPT_MAX: Duration = Duration::from_secs(20);
/// The reason when nothing else is known.
const NO_ANSWER: &str =
    "no answer: the host is off, a firewall drops packets, or the member waits for others";

/// The endpoints of a cluster and the connections to them.
#[derive(Debug)]
pub struct Pool {
    /// Each endpoint as given by the user, and parsed.
    endpoints: Vec<(String, Endpoint)>,
    connector: Connector,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// For each endpoint: the connection, or the reason why there is none.
    channels: Vec<Result<Channel, String>>,
    /// The index of the connection that was used last.
    last: usize,
}

impl Pool {
    /// Makes a pool without connections.
    pub fn new(endpoints: &[String], settings: Arc<Settings>) -> Result<Self, Failure> {
        let wanted = tls::wanted(&settings);
        let read: Vec<Endpoint> = endpoints.iter().map(|text| Endpoint::parse(text, wanted)).collect();
        let connector = Connector::new(settings, &read)?;
        let channels = vec![Err(NO_ANSWER.to_owned()); endpoints.len()];
        let state = Arc::new(Mutex::new(State { channels, last: 0 }));
        Ok(Self { endpoints: endpoints.iter().cloned().zip(read).collect(), connector, state })
    }

    /// The number of endpoints.
    pub fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// An endpoint as given by the user.
    pub fn name(&self, index: usize) -> &str {
        &self.endpoints[index].0
    }

    /// Returns a connection, if possible not that of the endpoint `avoid`. Waits until there is one.
    pub async fn pick(&self, avoid: Option<usize>) -> (usize, Channel) {
        if let Some(found) = self.connected(avoid) {
            return found;
        }
        let mut attempts = JoinSet::new();
        for (index, (name, endpoint)) in self.endpoints.iter().cloned().enumerate() {
            let connector = self.connector.clone();
            let state = self.state.clone();
            let delay = (Some(index) == avoid && self.len() > 1).then_some(PAUSE_MIN);
            attempts.spawn(async move {
                sleep(delay.unwrap_or_default()).await;
                let start = Instant::now();
                let failed = |reason: String| {
                    if start.elapsed() >= PATIENCE {
                        log_failure(&name, &reason);
                    }
                    lock(&state).channels[index] = Err(reason);
                };
                (index, connect(&connector, &endpoint, failed).await)
            });
        }
        let first = attempts.join_next().await.expect("a client has at least one endpoint");
        let (index, channel) = first.expect("attempts are neither cancelled nor do they panic");
        let mut state = lock(&self.state);
        state.channels[index] = Ok(channel.clone());
        state.last = index;
        (index, channel)
    }

    /// The connection that was used last, unless it broke.
    pub fn last(&self) -> Option<(usize, Channel)> {
        let state = lock(&self.state);
        Some((state.last, state.channels[state.last].as_ref().ok()?.clone()))
    }

    /// Drops a broken connection and records the reason.
    pub fn forget(&self, index: usize, reason: &str) {
        lock(&self.state).channels[index] = Err(reason.to_owned());
    }

    /// Logs for each endpoint why it has no connection. Logs nothing if any endpoint has one.
    pub fn log_failures(&self) {
        let reasons: Option<Vec<String>> =
            lock(&self.state).channels.iter().map(|channel| channel.as_ref().err().cloned()).collect();
        for ((name, _), reason) in self.endpoints.iter().zip(reasons.into_iter().flatten()) {
            log_failure(name, &reason);
        }
    }

    /// The next existing connection, round robin.
    fn connected(&self, avoid: Option<usize>) -> Option<(usize, Channel)> {
        let mut state = lock(&self.state);
        let count = state.channels.len();
        let mut turn =
            (1..=count).map(|step| (state.last + step) % count).filter(|index| Some(*index) != avoid);
        let (index, channel) =
            turn.find_map(|index| Some((index, state.channels[index].as_ref().ok()?.clone())))?;
        state.last = index;
        Some((index, channel))
    }
}

fn log_failure(endpoint: &str, reason: &str) {
    log::warn("no connection", &[("endpoint", &endpoint), ("error", &reason)]);
}

/// Tries to connect until it succeeds. Calls `failed` with the reason of each failure.
async fn connect(connector: &Connector, endpoint: &Endpoint, failed: impl Fn(String)) -> Channel {
    let mut pause = PAUSE_MIN;
    // The last TLS error, or the advice. Later attempts may fail with a less precise error.
    let mut known = None;
    loop {
        let why = match timeout(ATTEMPT_MAX, connector.connect(endpoint)).await {
            Ok(Ok(channel)) => return channel,
            Ok(Err(why)) => why,
            Err(_) => ConnectError::Unreachable(NO_ANSWER.to_owned()),
        };
        failed(match why {
            ConnectError::Refused(reason)
            | ConnectError::Silent(reason)
            | ConnectError::Unreachable(reason) => reason,
            ConnectError::TlsFailed(reason) | ConnectError::Expired(reason) => known.insert(reason).clone(),
            ConnectError::WrongProtocol(reason) => {
                if known.is_none() {
                    known = timeout(PATIENCE, connector.advice(endpoint)).await.ok().flatten();
                }
                known.clone().unwrap_or(reason)
            }
        });
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn lock(state: &Mutex<State>) -> std::sync::MutexGuard<'_, State> {
    // Each change is a single assignment, so the state is consistent even after a panic.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
