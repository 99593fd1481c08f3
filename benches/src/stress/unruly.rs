//! Badly behaved clients ([`tests::unruly`]) call the member directly, and then through `etcd grpc-proxy`. An honest
//! client reads long values on the same way.
//!
//! The bad clients have the lowest priority, as if they ran on another machine. Otherwise the modest client would wait for
//! their threads.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tests::unruly::{self, Crowd};
use tests::{Client, Program, eventually, free_port};
use tokio::time::timeout;

use super::{Background, Recorder, quiet};
use crate::process::stolen_time;

/// Quorate's limit in this scenario.
pub(super) const MEMORY_FLAG: &str = "--request-memory=268435456";
/// The cap on Quorate's resident memory: this limit, the default `--memory-budget`, and 128 MiB.
pub(super) const RESIDENT_MAX: u64 = (256 + 256 + 128) << 20;
/// Quorate's rate for long writes in this scenario.
pub(super) const RATE_FLAG: &str = "--long-write-rate=32MiB";
const FLOOD: Duration = Duration::from_secs(30);
const CONNECTIONS: u64 = 12;
/// The longest life of a connection.
const LIFE_MAX: Duration = Duration::from_secs(15);

pub(super) async fn run(recorder: &Recorder, url: &str, program: &Program, streams_max: u64) -> Result<()> {
    let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse()).context("SEED")?;
    recorder.note(format!("SEED={seed}"));
    recorder.phase("load");
    unruly::load(Client::connect(url, None).await?).await?;
    let address = format!("127.0.0.1:{}", free_port());
    let mut proxy = tokio::process::Command::new(program.path());
    proxy.args(["grpc-proxy", "start", "--listen-addr", &address, "--endpoints", url]);
    let _proxy = proxy.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    quiet(recorder, "quiet").await;
    for (phase, url) in [("direct", url.to_owned()), ("through a proxy", format!("http://{address}"))] {
        let honest = eventually("a connection", || Client::connect(&url, None)).await?;
        recorder.phase(phase);
        let mut clients = Background::default();
        let reads = Arc::new(Mutex::new((0, Duration::ZERO)));
        let crowd = Crowd { seed, connections: CONNECTIONS, streams_max, life_max: LIFE_MAX };
        let _bad = crowd.start(&url)?;
        let seen = Arc::clone(&reads);
        clients.at_rate(10.0, move |_| {
            let honest = honest.clone();
            let seen = Arc::clone(&seen);
            let began = Instant::now();
            async move {
                let failed =
                    !matches!(timeout(FLOOD / 3, honest.get(unruly::HONEST_KEY)).await, Ok(Ok(Some(_))));
                let (failures, longest) = &mut *seen.lock();
                *failures += u32::from(failed);
                *longest = began.elapsed().max(*longest);
                Ok(())
            }
        });
        let stolen = stolen_time();
        clients.run_for(FLOOD).await?;
        let (failures, longest) = *reads.lock();
        recorder.note(format!(
            "{phase}: {failures} honest reads of 100 kB failed; the longest one took {longest:.1?}; stolen CPU time: {:.1?}", stolen_time() - stolen
        ));
    }
    Ok(())
}
