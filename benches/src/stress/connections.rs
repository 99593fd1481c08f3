//! Many connections: each one has a watch, and reads a key every five seconds.

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tests::Client;

use super::{Background, QUIET, Recorder, quiet};
use crate::cases::watch;
use crate::load::connect;

const KEY: &str = "watched";

pub(super) async fn run(recorder: &Recorder, url: &str, connections: u64) -> Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    quiet(recorder, "quiet").await;
    recorder.phase("connect");
    let mut channels = Vec::new();
    let mut watches = Vec::new();
    for _ in 0..connections {
        let channel = connect(url, 1).await?.remove(0);
        watches.push(watch(&channel, KEY.into()).await?);
        channels.push(channel);
    }

    recorder.phase("reads");
    let mut readers = Background::default();
    let writer = Client::on(channels[0].clone());
    readers.at_rate(connections as f64 / 5.0, move |number| {
        let client = Client::on(channels[number as usize % channels.len()].clone());
        async move { Ok(client.get(KEY).await.map(drop)?) }
    });
    readers.run_for(QUIET).await?;
    recorder.phase("10 events for each");
    for _ in 0..10 {
        writer.put(KEY, "").await?;
        for watch in &mut watches {
            watch.message().await?.context("a watch has ended")?;
        }
    }
    Ok(())
}
