//! Credentials from the usual variables, from files that are renewed, and from services.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use objects::{Error, Store};
use serde_json::json;

use crate::buckets::mock::{Request, Server};
use crate::buckets::open;

/// A store in the mock, without keys. The mock is also the service on its host.
fn s3_without_keys(server: &Server, source: &[(&'static str, &str)]) -> Store {
    let own = [("AWS_ENDPOINT_URL_S3", &server.url[..]), ("AWS_METADATA_ENDPOINT", &server.url)];
    let unset =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_ROLE_ARN", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    let unset = unset
        .into_iter()
        .chain(["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_EC2_METADATA_DISABLED"])
        .map(|name| (name, ""));
    open("s3://bucket", &unset.chain(own).chain(source.iter().copied()).collect::<Vec<_>>()).expect("a store")
}

/// Credentials that have expired, so that each request asks for new ones.
fn aws_credentials(token: &str) -> (u16, String) {
    let expired = "2020-01-01T00:00:00Z";
    (
        200,
        json!({"AccessKeyId": "id", "SecretAccessKey": "s", "Token": token, "Expiration": expired})
            .to_string(),
    )
}

/// Regression: a line break in a renewed token ended the process.
#[tokio::test]
async fn renewed_tokens_are_checked() {
    let server = Server::start(|request| match () {
        () if request.has("authorization: good") => aws_credentials("session"),
        () if request.has("get /agent") => aws_credentials("a\nb"),
        () => (200, String::new()),
    });
    let file = tempfile::NamedTempFile::new().expect("a file");
    let url = format!("{}/agent", server.url);
    let path = file.path().to_str().expect("text");
    let source =
        [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url[..]), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path)];
    let store = s3_without_keys(&server, &source);
    for (token, reason) in
        [("good\n", ""), ("two\nlines", "contains a line break"), ("bad", "invalid token"), ("good", "")]
    {
        fs::write(&file, token).expect("written");
        match store.head("a").await {
            Ok(_) => assert_eq!(reason, ""),
            Err(error) => assert!(!reason.is_empty() && error.to_string().contains(reason), "{error}"),
        }
    }
    assert_eq!(server.requests("x-amz-security-token: session").len(), 2);
}

/// Regression: the service of a host had two seconds and one try.
#[tokio::test]
async fn a_service_may_be_slow_and_fail_at_first() {
    let tries = AtomicUsize::new(0);
    let server = Server::start(move |request| match () {
        () if request.has("/latest/api/token") && tries.fetch_add(1, Ordering::Relaxed) < 2 => {
            (503, String::new())
        }
        () if request.has("/latest/api/token") => (200, "token\n".to_owned()),
        () if request.has("/security-credentials/ ") => (200, "role\n".to_owned()),
        () if request.has("/security-credentials/role ") => {
            std::thread::sleep(Duration::from_millis(2100));
            aws_credentials("session")
        }
        () => (200, String::new()),
    });
    s3_without_keys(&server, &[]).head("a").await.expect("found");
}

/// A leader that takes this for a missing state begins a new branch.
#[tokio::test]
async fn a_host_without_a_role_is_no_missing_object() {
    let server = Server::start(|_| (404, String::new()));
    let found = s3_without_keys(&server, &[]).head("a").await;
    assert!(matches!(found, Err(Error::Denied { .. })), "{found:?}");
}

#[tokio::test]
async fn azure_takes_the_variables_of_its_own_tools() {
    let server = Server::start(|_| (200, String::new()));
    let url = &server.url[..];
    let text = format!("AccountName=first;AccountKey=a2V5;BlobEndpoint={};", server.url);
    let separate = [
        ("AZURE_STORAGE_ACCOUNT", "second"),
        ("AZURE_STORAGE_KEY", "a2V5"),
        ("AZURE_STORAGE_SERVICE_ENDPOINT", url),
    ];
    for (account, variables) in
        [("first", &[("AZURE_STORAGE_CONNECTION_STRING", &text[..])][..]), ("second", &separate)]
    {
        let local = [("AZURE_MSI_ENDPOINT", url)];
        open("az://container", &[variables, &local].concat())
            .expect("a store")
            .head("a")
            .await
            .expect("found");
        assert_eq!(server.requests(&format!("authorization: sharedkey {account}:")).len(), 1);
    }
}

/// A request to Azure with these variables. The mock is also each service for credentials.
async fn azure_request(server: &Server, variables: &[(&'static str, &str)]) -> Request {
    let identity = format!("{}/metadata/identity/oauth2/token", server.url);
    let local = [
        ("AZURE_STORAGE_SERVICE_ENDPOINT", &server.url[..]),
        ("AZURE_AUTHORITY_HOST", &server.url),
        ("AZURE_MSI_ENDPOINT", &identity),
    ];
    open("az://container", &[variables, &local].concat()).expect("a store").head("a").await.expect("found");
    server.requests("head /").pop().expect("a request")
}

/// Regression: the other variables replaced the connection string, so `az` and a member used different accounts.
#[tokio::test]
async fn the_connection_string_of_azure_comes_first() {
    let server = Server::start(|_| (200, String::new()));
    let others = [
        ("AZURE_STORAGE_ACCOUNT", "other"),
        ("AZURE_STORAGE_KEY", "a2V5"),
        ("AZURE_CLIENT_ID", "client"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_FEDERATED_TOKEN_FILE", "/dev/null"),
    ];
    for (secret, sign) in [("AccountKey=a2V5", "sharedkey first:"), ("SharedAccessSignature=sig=1", "sig=1")]
    {
        let text = format!("AccountName=first;{secret}");
        let variables = [&others[..], &[("AZURE_STORAGE_CONNECTION_STRING", &text)]].concat();
        assert!(azure_request(&server, &variables).await.has(sign), "{secret}");
    }
}

#[tokio::test]
async fn a_connection_string_does_not_replace_the_account_name() {
    let server = Server::start(|_| (200, String::new()));
    let text = format!("AccountName=first;AccountKey=a2V5;BlobEndpoint={}/first", server.url);
    let string = ("AZURE_STORAGE_CONNECTION_STRING", &text[..]);
    let own = [string, ("AZURE_STORAGE_ACCOUNT_NAME", "own"), ("AZURE_STORAGE_SAS_TOKEN", "sig=1")];
    let request = azure_request(&server, &own).await;
    assert!(request.has("head /container/a?sig=1"), "{}", request.head);
    let same = [string, ("AZURE_STORAGE_ACCOUNT_NAME", "first")];
    assert!(azure_request(&server, &same).await.has("sharedkey first:"));
}

#[tokio::test]
async fn a_signature_and_an_endpoint_need_no_account_name() {
    let server = Server::start(|_| (200, String::new()));
    assert!(azure_request(&server, &[("AZURE_STORAGE_SAS_TOKEN", "sig=1")]).await.has("sig=1"));
}

#[tokio::test]
async fn the_identity_of_an_azure_host_may_appear_late() {
    let tries = AtomicUsize::new(0);
    let server = Server::start(move |_| match tries.fetch_add(1, Ordering::Relaxed) {
        0 => (404, String::new()),
        _ => (200, r#"{"access_token": "host", "expires_on": "4102444800"}"#.to_owned()),
    });
    assert!(azure_request(&server, &[("AZURE_STORAGE_ACCOUNT", "own")]).await.has("bearer host"));
}

#[tokio::test]
async fn google_exchanges_the_token_of_an_external_account() {
    let server = Server::start(|request| match () {
        () if request.has("get /issuer") && request.has("metadata: true") => {
            (200, r#"{"jwt": "outer"}"#.to_owned())
        }
        () if request.has("post /sts") => (200, r#"{"access_token": "pool", "expires_in": 3600}"#.to_owned()),
        () if request.has("post /account") && request.has("bearer pool") => {
            (200, r#"{"accessToken": "own"}"#.to_owned())
        }
        () => (200, String::new()),
    });
    let dir = tempfile::tempdir().expect("a directory");
    let token = dir.path().join("token");
    let file = dir.path().join("account.json");
    let url = &server.url;
    fs::write(&token, "outer\n").expect("written");
    let format = json!({"type": "json", "subject_token_field_name": "jwt"});
    let from_url = json!({"url": format!("{url}/issuer"), "headers": {"Metadata": "True"}, "format": format});
    for (source, account, bearer) in
        [(json!({"file": token}), None, "pool"), (from_url, Some(format!("{url}/account")), "own")]
    {
        let content = json!({
            "type": "external_account", "audience": "//pool", "subject_token_type": "jwt", "credential_source": source,
            "token_url": format!("{url}/sts"), "service_account_impersonation_url": account,
            "service_account_impersonation": {"token_lifetime_seconds": 600},
        });
        fs::write(&file, content.to_string()).expect("written");
        let variables =
            [("GOOGLE_APPLICATION_CREDENTIALS", file.to_str().expect("text")), ("GOOGLE_BASE_URL", url)];
        let host = &url["http://".len()..];
        let local = [("GCE_METADATA_HOST", host), ("GCE_METADATA_IP", host)];
        let store = open("gs://bucket", &[variables, local].concat()).expect("a store");
        for _ in 0..2 {
            store.head("a").await.expect("found");
        }
        let heads = server.requests("head /bucket/a");
        assert!(heads.last().is_some_and(|request| request.has(&format!("bearer {bearer}"))), "{bearer}");
    }
    let asked: serde_json::Value =
        serde_json::from_slice(&server.requests("post /account")[0].body).expect("JSON");
    assert_eq!(asked["lifetime"], "600s");
    let exchanges = server.requests("post /sts");
    assert_eq!(exchanges.len(), 2, "a token is kept");
    assert!(exchanges.iter().all(|request| request.body.ends_with(b"&subject_token=outer")));
}
