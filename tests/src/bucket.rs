//! An S3 bucket in memory, which fails the requests that a test chooses. It checks no signatures.
//!
//! It runs in the runtime of the test, so a test with a paused clock decides when its time passes.

mod objects;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::objects::Response;
pub use self::objects::{Objects, Ranges, Request};

/// The time after which a late fault comes.
const LATE: Duration = Duration::from_secs(30);
/// The time for which [`Fault::Down`] closes the port.
const DOWN: Duration = Duration::from_secs(10);

/// The fate of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The connection is reset.
    Reset,
    /// The connection stays open, and nothing moves on it.
    Stall,
    /// The connection is reset, and new ones are refused for 10 seconds.
    Down,
    /// The answer has this status and this code.
    Status(u16, &'static str),
}

/// When a fault comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// At once, and the request has no effect.
    Early,
    /// After 30 seconds. The request has its effect, and the client may get half of the answer.
    Late,
}

type Rule = Box<dyn FnMut(&Request) -> Option<(Fault, When)> + Send>;

/// The running server. Dropping it closes the port.
pub struct Bucket {
    address: SocketAddr,
    shared: Arc<Shared>,
    _accepting: JoinSet<io::Result<()>>,
}

struct Shared {
    objects: Mutex<Objects>,
    rule: Mutex<Rule>,
    /// The connections on which bytes move.
    busy: AtomicUsize,
    goes_down: Notify,
}

impl Bucket {
    /// Starts a server with these objects, and without faults.
    pub fn start(objects: Objects) -> io::Result<Self> {
        // This socket keeps the port while nobody listens.
        let holder = bind((Ipv4Addr::LOCALHOST, crate::free_port()).into())?;
        let address = holder.local_addr()?;
        let objects = Mutex::new(objects);
        let rule = Mutex::new(Box::new(|_: &Request| None) as Rule);
        let shared = Arc::new(Shared { objects, rule, busy: AtomicUsize::new(0), goes_down: Notify::new() });
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(bind(address)?.listen(128)?, holder, Arc::clone(&shared)));
        Ok(Self { address, shared, _accepting: accepting })
    }

    /// The environment variables by which clients find the server. Any name of a bucket works.
    pub fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", "tests".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_UNSIGNED_PAYLOAD", "true".to_owned()),
        ]
    }

    /// Replaces the rule that sees each request, and chooses its fault.
    pub fn fail(&self, rule: impl FnMut(&Request) -> Option<(Fault, When)> + Send + 'static) {
        *lock(&self.shared.rule) = Box::new(rule);
    }

    /// The content of the bucket.
    pub fn objects(&self) -> MutexGuard<'_, Objects> {
        lock(&self.shared.objects)
    }

    /// Returns true while bytes move. A paused clock must stand still meanwhile.
    pub fn is_busy(&self) -> bool {
        self.shared.busy.load(Relaxed) > 0
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    // Connections of an earlier test may still wait on this port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

async fn accept(mut listener: TcpListener, holder: TcpSocket, shared: Arc<Shared>) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let stream = BufReader::new(accepted?.0);
                        let shared = Arc::clone(&shared);
                shared.busy.fetch_add(1, Relaxed);
                connections.spawn(async move {
                    // An error ends the connection. The client notices that.
                    shared.serve(stream).await.ok();
                    shared.busy.fetch_sub(1, Relaxed);
                });
            }
            () = shared.goes_down.notified() => {
                drop(listener);
                sleep(DOWN).await;
                listener = bind(holder.local_addr()?)?.listen(128)?;
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

impl Shared {
    /// Serves one request.
    async fn serve(&self, mut stream: BufReader<TcpStream>) -> io::Result<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
        let Some(request) = Request::parse(&head) else { return Ok(()) };
        let (fault, when) = lock(&self.rule)(&request).unzip();
        let is_early = when == Some(When::Early);
        let is_late = when == Some(When::Late);
        if is_late {
            self.wait(sleep(LATE)).await;
        }
        let mut body = vec![0; request.len];
        if !is_early || matches!(fault, Some(Fault::Status(..))) {
            stream.read_exact(&mut body).await?;
        }
        let mut response =
            if is_early { Response::default() } else { lock(&self.objects).serve(&request, body) };
        if let Some(Fault::Status(status, code)) = fault {
            response = Response::error(status, code);
        }
        let head = response.head();
        let body = if request.method == "HEAD" { &[][..] } else { &response.body };
        if matches!(fault, None | Some(Fault::Status(..))) {
            stream.write_all(&[head.as_bytes(), body].concat()).await?;
            return stream.read(&mut [0]).await.map(drop);
        }
        if !body.is_empty() {
            stream.write_all(&[head.as_bytes(), &body[..body.len() / 2]].concat()).await?;
            // A reset discards the bytes that the client has not read.
            self.wait(sleep(Duration::from_secs(1))).await;
        }
        match fault {
            Some(Fault::Stall) => self.wait(std::future::pending()).await,
            Some(Fault::Down) => self.goes_down.notify_waiters(),
            _ => {}
        }
        stream.get_ref().set_zero_linger()
    }

    /// Lets the time pass.
    async fn wait(&self, time: impl Future<Output = ()>) {
        self.busy.fetch_sub(1, Relaxed);
        time.await;
        self.busy.fetch_add(1, Relaxed);
    }
}
