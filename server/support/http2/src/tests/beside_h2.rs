//! Sends the same random frames to our server and to the server of the crate `h2`, and compares their replies after each
//! step. A sequence ends at its first difference, for which `differences.rs` must have a reason.

mod differences;
mod steps;

use std::collections::BTreeMap;

use futures::FutureExt as _;
use http::Method;
use http::request::Parts;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use self::steps::{State, Steps};
use super::*;

const SEQUENCES: u64 = 1000;
const STEPS_MAX: usize = 40;
const STREAMS_MAX: u32 = 4;

/// The frames that a server has sent after one step. The size of DATA frames and the time of WINDOW_UPDATE frames are a
/// server's choice, so they are not recorded.
#[derive(Debug, Default, PartialEq)]
struct Replies {
    /// For each stream: the number of HEADERS frames, the data, and whether the response has ended.
    responses: BTreeMap<u32, (usize, String, bool)>,
    resets: BTreeMap<u32, u32>,
    /// The type and payload of each frame with the flag ACK.
    confirmations: Vec<(u8, Vec<u8>)>,
    go_away: Option<u32>,
}

/// The reaction of a server to a step.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Verdict {
    Continues,
    Resets(h2::Reason),
    Disconnects(h2::Reason),
}

impl Replies {
    fn verdict(&self) -> Verdict {
        match (self.go_away, self.resets.values().next()) {
            (Some(reason), _) => Verdict::Disconnects(reason.into()),
            (None, Some(reason)) => Verdict::Resets((*reason).into()),
            (None, None) => Verdict::Continues,
        }
    }
}

impl Raw {
    async fn replies(&mut self, frames: &[u8]) -> Replies {
        self.0.write_all(frames).await.ok();
        // A paused clock advances only when the server has nothing to do.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let mut replies = Replies::default();
        while let Some(Some((head, payload))) = tokio::task::unconstrained(self.receive()).now_or_never() {
            match head.kind {
                frame::HEADERS | frame::DATA => {
                    let (headers, data, has_ended) = replies.responses.entry(head.stream).or_default();
                    match head.kind {
                        frame::HEADERS => *headers += 1,
                        _ => data.push_str(&String::from_utf8_lossy(&payload)),
                    }
                    *has_ended |= head.has(frame::END_STREAM);
                }
                frame::RST_STREAM => drop(replies.resets.insert(head.stream, (&payload[..]).get_u32())),
                frame::GOAWAY => replies.go_away = Some((&payload[4..]).get_u32()),
                _ if head.has(frame::ACK) => replies.confirmations.push((head.kind, payload)),
                _ => {}
            }
        }
        replies
    }
}

/// The body of each response: the request as the handler saw it. A request with the method PUT gets no response.
async fn describe(head: &Parts, body: &[u8]) -> Bytes {
    if head.method == Method::PUT {
        pending::<()>().await;
    }
    format!("{} {} {:?} {body:?}", head.method, head.uri, head.headers).into()
}

async fn serve_with_ours(stream: DuplexStream) {
    let handle = |request: Request<RequestBody>| async {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await else { return pending().await };
        Response::new(Full::new(describe(&head, &body.to_bytes()).await))
    };
    let settings = Settings { streams_max: STREAMS_MAX, ping_min_time: None, ..settings() };
    serve(stream, &settings, &Unlimited, pending(), handle).await.ok();
}

async fn serve_with_h2(stream: DuplexStream) {
    let handshake = h2::server::Builder::new().max_concurrent_streams(STREAMS_MAX).handshake(stream);
    let mut connection = handshake.await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        tokio::spawn(async move {
            let (head, mut body) = request.into_parts();
            let mut received = Vec::new();
            while let Some(data) = body.data().await {
                received.extend_from_slice(&data?);
            }
            let description = describe(&head, &received).await;
            respond.send_response(Response::new(()), false)?.send_data(description, true)
        });
    }
}

async fn connect_to<F: Future<Output = ()> + Send + 'static>(server: fn(DuplexStream) -> F) -> Raw {
    let (client, stream) = duplex(1 << 20);
    tokio::spawn(server(stream));
    let mut client = Raw::open(client).await;
    client.replies(&[]).await;
    client.send(frame::SETTINGS, frame::ACK, 0, &[]).await;
    client
}

async fn compare(seed: u64) {
    let mut ours = connect_to(serve_with_ours).await;
    let mut theirs = connect_to(serve_with_h2).await;
    let mut steps = Steps::new(StdRng::seed_from_u64(seed));
    let mut history = String::new();
    for _ in 0..STEPS_MAX {
        let step = steps.next();
        let our = ours.replies(&step.frames).await;
        let their = theirs.replies(&step.frames).await;
        history +=
            &format!("{:?} for stream {} ({:?}): {:?}\n", step.kind, step.stream, step.state, step.frames);
        if our.go_away.is_some() && our.go_away == their.go_away {
            return;
        }
        if our != their {
            let is_allowed = differences::reason(&step, our.verdict(), their.verdict()).is_some();
            return assert!(is_allowed, "{history}ours: {our:?}\nh2:   {their:?}");
        }
        for (stream, _) in our.responses.iter().filter(|(_, (.., has_ended))| *has_ended) {
            steps.set(*stream, State::Answered);
        }
        our.resets.keys().for_each(|stream| steps.set(*stream, State::Reset));
    }
}

#[test]
fn random_frames_get_the_replies_of_h2() {
    seeds::run(SEQUENCES, &[], |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(compare(seed));
    });
}
