//! The latency of puts while many users log in.

use std::fmt;
use std::time::{Duration, Instant};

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
use crate::process::{pid, usage};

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
    /// How long the successful logins took, in microseconds.
    done_us: Vec<u32>,
    refused: u32,
    /// Without a response in [`PATIENCE`].
    late: u32,
}

/// The measurements of [`logins`].
#[derive(Debug, Clone)]
pub struct Logins {
    ended: Ended,
    /// Puts per second without logins, and with them.
    puts: [f64; 2],
    p50_us: [f64; 2],
    p99_us: [f64; 2],
    longest_us: [f64; 2],
    /// CPU seconds of the member in a second, without logins and with them.
    cpu: [f64; 2],
}

/// Clients put, first alone, and then while users log in at a fixed rate.
///
/// # Errors
/// When a put fails, or a login fails for another reason than too much load.
pub async fn logins(program: &Program, storm: Storm) -> Result<Logins> {
    let options = Options::new(program.clone()).arg(format!("--bcrypt-cost={}", storm.cost));
    let mut member = Member::start_with(options).await?;
    let caller = Accounts::create(&member).await?.enable().await?;
    let pid = pid(&member)?;
    let writers =
        Writers::start(&connect(&member.client_url(), storm.clients.min(50)).await?, storm.clients, &caller);
    let channels = connect(&member.client_url(), CONNECTIONS).await?;
    sleep(Duration::from_secs(1)).await;
    drop(writers.take());

    let start = usage(pid)?;
    sleep(PHASE).await;
    let (mut alone, middle) = (writers.take(), usage(pid)?);
    let ended = log_in(&channels, storm.per_second).await?;
    let (mut beside, end) = (writers.take(), usage(pid)?);
    writers.finish().await?;
    member.kill().await?;

    let seconds = PHASE.as_secs_f64();
    let mut each = |share| [percentile(&mut alone, share), percentile(&mut beside, share)];
    let (p50_us, p99_us, longest_us) = (each(0.5), each(0.99), each(1.0));
    Ok(Logins {
        ended,
        puts: [alone.len(), beside.len()].map(|puts| puts as f64 / seconds),
        p50_us,
        p99_us,
        longest_us,
        cpu: [middle.cpu_s - start.cpu_s, end.cpu_s - middle.cpu_s].map(|cpu| cpu / seconds),
    })
}

/// Begins logins at a fixed rate, however long they take. Counts those that end before [`PHASE`] is over.
async fn log_in(channels: &[Channel], per_second: u32) -> Result<Ended> {
    let (mut running, mut ended) = (JoinSet::new(), Ended::default());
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
                    Ok(took) => ended.done_us.push(took),
                    Err(Some(status)) if is_refusal(&status) => ended.refused += 1,
                    Err(Some(status)) => bail!("a login failed: {status}"),
                    Err(None) => ended.late += 1,
                },
            }
        }
        let mut client = AuthClient::new(channels[number % channels.len()].clone());
        let request = AuthenticateRequest { name: user(number % USERS), password: PASSWORD.to_owned() };
        running.spawn(async move {
            let sent = Instant::now();
            match timeout(PATIENCE, client.authenticate(request)).await {
                Ok(Ok(_)) => Ok(u32::try_from(sent.elapsed().as_micros()).unwrap_or(u32::MAX)),
                Ok(Err(status)) => Err(Some(status)),
                Err(_elapsed) => Err(None),
            }
        });
    }
    Ok(ended)
}

/// Whether the server refused a login because it has too much to do.
fn is_refusal(status: &tonic::Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::Unavailable | Code::DeadlineExceeded)
}

impl fmt::Display for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, ended) = (PHASE.as_secs_f64(), &self.ended);
        let mut done_us = ended.done_us.clone();
        let rate = |number: f64| number / seconds;
        write!(
            f,
            "logins/s: {:.0} done (p50 {:.2} s), {:.0} refused, {:.0} without a response in {} s; ",
            rate(done_us.len() as f64),
            percentile(&mut done_us, 0.5) / 1e6,
            rate(f64::from(ended.refused)),
            rate(f64::from(ended.late)),
            PATIENCE.as_secs(),
        )?;
        let [ms_before, ms_beside] = self.p99_us.map(|us| us / 1e3);
        write!(
            f,
            "puts without / with logins: p99 {ms_before:.1} / {ms_beside:.1} ms = {:.2}, p50 {:.1} / {:.1} ms, longest \
             {:.0} / {:.0} ms, {:.0} / {:.0} per second; CPU {:.2} / {:.2} cores",
            ms_beside / ms_before,
            self.p50_us[0] / 1e3,
            self.p50_us[1] / 1e3,
            self.longest_us[0] / 1e3,
            self.longest_us[1] / 1e3,
            self.puts[0],
            self.puts[1],
            self.cpu[0],
            self.cpu[1],
        )
    }
}
