//! The HTTP server for `--listen-metrics-urls`, on its own thread.
//!
//! It starts before the member does, so that probes can tell a starting member
//! from a dead one. Because of the separate thread, it does not delay requests of
//! clients.

use std::convert::Infallible;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use base::threads;
use hyper::service::service_fn;
use hyper::{Request, body::Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::{debug, warn};

use super::{HttpContext, Visitor, handle};
use crate::descriptors::Caller;
use crate::listen::{
    Accepted, AsyncListener, FirstRequest, HEAD_BYTES_MAX, Listener, OpeningTimeout, Stream,
};
use crate::tls::Acceptor;

/// How long a client may take to send its headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// Serves HTTP on these listeners until the process ends. Listeners with an acceptor use TLS.
pub fn serve(listeners: Vec<(Listener, HttpContext, Option<Acceptor>)>) -> anyhow::Result<()> {
    let runtime = threads::runtime("metrics-files", threads::BLOCKING_MAX)?;
    let spawned = thread::Builder::new().name("metrics".into()).spawn(move || {
        runtime.block_on(async {
            let mut tasks = tokio::task::JoinSet::new();
            for (listener, context, acceptor) in listeners {
                tasks.spawn(accept(listener, context, acceptor));
            }
            while let Some(ended) = tasks.join_next().await {
                match ended {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => warn!(%error, "a metrics listener ended"),
                    Err(error) => warn!(%error, "a metrics listener failed"),
                }
            }
        });
    });
    spawned.map(drop).context("thread for metrics")
}

async fn accept(listener: Listener, context: HttpContext, acceptor: Option<Acceptor>) -> std::io::Result<()> {
    let listener = AsyncListener::new(listener, Caller::Probe)?;
    loop {
        let accepted = listener.accept().await;
        tokio::spawn(serve_connection(accepted, context.clone(), acceptor.clone()));
    }
}

async fn serve_connection(accepted: Accepted, context: HttpContext, acceptor: Option<Acceptor>) {
    let (stream, remote) = match Stream::new(accepted) {
        Ok(opened) => opened,
        Err(error) => return debug!(%error, "a connection was closed before it was served"),
    };
    let first_request = stream.first_request();
    match acceptor {
        None => {
            serve_http(stream, first_request, Visitor { address: remote, ..Visitor::default() }, context)
                .await
        }
        Some(acceptor) => match acceptor.accept(stream, remote).await {
            Ok(stream) => {
                let visitor = Visitor::with_tls(&acceptor, &stream, remote);
                serve_http(stream, first_request, visitor, context).await;
            }
            Err(rejected) => rejected.log("metrics", remote),
        },
    }
}

async fn serve_http<S>(stream: S, first_request: FirstRequest, visitor: Visitor, context: HttpContext)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(|request: Request<Incoming>| {
        first_request.arrived();
        let context = context.clone();
        let visitor = visitor.clone();
        async move { Ok::<_, Infallible>(handle(request, &context, &visitor).await) }
    });
    let mut server = auto::Builder::new(TokioExecutor::new());
    server.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let stream = TokioIo::new(OpeningTimeout::new(stream, first_request.clone()));
    if let Err(error) = server.serve_connection(stream, service).await {
        debug!(%error, "a connection to the metrics endpoint ended early");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::sync::Arc;

    use config::flags::Flags;
    use datadir::url::Url;

    use super::super::{Checked, Health, Port};
    use super::*;

    struct Starting;

    impl Health for Starting {
        fn leader(&self) -> u64 {
            0
        }
        fn alarms(&self) -> Vec<proto::etcdserverpb::AlarmMember> {
            Vec::new()
        }
        fn serializable_read(&self) -> Checked<'_> {
            Box::pin(async { Err("starting".to_owned()) })
        }
        fn linearizable_read(&self) -> Checked<'_> {
            Box::pin(async { Err("starting".to_owned()) })
        }
        fn is_learner(&self) -> bool {
            false
        }
        fn cluster_version(&self) -> Option<String> {
            None
        }
        fn storage_version(&self) -> Option<String> {
            None
        }
    }

    #[test]
    fn answers_over_a_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("metrics");
        let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
        let listener = crate::listen::bind(&url, &Flags::default()).unwrap();
        let config = config::load(&[], &BTreeMap::new()).unwrap();
        serve(vec![(listener, HttpContext::new(&config, Port::Metrics, Arc::new(Starting)), None)]).unwrap();
        let mut stream = std::os::unix::net::UnixStream::connect(path).unwrap();
        stream.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        assert!(answer.ends_with("[-]serializable_read failed: starting\n\n"), "{answer}");
    }
}
