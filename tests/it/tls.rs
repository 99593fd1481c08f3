//! TLS on the client port, and the certificates that each port accepts.

mod new_authority;
mod refusals;
mod shapes;

use anyhow::Result;
use tests::{Authority, Client, KeyPair, Member, Options, free_port};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use crate::program;

async fn connects(
    url: &str,
    server_name: &str,
    identity: Option<&KeyPair>,
    authority: &KeyPair,
) -> Result<bool> {
    let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(std::fs::read(&authority.ca)?));
    if let Some(files) = identity {
        tls = tls.identity(Identity::from_pem(std::fs::read(&files.cert)?, std::fs::read(&files.key)?));
    }
    let endpoint = Endpoint::from_shared(url.to_owned())?.tls_config(tls.domain_name(server_name))?;
    // With TLS 1.3, a client learns only at its first request that the server refuses its certificate.
    match endpoint.connect().await {
        Ok(channel) => Ok(Client::on(channel).get("k").await.is_ok()),
        Err(_) => Ok(false),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_clients_with_a_certificate_of_the_authority_get_in() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ours = Authority::new(&dir.path().join("a"))?;
    let other = Authority::new(&dir.path().join("b"))?;
    let server = ours.issue("server")?;
    let client = ours.issue("client")?;
    let stranger = other.issue("stranger")?;
    let mut options = Options::new(program());
    options.tls = Some(server.clone());
    let member = Member::start_with(options).await?;
    let url = member.client_url();
    assert!(connects(&url, "localhost", Some(&client), &server).await?);
    assert!(!connects(&url, "localhost", None, &server).await?, "no certificate");
    assert!(!connects(&url, "localhost", Some(&stranger), &server).await?, "another authority's");
    let plain = url.replace("https", "http");
    let refused = match Client::connect(&plain, None).await {
        Ok(client) => client.get("k").await.is_err(),
        Err(_) => true,
    };
    assert!(refused, "plain text on a TLS port");
    assert!(connects(&url, "localhost", Some(&client), &server).await?, "the member goes on");
    Ok(())
}

/// Certificates are renewed while members run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_certificate_is_used_without_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let server = authority.issue("server")?;
    let client = authority.issue("client")?;
    let mut options = Options::new(program());
    options.tls = Some(server.clone());
    let member = Member::start_with(options).await?;
    let url = member.client_url();
    let held = member.connect().await?;
    held.put("k", "1").await?;
    assert!(!connects(&url, "renewed.invalid", Some(&client), &server).await?);
    authority.issue_for("server", "renewed.invalid")?;
    let mut attempts = 0;
    while !connects(&url, "renewed.invalid", Some(&client), &server).await? {
        attempts += 1;
        assert!(attempts < 300, "the renewed certificate is not used");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    held.put("k", "2").await?;
    Ok(())
}

/// Regression test: two client URLs with the same address, one `http://` and one `https://`, were refused as already in
/// use. If both are `https://`, TLS stays mandatory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_with_and_without_tls_share_a_port() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let server = authority.issue("server")?;
    let client = authority.issue("client")?;
    for both in [true, false] {
        let mut options = Options::new(program());
        options.tls = Some(server.clone());
        let mut member = Member::prepare(options)?;
        let https = member.client_url();
        let http = https.replace("https", "http");
        let other = if both { &http } else { &https };
        member.options_mut().args.push(format!("--listen-client-urls={other},{https}"));
        member.start_again().await?;
        assert!(connects(&https, "localhost", Some(&client), &server).await?);
        assert!(!connects(&https, "localhost", None, &server).await?, "no certificate");
        let health = tests::http(member.client_port(), "GET", "/health");
        assert_eq!(health.is_ok_and(|(status, ..)| status == 200), both);
        if both {
            Client::connect(&http, None).await?.put("k", "1").await?;
        }
    }
    Ok(())
}

/// CVE-2026-59818 (GHSA-3wh4-j44w-pg92): with a separate port for HTTP (`--listen-client-http-urls`), etcd did not
/// check on the port for gRPC whether a client's certificate was revoked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_is_refused_with_a_separate_http_port() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let server = authority.issue("server")?;
    let client = authority.issue("client")?;
    let revoked = authority.issue("revoked")?;
    let http_port = free_port();
    let mut options = Options::new(program())
        .arg(format!("--listen-client-http-urls=https://127.0.0.1:{http_port}"))
        .arg(format!("--client-crl-file={}", authority.revoke("revoked")?.display()));
    options.tls = Some(server.clone());
    let member = Member::start_with(options).await?;
    let url = member.client_url();
    assert!(connects(&url, "localhost", Some(&client), &server).await?);
    assert!(!connects(&url, "localhost", Some(&revoked), &server).await?, "a revoked certificate");
    Ok(())
}
