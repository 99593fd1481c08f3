//! Badly behaved clients, chosen by a seed: they flood, read nothing, stop in the middle of a message, and disconnect.

mod calls;

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use prost::Message;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use calls::{HONEST_KEY, load};

/// The number and the size of the bad clients.
#[derive(Debug, Clone, Copy)]
pub struct Crowd {
    /// Chooses the calls, the manners and the times.
    pub seed: u64,
    /// The number of simultaneous connections.
    pub connections: u64,
    /// The most calls of a connection.
    pub streams_max: u64,
    /// A connection is replaced after at most this time.
    pub life_max: Duration,
}

/// The clients run until this value is dropped.
pub struct Running {
    _stop: oneshot::Sender<()>,
}

/// The way in which a client treats its calls.
#[derive(Debug, Clone, Copy)]
enum Manner {
    Reads,
    ReadsNothing,
    SendsHalf,
    SendsNothing,
    Cancels,
}

impl Crowd {
    /// Starts the clients on a thread with the lowest priority. The member must have the data of [`load`].
    pub fn start(self, url: &str) -> Result<Running> {
        let address = url.strip_prefix("http://").context("not a plain URL")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for connection in 0..self.connections {
            let random =
                StdRng::seed_from_u64(self.seed.wrapping_mul(self.connections).wrapping_add(connection));
            runtime.spawn(self.misbehave(address.to_owned(), random));
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || {
            // On Linux, this concerns only the thread. After an error, it keeps its priority.
            rustix::process::nice(19).ok();
            runtime.block_on(stopped).ok();
        });
        Ok(Running { _stop: stop })
    }

    /// Opens one connection after the other, until the server refuses one. Each one calls one method in one manner.
    async fn misbehave(self, address: String, mut random: StdRng) -> Result<()> {
        use Manner::{Cancels, Reads, ReadsNothing, SendsHalf, SendsNothing};
        loop {
            let (client, connection) = h2::client::handshake(TcpStream::connect(&address).await?).await?;
            // The tasks end with this set. Their errors are the client's own business.
            let mut tasks = JoinSet::new();
            tasks.spawn(async { Ok(connection.await?) });
            let (path, messages) = calls::choose(&mut random);
            let manners = [Reads, ReadsNothing, ReadsNothing, SendsHalf, SendsNothing, Cancels];
            let manner = *manners.choose(&mut random).expect("there are manners");
            for message in
                messages.into_iter().cycle().take(random.random_range(1..=self.streams_max) as usize)
            {
                tasks.spawn(call(client.clone(), format!("http://{address}{path}"), message, manner));
            }
            sleep(random.random_range(self.life_max / 15..self.life_max)).await;
        }
    }
}

/// A message with the prefix of gRPC.
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(5 + len);
    bytes.put_u8(0);
    bytes.put_u32(len as u32);
    message.encode_raw(&mut bytes);
    bytes.freeze()
}

async fn call(client: SendRequest<Bytes>, uri: String, message: Bytes, manner: Manner) -> Result<()> {
    let head = http::Request::post(uri).header("content-type", "application/grpc").header("te", "trailers");
    let (response, mut body) = client.ready().await?.send_request(head.body(())?, false)?;
    match manner {
        Manner::SendsNothing => {}
        Manner::SendsHalf => body.send_data(message.slice(..message.len() / 2), false)?,
        Manner::Reads | Manner::ReadsNothing | Manner::Cancels => body.send_data(message, true)?,
    }
    let mut response = response.await?.into_body();
    match manner {
        Manner::Cancels => {}
        Manner::Reads => {
            while let Some(data) = response.data().await {
                response.flow_control().release_capacity(data?.len())?;
            }
        }
        _ => std::future::pending().await,
    }
    Ok(())
}
