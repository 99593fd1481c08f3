//! The data grows. Puts must be as fast with all of it as with a hundredth.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::Client;
use tokio::time::timeout;

use super::{AFTER_LOAD, Background, Recorder};
use crate::cases::{Data, PREFIX, load_part, loaded_key, value};
use crate::load::connect;

/// The time limit for each step of the load.
const LOAD_MAX: Duration = Duration::from_mins(40);
/// After each step, a client overwrites this many random keys in a second.
const PUTS_PER_SECOND: f64 = 1000.0;
/// The length of the measured phase. It contains several flushes of the state, and several segments of the log.
const MEASURED: Duration = Duration::from_secs(30);

pub(super) async fn run(recorder: &Recorder, url: &str, data: Data) -> Result<()> {
    let channels = connect(url, 10).await?;
    let mut loaded = 0;
    let client = Client::on(channels[0].clone());
    for keys in [data.keys / 100, data.keys / 10, data.keys] {
        ensure!(keys > 0, "this scenario needs at least 100 keys");
        recorder.phase("load");
        let load = timeout(LOAD_MAX, load_part(&channels, data, loaded..keys)).await;
        let gigabytes = client.status().await?.db_size as f64 / 1e9;
        recorder.note(format!("{} keys, {gigabytes:.1} GB", client.count(PREFIX).await?));
        load.ok().with_context(|| format!("the load takes more than {LOAD_MAX:?}"))??;
        loaded = keys;

        recorder.phase("after the load");
        let mut writers = Background::default();
        let client = client.clone();
        writers.at_rate(PUTS_PER_SECOND, move |_| {
            let client = client.clone();
            let key = loaded_key(data.number(rand::random_range(0..keys)));
            async move { Ok(client.put(key, value(data.value)).await.map(drop)?) }
        });
        writers.run_for(AFTER_LOAD).await?;
        recorder.phase(&format!("{keys} keys"));
        writers.run_for(MEASURED).await?;
    }
    Ok(())
}
