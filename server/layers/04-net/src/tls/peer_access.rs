//! Checks whether clients can use the peer port. That port checks no users, so they could read and change all data.

use std::path::PathBuf;

use config::Config;
use datadir::url::Url;
use proto::insight::PeerPort;
use trust::Roots;

use super::non_empty;

/// The settings that decide about the access to the peer port.
#[derive(Debug)]
pub enum PeerAccess {
    /// The flags alone decide.
    Known(PeerPort),
    /// It depends on the CA certificates in these files, which may change while the member runs.
    ByAuthorities {
        /// The CAs of clients.
        clients: PathBuf,
        /// The CAs of peers.
        peers: PathBuf,
    },
}

impl PeerAccess {
    /// The settings in this configuration.
    pub fn of(config: &Config) -> Self {
        let flags = &config.flags;
        let checks_names =
            !flags.peer_cert_allowed_cn.0.is_empty() || !flags.peer_cert_allowed_hostname.0.is_empty();
        let needs_certificate = flags.listen_peer_urls.0.iter().all(Url::is_tls)
            && !flags.peer_cert_file.is_empty()
            && (flags.peer_client_cert_auth || !flags.peer_trusted_ca_file.is_empty());
        match (non_empty(&flags.trusted_ca_file), non_empty(&flags.peer_trusted_ca_file)) {
            _ if !needs_certificate => Self::Known(PeerPort::NeedsNoCertificate),
            (Some(clients), Some(peers)) if !checks_names => Self::ByAuthorities { clients, peers },
            _ => Self::Known(PeerPort::Closed),
        }
    }

    /// Reads the files, and decides.
    pub fn check(&self) -> PeerPort {
        match self {
            Self::Known(known) => *known,
            Self::ByAuthorities { clients, peers } => match (Roots::read(clients), Roots::read(peers)) {
                (Ok(clients), Ok(peers)) if peers.cover_any(&clients) => PeerPort::AcceptsClientCertificates,
                _ => PeerPort::Closed,
            },
        }
    }
}
