//! Failed connections: a single line must contain the endpoint, the reason and the next step.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;

use rustls::crypto::ring;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivatePkcs8KeyDer;

use crate::trouble::member::{End, Member};
use crate::trouble::{TOOL, error};

fn run(line: &str, environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(TOOL);
    command.args(line.split_whitespace()).stdin(Stdio::null());
    // The tool warns about `ETCDCTL_BIN`, which other tests use.
    for name in ["ETCDCTL_BIN", "HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
        command.env_remove(name);
    }
    command.envs(environment.iter().copied()).output().expect("the tool can be started")
}

/// Returns the logged reason of a failed connection. Checks that it is logged in one line.
fn reason(endpoint: &str, flags: &str) -> String {
    let output = run(&format!("get a --command-timeout=3s --endpoints={endpoint} {flags}"), &[]);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
    assert_eq!(error(&output), "context deadline exceeded");
    let text = String::from_utf8(output.stderr).expect("text");
    let lines: Vec<&str> = text.lines().collect();
    let [line, _error] = lines[..] else { panic!("not one line and the error: {text}") };
    let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
    assert_eq!((&line["level"], &line["msg"]), (&"warn".into(), &"no connection".into()));
    assert_eq!(line["endpoint"], endpoint);
    line["error"].as_str().expect("text").to_owned()
}

/// Starts a TLS server that sends only the first HTTP/2 frame.
fn tls_port() -> SocketAddr {
    let key = rcgen::KeyPair::generate().expect("a key");
    let params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    let certificate = params.self_signed(&key).expect("a certificate").der().clone();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    let config = Arc::new(config.expect("a certificate with its key"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let tls = ServerConnection::new(config.clone()).expect("a connection");
            thread::spawn(move || {
                let mut stream = StreamOwned::new(tls, stream);
                // An empty SETTINGS frame. If the client does not use TLS, this fails and the connection ends.
                if stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).is_ok() {
                    // Keeps the connection open until the client closes it.
                    std::io::copy(&mut stream, &mut std::io::sink()).ok();
                }
            });
        }
    });
    address
}

/// A user with a certificate gets this error if users or roles change at the same time. The tool gave up.
#[test]
fn a_call_is_repeated_after_a_change_of_users() {
    let official = std::env::var_os("OFFICIAL_ETCDCTL_BIN");
    if official.is_none() {
        tests::skipped("the same with etcd's tool", "OFFICIAL_ETCDCTL_BIN is not set");
    }
    for tool in [Some(TOOL.into()), official].into_iter().flatten() {
        let listed = |flags: &[&str]| {
            let member = Member::start(0, End::Well);
            let mut command = Command::new(&tool);
            command.env_clear().args(["alarm", "list", "--endpoints", &member.endpoint()]).args(flags);
            command.output().expect("the tool can be started")
        };
        assert!(listed(&[]).status.success());
        let refused = listed(&["--auth-jwt-token", "created-elsewhere"]);
        assert!(error(&refused).ends_with("revision of auth store is old"), "{refused:?}");
    }
}

/// The tool logged up to 92 lines in five seconds, and none mentioned TLS.
#[test]
fn tls_on_only_one_side_is_logged_once() {
    let address = tls_port();
    let advice = format!("the server speaks TLS: use https://{address}");
    assert_eq!(reason(&address.to_string(), ""), format!("{advice} and --cacert"));
    assert_eq!(reason(&format!("http://{address}"), "--insecure-skip-tls-verify"), advice);
    let member = Member::start(0, End::Well);
    let address = member.endpoint();
    let advice = format!("the server does not speak TLS: use http://{address}");
    assert_eq!(reason(&format!("https://{address}"), ""), advice);
    assert_eq!(reason(&address, "--insecure-transport=false"), advice);
}

/// The line did not contain the endpoint, and contained "tcp connect error" twice.
#[test]
fn a_failed_connection_is_logged_with_its_endpoint_and_reason() {
    assert_eq!(reason("127.0.0.1:1", ""), "connection refused");
    assert_eq!(reason("127.0.0.1", ""), "the port is missing; etcd's default is 2379: 127.0.0.1:2379");
    assert_eq!(reason("unix:///nowhere", ""), "no such file or directory");
    let untrusted = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    let advice = "give the authority's certificate with --cacert";
    assert_eq!(reason(&format!("https://{}", tls_port()), ""), format!("{untrusted}: {advice}"));
}

/// `:2379` was refused as an invalid address.
#[test]
fn an_endpoint_without_a_host_is_localhost() {
    let member = Member::start(0, End::Well);
    let endpoint = format!(":{}", member.endpoint().rsplit(':').next().expect("a port"));
    let output = run(&format!("endpoint status --endpoints={endpoint}"), &[]);
    assert!(output.status.success() && output.stdout.starts_with(endpoint.as_bytes()), "{output:?}");
}

/// Starts a proxy that connects every client to `target`. Returns its address and the headers of the requests.
fn proxy(target: String) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let (heads, receiver) = mpsc::channel();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut head = Vec::new();
            let mut byte = [0];
            while !head.ends_with(b"\r\n\r\n") && client.read_exact(&mut byte).is_ok() {
                head.extend(byte);
            }
            heads.send(String::from_utf8(head).expect("text")).expect("the test goes on");
            let mut server = TcpStream::connect(&target).expect("a member");
            client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").expect("a client");
            let mut from = client.try_clone().expect("a socket");
            let mut to = server.try_clone().expect("a socket");
            // Both threads end with the connection.
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            thread::spawn(move || std::io::copy(&mut server, &mut client));
        }
    });
    (address, receiver)
}

#[test]
fn the_proxy_resolves_names_of_endpoints() {
    let member = Member::start(0, End::Well);
    let (proxy, heads) = proxy(member.endpoint());
    let url = format!("http://me:secret@{proxy}");
    let line = "endpoint status --endpoints=etcd.invalid:2379 --command-timeout=2s";
    let output = run(line, &[("HTTPS_PROXY", &url), ("https_proxy", "127.0.0.1:1")]);
    assert!(output.status.success() && output.stdout.starts_with(b"etcd.invalid:2379, "), "{output:?}");
    let head = heads.recv().expect("a request").to_lowercase();
    assert!(head.starts_with("connect etcd.invalid:2379 http/1.1\r\n"), "{head}");
    assert!(head.contains("\r\nhost: etcd.invalid:2379\r\n"), "{head}");
    assert!(head.contains("\r\nproxy-authorization: basic bwu6c2vjcmv0\r\n"), "{head}");

    let output = run(line, &[("HTTPS_PROXY", &url), ("NO_PROXY", ".invalid")]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let output = run(line, &[("https_proxy", "127.0.0.1:1")]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("proxy 127.0.0.1:1 (HTTPS_PROXY): connection refused"), "{text}");
    assert!(heads.try_recv().is_err(), "the proxy was asked again");
}
