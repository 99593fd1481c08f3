//! `--auto-tls` and `--peer-auto-tls`: creates a self-signed certificate.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use chrono::{Datelike, Utc};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
};
use tracing::info;

/// The paths of the certificate and its key in `dir`. Creates both files if one of them is missing.
pub fn self_signed(dir: &Path, hosts: &[&str], years: u64) -> anyhow::Result<(PathBuf, PathBuf)> {
    let certificate_path = dir.join("cert.pem");
    let key_path = dir.join("key.pem");
    if certificate_path.exists() && key_path.exists() {
        return Ok((certificate_path, key_path));
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("directory {}", dir.display()))?;
    let mut params = CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>())
        .context("names for the certificate")?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let today = Utc::now();
    let years = i32::try_from(years).unwrap_or(i32::MAX);
    let last_year = today.year().saturating_add(years).min(9999);
    let month = today.month() as u8;
    // February 29 does not exist in each year.
    let day = today.day().min(28) as u8;
    params.not_before = rcgen::date_time_ymd(today.year(), month, day);
    params.not_after = rcgen::date_time_ymd(last_year, month, day);
    let key = KeyPair::generate().context("key for the certificate")?;
    let certificate = params.self_signed(&key).context("certificate")?;
    fs::write(&certificate_path, certificate.pem())?;
    let mut file =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&key_path)?;
    std::io::Write::write_all(&mut file, key.serialize_pem().as_bytes())?;
    info!(path = %certificate_path.display(), "created a self-signed certificate");
    Ok((certificate_path, key_path))
}
