//! The JSON gateway over WebSockets. The client here knows only the frames that it needs.

use anyhow::{Context, Result, bail, ensure};
use tests::{Member, Program};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{enable_authentication, post, start};
use crate::admission::await_metric;
use crate::program;

/// A key, and its expected answer, from RFC 6455, section 1.3.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPT: &str = "sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=";
/// The opcodes of frames.
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PONG: u8 = 10;
/// Marks the last frame of a message.
const LAST: u8 = 0x80;
const MESSAGE_MEMORY: &str = r#"quorate_request_memory_in_bytes{Class="message"}"#;

struct Socket {
    stream: BufReader<TcpStream>,
    /// The head of the response to the handshake, in lower case.
    head: String,
    /// The code and the reason with which the server has closed the socket.
    closed: Option<(u16, String)>,
}

impl Socket {
    async fn open(member: &Member, path: &str, headers: &str) -> Result<Socket> {
        let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", member.client_port())).await?);
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {KEY}\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(stream.read_line(&mut head).await? > 0, "the connection ended: {head}");
        }
        Ok(Socket { stream, head: head.to_lowercase(), closed: None })
    }

    /// Sends a frame. Its mask is zero.
    async fn send_frame(&mut self, first: u8, data: &str) -> Result<()> {
        let len = match data.len() {
            len @ ..126 => vec![0x80 | len as u8],
            len => [&[0x80 | 127][..], &(len as u64).to_be_bytes()].concat(),
        };
        Ok(self.stream.write_all(&[&[first][..], &len, &[0; 4], data.as_bytes()].concat()).await?)
    }

    async fn send(&mut self, text: &str) -> Result<()> {
        self.send_frame(LAST | TEXT, text).await
    }

    /// The frames of the next text. None when the server closes the connection.
    async fn receive_frames(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut frames = Vec::new();
        while let Ok(first) = self.stream.read_u8().await {
            let len = match self.stream.read_u8().await? {
                126 => self.stream.read_u16().await?.into(),
                127 => self.stream.read_u64().await?,
                len => len.into(),
            };
            let mut payload = vec![0; usize::try_from(len)?];
            self.stream.read_exact(&mut payload).await?;
            if first == LAST | CLOSE {
                self.closed = payload.split_first_chunk().map(|(code, reason)| {
                    (u16::from_be_bytes(*code), String::from_utf8_lossy(reason).into())
                });
                break;
            }
            ensure!(first & !LAST == if frames.is_empty() { TEXT } else { CONTINUATION }, "frame {first:x}");
            frames.push(payload);
            if first & LAST != 0 {
                return Ok(frames);
            }
        }
        Ok(Vec::new())
    }

    /// The next text. `None` when the server closes the connection.
    async fn receive(&mut self) -> Result<Option<String>> {
        let frames = self.receive_frames().await?;
        Ok((!frames.is_empty()).then(|| String::from_utf8(frames.concat())).transpose()?)
    }
}

/// Both servers give the same answers.
async fn on_both(test: impl AsyncFn(&Member) -> Result<()>) -> Result<()> {
    for program in [Some(program()), Program::etcd_or_skip()].into_iter().flatten() {
        let by = program.path().display().to_string();
        test(&start(program, &["--bcrypt-cost=4"]).await?).await.context(by)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_works_over_a_websocket() -> Result<()> {
    on_both(async |member| {
        let mut socket = Socket::open(member, "/v3/watch", "").await?;
        ensure!(socket.head.starts_with("http/1.1 101") && socket.head.contains(ACCEPT), "{}", socket.head);
        socket.send(r#"{"create_request":{"key":"YQ==","watch_id":"1"}}"#).await?;
        let created = socket.receive().await?.context("an answer")?;
        ensure!(created.contains(r#""created":true"#), "{created}");
        ensure!(post(member, "/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await?.status == 200);
        let event = socket.receive().await?.context("an event")?;
        ensure!(event.ends_with(r#""kv":{"key":"YQ==","create_revision":"2","mod_revision":"2","version":"1","value":"Yg=="}}]}}"#), "{event}");
        // The client continues to send requests on the same stream.
        socket.send(r#"{"cancel_request":{"watch_id":"1"}}"#).await?;
        let canceled = socket.receive().await?.context("an answer")?;
        ensure!(canceled.contains(r#""canceled":true"#), "{canceled}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_ends_a_websocket() -> Result<()> {
    on_both(async |member| {
        let mut socket = Socket::open(member, "/v3/nothing", "").await?;
        let error = socket.receive().await?.context("an answer")?.replace(", ", ",");
        ensure!(error == r#"{"code":5,"message":"Not Found"}"#, "{error}");
        ensure!(socket.receive().await?.is_none());
        Ok(())
    })
    .await
}

/// A browser cannot set the header `Authorization` for a WebSocket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_websocket_is_in_its_sub_protocol_or_a_cookie() -> Result<()> {
    on_both(async |member| {
        enable_authentication(member).await?;
        let login = post(member, "/v3/auth/authenticate", r#"{"name":"root","password":"pw"}"#).await?;
        let token = login.token().context("a token")?;
        for (headers, allowed) in [
            (format!("Sec-WebSocket-Protocol: Bearer, {token}\r\n"), true),
            (format!("Cookie: a=b; token={token}\r\n"), true),
            (String::new(), false),
        ] {
            let mut socket = Socket::open(member, "/v3/watch", &headers).await?;
            ensure!(socket.head.contains("sec-websocket-protocol: bearer") == headers.starts_with("Sec"));
            socket.send(r#"{"create_request":{"key":"YQ=="}}"#).await?;
            let created = socket.receive().await?.context("an answer")?;
            ensure!(created.contains("user name is empty") != allowed, "{headers}: {created}");
        }
        Ok(())
    })
    .await
}

/// etcd never answers a unary call over a WebSocket, because its body does not end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unary_call_over_a_websocket_is_answered() -> Result<()> {
    let member = start(program(), &[]).await?;
    let mut socket = Socket::open(&member, "/v3/kv/range", "").await?;
    socket.send(r#"{"key":"YQ=="}"#).await?;
    let answer = socket.receive().await?.context("an answer")?;
    ensure!(answer.starts_with(r#"{"header":{"#), "{answer}");
    ensure!(socket.receive().await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_websocket_that_exceeds_a_limit_learns_the_reason() -> Result<()> {
    let member = start(program(), &["--request-memory=32MiB"]).await?;
    let mut socket = Socket::open(&member, "/v3/watch", "").await?;
    let head = [&[LAST | TEXT, 0x80 | 127][..], &(1_u64 << 30).to_be_bytes(), &[0; 4]].concat();
    socket.stream.write_all(&head).await?;
    ensure!(socket.receive().await?.is_none());
    let (code, reason) = socket.closed.context("no reason for a long message")?;
    ensure!(code == 1009 && reason.starts_with("a message is longer than"), "{code} {reason}");

    let request = format!(r#"{{"create_request":{{"key":"YQ=="}}{}}}"#, " ".repeat(3 << 20));
    let mut open = vec![];
    for _ in 0..10 {
        let mut socket = Socket::open(&member, "/v3/watch", "").await?;
        socket.send(&request).await?;
        if socket.receive().await?.is_none() {
            ensure!(
                socket.closed == Some((1013, "etcdserver: too many requests".into())),
                "{:?}",
                socket.closed
            );
            return Ok(());
        }
        open.push(socket);
    }
    bail!("the buffers of ten sockets fit into the memory")
}

/// Regression test: each unfinished message took 4 MB beyond `--request-memory`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_message_takes_memory_and_loses_it_to_others() -> Result<()> {
    let member = start(program(), &["--request-memory=32MiB"]).await?;
    let beginning = format!(r#"{{"create_request":{{"key":"{}"#, "A".repeat(40_000));
    let mut honest = Socket::open(&member, "/v3/watch", "").await?;
    honest.send_frame(TEXT, &beginning).await?;
    await_metric(&member, MESSAGE_MEMORY, |bytes| bytes > 40_000.0).await?;
    honest.send_frame(LAST | CONTINUATION, r#""}}"#).await?;
    ensure!(honest.receive().await?.context("an answer")?.contains(r#""created":true"#));
    for _ in 0..100 {
        honest.send_frame(LAST | PONG, &"p".repeat(100)).await?;
    }
    await_metric(&member, MESSAGE_MEMORY, |bytes| bytes == 0.0).await?;
    let kept = member.metric(r#"quorate_request_memory_in_bytes{Class="watch"}"#)?;
    ensure!(kept > 80_000.0, "the socket's buffer is not booked: {kept}");

    let mut stalled = Vec::new();
    for _ in 0..6 {
        stalled.push(Socket::open(&member, "/v3/watch", "").await?);
        stalled.last_mut().context("a socket")?.send_frame(TEXT, &beginning).await?;
    }
    await_metric(&member, "quorate_stalled_streams_reset_total", |resets| resets > 0.0).await?;
    member.connect().await?.put("long", vec![0; 1_000_000]).await?;
    honest.send(r#"{"create_request":{"key":"YQ=="}}"#).await?;
    ensure!(honest.receive().await?.context("an answer")?.contains(r#""created":true"#));
    Ok(())
}

/// Regression test: the member collected a whole list before it sent the message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_response_is_sent_in_several_frames() -> Result<()> {
    let member = start(program(), &[]).await?;
    let client = member.connect().await?;
    for at in 0..30 {
        client.put(format!("a{at}"), vec![0; 100_000]).await?;
    }
    let mut socket = Socket::open(&member, "/v3/kv/range", "").await?;
    socket.send(r#"{"key":"YQ==","range_end":"Yg=="}"#).await?;
    let frames = socket.receive_frames().await?;
    ensure!(frames.iter().all(|frame| frame.len() < 1_000_000));
    let list: serde_json::Value = serde_json::from_slice(&frames.concat())?;
    ensure!(list["kvs"].as_array().context("keys")?.len() == 30);
    Ok(())
}
