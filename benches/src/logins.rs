//! The latency of puts while many users log in.

use std::time::Duration;

use anyhow::{Result, bail};
use proto::etcdserverpb::AuthenticateRequest;
use proto::etcdserverpb::auth_client::AuthClient;
use tests::{Member, Options, Program};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

use crate::accounts::{Accounts, PASSWORD, USERS, user};
use crate::cluster::{Writers, percentile};
use crate::load::connect;

/// How long puts are measured without logins, and then with them.
const PHASE: Duration = Duration::from_secs(8);
/// How long a client waits for its login, as `etcdctl` does for each command.
const PATIENCE: Duration = Duration::from_secs(5);
/// The connections of the clients that log in.
const CONNECTIONS: usize = 20;

/// The rates and numbers of a load of logins and puts.
#[derive(Debug, Clone, Copy)]
pub struct Storm {
    /// Logins that begin in each second.
    pub per_second: u32,
    /// The cost of a password's hash, as a power of 2.
    pub cost: u32,
    /// Clients that put.
    pub clients: usize,
}

/// The results of the logins that ended in time.
#[derive(Debug, Clone, Default)]
struct Ended {
    done: u32,
    /// Refused, or without a response in [`PATIENCE`].
    failed: u32,
}

/// The measurements of [`logins`].
#[derive(Debug, Clone)]
pub struct Logins {
    ended: Ended,
    /// The 99th percentile of puts without logins, and with them.
    p99_us: [f64; 2],
}

/// Clients put, first alone, and then while users log in at a fixed rate.
///
/// # Errors
/// When a put fails, or a login fails for another reason than too much load.
pub async fn logins(program: &Program, storm: Storm) -> Result<Logins> {
    let options = Options::new(program.clone()).arg(format!("--bcrypt-cost={}", storm.cost));
    let mut member = Member::start_with(options).await?;
    let caller = Accounts::create(&member).await?.enable().await?;
    let writers =
        Writers::start(&connect(&member.client_url(), storm.clients.min(50)).await?, storm.clients, &caller);
    let channels = connect(&member.client_url(), CONNECTIONS).await?;
    sleep(Duration::from_secs(1)).await;
    drop(writers.take());

    sleep(PHASE).await;
    let alone = writers.take();
    let ended = log_in(&channels, storm.per_second).await?;
    let beside = writers.take();
    writers.finish().await?;
    member.kill().await?;
    Ok(Logins { ended, p99_us: [alone, beside].map(|mut puts| percentile(&mut puts, 0.99)) })
}

/// Begins logins at a fixed rate, however long they take. Counts those that end before [`PHASE`] is over.
async fn log_in(channels: &[Channel], per_second: u32) -> Result<Ended> {
    let mut running = JoinSet::new();
    let mut ended = Ended::default();
    let mut next = interval(Duration::from_secs(1) / per_second);
    next.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let end = sleep(PHASE);
    tokio::pin!(end);
    for number in 0.. {
        loop {
            tokio::select! {
                () = &mut end => return Ok(ended),
                _ = next.tick() => break,
                Some(one) = running.join_next() => match one? {
                    Some(Ok(_)) => ended.done += 1,
                    Some(Err(status)) if !is_refusal(&status) => bail!("a login failed: {status}"),
                    Some(Err(_)) | None => ended.failed += 1,
                },
            }
        }
        let mut client = AuthClient::new(channels[number % channels.len()].clone());
        let request = AuthenticateRequest { name: user(number % USERS), password: PASSWORD.to_owned() };
        running.spawn(async move { timeout(PATIENCE, client.authenticate(request)).await.ok() });
    }
    Ok(ended)
}

/// Whether the server refused a login because it has too much to do.
fn is_refusal(status: &tonic::Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::Unavailable | Code::DeadlineExceeded)
}

impl Logins {
    /// The figures for a [`Comparison`](crate::comparison::Comparison).
    pub fn figures(&self) -> [(&'static str, f64); 3] {
        let Ended { done, failed } = self.ended;
        [
            ("p99 of puts without logins, ms", self.p99_us[0] / 1e3),
            ("p99 of puts beside the logins, ms", self.p99_us[1] / 1e3),
            (
                "logins that fail or take more than 5 s, %",
                100.0 * f64::from(failed) / f64::from(done + failed),
            ),
        ]
    }
}
