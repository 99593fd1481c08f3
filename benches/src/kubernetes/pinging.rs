//! A client that pings as Go's gRPC client does: after each DATA frame, unless a ping is under way. Go sizes its window by
//! these round trips. The answers are half of a server's sends, and tonic's client would hide them.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ::tests::{Client, Member};
use anyhow::{Context as _, Result};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use tonic::transport::Endpoint;

const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const PING: u8 = 6;
const ACK: u8 = 1;
const PING_FRAME: &[u8] = b"\0\0\x08\x06\0\0\0\0\0 window ";

/// Connects to a member with TLS.
pub async fn connect(member: &Member) -> Result<Client> {
    let keys = member.options().tls.as_ref().context("the member has no TLS")?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&keys.ca)?)?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_file(&keys.cert)?],
            PrivateKeyDer::from_pem_file(&keys.key)?,
        )?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(config));
    let port = member.client_port();
    let connector = tower::service_fn(move |_: http::Uri| dial(tls.clone(), port));
    Ok(Client::on(Endpoint::from_static("http://localhost").connect_with_connector(connector).await?))
}

async fn dial(tls: TlsConnector, port: u16) -> Result<TokioIo<Pinging<TlsStream<TcpStream>>>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    let stream = tls.connect("localhost".try_into()?, stream).await?;
    Ok(TokioIo::new(Pinging { stream, frames: Frames::default() }))
}

struct Pinging<S> {
    stream: S,
    frames: Frames,
}

/// Follows the frames that arrive.
#[derive(Default)]
struct Frames {
    head: Vec<u8>,
    payload_left: usize,
    ping: Ping,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Ping {
    #[default]
    None,
    Due,
    Sent,
}

impl Frames {
    fn follow(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.payload_left.min(bytes.len());
            self.payload_left -= skipped;
            let Some((next, rest)) = bytes[skipped..].split_first() else { return };
            bytes = rest;
            self.head.push(*next);
            if let Ok([a, b, c, kind, flags, ..]) = <[u8; HEAD_BYTES]>::try_from(&self.head[..]) {
                self.head.clear();
                self.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
                match (kind, &self.ping) {
                    (DATA, Ping::None) => self.ping = Ping::Due,
                    (PING, Ping::Sent) if flags == ACK => self.ping = Ping::None,
                    _ => {}
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Pinging<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.frames.follow(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Pinging<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    /// h2 flushes after each read, and only after whole frames.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        if self.frames.ping == Ping::Due {
            // The buffer of TLS is empty, so it takes the whole frame.
            ready!(Pin::new(&mut self.stream).poll_write(context, PING_FRAME))?;
            self.frames.ping = Ping::Sent;
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_needs_a_ping_unless_one_is_under_way() {
        let data = b"\0\0\x02\0\0\0\0\0\x01\x06\x01";
        let ack = b"\0\0\x08\x06\x01\0\0\0\0 window ";
        let mut frames = Frames { ping: Ping::Sent, ..Frames::default() };
        for (frame, ping) in [(&data[..], Ping::Sent), (ack, Ping::None), (data, Ping::Due)] {
            frame.chunks(4).for_each(|piece| frames.follow(piece));
            assert_eq!(frames.ping, ping);
        }
    }
}
