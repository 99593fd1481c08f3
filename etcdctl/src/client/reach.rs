//! Asks single endpoints without gRPC: whether they answer, for their certificate, and for a path by HTTP.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use proto::insight::{REPORT_PATH, SelfReport};
use tokio::time::timeout;
use trust::Certificate;

use super::connector::{ConnectError, Connector};
use super::endpoint::Endpoint;
use super::tls;
use crate::failure::Failure;
use crate::globals::{Auth, Settings};

/// The timeout for a connection if `--dial-timeout` is 0.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The way in which a connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    /// The host has answered that no process listens at the address.
    Refused,
    /// There is no route to the host, or the attempt has timed out.
    NoRoute,
    /// The host has not answered within the caller's limit.
    Silent,
    /// The host has accepted the connection, but the process has not answered in time.
    Accepted,
    /// The address, the protocol or a certificate does not fit.
    Settings,
    /// The certificate of one side has expired, or is not valid yet.
    Expired,
}

fn connector(settings: &Settings, endpoint: &str) -> Result<(Connector, Endpoint), Failure> {
    let endpoint = Endpoint::parse(endpoint, tls::wanted(settings));
    let connector = Connector::new(Arc::new(settings.clone()), std::slice::from_ref(&endpoint))?;
    Ok((connector, endpoint))
}

/// The timeout for one attempt to connect.
pub fn dial_timeout(settings: &Settings) -> Duration {
    if settings.dial_timeout.is_zero() { DIAL_TIMEOUT } else { settings.dial_timeout }
}

/// Connects once to an endpoint. The inner result has the reason if it does not answer within `limit`.
///
/// # Errors
/// If the certificate files of the settings cannot be read.
pub async fn reach(
    settings: &Settings,
    endpoint: &str,
    limit: Duration,
) -> Result<Result<(), (Unreached, String)>, Failure> {
    let (connector, endpoint) = connector(settings, endpoint)?;
    let silence = || format!("no answer within {}", diagnosis::text::time(limit.as_secs_f64()));
    Ok(Err(match timeout(limit, connector.connect(&endpoint)).await {
        Ok(Ok(_connected)) => return Ok(Ok(())),
        Ok(Err(ConnectError::WrongProtocol(reason))) => {
            let advice = timeout(limit, connector.advice(&endpoint)).await;
            (Unreached::Settings, advice.ok().flatten().unwrap_or(reason))
        }
        Ok(Err(ConnectError::Refused(reason))) => (Unreached::Refused, reason),
        Ok(Err(ConnectError::Silent(reason))) => (Unreached::NoRoute, reason),
        Ok(Err(ConnectError::Expired(reason))) => (Unreached::Expired, reason),
        Ok(Err(why)) => (Unreached::Settings, why.reason()),
        Err(_elapsed) if connector.was_accepted() => (Unreached::Accepted, silence()),
        Err(_elapsed) => (Unreached::Silent, silence()),
    }))
}

/// The first and the last second of the validity of the certificate that a server presents, since 1970. `None` if it
/// presents none.
pub async fn server_certificate(settings: &Settings, endpoint: &str) -> Option<(i64, i64)> {
    let endpoint = Endpoint::parse(endpoint, tls::wanted(settings));
    // So it also returns a certificate that is no longer valid.
    let settings = Settings { skip_verify: true, ..settings.clone() };
    let limit = dial_timeout(&settings);
    let connector = Connector::new(Arc::new(settings), std::slice::from_ref(&endpoint)).ok()?;
    let certificate = timeout(limit, connector.server_certificate(&endpoint)).await.ok()??;
    Some(Certificate::read(&certificate).ok()?.validity())
}

/// The certificates in a file of the settings. Empty if there is none, or it cannot be read.
pub fn certificates_in(file: Option<&Path>) -> Vec<Certificate> {
    let text = file.and_then(|file| std::fs::read(file).ok()).unwrap_or_default();
    let chain = trust::pem::certificates(&text).unwrap_or_default();
    chain.iter().filter_map(|der| Certificate::read(der).ok()).collect()
}

/// The reason why a member has given no report about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReport {
    /// The member has refused the user.
    Refused,
    /// The endpoint cannot be reached, or has no such report.
    Unavailable,
}

/// Asks a member of Quorate for its report about itself. That needs no leader, and works while the member starts. The caller
/// limits the time.
///
/// # Errors
/// If the member gives none.
pub async fn self_report(settings: &Settings, endpoint: &str) -> Result<SelfReport, NoReport> {
    let (connector, endpoint) = connector(settings, endpoint).map_err(|_| NoReport::Unavailable)?;
    let authorization = match &settings.auth {
        Auth::Password { user, password } => {
            Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))))
        }
        Auth::None | Auth::Token(_) => None,
    };
    let response = connector.get(&endpoint, REPORT_PATH, authorization.as_deref()).await;
    let response = response.map_err(|_| NoReport::Unavailable)?;
    match response.status() {
        http::StatusCode::OK => SelfReport::decode(response.into_body()).map_err(|_| NoReport::Unavailable),
        http::StatusCode::UNAUTHORIZED => Err(NoReport::Refused),
        _ => Err(NoReport::Unavailable),
    }
}

/// Sends an HTTP GET request to one endpoint.
///
/// # Errors
/// If the endpoint cannot be reached, or takes longer than `--command-timeout`.
pub async fn http_response(
    settings: &Settings,
    endpoint: &str,
    path: &str,
) -> Result<http::Response<Bytes>, String> {
    let (connector, endpoint) =
        connector(settings, endpoint).map_err(|failure| failure.message.unwrap_or_default())?;
    let limit = settings.command_timeout;
    let response = timeout(limit, connector.get(&endpoint, path, None)).await;
    response.map_err(|_elapsed| format!("no answer within {limit:?}"))?
}

/// Sends an HTTP GET request to one endpoint and returns the body.
///
/// # Errors
/// Those of [`http_response`], and if the body is not text.
pub async fn http_get(settings: &Settings, endpoint: &str, path: &str) -> Result<String, String> {
    let body = http_response(settings, endpoint, path).await?.into_body();
    String::from_utf8(body.into()).map_err(|error| error.to_string())
}
