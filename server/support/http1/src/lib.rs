//! Sends one HTTP/1.1 GET on a connection that the caller has opened. The server and `etcdctl` connect in different ways.

use std::pin::pin;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// The error of the connection, or of the response.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Returns the whole response for this path. The caller limits the time.
///
/// # Errors
/// If the connection ends before the response, or the body has more than `body_bytes_max` bytes.
pub async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
    authorization: Option<&str>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, Error> {
    let mut request = Request::get(path).header(HOST, host);
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    let request = request.body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut response = pin!(async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    });
    // `connection` does the I/O. When it ends, it may have handed over a response that nobody has read yet.
    tokio::select! {
        response = &mut response => response,
        ended = connection => response.await.map_err(|error| ended.err().map_or(error, Error::from)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// The server sends these bytes after the request, and closes the connection.
    async fn body_of(response: &'static str, body_bytes_max: usize) -> Result<Bytes, Error> {
        let (near, mut far) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            far.read_u8().await.expect("a request");
            far.write_all(response.as_bytes()).await.expect("there is room");
        });
        Ok(get(near, "host", "/", None, body_bytes_max).await?.into_body())
    }

    /// Regression: `etcdctl` reported the end of the connection instead of the response before it.
    #[tokio::test]
    async fn a_response_counts_although_its_connection_has_ended() {
        let whole = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok";
        for _ in 0..100 {
            assert_eq!(body_of(whole, 2).await.expect("a response"), "ok");
        }
        assert!(body_of(whole, 1).await.is_err(), "too long");
        assert!(body_of(&whole[..whole.len() - 1], 2).await.is_err(), "incomplete");
    }
}
