//! The page `/ui`, in a real browser.

mod browser;
mod outages;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, MemberAddRequest, PutRequest,
};
use serde_json::Value;
use tests::{Client, Member, Options, Program, eventually, free_port, http, http_with};

use self::browser::Browser;

/// Enables authentication, with the user `root` and the password `secret`.
pub async fn enable_auth(client: &Client) -> Result<()> {
    let name = "root".to_owned();
    let password = "secret".to_owned();
    let mut auth = client.auth.clone();
    auth.user_add(AuthUserAddRequest { name: name.clone(), password, ..Default::default() }).await?;
    auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(())
}

/// Logs in as the user of [`enable_auth`], and puts a value.
pub async fn put_as_root(client: &Client, value: Vec<u8>) -> Result<()> {
    let request = PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
    client.kv.clone().put(client.log_in("root", "secret").await?.request(request)).await?;
    Ok(())
}

/// A full member with authentication, and with a key that looks like HTML.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_shows_what_is_wrong() -> Result<()> {
    let port = free_port();
    let options = Options::new(Program::ours())
        .arg(format!("--listen-metrics-urls=http://127.0.0.1:{port}"))
        .arg("--quota-backend-bytes=1048576")
        .arg("--bcrypt-cost=4");
    let member = Member::start_with(options).await?;
    let client = member.connect().await?;
    client.put("/<img src=x onerror=alert(1)>/a", "v").await?;
    client.put("k", vec![b'x'; 1_400_000]).await.expect_err("the quota is smaller");
    enable_auth(&client).await?;

    ensure!(http(port, "GET", "/ui")?.0 == 401, "without a login");
    ensure!(http(member.client_port(), "GET", "/ui")?.0 == 404, "not on the port for clients");
    let url = format!("http://root:secret@127.0.0.1:{port}/ui");
    let Some(browser) = Browser::start(None).await? else { return Ok(()) };
    browser.open(&url).await?;
    browser.until_shown(&["All members refuse writes", "all keys"]).await?;
    let document = browser.value("document.body.innerHTML").await?;
    let shown = document.as_str().unwrap_or_default();
    for text in [
        "<span>1 fault",
        "All members refuse writes",
        "<code>etcdctl alarm disarm</code>",
        "<bdi>This member started</bdi>",
        " · etcd API 3.7.",
        "<div class=\"scale\"><span>1K</span><span>0</span></div>",
        ">/&lt;img src=x onerror=alert(1)&gt;/</bdi>",
    ] {
        ensure!(shown.contains(text), "{text} is missing: {shown}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flag_turns_the_page_off() -> Result<()> {
    let port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let member =
        Member::start_with(Options::new(Program::ours()).arg(metrics).arg("--enable-ui=false")).await?;
    ensure!(http(port, "GET", "/ui")?.0 == 404 && http(port, "GET", "/")?.0 == 404);
    drop(member);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logins_are_in_the_audit_log() -> Result<()> {
    let port = free_port();
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("audit.log");
    let options = Options::new(Program::ours())
        .arg(format!("--listen-metrics-urls=http://127.0.0.1:{port}"))
        .arg(format!("--audit-log={}", file.display()))
        .arg("--bcrypt-cost=4");
    let member = Member::start_with(options).await?;
    enable_auth(&member.connect().await?).await?;
    // The browser sends the password with each request, but only the first one is a login.
    for (login, status) in
        [("root:wrong", 401), ("root:secret", 200), ("root:secret", 200), ("nobody:secret", 401)]
    {
        let header = format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(login));
        ensure!(http_with(port, "GET", "/ui", &header)?.0 == status, "{login}");
    }
    let logins = || async {
        let text = std::fs::read_to_string(&file)?;
        let lines = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        let logins: Vec<Value> = lines.into_iter().filter(|line| line["method"] == "/ui").collect();
        ensure!(logins.last().is_some_and(|line| line["user"] == "nobody"), "{text}");
        ensure!(!text.contains("secret") && !text.contains("wrong"), "{text}");
        Ok(logins)
    };
    let logins = eventually("the last login is in the audit log", logins).await?;
    let codes: Vec<_> = logins.iter().map(|line| (line["user"].as_str(), line["code"].as_str())).collect();
    let expected = [("root", "InvalidArgument"), ("root", "OK"), ("nobody", "InvalidArgument")];
    ensure!(codes == expected.map(|(user, code)| (Some(user), Some(code))), "{logins:?}");
    let address = |line: &Value| line["address"].as_str().is_some_and(|text| text.starts_with("127.0.0.1:"));
    ensure!(logins.iter().all(address), "{logins:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_metrics_port_leads_to_the_page_with_versions_and_events() -> Result<()> {
    let port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let options = Options::new(Program::ours()).arg(metrics).arg("--quota-backend-bytes=1048576");
    let member = Member::start_with(options).await?;
    for path in ["/", "/ui/", "//ui"] {
        let (status, head, _) = http(port, "GET", path)?;
        ensure!(status == 307 && head.lines().any(|line| line == "location: /ui"), "{path}: {head}");
    }
    let client = member.connect().await?;
    let add = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    client.cluster.clone().member_add(add).await?;
    client.put("k", vec![b'x'; 1_400_000]).await.expect_err("the quota is smaller");
    eventually("the page has the events", || async {
        let data: Value = serde_json::from_str(&http(port, "GET", "/ui/data")?.2)?;
        for text in [" leads in term", "was added as a learner", "The alarm NOSPACE of m was raised"] {
            ensure!(data["events"].to_string().contains(text), "{text}: {}", data["events"]);
        }
        ensure!(
            data["members"][1]["etcd_version"].as_str().is_some_and(|version| version.starts_with("3.7."))
        );
        Ok(())
    })
    .await
}
