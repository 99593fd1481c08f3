//! One stream has many watches, each for its own key.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::Client;

use super::{Recorder, quiet};
use crate::cases::{Data, create_watch, load, loaded_key};
use crate::load::connect;

pub(super) async fn run(recorder: &Recorder, url: &str, watches: u64) -> Result<()> {
    quiet(recorder, "quiet").await;
    recorder.phase("create");
    let mut client = Client::connect(url, None).await?;
    let requests = (0..watches).map(|number| {
        create_watch(pb::WatchCreateRequest { key: loaded_key(number).into(), ..Default::default() })
    });
    let mut responses = client.watch.watch(tokio_stream::iter(requests)).await?.into_inner();
    for _ in 0..watches {
        let response = responses.message().await?.context("the stream has ended")?;
        ensure!(response.created && !response.canceled, "a watch was refused: {response:?}");
    }
    quiet(recorder, "watching").await;

    recorder.phase("an event for each");
    let events = async {
        for _ in 0..watches {
            let response = responses.message().await?.context("the stream has ended")?;
            ensure!(response.events.len() == 1, "not one event: {response:?}");
        }
        Ok(())
    };
    let channels = connect(url, 1).await?;
    tokio::try_join!(events, load(&channels, Data { keys: watches, value: 256, shuffled: true }))?;
    drop((responses, client));
    quiet(recorder, "closed").await;
    Ok(())
}
