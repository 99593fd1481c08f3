//! A thread that serves connections.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread::JoinHandle;
use std::time::Duration;

use base::shutdown::fatal;
use base::threads;
use net::listen::Accepted;
use node::reads::long_read;
use tokio::sync::{mpsc, watch};
use tracing::{debug, error};

use super::Transport;
use super::connection::{self, Port};
use crate::api;

/// The period of `tick`. It is below the usual time limits of requests, which are five seconds or more. A request with a
/// shorter limit costs one more system call.
const TICK: Duration = Duration::from_secs(4);
/// A new connection for a worker, with the settings of its port.
type Handover = (Accepted, Arc<Port>);

/// A running thread, and the queue of its new connections.
pub(super) struct Worker {
    // Unbounded, because the limit for open files already bounds the number of accepted sockets.
    connections: mpsc::UnboundedSender<Handover>,
    thread: JoinHandle<()>,
}

impl Worker {
    pub(super) fn start(
        number: usize,
        service: api::Service,
        transport: Arc<Transport>,
        stop: watch::Receiver<bool>,
    ) -> io::Result<Self> {
        let (connections, handed) = mpsc::unbounded_channel();
        let runtime = threads::runtime(&format!("read-{number}"), long_read::THREADS)?;
        let thread = std::thread::Builder::new().name(format!("grpc-{number}")).spawn(move || {
            // Without tokio's limit for the work of a task: this one serves many clients.
            let work = tokio::task::unconstrained(work(handed, service, transport, stop));
            let work = async {
                tokio::spawn(tick());
                // A task of its own can be woken on this thread without a system call.
                tokio::spawn(work).await
            };
            if let Err(broken) = runtime.block_on(work) {
                fatal(&format_args!("a thread that serves connections panicked: {broken}"));
            }
            // Does not wait for reads that still run: nobody needs their results any more.
            runtime.shutdown_background();
        })?;
        Ok(Self { connections, thread })
    }

    pub(super) fn serve(&self, connection: Accepted, port: Arc<Port>) {
        if self.connections.send((connection, port)).is_err() {
            debug!("a new connection was dropped, because the member stops");
        }
    }

    /// Accepts no more connections. The thread ends when the open ones have ended, or after the grace time.
    pub(super) fn stop(self) -> JoinHandle<()> {
        self.thread
    }
}

/// Waits until a thread has ended.
pub(super) fn join(thread: JoinHandle<()>) {
    if thread.join().is_err() {
        error!("a thread that serves connections panicked");
    }
}

/// Always keeps a timer that ends soon. Without it, tokio makes a system call for each new request, because the time limit
/// of that request is the next timer to end.
async fn tick() {
    loop {
        tokio::time::sleep(TICK).await;
    }
}

/// Serves all connections of the thread in one task ([`http2::Group`]).
async fn work(
    mut handed: mpsc::UnboundedReceiver<Handover>,
    service: api::Service,
    transport: Arc<Transport>,
    stop: watch::Receiver<bool>,
) {
    let service = Arc::new(service);
    let mut connections = http2::Group::default();
    poll_fn(|context| {
        while let Some((accepted, port)) = ready!(poll_next(&mut handed, &mut connections, context)) {
            let service = Arc::clone(&service);
            let transport = Arc::clone(&transport);
            connections.add(connection::serve(accepted, port, service, transport, stop.clone()));
        }
        Poll::Ready(())
    })
    .await;
    let ended = poll_fn(|context| connections.poll(context));
    if tokio::time::timeout(transport.grace, ended).await.is_err() {
        debug!("closed connections that did not end in time");
    }
}

/// Returns the next new connection. Until then, serves the others.
fn poll_next(
    handed: &mut mpsc::UnboundedReceiver<Handover>,
    connections: &mut http2::Group<impl Future<Output = ()>>,
    context: &mut Context<'_>,
) -> Poll<Option<Handover>> {
    let next = handed.poll_recv(context);
    if next.is_pending() {
        // If all have ended, only a new connection can wake the task.
        let _have_ended = connections.poll(context);
    }
    next
}
