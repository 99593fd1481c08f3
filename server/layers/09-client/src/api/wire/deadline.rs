//! The header `grpc-timeout`: how long a client waits for its call.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use node::Invalid;
use tokio::time::Instant;

/// The header.
pub const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The longest value in gRPC: eight digits and the unit.
const LEN_MAX: usize = 9;
/// A longer time counts as no limit. tokio panics at deadlines near the end of `Instant`.
const TIME_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The deadline of a call that began at this time. `None`: it has none.
///
/// # Errors
/// When the header is malformed. The texts are those of grpc-go.
pub fn of_call(headers: &HeaderMap, began: Instant) -> Result<Option<Instant>, Invalid> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    let value = value.as_bytes();
    let problem = match parse(value) {
        _ if value.len() < 2 => "string is too short",
        _ if value.len() > LEN_MAX => "string is too long",
        Some(time) => return Ok(after(began, time)),
        None if value.last().is_some_and(|unit| b"HMSmun".contains(unit)) => "is not a number",
        None => "unit is not recognized",
    };
    let value = String::from_utf8_lossy(&value[..value.len().min(2 * LEN_MAX)]);
    Err(Invalid::MalformedTimeout(format!("transport: timeout {problem}: {value:?}")))
}

/// Parses a number and a unit.
pub fn parse(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    let number: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(number.saturating_mul(60 * 60)),
        b'M' => Duration::from_secs(number.saturating_mul(60)),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return None,
    })
}

/// The end of a time limit. `None`: it is too far away.
pub fn after(began: Instant, time: Duration) -> Option<Instant> {
    (time < TIME_MAX).then(|| began + time)
}
