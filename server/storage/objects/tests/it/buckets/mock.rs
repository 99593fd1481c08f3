//! An HTTP server on the loopback interface, whose answers a test writes.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// A request. The head is in lower case.
#[derive(Clone)]
pub struct Request {
    pub head: String,
    pub body: Vec<u8>,
}

impl Request {
    pub fn has(&self, text: &str) -> bool {
        self.head.contains(text)
    }
}

pub struct Server {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// `answer` returns the status and the body.
    pub fn start(answer: impl Fn(&Request) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let requests = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&requests);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some(request) = read(&stream) else { continue };
                let (status, body) = answer(&request);
                let len = body.len();
                let body = if request.head.starts_with("head") { "" } else { &body };
                seen.lock().expect("a lock").push(request);
                let fields =
                    "ETag: \"1\"\r\nLast-Modified: Sun, 20 Dec 2026 22:50:00 GMT\r\nConnection: close";
                write!(stream, "HTTP/1.1 {status} X\r\n{fields}\r\nContent-Length: {len}\r\n\r\n{body}").ok();
            }
        });
        Self { url, requests }
    }

    /// The requests so far whose heads contain this text.
    pub fn requests(&self, text: &str) -> Vec<Request> {
        self.requests.lock().expect("a lock").iter().filter(|request| request.has(text)).cloned().collect()
    }
}

fn read(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|len| *len > 0)?;
    }
    let head = head.to_lowercase();
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; len.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    Some(Request { head, body })
}
