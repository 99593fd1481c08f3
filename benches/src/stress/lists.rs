//! One connection lists all keys many times at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use tests::unruly::framed;
use tokio::net::TcpStream;

use super::{AFTER_LOAD, Background, Recorder, quiet};
use crate::cases::{Data, all, load};
use crate::load::connect;

const FLOOD: Duration = Duration::from_secs(20);

pub(super) async fn run(recorder: &Recorder, url: &str, data: Data, lists: u64) -> Result<()> {
    recorder.phase("load");
    load(&connect(url, 10).await?, data).await?;
    recorder.phase("after the load");
    tokio::time::sleep(AFTER_LOAD).await;
    quiet(recorder, "quiet").await;

    recorder.phase("lists");
    let stream = TcpStream::connect(url.strip_prefix("http://").context("not a plain URL")?).await?;
    stream.set_nodelay(true)?;
    let mut settings = h2::client::Builder::new();
    settings.initial_window_size(4 << 20).initial_connection_window_size(16 << 20);
    let (client, connection) = settings.handshake(stream).await?;
    let mut clients = Background::default();
    let received = Arc::<AtomicU64>::default();
    clients.add(async { Ok(connection.await?) });
    for _ in 0..lists {
        clients.add(list_again_and_again(client.clone(), url.to_owned(), Arc::clone(&received)));
    }
    let result = clients.run_for(FLOOD).await;
    recorder.note(format!("{lists} lists received {} MB", received.load(Ordering::Relaxed) / 1_000_000));
    result
}

/// Lists all keys until an error. Responses are counted and dropped: to decode them would need more processor time than
/// the member has.
async fn list_again_and_again(
    mut client: SendRequest<Bytes>,
    url: String,
    received: Arc<AtomicU64>,
) -> Result<()> {
    let message = framed(&all(0));
    loop {
        client = client.ready().await?;
        let head = http::Request::post(format!("{url}/etcdserverpb.KV/Range"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (response, mut body) = client.send_request(head.body(())?, false)?;
        body.send_data(message.clone(), true)?;
        let (head, mut response) = response.await?.into_parts();
        while let Some(data) = response.data().await {
            let len = data?.len();
            received.fetch_add(len as u64, Ordering::Relaxed);
            response.flow_control().release_capacity(len)?;
        }
        let status = response.trailers().await?.unwrap_or(head.headers);
        ensure!(status.get("grpc-status").is_some_and(|code| code == "0"), "a list failed: {status:?}");
    }
}
