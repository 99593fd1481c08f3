//! Requests to services for credentials: those of the cloud on its own hosts, and those that exchange tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Http, Lost, Tls};

/// How long a connection may take to open: six round trips of 300 ms.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// How long an answer may take. The service on a host first asks a distant one.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// No further try begins after this time.
const RETRY_MAX: Duration = Duration::from_secs(20);
/// The pause after the first try. It doubles after each further one, five times at most.
const PAUSE: Duration = Duration::from_millis(200);
/// The path of Azure's service on a host.
const AZURE_PATH: &str = "/metadata/identity/oauth2/token";
/// For how long Azure's service may answer 410 during an update.
const AZURE_UPDATE_MAX: Duration = Duration::from_secs(70);
/// The number of tries.
const TRIES_MAX: u32 = 6;
/// The number of tries at the cloud's default address, as long as it has never answered. Most hosts have no such service.
const GUESSES_MAX: u32 = 3;
/// The greatest length of an answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// An HTTP client that repeats its requests, and checks the answers.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    http: Http,
    has_answered: Arc<AtomicBool>,
}

impl Service {
    pub(crate) fn new(tls: Tls) -> Self {
        Self { http: Http::new(tls, CONNECT_MAX), has_answered: Arc::default() }
    }

    /// The body of a successful answer.
    pub(crate) async fn body(&self, request: http::Result<HttpRequest>) -> Result<Bytes, String> {
        let request = request.map_err(|error| format!("cannot ask the service for credentials: {error}"))?;
        let host = host(request.uri());
        let answer = self.ask(request).await?;
        if answer.status().is_success() {
            return Ok(answer.into_body());
        }
        let body: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        let reason = body["error_description"].as_str().or(body["error"]["message"].as_str());
        let reason = reason.map(|reason| format!(" ({})", reason.escape_debug())).unwrap_or_default();
        Err(format!("the service for credentials at {host} answers {}{reason}", answer.status()))
    }

    /// The JSON of a successful answer.
    pub(crate) async fn json(&self, request: http::Result<HttpRequest>) -> Result<Value, String> {
        let body = self.body(request).await?;
        serde_json::from_slice(&body).map_err(|_| "the service for credentials gave no JSON".to_owned())
    }

    async fn ask(&self, request: HttpRequest) -> Result<Response<Bytes>, String> {
        let began = Instant::now();
        let mut tries = 0;
        loop {
            let answer = timeout(ANSWER_MAX, self.ask_once(request.clone())).await;
            let answer = answer.unwrap_or_else(|_| Err("no answer".to_owned()));
            tries += 1;
            let is_guess = is_default(request.uri()) && !self.has_answered.load(Ordering::Relaxed);
            let elapsed = began.elapsed();
            let is_last = tries >= if is_guess { GUESSES_MAX } else { TRIES_MAX } || elapsed > RETRY_MAX;
            match answer {
                Ok(answer) if is_final(request.uri().path(), answer.status(), is_last, elapsed) => {
                    return Ok(answer);
                }
                Err(reason) if is_last && is_guess => {
                    return Err(format!("there are no credentials, and this host provides none ({reason})"));
                }
                Err(reason) if is_last => {
                    let host = host(request.uri());
                    return Err(format!("cannot reach the service for credentials at {host} ({reason})"));
                }
                _ => sleep(PAUSE * (1 << (tries - 1).min(5))).await,
            }
        }
    }

    async fn ask_once(&self, request: HttpRequest) -> Result<Response<Bytes>, String> {
        let (head, body) = self.http.send(request).await.map_err(|(_, reason)| reason)?.into_parts();
        self.has_answered.store(true, Ordering::Relaxed);
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

impl HttpConnector for Service {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let uri = request.uri().clone();
        // The crate `object_store` does not repeat a request after this kind of error.
        let failed = |reason| HttpError::new(HttpErrorKind::Unknown, Lost(reason));
        let (head, mut body) = self.ask(request).await.map_err(failed)?.into_parts();
        if head.status.is_success() {
            let invalid =
                || failed(format!("the service for credentials at {} gave an invalid answer", host(&uri)));
            body = usable(uri.path(), &body).ok_or_else(invalid)?;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// The answer in a form at which the crate `object_store` does not panic. `None`: there is no such form.
fn usable(path: &str, body: &Bytes) -> Option<Bytes> {
    // These two answers of Amazon's hosts become a header and a part of a URL.
    if path.ends_with("/latest/api/token") || path.ends_with("/security-credentials/") {
        let word = body.split(|byte| *byte == b'\n').next()?.trim_ascii();
        let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"+=,.@_-/:".contains(byte);
        return (word.len() <= 4096 && word.iter().all(allowed)).then(|| body.slice_ref(word));
    }
    // These seconds are added to the clock.
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let seconds = |name: &str| json[name].as_u64().or_else(|| json[name].as_str()?.parse().ok());
    let fits = |name| seconds(name).is_none_or(|seconds| seconds < 1 << 48);
    (fits("expires_in") && fits("expires_on")).then(|| body.clone())
}

/// Returns true for an address that is asked if no variable names credentials.
fn is_default(uri: &Uri) -> bool {
    matches!(uri.host(), Some("169.254.169.254" | "metadata.google.internal"))
}

/// Returns true if no try follows this answer. `is_last` tells that the usual tries are used up.
fn is_final(path: &str, status: StatusCode, is_last: bool, elapsed: Duration) -> bool {
    match status.as_u16() {
        410 if path == AZURE_PATH => elapsed > AZURE_UPDATE_MAX,
        404 if path == AZURE_PATH => is_last,
        408 | 410 | 429 | 500..600 => is_last,
        _ => true,
    }
}

/// The host and the port. The rest of the URL may contain a token.
fn host(uri: &Uri) -> String {
    let port = uri.port().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}{port}", uri.host().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_service_of_azure_gets_time_for_an_update() {
        for (path, status, is_last, seconds, expected) in [
            (AZURE_PATH, StatusCode::GONE, true, 69, false),
            (AZURE_PATH, StatusCode::GONE, true, 71, true),
            (AZURE_PATH, StatusCode::NOT_FOUND, false, 1, false),
            (AZURE_PATH, StatusCode::NOT_FOUND, true, 7, true),
            (AZURE_PATH, StatusCode::BAD_REQUEST, false, 1, true),
            ("/token", StatusCode::GONE, true, 7, true),
            ("/token", StatusCode::NOT_FOUND, false, 1, true),
        ] {
            let elapsed = Duration::from_secs(seconds);
            assert_eq!(is_final(path, status, is_last, elapsed), expected, "{path} {status} {seconds}");
        }
    }
}
