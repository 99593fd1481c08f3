//! The page while something fails. It must never show old facts as new.

use anyhow::{Result, ensure};
use proto::etcdserverpb::AuthUserChangePasswordRequest;
use tests::{Authority, Cluster, Member, Options, Program, Shape, eventually, free_port};

use super::browser::Browser;
use super::enable_auth;

/// Three members that have not started, and the addresses of their pages.
async fn with_pages() -> Result<(Cluster, Vec<String>)> {
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3)).await?;
    let mut pages = Vec::new();
    for at in 0..3 {
        let url = format!("http://127.0.0.1:{}", free_port());
        cluster[at].options_mut().args.push(format!("--listen-metrics-urls={url}"));
        pages.push(url + "/ui");
    }
    Ok((cluster, pages))
}

/// Regression: the page said "The cluster is healthy", with "0 members".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_has_not_formed_waits_for_its_members() -> Result<()> {
    let Some(browser) = Browser::start(None).await? else { return Ok(()) };
    let (mut cluster, pages) = with_pages().await?;
    cluster[0].spawn()?;
    cluster[0].logs("serving metrics").await?;
    browser.open(&pages[0]).await?;
    let shown =
        browser.until_shown(&["has not formed yet", "waits for m1 (", ") and m2 (", "revision –"]).await?;
    ensure!(!shown.contains("healthy") && !shown.contains("force-new-cluster"), "{shown}");
    for at in 1..3 {
        cluster[at].spawn()?;
    }
    browser.until_shown(&[" leads · 0 keys · revision 1"]).await?;
    cluster.ready().await?;
    cluster.finish().await
}

/// Regression: the page of a member that hangs stayed green, and the other pages said "Start it".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_hangs_greys_its_page_out() -> Result<()> {
    let Some(browser) = Browser::start(None).await? else { return Ok(()) };
    let (mut cluster, pages) = with_pages().await?;
    cluster.start_all().await?;
    browser.open(&pages[2]).await?;
    browser.until_shown(&["3 members", " leads · "]).await?;
    cluster[2].pause()?;
    browser
        .until_shown(&["This member does not answer", "It hangs", "Everything below is old: it is from"])
        .await?;
    ensure!(browser.is_grey().await?);

    browser.open(&pages[0]).await?;
    let shown = browser.until_shown(&["It may hang", "m2 does not answer\n"]).await?;
    ensure!(!shown.contains("Start it") && !shown.contains("systemctl start"), "{shown}");
    cluster[2].resume()?;
    browser.until_shown(&["m2 answers again"]).await?;
    cluster[2].kill().await?;
    browser.until_shown(&["Start it on its host", "All steps: /usr/share/quorate/"]).await?;

    // Regression: without a leader, the page kept the last write time, and showed 0 entries behind.
    cluster[1].kill().await?;
    eventually("unknown figures are dashes", || async {
        let figures = browser
            .value("[...document.querySelectorAll('.plot b')].map(it => it.textContent).join()")
            .await?;
        ensure!(figures == "0 /s,0 /s,–,–,–", "{figures}");
        Ok(())
    })
    .await?;
    ensure!(!browser.until_shown(&["may be cut off"]).await?.contains("force-new-cluster"));
    cluster[0].kill().await?;
    cluster.finish().await
}

/// Regression: the page said that the member does not answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_password_asks_for_a_new_login() -> Result<()> {
    let Some(browser) = Browser::start(None).await? else { return Ok(()) };
    let address = format!("127.0.0.1:{}", free_port());
    let options = Options::new(Program::ours()).arg(format!("--listen-metrics-urls=http://{address}"));
    let member = Member::start_with(options.arg("--bcrypt-cost=4")).await?;
    let client = member.connect().await?;
    enable_auth(&client).await?;
    browser.open(&format!("http://root:secret@{address}/ui")).await?;
    browser.until_shown(&["m leads"]).await?;

    let change =
        AuthUserChangePasswordRequest { name: "root".into(), password: "new".into(), ..Default::default() };
    client.auth.clone().user_change_password(client.log_in("root", "secret").await?.request(change)).await?;
    let shown = browser.until_shown(&["Log in again", "Everything below is old"]).await?;
    ensure!(!shown.contains("does not answer") && browser.is_grey().await?, "{shown}");
    ensure!(browser.value("document.querySelector('button').offsetParent !== null").await? == true);
    browser.open(&format!("http://root:new@{address}/ui")).await?;
    browser.until_shown(&["m leads"]).await?;
    ensure!(!browser.is_grey().await?);
    Ok(())
}

/// Regression: the panel of the certificates never changed while the page was open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_root_opens_the_page() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let Some(browser) = Browser::start(Some(&authority.issue("root")?)).await? else { return Ok(()) };
    let url = format!("https://127.0.0.1:{}", free_port());
    let mut options =
        Options::new(Program::ours()).arg(format!("--listen-metrics-urls={url}")).arg("--bcrypt-cost=4");
    options.tls = Some(authority.issue("member")?);
    options.peer_tls = Some(authority.issue_ending("peer", 12)?);
    let member = Member::start_with(options.arg("--client-cert-auth")).await?;
    let client = member.connect().await?;
    client.put(format!("/{}\u{202e}gpj.exe/a", "long".repeat(40)), "v").await?;
    enable_auth(&client).await?;
    browser.open(&format!("{url}/ui")).await?;
    browser.until_shown(&["m leads", "long\\u202egpj.exe/", "in 11 days"]).await?;
    authority.issue_ending("peer", 0)?;
    browser.until_shown(&["has ended"]).await.map(drop)
}
