//! TLS handshakes over a connection in memory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use rcgen::{CertificateParams, KeyPair};
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::test_pki::Pki;
use super::*;

impl Pki {
    fn acceptor(&self, more: &str) -> anyhow::Result<Acceptor> {
        Acceptor::for_clients(&self.config(more)?).map(|acceptor| acceptor.expect("https is listened on"))
    }

    fn config(&self, more: &str) -> anyhow::Result<Config> {
        let line = format!(
            "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1 \
             --cert-file={} --key-file={} {more}",
            self.path("server.pem"),
            self.path("server.key")
        );
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        config::load(&args, &BTreeMap::new()).map_err(|stop| anyhow::anyhow!("{stop:?}"))
    }

    /// Connects, receives one byte, and returns the server's certificate.
    async fn connect(&self, acceptor: &Acceptor, client: Option<&str>) -> anyhow::Result<Vec<u8>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem")).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match client {
            Some(name) => builder.with_client_auth_cert(
                vec![CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()],
                PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap(),
            )?,
            None => builder.with_no_client_auth(),
        };
        let (near, far) = tokio::io::duplex(64 << 10);
        let connector = TlsConnector::from(Arc::new(config));
        let server = async {
            let mut stream = acceptor.accept(far, None).await.map_err(|rejected| rejected.error)?;
            stream.write_all(b"x").await?;
            stream.shutdown().await
        };
        let client = async {
            let mut stream = connector.connect(ServerName::try_from("localhost").unwrap(), near).await?;
            let mut byte = [0];
            stream.read_exact(&mut byte).await?;
            Ok::<_, std::io::Error>(stream.get_ref().1.peer_certificates().unwrap()[0].to_vec())
        };
        let (served, leaf) = tokio::join!(server, client);
        served?;
        Ok(leaf?)
    }
}

/// A replaced certificate must be used without a restart. The port must continue to work if the new file is broken.
#[tokio::test]
async fn a_new_certificate_is_served_without_a_restart() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let acceptor = pki.acceptor("").unwrap();
    let first = pki.connect(&acceptor, None).await.unwrap();
    pki.issue("server", &["localhost"]);
    let second = pki.connect(&acceptor, None).await.unwrap();
    assert_ne!(first, second);
    fs::write(pki.path("server.pem"), "half writ").unwrap();
    assert_eq!(pki.connect(&acceptor, None).await.unwrap(), second);
}

/// Regression: a failed load was repeated only after the time, length or inode of a file had changed. `chown` changes none.
#[test]
fn a_failed_load_is_tried_again() {
    let pki = Pki::new();
    let file = pki.path("value");
    let permission = pki.path("permission");
    let write = |path: &str, text: &str| fs::write(path, text).unwrap();
    write(&file, "old");
    write(&permission, "");
    let paths = [permission.clone(), file.clone()];
    let load = move || Ok(fs::read(&paths[0]).and_then(|_| fs::read_to_string(&paths[1]))?);
    let value = FromFiles::new(vec![file.clone().into()], load).unwrap();
    fs::remove_file(&permission).unwrap();
    write(&file, "renewed");
    assert_eq!(*value.current(), "old");
    write(&permission, "");
    assert_eq!(*value.current(), "renewed");
}

/// Regression: the doctor read the dates from the file, while the member still served an expired certificate.
#[test]
fn the_dates_are_those_of_the_certificate_in_use() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let config = pki.config("").unwrap();
    let _acceptor = Acceptor::for_clients(&config).unwrap();
    let files = CertificateFile::all(&config).unwrap();
    let old = files[0].validity().unwrap();
    let mut params = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    params.not_after = rcgen::date_time_ymd(2100, 1, 1);
    fs::write(pki.path("server.pem"), params.signed_by(&key, &pki.ca).unwrap().pem()).unwrap();
    assert_eq!(files[0].validity(), Some(old));
    fs::write(pki.path("server.key"), key.serialize_pem()).unwrap();
    assert_eq!(files[0].validity(), Some((old.0, 4_102_444_800)));
}

/// Regression: a new CA beside the old one ended the warning, although all certificates still depended on the old one.
#[test]
fn of_two_authorities_the_issuer_of_the_members_certificate_counts() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let config = pki.config(&format!("--trusted-ca-file={}", pki.path("ca.pem"))).unwrap();
    let files = CertificateFile::all(&config).unwrap();
    let old = files[1].validity().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "new");
    params.not_after = rcgen::date_time_ymd(5000, 1, 1);
    let new = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
    fs::write(&files[1].path, fs::read_to_string(&files[1].path).unwrap() + &new).unwrap();
    assert_eq!(files[1].validity(), Some(old));
}

#[tokio::test]
async fn a_ca_alone_requires_client_certificates() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    pki.issue("client", &["localhost"]);
    let acceptor = pki.acceptor(&format!("--trusted-ca-file={}", pki.path("ca.pem"))).unwrap();
    assert!(pki.connect(&acceptor, None).await.is_err());
    pki.connect(&acceptor, Some("client")).await.unwrap();

    let stranger = Pki::new();
    stranger.issue("client", &["localhost"]);
    fs::copy(stranger.path("client.pem"), pki.path("stranger.pem")).unwrap();
    fs::copy(stranger.path("client.key"), pki.path("stranger.key")).unwrap();
    assert!(pki.connect(&acceptor, Some("stranger")).await.is_err());
}

/// A CA can be replaced while clients connect: for a while the file has both. etcd reads it only once.
#[tokio::test]
async fn new_ca_certificates_are_trusted_without_a_restart() {
    let pki = Pki::new();
    let next = Pki::new();
    pki.issue("server", &["localhost"]);
    pki.issue("client", &["localhost"]);
    next.issue("next", &["localhost"]);
    for file in ["next.pem", "next.key"] {
        fs::copy(next.path(file), pki.path(file)).unwrap();
    }
    fs::copy(pki.path("ca.pem"), pki.path("clients.pem")).unwrap();
    let acceptor = pki.acceptor(&format!("--trusted-ca-file={}", pki.path("clients.pem"))).unwrap();
    assert!(pki.connect(&acceptor, Some("next")).await.is_err());
    fs::write(pki.path("clients.pem"), [pki.ca.pem(), next.ca.pem()].concat()).unwrap();
    // The server's own certificate is in the middle of its renewal.
    fs::write(pki.path("server.key"), "half writ").unwrap();
    pki.connect(&acceptor, Some("client")).await.unwrap();
    pki.connect(&acceptor, Some("next")).await.unwrap();
    fs::write(pki.path("clients.pem"), "half writ").unwrap();
    pki.connect(&acceptor, Some("next")).await.unwrap();
    fs::write(pki.path("clients.pem"), next.ca.pem()).unwrap();
    pki.connect(&acceptor, Some("next")).await.unwrap();
    assert!(pki.connect(&acceptor, Some("client")).await.is_err());
}

#[tokio::test]
async fn allowed_hostnames() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    pki.issue("client", &["good.example"]);
    pki.issue("other", &["bad.example"]);
    let acceptor = pki
        .acceptor(&format!(
            "--trusted-ca-file={} --client-cert-allowed-hostname=good.example,fine.example",
            pki.path("ca.pem")
        ))
        .unwrap();
    pki.connect(&acceptor, Some("client")).await.unwrap();
    let refused = pki.connect(&acceptor, Some("other")).await.unwrap_err();
    let refused = refused.downcast::<std::io::Error>().unwrap().downcast::<rustls::Error>().unwrap();
    assert_eq!(trust::describe(&refused), "client certificate authentication failed");
}

#[tokio::test]
async fn revoked_serials_are_refused_from_the_next_handshake_on() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let serial = pki.issue("client", &["localhost"]);
    let revoke = |serials: &[u64]| {
        let crl = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2090, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials
                .iter()
                .map(|serial| rcgen::RevokedCertParams {
                    serial_number: (*serial).into(),
                    revocation_time: rcgen::date_time_ymd(2020, 1, 1),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        fs::write(pki.path("crl.der"), crl.signed_by(&pki.ca).unwrap().der()).unwrap();
    };
    revoke(&[serial + 1]);
    let acceptor = pki
        .acceptor(&format!(
            "--trusted-ca-file={} --client-crl-file={}",
            pki.path("ca.pem"),
            pki.path("crl.der")
        ))
        .unwrap();
    pki.connect(&acceptor, Some("client")).await.unwrap();
    revoke(&[serial]);
    assert!(pki.connect(&acceptor, Some("client")).await.is_err());
}

#[tokio::test]
async fn versions_and_suites() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    let acceptor = pki
        .acceptor("--tls-max-version=TLS1.2 --cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305")
        .unwrap();
    pki.connect(&acceptor, None).await.unwrap();
}

#[test]
fn key_and_certificate_must_match() {
    let pki = Pki::new();
    pki.issue("server", &["localhost"]);
    pki.issue("client", &["localhost"]);
    assert!(load(Path::new(&pki.path("server.pem")), Path::new(&pki.path("client.key"))).is_err());
    assert!(load(Path::new(&pki.path("absent.pem")), Path::new(&pki.path("client.key"))).is_err());
}

#[test]
fn auto_tls_keeps_its_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = auto::self_signed(dir.path(), &["127.0.0.1", "localhost"], 1).unwrap();
    load(&certificate, &key).unwrap();
    let made = fs::read(&certificate).unwrap();
    auto::self_signed(dir.path(), &["127.0.0.1"], 1).unwrap();
    assert_eq!(fs::read(&certificate).unwrap(), made);
}
