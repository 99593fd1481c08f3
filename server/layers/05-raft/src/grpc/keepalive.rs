//! Keeps a connection open while it carries a long message over a narrow link.
//!
//! A member closes a connection on which nothing arrives for `--raft-read-timeout`. The sender of a long message gets no
//! answer for longer than that, and its pings wait behind the message. So the receiver sends pulses.

use std::time::Duration;

use futures::Stream;
use proto::peer as pb;
use proto::peer::peer_client::PeerClient;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::Channel;

use crate::transport::link::Link;

/// The time between two pulses. `--raft-read-timeout` is at least five seconds. A slow link delays all pulses alike.
const INTERVAL: Duration = Duration::from_secs(2);

/// Receives pulses until it is dropped.
pub(crate) struct Pulses {
    _receiving: JoinSet<()>,
}

/// Makes a call that sends long messages over the connection of `client`.
pub(crate) async fn with_pulses<T>(
    link: &Link,
    mut client: PeerClient<Channel>,
    call: impl Future<Output = T>,
) -> (T, Pulses) {
    let request = link.request(pb::PulseRequest {});
    // A member of the first releases refuses this call. The other call reports all other errors.
    let mut receiving = Box::pin(async move {
        if let Ok(mut pulses) = client.pulses(request).await {
            while let Ok(Some(_)) = pulses.get_mut().message().await {}
        }
    });
    let mut tasks = JoinSet::new();
    // The first poll sends the request. It must not wait behind a long message.
    if futures::poll!(&mut receiving).is_pending() {
        tasks.spawn(receiving);
    }
    (call.await, Pulses { _receiving: tasks })
}

/// The pulses for a peer.
pub fn pulses() -> impl Stream<Item = Result<pb::Pulse, Status>> + Send + 'static {
    futures::stream::unfold((), |()| async {
        tokio::time::sleep(INTERVAL).await;
        Some((Ok(pb::Pulse {}), ()))
    })
}
