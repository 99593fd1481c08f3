use std::collections::BTreeMap;

use http_body_util::BodyExt as _;
use net::http::Visitor;
use node::Encoded;
use node::test_member::TestMember;
use proto::command::auth_change::Change;
use proto::command::{AuthChange, command::Op};
use proto::{authpb, etcdserverpb as pb};
use serde_json::Value;

use super::*;

fn ui(flags: &[&str]) -> Ui {
    let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    Ui::new(&config::load(&flags, &BTreeMap::new()).expect("valid flags"))
}

fn examiner(member: &TestMember) -> Examiner {
    let reader = member.node.reader().clone();
    Examiner::new(member.node.clone(), Arc::new(move || reader.members()))
}

async fn get(ui: &Ui, path: &str, login: Option<&str>) -> (StatusCode, HeaderMap, String) {
    get_as(&Visitor::default(), ui, path, login).await
}

async fn get_as(
    visitor: &Visitor,
    ui: &Ui,
    path: &str,
    login: Option<&str>,
) -> (StatusCode, HeaderMap, String) {
    let basic = |login: &str| format!("Basic {}", BASE64_STANDARD.encode(login));
    let login = login.map(|login| (AUTHORIZATION, HeaderValue::try_from(basic(login)).expect("ASCII")));
    let headers = login.into_iter().collect();
    let request = PageRequest { path, headers: &headers, visitor };
    let (head, body) = ui.render(request).await.into_parts();
    let body = body.collect().await.expect("a whole body").to_bytes();
    (head.status, head.headers, String::from_utf8(body.into()).expect("text"))
}

#[tokio::test]
async fn only_the_script_of_the_page_may_run() {
    let (status, headers, body) = get(&ui(&[]), "/ui", None).await;
    assert_eq!((status, body.as_str()), (StatusCode::OK, PAGE));
    let policy = headers["content-security-policy"].to_str().expect("text");
    assert!(policy.starts_with("default-src 'none'; script-src 'sha256-"), "{policy}");
    assert!(!policy.contains("unsafe") && policy.contains("frame-ancestors 'none'"), "{policy}");
    // A handler or a style in an attribute would be ignored by the browser.
    assert!(!PAGE.contains(" style=") && !PAGE.contains(" onclick=") && !PAGE.contains("innerHTML"));
    assert!(
        !PAGE.contains("src=")
            && PAGE.matches("http").count() == PAGE.matches("http://www.w3.org/2000/svg").count()
    );
    assert_eq!(get(&ui(&[]), "/ui/data", None).await.2, r#"{"starting":true}"#);
    assert_eq!(get(&ui(&[]), "/ui/other", None).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_root_sees_the_page_while_authentication_is_enabled() {
    let member = TestMember::leading(|_settings| {}).await;
    let ui = ui(&[]);
    ui.set(examiner(&member));
    assert_eq!(get(&ui, "/ui", None).await.0, StatusCode::OK);

    let root = member.enable_auth().await;
    let hash =
        async |password: &str| member.node.auth().passwords.hash(password.into()).await.expect("hashed");
    let user = async |name: &str, password: &str| authpb::User {
        name: name.to_owned().into(),
        password: hash(password).await.into(),
        ..Default::default()
    };
    for change in [
        Change::UserChangePassword(user("root", "secret").await),
        Change::UserAdd(user("alice", "secret").await),
    ] {
        root.propose(Encoded::new(Op::Auth(AuthChange { change: Some(change) }))).await.expect("changed");
    }
    for login in [None, Some("root:wrong"), Some("nobody:secret"), Some("alice:secret")] {
        for path in ["/ui", "/ui/data"] {
            let (status, headers, body) = get(&ui, path, login).await;
            assert_eq!(status, StatusCode::UNAUTHORIZED, "{login:?}");
            assert!(headers[WWW_AUTHENTICATE].to_str().expect("text").starts_with("Basic "));
            assert_eq!(body, "log in as a user with the role root\n");
        }
    }
    // The second time, the login is remembered.
    for _ in 0..2 {
        assert_eq!(get(&ui, "/ui/data", Some("root:secret")).await.0, StatusCode::OK);
    }
    let change = Change::UserChangePassword(user("root", "new").await);
    root.propose(Encoded::new(Op::Auth(AuthChange { change: Some(change) }))).await.expect("changed");
    assert_eq!(
        get(&ui, "/ui/data", Some("root:secret")).await.0,
        StatusCode::UNAUTHORIZED,
        "a forgotten login"
    );
    assert_eq!(get(&ui, "/ui/data", Some("root:new")).await.0, StatusCode::OK);
    member.end().await;
}

const OPEN: [&str; 2] = ["--listen-client-urls=http://0.0.0.0:1", "--advertise-client-urls=http://a:1"];

/// A client on this host, one elsewhere, one elsewhere with TLS but without a certificate, and one with a certificate.
fn visitors() -> [Visitor; 4] {
    let stranger = Visitor { address: "192.0.2.1:1".parse().ok(), ..Visitor::default() };
    [
        Visitor { address: "[::ffff:127.0.0.1]:1".parse().ok(), ..Visitor::default() },
        stranger.clone(),
        Visitor { encrypted: true, ..stranger.clone() },
        Visitor { encrypted: true, has_certificate: true, ..stranger },
    ]
}

/// Regression: the page showed names of keys to everybody who reached the metrics port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_of_keys_need_the_own_host_or_a_certificate() {
    let member = TestMember::leading(|_settings| {}).await;
    let put = pb::PutRequest { key: "/secret/a".into(), ..Default::default() };
    member.node.propose(Encoded::new(Op::Put(put))).await.expect("put");
    for (flags, expected) in [
        (&[][..], [true, false, false, true]),
        (&OPEN[..], [true, false, false, true]),
        (&["--client-cert-auth"][..], [false, false, false, true]),
    ] {
        let ui = ui(flags);
        ui.set(examiner(&member));
        for (visitor, shown) in visitors().iter().zip(expected) {
            let (_, _, body) = get_as(visitor, &ui, "/ui/data", None).await;
            let data: Value = serde_json::from_str(&body).expect("JSON");
            assert_eq!(
                (data["keys"].as_u64(), data["prefixes"].is_array()),
                (Some(1), shown),
                "{flags:?} {visitor:?}"
            );
            assert_eq!(body.contains("secret"), shown, "{body}");
        }
    }
    member.end().await;
}

/// Regression: with mutual TLS on the client port, the page tested root's password over plain HTTP.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_of_the_client_port_can_test_a_password() {
    let member = TestMember::leading(|_settings| {}).await;
    member.enable_auth().await;
    for (flags, expected) in [
        (&[][..], [true, false, false, true]),
        (&OPEN[..], [true; 4]),
        (&["--client-cert-auth"][..], [false, false, false, true]),
    ] {
        let ui = ui(flags);
        ui.set(examiner(&member));
        for (visitor, is_tested) in visitors().iter().zip(expected) {
            let status = get_as(visitor, &ui, "/ui/data", Some("root:guess")).await.0;
            let expected = if is_tested { StatusCode::UNAUTHORIZED } else { StatusCode::FORBIDDEN };
            assert_eq!(status, expected, "{flags:?} {visitor:?}");
        }
    }
    member.end().await;
}

/// Regression: the page asked a client with root's certificate for a password.
#[tokio::test]
async fn the_certificate_of_root_opens_the_page() {
    let member = TestMember::leading(|_settings| {}).await;
    let ui = ui(&[]);
    ui.set(examiner(&member));
    member.enable_auth().await;
    for (name, status) in [("root", StatusCode::OK), ("alice", StatusCode::UNAUTHORIZED)] {
        let headers = &HeaderMap::new();
        let visitor = &Visitor { common_name: Some(name.into()), ..visitors()[3].clone() };
        let request = PageRequest { path: "/ui", headers, visitor };
        assert_eq!(ui.render(request).await.status(), status, "{name}");
    }
    assert_eq!(
        get(&ui, "/ui", Some("root:")).await.0,
        StatusCode::UNAUTHORIZED,
        "a password is still checked"
    );
    member.end().await;
}
