//! The client's part of a trace: the headers `traceparent` and `tracestate` of W3C Trace Context.

use http::HeaderMap;

use super::TEXT_BYTES_MAX;

/// The span of a client that sent a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Parent {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
    /// Whether the client traces its request.
    pub(super) sampled: bool,
    pub(super) state: String,
}

impl Parent {
    /// The client's span. `None`: the headers have none, or an invalid one.
    pub(super) fn of(headers: &HeaderMap) -> Option<Parent> {
        let mut parts = headers.get("traceparent")?.to_str().ok()?.split('-');
        let version = hex(parts.next()?, 2)?;
        let trace_id = hex(parts.next()?, 32)?;
        let span_id = hex(parts.next()?, 16)?;
        let flags = hex(parts.next()?, 2)?;
        // Newer versions may have more parts and more flags. Version 255 is invalid.
        let valid = match version {
            0 => parts.next().is_none() && flags <= 3,
            version => version < 255,
        };
        if !valid || trace_id == 0 || span_id == 0 {
            return None;
        }
        let state = headers.get("tracestate").and_then(|state| state.to_str().ok());
        let state = state.filter(|state| state.len() <= TEXT_BYTES_MAX).unwrap_or_default().to_owned();
        Some(Parent { trace_id, span_id: span_id as u64, sampled: flags & 1 == 1, state })
    }
}

/// Parses a number with this many digits. Capital letters are invalid.
fn hex(digits: &str, count: usize) -> Option<u128> {
    let valid =
        digits.len() == count && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    valid.then(|| u128::from_str_radix(digits, 16).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn parse(traceparent: &str) -> Option<Parent> {
        let mut headers = HeaderMap::new();
        headers.insert("traceparent", HeaderValue::from_str(traceparent).expect("ASCII"));
        Parent::of(&headers)
    }

    /// The rules of Go's library, which etcd uses.
    #[test]
    fn only_valid_headers_are_accepted() {
        let parent = Parent { trace_id: 0xab, span_id: 0xcd, sampled: true, state: String::new() };
        let ids = "000000000000000000000000000000ab-00000000000000cd";
        assert_eq!(parse(&format!("00-{ids}-01")), Some(parent));
        assert!(!parse(&format!("00-{ids}-00")).expect("valid").sampled);
        assert!(parse(&format!("01-{ids}-01-more")).is_some());
        for invalid in [
            format!("00-{ids}"),
            format!("00-{ids}-01-more"),
            format!("00-{ids}-04"),
            format!("ff-{ids}-01"),
            format!("00-{}-01", ids.to_uppercase()),
            "00-00000000000000000000000000000000-00000000000000cd-01".to_owned(),
            "00-000000000000000000000000000000ab-0000000000000000-01".to_owned(),
        ] {
            assert_eq!(parse(&invalid), None, "{invalid}");
        }
    }
}
