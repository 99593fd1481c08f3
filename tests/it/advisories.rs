//! etcd's published security advisories, and the tests which show that this server does not have the same error.
//!
//! | advisory | the error in etcd | tests here |
//! |---|---|---|
//! | CVE-2018-1098, CVE-2018-1099, CVE-2018-5702 | a web page could send requests to a local member | [`web_pages_cannot_write`] |
//! | CVE-2020-15106 (GHSA-p4g4-wgrh-qrg2) | a wrong record length in the write-ahead log caused a panic | `snapshot`, `directory/tests.rs`; `raftlog`, `tests/corrupt_files.rs` |
//! | CVE-2020-15112 (GHSA-m332-53r6-2w93) | a wrong index in the write-ahead log caused a panic | the same |
//! | CVE-2020-15113 (GHSA-chh6-ppwq-jh92) | a data directory could be readable for all users | `datadir`: `a_second_process_is_refused_and_the_directory_is_private` |
//! | CVE-2020-15114 | `etcd gateway` could have itself as its endpoint | `proxy`: `wrong_flags_are_refused_as_in_etcd` |
//! | GHSA-j86v-2vjr-fg8f, GHSA-h8g9-6gvh-5mrc | `etcd gateway` accepted members from DNS records without TLS | `proxy::discovery`: `members_from_dns_records_must_use_tls` |
//! | CVE-2021-28235 (GHSA-gmph-wf7j-9gcm) | a debug page showed passwords | [`http_pages_show_no_password`] |
//! | CVE-2023-32082 (GHSA-3p4g-rcw5-8298) | `LeaseTimeToLive` showed the names of keys without the right to read them | `auth`: `a_lease_needs_the_rights_of_its_keys` |
//! | CVE-2026-33343 (GHSA-rfx7-8w68-q57q) | nested transactions were not checked | `auth`: `a_transaction_needs_the_rights_of_all_its_parts` |
//! | CVE-2026-33413 (GHSA-q8m4-xhhv-38mg) | `MemberList`, `Alarm`, `Compact` and calls for leases needed no login | `auth::matrix`, for every method |
//! | CVE-2026-44283 (GHSA-x35m-3gp4-4fh5) | a `Put` in a transaction could return the old value, or attach a lease, without the right to do so | `auth`: `a_transaction_needs_the_rights_of_all_its_parts`, `a_lease_needs_the_rights_of_its_keys` |
//! | GHSA-xg4h-6gfc-h4m8 | with the right to read one key, a user could watch all keys after it | `auth`: `a_watch_needs_the_right_only_when_it_is_created` |
//! | CVE-2026-59818 (GHSA-3wh4-j44w-pg92) | the port for gRPC accepted revoked certificates if HTTP had its own port | `tls`: `a_revoked_certificate_is_refused_with_a_separate_http_port` |
//! | CVE-2026-73500 (GHSA-6vch-q96h-7gc3) | unfinished TLS handshakes were not limited | `floods`: `unfinished_handshakes_keep_nobody_out` |
//! | GHSA-528j-9r78-wffx | each login wrote the password into the write-ahead log | `auth::secrets` |
//! | GHSA-9gp7-6833-wv89 | a negative cluster size in the discovery service caused a panic | `process/discovery/registry.rs`: `the_size_is_a_positive_number` |
//! | GHSA-pm3m-32r3-7mfh | with a negative retention, etcd compacted all the time | `config/validate.rs`: `a_negative_retention_never_compacts` |
//! | GHSA-5x4g-q5rc-36jp | `--cipher-suites` accepted insecure suites | `trust`, `suites.rs`: `names_are_go_s` |
//!
//! HTTP/2 itself had errors that affected etcd through its libraries:
//!
//! | advisory | the error | tests here |
//! |---|---|---|
//! | CVE-2023-44487 ("rapid reset") | cancelled requests were not limited | [`cancelled_requests_keep_nobody_out`] |
//! | CVE-2023-45288 ("CONTINUATION flood") | the server read headers without an end | [`headers_without_an_end_are_refused`] |
//!
//! These have no test, because the part with the error does not exist here, or etcd changed only its documentation:
//!
//! - CVE-2018-16886 (GHSA-h6xx-pmxh-3wgp): the JSON gateway sent requests with the certificate of the server, and so as
//!   the user with its name. Here, the gateway sends nothing over a connection, and only a token names its user.
//! - CVE-2020-15136: `etcd gateway` checks the certificates only of members from DNS records, not of `--endpoints`. That
//!   is still so in etcd, and here. The gateway only forwards TCP, so each client checks the member's certificate itself.
//! - CVE-2020-15115 (GHSA-4993-m7g5-r9hh): passwords may be short. That is still so in etcd, and here.
//! - GHSA-vjg6-93fv-qv64: the log gave a wrong reason for a failed login of a user without a password. Here, the log
//!   line has the same error as the response (`api/services/auth.rs`).
//! - CVE-2022-34038: a panic in the writer of the write-ahead log, which no client can cause. etcd disputes it.
//! - CVE-2026-33186: in gRPC's Go library, a path without its first slash skipped rules about paths. Here, a table has
//!   the handler and the right of each method (`api/call/method.rs`), so no path leads to one without the other.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Member, Options, http};

use crate::auth::session;
use crate::program;

/// A member that does not read for so long has a bug.
const PATIENCE: Duration = Duration::from_secs(60);

/// A page can send simple requests to any host. Its own host name can lead to this machine (DNS rebinding), but then
/// the browser sends that name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn web_pages_cannot_write() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--host-whitelist=localhost")).await?;
    let body = r#"{"key":"a2V5","value":"dmFsdWU="}"#;
    for path in ["/v3/kv/put", "/v3beta/kv/put", "/etcdserverpb.KV/Put"] {
        let mut stream = TcpStream::connect(("127.0.0.1", member.client_port()))?;
        write!(
            stream,
            "POST {path} HTTP/1.1\r\nHost: page.example\r\nOrigin: http://page.example\r\n\
             Content-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.starts_with("HTTP/1.1 421"), "{path}: {response}");
    }
    ensure!(member.connect().await?.get("key").await?.is_none(), "the page has written");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_pages_show_no_password() -> Result<()> {
    let mut session = session::start(program()).await?;
    for (request, response) in [
        ("root: user add root secret", "ok, auth revision 2"),
        ("root: user grant root root", "ok, auth revision 3"),
        ("root: auth enable", "ok, auth revision 3"),
        ("root: login root secret", "a token"),
    ] {
        ensure!(session.run(request).await? == response, "{request}");
    }
    for path in ["/debug/requests", "/debug/events", "/debug/vars", "/metrics", "/health"] {
        let (_, _, body) = http(session.member.client_port(), "GET", path)?;
        ensure!(!body.contains("secret"), "{path}: {body}");
    }
    Ok(())
}

/// Frame types and flags of HTTP/2.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
    let header = [length[1], length[2], length[3], kind, flags];
    [&header[..], &stream.to_be_bytes(), payload].concat()
}

/// One header field, without compression. Both texts must be shorter than 127 bytes.
fn field(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("a short text")], text.as_bytes()].concat();
    [vec![0], text(name), text(value)].concat()
}

/// The headers of a gRPC call.
fn range_headers() -> Vec<u8> {
    [
        field(":method", "POST"),
        field(":scheme", "http"),
        field(":path", "/etcdserverpb.KV/Range"),
        field(":authority", "localhost"),
        field("content-type", "application/grpc"),
        field("te", "trailers"),
    ]
    .concat()
}

/// Opens an HTTP/2 connection. A thread reads and ignores all responses.
fn connect_http2(member: &Member) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", member.client_port()))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
    stream.write_all(&frame(SETTINGS, 0, 0, &[]))?;
    let mut responses = stream.try_clone()?;
    std::thread::spawn(move || std::io::copy(&mut responses, &mut std::io::sink()));
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_requests_keep_nobody_out() -> Result<()> {
    const REQUESTS: u32 = 10_000;
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    let member = Member::start(program()).await?;
    let memory = member.resident_bytes()?;
    let mut attacker = connect_http2(&member)?;
    for stream in (0..REQUESTS).map(|request| 2 * request + 1) {
        let request = frame(HEADERS, END_HEADERS, stream, &range_headers());
        let sent = attacker.write_all(&[request, frame(RST_STREAM, 0, stream, &CANCEL)].concat());
        if sent.is_err() {
            // The member may disconnect such a client.
            break;
        }
    }
    member.connect().await?.put("k", "v").await?;
    let more = member.resident_bytes()?.saturating_sub(memory);
    ensure!(more < 128 << 20, "{REQUESTS} cancelled requests use {} MiB", more >> 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_without_an_end_are_refused() -> Result<()> {
    /// More than all buffers between the attacker and the member can hold.
    const BYTES: usize = 64 << 20;
    let member = Member::start(program()).await?;
    let mut attacker = connect_http2(&member)?;
    attacker.write_all(&frame(HEADERS, 0, 1, &range_headers()))?;
    let part = frame(CONTINUATION, 0, 1, &field("x", &"x".repeat(100)).repeat(150));
    let refused = (0..BYTES / part.len()).find_map(|_| attacker.write_all(&part).err());
    let refused = refused.with_context(|| format!("the member has read {} MiB of headers", BYTES >> 20))?;
    // A timeout would mean that the member hangs.
    ensure!(matches!(refused.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset), "{refused}");
    member.connect().await?.put("k", "v").await?;
    Ok(())
}
