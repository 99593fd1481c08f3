//! Checks the flags for TLS: versions, cipher suites, and a certificate for each URL that needs one.

use datadir::url::Url;

use crate::flags::Flags;

/// A TLS version that can be configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2
    Tls12,
    /// TLS 1.3
    Tls13,
}

impl TlsVersion {
    /// Parses the value of a flag. `None`: the flag is empty, so the default counts.
    ///
    /// # Errors
    /// When there is no such version. The text is that of etcd.
    pub fn parse(text: &str) -> Result<Option<TlsVersion>, String> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(TlsVersion::Tls12)),
            "TLS1.3" => Ok(Some(TlsVersion::Tls13)),
            _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
        }
    }

    /// The minimum and the maximum version, from the values of their flags.
    ///
    /// # Errors
    /// When the values contradict each other, or the cipher suites. The text is that of etcd.
    pub fn limits(
        min: &str,
        max: &str,
        cipher_suites: &[String],
    ) -> Result<(TlsVersion, TlsVersion), String> {
        let least = TlsVersion::parse(min)?.unwrap_or(TlsVersion::Tls12);
        let most = TlsVersion::parse(max)?.unwrap_or(TlsVersion::Tls13);
        if least > most {
            return Err(format!("min version ({min}) is greater than max version ({max})"));
        }
        if least == TlsVersion::Tls13 && !cipher_suites.is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        Ok((least, most))
    }
}

/// The checks that etcd does when it opens its listeners.
pub(super) fn certificates(flags: &Flags) -> Result<(), String> {
    trust::cipher_suites(&flags.cipher_suites.0)?;
    if let Some(url) =
        flags.listen_client_http_urls.0.iter().find(|url| flags.listen_client_urls.0.contains(url))
    {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    let incomplete = |certificate: &str, key: &str| {
        format!("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")
    };
    for url in flags.listen_peer_urls.0.iter().filter(|url| url.is_tls()) {
        match (flags.peer_cert_file.as_str(), flags.peer_key_file.as_str()) {
            ("", "") if flags.peer_auto_tls => {}
            ("", "") => {
                return Err(format!(
                    "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
                    url.address()
                ));
            }
            (certificate, key) if certificate.is_empty() || key.is_empty() => {
                return Err(incomplete(certificate, key));
            }
            _ => {}
        }
        if !flags.peer_cert_allowed_cn.0.is_empty() && !flags.peer_cert_allowed_hostname.0.is_empty() {
            return Err("allowedCNs and allowedHostnames are mutually exclusive".to_owned());
        }
    }
    let certificate = flags.cert_file.as_str();
    let key = flags.key_file.as_str();
    let has_any = !certificate.is_empty() || !key.is_empty();
    if flags.auto_tls && !has_any && flags.self_signed_cert_validity == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }
    if flags.listen_metrics_urls.0.iter().any(Url::is_tls) && !has_any && !flags.auto_tls {
        return Err("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
            .to_owned());
    }
    let urls = [&flags.listen_client_urls, &flags.listen_client_http_urls, &flags.listen_metrics_urls];
    for url in urls.iter().flat_map(|urls| &urls.0).filter(|url| url.is_tls()) {
        if !has_any && !flags.auto_tls {
            return Err(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ));
        }
        if has_any && (certificate.is_empty() || key.is_empty()) {
            return Err(incomplete(certificate, key));
        }
    }
    Ok(())
}
