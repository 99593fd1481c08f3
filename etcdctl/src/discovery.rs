//! `--discovery-srv`: finds endpoints in the SRV records of a domain.

use dns::Service;
use gotext::quote;
use tokio::runtime::Handle;

use crate::failure::Failure;
use crate::output::eprint_line;

/// The endpoints of a domain. If `insecure` is false, the endpoints without TLS are ignored, and the list may be empty.
///
/// # Errors
/// If the domain has no records.
pub fn endpoints(domain: &str, service_name: &str, insecure: bool) -> Result<Vec<String>, Failure> {
    // Blocking is fine here, because no other task runs yet.
    let look_up = || Handle::current().block_on(dns::client_ports(domain, service_name));
    let found = tokio::task::block_in_place(look_up);
    let (secure, plain) = found.map_err(|error| Failure::general(format!("{error:#}")))?;
    let secure = urls("https", &secure);
    let plain = urls("http", &plain);
    if !insecure {
        for endpoint in &plain {
            eprint_line(format_args!("ignoring discovered insecure endpoint {}", quote(endpoint.as_bytes())));
        }
        return Ok(secure);
    }
    Ok([secure, plain].concat())
}

/// The host names end with a dot, as in etcd.
fn urls(scheme: &str, found: &[Service]) -> Vec<String> {
    found.iter().map(|service| format!("{scheme}://{}.:{}", service.host, service.port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_urls() {
        let service = Service { priority: 0, weight: 0, host: "m1.a.example".to_owned(), port: 2379 };
        assert_eq!(urls("https", &[service]), ["https://m1.a.example.:2379"]);
        assert!(urls("http", &[]).is_empty());
    }
}
