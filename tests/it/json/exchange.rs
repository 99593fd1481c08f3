//! A request to the JSON gateway, and its response in a form that is equal for both servers.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long a response may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// The ids in the header of each response.
const IDS: &str = r#""cluster_id":"8978608110883209417","member_id":"3537837828756892010","#;
/// After a time limit, etcd returns one of these errors. It depends on which part of etcd notices the end first.
const LATE: &str = "context deadline exceeded";
const RESET: &str = "stream terminated by RST_STREAM with error code: CANCEL";
/// Fields whose values differ between the servers or between two runs.
const VARIABLE: &[&str] = &[
    r#""dbSize":""#,
    r#""dbSizeInUse":""#,
    r#""raftIndex":""#,
    r#""raftAppliedIndex":""#,
    r#""token":""#,
    r#""blob":""#,
    r#""remaining_bytes":""#,
    r#""clientURLs":[""#,
];

/// A request.
#[derive(Debug)]
pub struct Exchange {
    request: Request<Full<Bytes>>,
    /// How many lines of the response are read. `None`: all.
    lines: Option<usize>,
}

/// The response to a request.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    headers: HeaderMap,
    /// The body, or its first lines.
    pub body: Vec<u8>,
}

impl Exchange {
    /// The request in a line of a script.
    pub fn parse(line: &str) -> Result<Self> {
        let mut lines = None;
        let mut request = Request::post("/");
        let mut rest = line;
        loop {
            let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
            if word.starts_with('/') {
                let request = request.uri(word).body(Full::from(body(after)?))?;
                return Ok(Self { request, lines });
            }
            rest = after;
            match (word.parse(), word.split_once('=')) {
                (Ok(number), _) => lines = Some(number),
                (_, Some((name, value))) => request = request.header(name, value.replace('_', " ")),
                _ => request = request.method(word),
            }
        }
    }

    /// Sends the request on a new connection.
    pub async fn run(mut self, port: u16) -> Result<Answer> {
        let host = format!("localhost:{port}").try_into()?;
        self.request.headers_mut().entry("host").or_insert(host);
        timeout(PATIENCE, self.exchange(port)).await.context("no response")?
    }

    async fn exchange(self, port: u16) -> Result<Answer> {
        let stream = TokioIo::new(TcpStream::connect(("127.0.0.1", port)).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let connection = tokio::spawn(connection);
        let (head, mut incoming) = sender.send_request(self.request).await?.into_parts();
        let mut body = Vec::new();
        let enough = |body: &[u8]| {
            self.lines.is_some_and(|lines| body.iter().filter(|byte| **byte == b'\n').count() >= lines)
        };
        while !enough(&body) {
            let Some(frame) = incoming.frame().await else { break };
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        connection.abort();
        Ok(Answer { status: head.status, headers: head.headers, body })
    }
}

/// Replaces `(1000 x A)` by repetitions and `(hex ff)` by a byte.
fn body(text: &str) -> Result<Vec<u8>> {
    let Some((before, after)) = text.split_once('(') else { return Ok(text.into()) };
    let (inside, after) = after.split_once(')').context("a bracket is open")?;
    let replaced = match inside.split_once(' ') {
        Some(("hex", byte)) => vec![u8::from_str_radix(byte, 16)?],
        Some((times, part)) => part.trim_start_matches("x ").repeat(times.parse()?).into_bytes(),
        None => bail!("unknown: {inside}"),
    };
    Ok([before.as_bytes().to_vec(), replaced, body(after)?].concat())
}

impl Answer {
    /// The token in the response to a login.
    pub fn token(&self) -> Option<String> {
        let body: serde_json::Value = serde_json::from_slice(&self.body).ok()?;
        Some(body.get("token")?.as_str()?.to_owned())
    }

    /// The status, the body and unusual headers, in a form that does not depend on the server.
    pub fn lines(&self) -> Vec<String> {
        let text = tests::as_our_release(&String::from_utf8_lossy(&self.body));
        let mut bodies = text.lines().map(|line| without_variable_values(self.status, line));
        let mut lines = vec![format!("{} {}", self.status.as_u16(), bodies.next().unwrap_or_default())];
        lines.extend(bodies);
        lines.extend(self.unusual_headers());
        lines
    }

    fn unusual_headers(&self) -> Vec<String> {
        let value =
            |name: &str| self.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let mut unusual = Vec::new();
        for (name, usual) in [
            (CONTENT_TYPE.as_str(), Some("application/json")),
            ("grpc-metadata-content-type", (self.status == 200).then_some("application/grpc")),
            ("access-control-allow-origin", Some("*")),
            (WWW_AUTHENTICATE.as_str(), None),
            (LOCATION.as_str(), None),
        ] {
            if value(name).as_deref() != usual {
                unusual.push(format!("{name}: {}", value(name).unwrap_or("none".into())));
            }
        }
        unusual
    }
}

/// Removes the spaces that Go adds, the ids of the member, and values that differ between two runs.
fn without_variable_values(status: StatusCode, line: &str) -> String {
    let mut line = line.replace(", \"", ",\"").replace("}, {", "},{").replace(IDS, "").replace(RESET, LATE);
    for begin in VARIABLE {
        replace_value(&mut line, begin, |_| true);
    }
    for begin in [r#""ID":""#, r#""lease":""#] {
        replace_value(&mut line, begin, |random| random.len() > 10);
    }
    // The remaining time, but not the granted time in the response to a grant.
    if line.contains("grantedTTL") {
        replace_value(&mut line, r#""TTL":""#, |_| true);
    }
    // `Hash` depends on the storage engine, `HashKV` does not.
    if let Some((before, _)) = line.split_once(r#""hash":"#).filter(|_| !line.contains("hash_revision")) {
        line = format!("{before}\"hash\":#}}");
    }
    let message = line.split_once(r#""message":""#).map_or("", |(_, message)| message);
    let explains_json = ["proto:", "invalid character", "unexpected EOF", "json:", "invalid JSON"];
    if status == 400 && explains_json.iter().any(|begin| message.starts_with(begin)) {
        replace_value(&mut line, r#""message":""#, |_| true);
        return line.replace('#', "invalid JSON");
    }
    line
}

/// Replaces each text after `begin` by `#`, if it matches.
fn replace_value(line: &mut String, begin: &str, matches: impl Fn(&str) -> bool) {
    let mut from = 0;
    while let Some(at) = line[from..].find(begin) {
        from += at + begin.len();
        let end = from + line[from..].replace("\\\"", "__").find('"').unwrap_or(0);
        if matches(&line[from..end]) {
            line.replace_range(from..end, "#");
        }
    }
}
