//! `/debug/pprof/`: profiles of memory and CPU time for `go tool pprof`, and the list of threads. The paths are those of Go's
//! `net/http/pprof`.

use std::time::Duration;

use base::threads;
use bytes::Bytes;
use http::header::{HeaderName, HeaderValue, LOCATION};
use http::{Response, StatusCode};
use http_body_util::Full;
use observe::profile;
use tokio::sync::oneshot;

use super::health::values;
use super::{add_nosniff, plain_error, respond, vars};

const TEXT: &str = "text/plain; charset=utf-8";

const INDEX: &str = "<!doctype html>
<title>/debug/pprof/</title>
<h1>/debug/pprof/</h1>
<ul>
<li><a href=\"cmdline\">cmdline</a>: the command line of this process</li>
<li><a href=\"goroutine\">goroutine</a>: the threads of this process, with the CPU time that they used</li>
<li><a href=\"heap\">heap</a>: the memory in use, by the functions that allocated it</li>
<li><a href=\"profile\">profile</a>: the CPU time of the next 30 seconds, by thread</li>
</ul>
";

/// Answers a request. `path` is the part after `/debug/pprof`.
pub(super) async fn profile_page(path: &str, query: &str) -> Response<Full<Bytes>> {
    let mut response = match path {
        "" => {
            let mut moved = respond(StatusCode::MOVED_PERMANENTLY, TEXT, "");
            moved.headers_mut().insert(LOCATION, HeaderValue::from_static("/debug/pprof/"));
            moved
        }
        "/" => respond(StatusCode::OK, "text/html; charset=utf-8", INDEX),
        "/cmdline" => respond(StatusCode::OK, TEXT, vars::without_secrets(std::env::args()).join("\0")),
        "/goroutine" | "/threadcreate" => match profile::threads() {
            Ok(threads) => respond(StatusCode::OK, TEXT, threads),
            Err(failed) => error(StatusCode::INTERNAL_SERVER_ERROR, &failed.to_string()),
        },
        "/heap" if query.contains("seconds=") => {
            error(StatusCode::BAD_REQUEST, "\"seconds\" parameter is not supported for this profile type")
        }
        "/heap" => match heap().await {
            Ok(profile) => respond(StatusCode::OK, "application/octet-stream", profile),
            Err(failed) => error(StatusCode::INTERNAL_SERVER_ERROR, &format!("{failed:#}")),
        },
        "/profile" => match profile::cpu(duration(query)).await {
            Ok(profile) => respond(StatusCode::OK, "application/octet-stream", profile),
            Err(failed) => error(StatusCode::INTERNAL_SERVER_ERROR, &failed.to_string()),
        },
        _ => error(StatusCode::NOT_FOUND, "unknown profile: /debug/pprof/ lists all"),
    };
    add_nosniff(&mut response);
    response
}

/// The duration of a profile of CPU time, from the parameter `seconds`. As in Go, 30 seconds without a valid one.
fn duration(query: &str) -> Duration {
    let seconds = values(query, "seconds").next().and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(seconds.filter(|seconds| *seconds > 0).unwrap_or(30))
}

/// Makes the profile on a thread of its own, because this takes long.
async fn heap() -> anyhow::Result<Vec<u8>> {
    let (done, made) = oneshot::channel();
    threads::spawn_or_run("profile", move || drop(done.send(profile::heap())));
    made.await.expect("the thread sends its result")
}

/// An error whose text `go tool pprof` shows. It needs the header.
fn error(status: StatusCode, text: &str) -> Response<Full<Bytes>> {
    let mut response = plain_error(status, text);
    response.headers_mut().insert(HeaderName::from_static("x-go-pprof"), HeaderValue::from_static("1"));
    response
}
