//! Buckets with other rules, slips in settings, and credentials from services.
//!
//! Each store that sends requests has a mock as its endpoint, and its credentials or their source. So no test asks the
//! address of a cloud.

mod credentials;
mod lists;
mod mock;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use objects::{Created, Seal, Store};

use self::mock::{Request, Server};

fn open(url: &str, variables: &[(&'static str, &str)]) -> Result<Store, objects::Error> {
    Store::with_variables(url, variables.iter().map(|(name, value)| (*name, (*value).to_owned())))
}

fn s3(server: &Server) -> Store {
    let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    open("s3://bucket/a", &[keys[0], keys[1], ("AWS_ENDPOINT_URL_S3", &server.url)]).expect("a store")
}

fn azure(endpoint: &str) -> Store {
    azure_with(endpoint, ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"))
}

fn azure_with(endpoint: &str, secret: (&'static str, &str)) -> Store {
    let variables = [("AZURE_STORAGE_ACCOUNT_NAME", "account"), secret, ("AZURE_STORAGE_ENDPOINT", endpoint)];
    open("az://bucket/a", &variables).expect("a store")
}

fn google(endpoint: &str) -> Store {
    open("gs://bucket/a", &[("GOOGLE_BEARER_TOKEN", "token"), ("GOOGLE_BASE_URL", endpoint)])
        .expect("a store")
}

fn refusal(status: u16, code: &str, message: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

/// An empty bucket that accepts all writes.
fn accept(request: &Request) -> (u16, String) {
    match &request.head[..4] {
        "head" => (404, String::new()),
        "post" => (200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>".to_owned()),
        _ => (200, String::new()),
    }
}

/// Creates a large and a small object, each as the first one of a store and as a later one.
async fn create_all(server: &Server) {
    for lens in [[(8 << 20) + 1, 1], [1, (8 << 20) + 1]] {
        let store = s3(server);
        for len in lens {
            assert_eq!(store.create("b", &vec![0; len][..]).await, Ok(Created::Yes), "{len}");
        }
    }
}

/// Regression: a bucket with Object Lock refused each object.
#[tokio::test]
async fn a_bucket_can_demand_checksums() {
    let server =
        Server::start(|request| match request.head.starts_with("put") && !request.has("x-amz-checksum-") {
            true => refusal(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required"),
            false => accept(request),
        });
    create_all(&server).await;
    assert_eq!(
        server.requests("put /").len() - server.requests("x-amz-checksum-sha256:").len(),
        2,
        "once a store"
    );
}

/// Regression: a store without `If-None-Match` refused each object.
#[tokio::test]
async fn a_store_can_refuse_conditions() {
    for status in [501, 400] {
        let server = Server::start(move |request| match request.has("if-none-match:") {
            true => refusal(status, "NotImplemented", "a header is not implemented"),
            false if request.head.starts_with("head /bucket/a/there") => (200, String::new()),
            false => accept(request),
        });
        create_all(&server).await;
        assert_eq!(server.requests("if-none-match:").len(), 2, "once a store");
        assert_eq!(s3(&server).upload("there").create().await, Ok(Created::AlreadyThere));
    }
}

/// Regression: one slow part ended a whole upload.
#[tokio::test]
async fn content_is_sent_again_if_the_store_gives_up_waiting() {
    let timeout = || refusal(400, "RequestTimeout", "idle for too long");
    let puts = AtomicUsize::new(0);
    let server = Server::start(move |request| {
        let is_slow = request.head.starts_with("put") && puts.fetch_add(1, Ordering::Relaxed) % 3 < 2;
        if is_slow { timeout() } else { accept(request) }
    });
    for len in [1, (8 << 20) + 1] {
        let store = s3(&server);
        // In a task, as in a member: the future must be `Send`.
        let created = tokio::spawn(async move { store.create("b", &vec![0; len][..]).await });
        assert_eq!(created.await.expect("no panic"), Ok(Created::Yes), "{len}");
    }
}

/// Regression: a save to a web server ended well.
#[tokio::test]
async fn a_server_that_accepts_anything_is_no_store() {
    let server = Server::start(|_| (200, "<html></html>".to_owned()));
    let error = s3(&server).replace("b", &b"snapshot"[..]).await.expect_err("not saved").to_string();
    assert!(error.contains("check that the endpoint is an object store"), "{error}");
}

/// Regression: an object that was too large for its parts failed at its end.
#[tokio::test]
async fn the_announced_length_decides_the_parts_before_the_first_byte() {
    let server = Server::start(accept);
    let mut upload = s3(&server).upload("b");
    let refusal = upload.announce(60 << 40).expect_err("too large").to_string();
    assert!(refusal.contains("at most 54 TB") && server.requests("").is_empty(), "{refusal}");
    upload.announce(90_000_000_000).expect("it fits");
    upload.write(&vec![0; 10 << 20]).await.expect("written");
    upload.create().await.expect("created");
    let parts: Vec<_> = server.requests("put /").iter().map(|part| part.body.len()).collect();
    assert_eq!(parts, [9 << 20, 1 << 20]);
}

/// Regression: if the answer to a completion was lost, a saved object was reported as missing.
#[tokio::test]
async fn an_unknown_upload_may_be_complete() {
    let server = Server::start(|request| match () {
        () if request.head.starts_with("post") && request.has("uploadid=") => {
            refusal(404, "NoSuchUpload", "gone")
        }
        () if request.head.starts_with("head") => (200, String::new()),
        () => accept(request),
    });
    let mut upload = s3(&server).upload("b");
    let content = vec![0; (8 << 20) + 1];
    upload.write(&content).await.expect("written");
    assert_eq!(upload.create().await, Ok(Created::AlreadyThere));
    upload.write(&content).await.expect("written");
    let error = upload.replace().await.expect_err("unknown").to_string();
    assert!(error.contains("may have been saved"), "{error}");
}

/// Regression: a lost answer failed a complete save in Azure, and in S3 with a key for one folder.
#[tokio::test]
async fn a_save_succeeds_if_only_its_last_answer_is_lost() {
    const LEN: usize = (8 << 20) + 1;
    for (is_azure, has_effect) in [(true, true), (true, false), (false, true), (false, false)] {
        let is_saved = AtomicBool::new(false);
        let server = Server::start(move |request| {
            let is_last = request.has("comp=blocklist") || request.has("post /bucket/a/b?uploadid=");
            if is_last {
                is_saved.store(has_effect, Ordering::Relaxed);
            }
            let reads = request.has("head /bucket/a/b") || request.has("get /bucket/a/b");
            match () {
                () if is_last && is_azure => refusal(400, "InvalidBlockList", "unknown block"),
                () if is_last => refusal(404, "NoSuchUpload", "gone"),
                () if reads && is_saved.load(Ordering::Relaxed) => (200, "0".repeat(LEN)),
                () if reads && !is_azure => refusal(403, "AccessDenied", ""),
                () if request.has("list-type") => (200, "<ListBucketResult/>".to_owned()),
                () => accept(request),
            }
        });
        let store = if is_azure { azure(&server.url) } else { s3(&server) };
        match store.replace("b", &vec![0; LEN][..]).await {
            Ok(()) => assert!(has_effect, "{}", store.url()),
            Err(error) => {
                assert!(!has_effect && error.to_string().contains("may have been saved"), "{error}")
            }
        }
    }
}

/// Regression: a wrong clock and an expired signature got the advice to check the keys.
#[tokio::test]
async fn a_refusal_for_the_time_names_the_clock_or_the_signature() {
    async fn error_of(store: Store) -> String {
        store.head("b").await.expect_err("refused").to_string()
    }
    let skewed = Server::start(|_| refusal(403, "RequestTimeTooSkewed", "too large"));
    let dated = Server::start(|_| {
        let detail =
            "<AuthenticationErrorDetail>Request date header too old: 'Sun'</AuthenticationErrorDetail>";
        (403, format!("<Error><Code>AuthenticationFailed</Code>{detail}</Error>"))
    });
    let unknown = Server::start(|_| refusal(401, "AuthenticationRequired", ""));
    for store in [s3(&skewed), azure(&dated.url), google(&unknown.url)] {
        let error = error_of(store).await;
        assert!(error.contains("the clock of this host") && !error.contains("_KEY"), "{error}");
    }

    // Azurite gives no reason.
    let silent = Server::start(|_| refusal(403, "AuthorizationFailure", ""));
    for (signature, advice) in [
        ("se=2020-01-01T00%3A00%3A00Z&sig=1", "signature has expired"),
        ("?se=2020-01-01T00:00Z&sig=1", "signature has expired"),
        ("sig=1&se=2020-01-01", "signature has expired"),
        ("se=2999-01-01T00%3A00%3A00Z&sig=1", "check that the shared access signature"),
        ("si=policy&sig=1", "check that the shared access signature"),
    ] {
        let error = error_of(azure_with(&silent.url, ("AZURE_STORAGE_SAS_TOKEN", signature))).await;
        assert!(error.contains(advice) && !error.contains("_KEY"), "{signature}: {error}");
    }
    let error = error_of(azure(&silent.url)).await;
    assert!(error.contains("check AZURE_STORAGE_ACCOUNT_KEY"), "{error}");
}

/// Regression: the requests had two slashes after such an endpoint, and Azure's list lacked the "field `Blobs`".
#[tokio::test]
async fn an_endpoint_may_end_with_a_slash() {
    let server = Server::start(|_| (200, String::new()));
    let endpoint = format!("{}/path/", server.url);
    let string = format!("AccountName=account;AccountKey=a2V5;BlobEndpoint={endpoint}");
    let file = format!(
        r#"{{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true, "gcs_base_url": "{endpoint}"}}"#
    );
    for store in [
        azure(&endpoint),
        open("az://bucket/a", &[("AZURE_STORAGE_CONNECTION_STRING", &string)]).expect("a store"),
        google(&endpoint),
        open("gs://bucket/a", &[("GOOGLE_SERVICE_ACCOUNT_KEY", &file)]).expect("a store"),
    ] {
        store.head("b").await.expect("found");
        let request = server.requests("head /").pop().expect("a request");
        let path = request.head.replace("%2f", "/");
        assert!(path.starts_with("head /path/bucket/a/b "), "{path}");
    }
}

/// Regression: with SSE-C, the completion of an upload with checksums lacked the key.
#[tokio::test]
async fn the_key_of_the_customer_completes_an_upload_with_checksums() {
    let server =
        Server::start(|request| match request.head.starts_with("put") && !request.has("x-amz-checksum-") {
            true => refusal(400, "InvalidRequest", "a checksum is required"),
            false => accept(request),
        });
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL_S3", &server.url),
        ("AWS_SERVER_SIDE_ENCRYPTION", "sse-c"),
        ("AWS_SSE_CUSTOMER_KEY_BASE64", "a2V5"),
    ];
    let store = open("s3://bucket", &variables).expect("a store");
    let mut upload = store.upload("b");
    let content = vec![0; (8 << 20) + 1];
    upload.write(&content).await.expect("written");
    assert_eq!(upload.create().await, Ok(Created::Yes));
    upload.write(&content).await.expect("written");
    assert_eq!(upload.replace().await, Ok(()));
    assert_eq!(store.remove("b").await, Ok(()));

    let key = |request: &Request| {
        let lines =
            request.head.lines().filter(|line| line.starts_with("x-amz-server-side-encryption-customer-"));
        lines.map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let of_part = key(&server.requests("put /")[0]);
    assert_eq!(of_part.len(), 3);
    let completions: Vec<_> = server.requests("post /bucket/b?uploadid=").iter().map(key).collect();
    assert_eq!(completions, [of_part.clone(), of_part]);
    assert!(server.requests("delete /").iter().all(|request| key(request).is_empty()));
}

/// Regression: the archive stopped at a store that answers a request for a range with the status 200.
#[tokio::test]
async fn no_request_needs_a_range_or_deletes_many_objects() {
    let server = Server::start(|_| (200, "content".to_owned()));
    assert_eq!(s3(&server).seal("b").await, Ok(Seal::Plain));
    assert_eq!(s3(&server).remove("b").await, Ok(()));
    assert_eq!((server.requests("range:").len(), server.requests("delete /bucket/a/b").len()), (0, 1));
}

/// Regression: each of these values ended the process at the first request.
#[test]
fn a_slip_in_a_setting_is_named() {
    let right = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
        ("GOOGLE_BEARER_TOKEN", "token"),
    ];
    for (scheme, name, value) in [
        ("s3", "AWS_ACCESS_KEY_ID", "hidden\n"),
        ("s3", "AWS_SECRET_ACCESS_KEY", "hidden\r"),
        ("s3", "AWS_SESSION_TOKEN", " hidden"),
        ("s3", "AWS_REGION", "us east"),
        ("s3", "AWS_DEFAULT_REGION", "\"eu-west-1\""),
        ("s3", "AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("s3", "AWS_ENDPOINT_URL", "localhost"),
        ("s3", "AWS_ENDPOINT_URL", "http://"),
        ("s3", "AWS_ENDPOINT_URL_S3", "http://localhost:90000"),
        ("s3", "AWS_ENDPOINT_URL_STS", "http://local host"),
        ("s3", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "v2 credentials"),
        ("s3", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "perhaps"),
        ("s3", "AWS_SERVER_SIDE_ENCRYPTION", "aes"),
        ("s3", "AWS_CA_BUNDLE", "/dev/null"),
        ("az", "AZURE_STORAGE_ACCOUNT_NAME", "my account"),
        ("az", "AZURE_STORAGE_ACCOUNT_KEY", "no base64"),
        ("az", "AZURE_STORAGE_ENDPOINT", "localhost:10000"),
        ("az", "AZURE_STORAGE_TOKEN", "hidden\n"),
        ("az", "AZURE_TENANT_ID", "{1 2}"),
        ("az", "AZURE_STORAGE_CONNECTION_STRING", "BlobEndpoint=localhost;AccountKey=hidden"),
        ("az", "IDENTITY_HEADER", "hidden\n"),
        ("gs", "GOOGLE_BASE_URL", "localhost:4443"),
        ("gs", "GOOGLE_BEARER_TOKEN", "hidden\n"),
        ("gs", "GOOGLE_SERVICE_ACCOUNT_KEY", r#"{"gcs_base_url": "local host"}"#),
        ("gs", "GCE_METADATA_HOST", ""),
    ] {
        let error = open(&format!("{scheme}://bucket"), &[&right[..], &[(name, value)]].concat());
        let error = error.expect_err(name).to_string();
        assert!(error.contains(name) && !error.contains("hidden"), "{name}: {error}");
    }
    for url in ["s3://my bucket", "s3://bucket\n", "s3://bucket/a\n", "az://c/a//b", "file:///a\n"] {
        assert!(open(url, &right).is_err(), "{url:?}");
    }
    let empty = [("AWS_ENDPOINT_URL", ""), ("AWS_REGION", ""), ("AWS_PROMPT", "not ours\n")];
    assert!(open("s3://bucket", &[&right[..], &empty].concat()).is_ok());
}
