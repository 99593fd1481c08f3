//! A signal arrives after the server has created the key of a lock, but before the tool knows it. etcd's tool then leaves
//! the key until the lease expires. Ours must delete it.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use tests::free_port;

use super::OURS;
use super::server::{Server, program, skipped, wait_until};

/// Starts a proxy for a server. Once a request contains `text`, no further response reaches the client. Returns the
/// port of the proxy.
fn silent_after(text: &'static [u8], server: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let is_silent = Arc::new(AtomicBool::new(false));
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let server = TcpStream::connect(("127.0.0.1", server)).expect("the server listens");
            let both = || (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
            let (from, to) = both();
            let silent = Arc::clone(&is_silent);
            thread::spawn(move || {
                forward(from, to, |bytes| {
                    let found = bytes.windows(text.len()).any(|part| part == text);
                    silent.fetch_or(found, Ordering::SeqCst);
                    true
                });
            });
            let (to, from) = both();
            let silent = Arc::clone(&is_silent);
            thread::spawn(move || forward(from, to, |_| !silent.load(Ordering::SeqCst)));
        }
    });
    port
}

/// Copies bytes until one side closes its connection. Drops the bytes that `passes` refuses.
fn forward(mut from: TcpStream, mut to: TcpStream, passes: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if passes(&buffer[..read]) && to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
}

fn tool(port: u16, args: &[&str]) -> Command {
    let mut command = Command::new(OURS);
    command.arg("--endpoints").arg(format!("127.0.0.1:{port}")).args(args);
    command
}

fn keys(port: u16) -> Output {
    tool(port, &["get", "", "--prefix", "--keys-only"]).output().expect("the tool can be started")
}

#[test]
fn a_signal_before_the_response_leaves_no_key() {
    let Some(etcd) = program("ETCD_BIN") else { return skipped() };
    let port = free_port();
    let _server = Server::start(&etcd, port, "http", &[]);
    for args in [["lock", "waiting"].as_slice(), &["elect", "waiting", "me"]] {
        let mut child: Child = tool(silent_after(b"waiting/", port), &["--command-timeout=1s"])
            .args(args)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the tool");
        wait_until("the tool creates its key", || {
            assert!(child.try_wait().expect("our child").is_none(), "the tool ended early");
            !keys(port).stdout.is_empty()
        });
        let id = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(id, rustix::process::Signal::TERM).expect("the tool runs");
        wait_until("the tool ends", || child.try_wait().expect("our child").is_some());
        assert_eq!(child.wait().expect("the tool ends").code(), Some(1));
        assert_eq!(String::from_utf8_lossy(&keys(port).stdout), "", "{args:?}");
    }
}
