//! Members that cannot connect to each other: each logs once which peer it does not reach, and why.

use anyhow::{Result, ensure};
use tests::{Authority, Member, Options, eventually};

use crate::program;

/// Starts a member that has a peer `n` with this URL.
fn member_with_peer(url: &str) -> Result<Member> {
    let mut member = Member::prepare(Options::new(program()))?;
    let cluster = format!("{}={},n={url}", member.name(), member.peer_url());
    member.options_mut().initial_cluster = Some(cluster);
    member.spawn()?;
    Ok(member)
}

/// Starts the two members of a cluster, with changed options.
fn start_pair(change: impl Fn(usize, &mut Options)) -> Result<[Member; 2]> {
    let prepare = |at: usize, name: &str| {
        let mut options = Options::new(program());
        options.name = name.to_owned();
        change(at, &mut options);
        Member::prepare(options)
    };
    let mut pair = [prepare(0, "a")?, prepare(1, "b")?];
    Member::spawn_cluster(&mut pair)?;
    Ok(pair)
}

/// Waits until a member logs this text. Checks that it does so only once, and that it logs fewer than 20 warnings.
async fn logs_once(member: &Member, text: &str) -> Result<()> {
    eventually(text, || async {
        ensure!(member.log().contains(text), "{}", member.log_tail());
        Ok(())
    })
    .await?;
    let log = member.log();
    let warnings = log.lines().filter(|line| line.starts_with("{\"level\":\"warn\""));
    let times = warnings.clone().filter(|line| line.contains(text)).count();
    let warnings = warnings.count();
    ensure!(times == 1, "{times} times «{text}»");
    ensure!(warnings < 20, "{warnings} warnings");
    Ok(())
}

/// Regression test: peers that refused each other logged 85 to 289 lines in 10 s, with `DecryptError` or
/// `BadCertificate`. No line named the peer or the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_that_refuse_each_other_log_the_reason_once() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ours = Authority::new(&dir.path().join("a"))?;
    let other = Authority::new(&dir.path().join("b"))?;
    let right = ours.issue("right")?;
    let strange = other.issue("strange")?;
    let elsewhere = ours.issue_elsewhere("elsewhere", [10, 0, 0, 1])?;

    let pair_of_wrong_address = start_pair(|_, options| options.peer_tls = Some(elsewhere.clone()))?;
    let pair_of_authorities = start_pair(|at, options| {
        options.peer_tls = Some(if at == 0 { right.clone() } else { strange.clone() })
    })?;
    let pair_of_tokens = start_pair(|at, options| options.token = format!("token {at}"))?;
    for (members, text) in [
        (&pair_of_wrong_address, "its certificate is valid for 10.0.0.1, not 127.0.0.1"),
        (&pair_of_authorities, "its certificate is refused: certificate signed by unknown authority"),
        (&pair_of_tokens, "it belongs to another cluster (cluster ID mismatch)"),
    ] {
        for (member, peer) in [(&members[0], &members[1]), (&members[1], &members[0])] {
            logs_once(member, &format!("\"msg\":\"peer {} ({}): {text}", peer.name(), peer.peer_url()))
                .await?;
        }
    }

    // A URL with the wrong scheme, and one with the port for clients.
    let https = &pair_of_authorities[0];
    let alone = Member::start(program()).await?;
    for (url, reason) in [
        (https.peer_url().replace("https", "http"), "it speaks TLS, and its URL begins with http://"),
        (alone.client_url(), "this URL is not the peer port of a member"),
    ] {
        let member = member_with_peer(&url)?;
        logs_once(&member, &format!("\"msg\":\"peer n ({url}): {reason}")).await?;
    }
    Ok(())
}

/// Regression test: a member that waited for its peers logged neither their names nor the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_logs_the_peers_for_which_it_waits() -> Result<()> {
    let gone = format!("http://127.0.0.1:{}", tests::free_port());
    let member = member_with_peer(&gone)?;
    let text = format!("waiting for 1 more of n ({gone}: connection refused)");
    eventually(&text, || async {
        ensure!(member.log().contains(&text), "{}", member.log_tail());
        Ok(())
    })
    .await
}

/// Without a file of trusted CAs, Go trusts those that two variables name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_variable_names_the_authority_of_the_peers() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let files = Authority::new(dir.path())?.issue("peer")?;
    let start = |variables: [&str; 2]| {
        start_pair(|at, options| {
            options.peer_tls = Some(files.clone());
            options.args.extend(["--peer-trusted-ca-file=".into(), "--peer-client-cert-auth=false".into()]);
            let path = if variables[at] == "SSL_CERT_DIR" { dir.path() } else { files.ca.as_path() };
            options.env.push((variables[at].to_owned(), path.display().to_string()));
        })
    };
    start(["UNKNOWN"; 2])?[0].logs("certificate signed by unknown authority").await?;
    for member in &mut start(["SSL_CERT_FILE", "SSL_CERT_DIR"])? {
        member.ready().await?;
    }
    Ok(())
}
