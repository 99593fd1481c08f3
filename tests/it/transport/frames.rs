//! Compares the frames of each RPC with etcd's. The tests in `differential` compare the content of the messages.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Buf;
use http::HeaderMap;
use prost::Message;
use tokio::time::timeout;

use super::calls::{self, Call, Known};
use super::*;

/// Headers that have not come within this time wait for a message. Headers that are sent at once can only be mistaken for those.
const QUIET: Duration = Duration::from_millis(300);
/// Go's HTTP/2 server divides a longer message by the size of its buffer.
const UNDIVIDED_BYTES_MAX: usize = 4000;

/// How a call is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Manner {
    /// The request is no valid message. A client that streams its requests does not end its side.
    Malformed,
    /// The content type has a suffix, and a header makes each RPC fail before it runs.
    Refused,
    /// The request ends without a message.
    Empty,
    Usual,
}

/// The frames of one call, as lines, and its first message.
#[derive(Default)]
struct Record {
    lines: Vec<String>,
    first: Option<Bytes>,
    messages: usize,
    /// The frames of the message that has begun.
    frames: Vec<Bytes>,
}

impl Record {
    fn fields(&mut self, kind: &str, fields: &HeaderMap) {
        let field = |(name, value): (&http::HeaderName, &http::HeaderValue)| match name.as_str() {
            "grpc-message" if !value.is_empty() => format!("{name}: a text"),
            _ => format!("{name}: {value:?}"),
        };
        // Only browsers read these, and they cannot speak gRPC (`differences.md`).
        let fields = fields.iter().filter(|(name, _)| !name.as_str().starts_with("access-control-"));
        self.lines.push(format!("{kind} {}", Vec::from_iter(fields.map(field)).join(", ")));
    }

    fn data(&mut self, frame: Bytes, port: Port) {
        self.frames.push(frame);
        let data = self.frames.concat();
        let Some(mut prefix) = data.get(1..5) else { return };
        let len = 5 + prefix.get_u32() as usize;
        if data.len() < len {
            return;
        }
        let may_divide = len > if port == Port::TlsWithHttp { UNDIVIDED_BYTES_MAX } else { 16 << 10 };
        let line = match (data.len() - len, self.frames.len()) {
            (1.., _) => "a frame with more than one message",
            (0, 2..) if !may_divide => "a short message in several frames",
            _ => "a message in frames of its own",
        };
        // Snapshots have different sizes.
        if self.lines.last().is_none_or(|last| last != line) {
            self.lines.push(line.to_owned());
        }
        self.first.get_or_insert_with(|| Bytes::copy_from_slice(&data[5..len]));
        self.messages += 1;
        self.frames.clear();
    }
}

async fn record(
    client: SendRequest<Bytes>,
    port: Port,
    call: &Call,
    manner: Manner,
    known: &Known,
) -> Result<Record> {
    let mut head = http::Request::post(format!("http://localhost{}", call.path)).header("te", "trailers");
    head = match manner {
        Manner::Refused => {
            head.header("content-type", "application/grpc+proto").header("client-api-version", &b"\xff"[..])
        }
        _ => head.header("content-type", "application/grpc"),
    };
    if let Some(token) = &known.token {
        head = head.header("token", token);
    }
    let (mut response, mut request) = client.ready().await?.send_request(head.body(())?, false)?;
    let mut record = Record::default();
    if call.streams_requests() && manner == Manner::Usual {
        ensure!(timeout(QUIET, &mut response).await.is_err(), "the headers come before the first request");
    }
    // The server may have refused the call already.
    match manner {
        Manner::Malformed => {
            request.send_data(Bytes::from_static(&[0, 0, 0, 0, 1, 0xff]), !call.streams_requests()).ok()
        }
        Manner::Empty => request.send_data(Bytes::new(), true).ok(),
        _ => request.send_data((call.request)(known), true).ok(),
    };
    if call.messages == Some(0) && manner == Manner::Usual {
        ensure!(timeout(QUIET, &mut response).await.is_err(), "the headers come without a message");
        return Ok(record);
    }
    let (head, mut body) = response.await?.into_parts();
    let kind = if body.is_end_stream() { "only headers" } else { "headers" };
    record.fields(&format!("{kind} {}", head.status), &head.headers);
    while let Some(frame) = body.data().await {
        let frame = frame?;
        body.flow_control().release_capacity(frame.len())?;
        record.data(frame, port);
        let is_joined = record.lines.last().is_some_and(|line| line.contains("more than one"));
        if call.messages == Some(record.messages) || is_joined {
            return Ok(record);
        }
    }
    if let Some(trailers) = body.trailers().await? {
        record.fields("trailers", &trailers);
    }
    if call.streams_requests() && manner == Manner::Malformed {
        record.lines.push(format!("reset {:?}", poll_fn(|context| request.poll_reset(context)).await?));
    }
    Ok(record)
}

/// Keeps the values of a response that later calls need.
fn learn(known: &mut Known, path: &str, message: Bytes) -> Result<()> {
    match path.rsplit('/').next() {
        Some("Status") => known.own_id = pb::StatusResponse::decode(message)?.leader,
        Some("MemberAdd") => {
            known.learner_id = pb::MemberAddResponse::decode(message)?.member.context("a member")?.id
        }
        Some("Campaign") => known.leader = proto::v3electionpb::CampaignResponse::decode(message)?.leader,
        Some("Authenticate") => known.token = Some(pb::AuthenticateResponse::decode(message)?.token),
        _ => {}
    }
    Ok(())
}

/// Makes each call in each manner. Returns the name and the frames of each one.
async fn record_all(member: &Member, port: Port) -> Result<Vec<(String, Vec<String>)>> {
    let (client, _pings) = connect(member).await?;
    let mut known = Known::default();
    let mut records = Vec::new();
    for call in calls::all() {
        for manner in [Manner::Malformed, Manner::Refused, Manner::Empty, Manner::Usual] {
            // A watch stream without requests stays open, and sends nothing.
            if manner == Manner::Empty && call.streams_requests() {
                continue;
            }
            let name = format!("{port:?}, {}, {manner:?}", call.path);
            let recorded =
                timeout(Duration::from_secs(60), record(client.clone(), port, &call, manner, &known)).await;
            let Record { lines, first, .. } = recorded.context(name.clone())?.context(name.clone())?;
            let succeeds =
                manner == Manner::Usual && call.messages != Some(0) && !call.path.ends_with("Promote");
            ensure!(
                first.is_some() == succeeds,
                "{name} of {}: {lines:?}",
                member.options().program.path().display()
            );
            first.map_or(Ok(()), |message| learn(&mut known, &call.path, message))?;
            records.push((name, lines));
        }
    }
    Ok(records)
}

/// Regression: an Erlang client decodes one message for each frame, and expects `grpc-message` after a success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_rpc_has_the_frames_of_etcd() -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let keys = Authority::new(dir.path())?.issue("server")?;
    let mut differences = String::new();
    for port in PORTS {
        let ours = start(Program::ours(), port, &keys).await?;
        let etcd = start(etcd.clone(), port, &keys).await?;
        let (ours, etcd) = tokio::try_join!(record_all(&ours, port), record_all(&etcd, port))?;
        for ((name, ours), (_, etcd)) in ours.into_iter().zip(etcd).filter(|(ours, etcd)| ours != etcd) {
            writeln!(differences, "{name}:\n  ours: {ours:?}\n  etcd: {etcd:?}")?;
        }
    }
    ensure!(differences.is_empty(), "{differences}");
    Ok(())
}
