//! Splits the body of a request into JSON objects. They may follow each other with or without spaces.

use bytes::{Buf, Bytes, BytesMut};
use node::{Invalid, Permit};
use tonic::Status;

use crate::api::BodyReader;

/// Reads objects from a body.
pub struct Objects {
    body: BodyReader,
    /// The memory of the last object.
    memory: Option<Permit>,
    received: BytesMut,
    /// How many of the received bytes are already parsed.
    parsed: usize,
    /// How many `{` and `[` are open.
    depth: usize,
    in_string: bool,
    after_backslash: bool,
    /// The longest object, in bytes.
    limit: usize,
    /// The length of the body, if it is known.
    body_len: Option<usize>,
}

impl Objects {
    /// Reads objects of at most `limit` bytes.
    pub fn new(body: BodyReader, body_len: Option<usize>, limit: usize) -> Self {
        Self {
            body,
            body_len,
            memory: None,
            received: BytesMut::new(),
            parsed: 0,
            depth: 0,
            in_string: false,
            after_backslash: false,
            limit,
        }
    }

    /// The text of the next object, which may still be invalid inside. `None` at the end of the body.
    ///
    /// # Errors
    /// When something else than an object follows, the object is too long, or the body ends within it. With the code
    /// `Cancelled` when the client disconnects.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        self.memory = None;
        loop {
            if let Some(object) = self.take().transpose() {
                self.memory = self.body.finish(object.as_ref().map_or(0, Bytes::len));
                return Some(object);
            }
            if self.received.len() > self.limit {
                let text = format!("the JSON text of a request is longer than {} bytes", self.limit);
                return Some(Err(Status::resource_exhausted(text)));
            }
            let len = self.body_len.map_or(self.limit, |len| len.min(self.limit));
            // The limit for the message is half of that for its text.
            self.body.admit(self.received.len(), len, len.min(self.limit / 2)).await;
            match self.body.read().await {
                Ok(Some(data)) => self.received.extend_from_slice(&data),
                Err(invalid) => return Some(Err(broken(invalid))),
                Ok(None) if self.received.is_empty() => return None,
                Ok(None) => {
                    return Some(Err(Status::invalid_argument(
                        "invalid JSON: the body ends within an object",
                    )));
                }
            }
        }
    }

    /// Reads the rest of the body and ignores it. Returns the memory of the last object.
    ///
    /// # Errors
    /// When the client disconnects.
    pub async fn skip_rest(mut self) -> Result<Option<Permit>, Status> {
        self.received = BytesMut::new();
        // A client that never ends the body must not keep the memory.
        self.body.keep(self.memory.take());
        while self.body.read().await.map_err(broken)?.is_some() {}
        Ok(self.body.release())
    }

    /// Returns the next object if all its bytes have arrived.
    fn take(&mut self) -> Result<Option<Bytes>, Status> {
        if self.depth == 0 {
            let spaces = self.received.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.received.advance(spaces);
            if self.received.first().is_some_and(|first| *first != b'{') {
                return Err(Status::invalid_argument("invalid JSON: a request must be an object"));
            }
        }
        for &byte in &self.received[self.parsed..] {
            self.parsed += 1;
            if self.in_string {
                self.in_string = byte != b'"' || self.after_backslash;
                self.after_backslash = byte == b'\\' && !self.after_backslash;
                continue;
            }
            match byte {
                b'"' => self.in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                let len = std::mem::take(&mut self.parsed);
                return Ok(Some(self.received.split_to(len).freeze()));
            }
        }
        Ok(None)
    }
}

/// The error for a body that has no end.
fn broken(invalid: Invalid) -> Status {
    match invalid {
        Invalid::Truncated => Status::cancelled("the client disconnected before the end of its request"),
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{BoxError, RequestBody};

    fn objects(pieces: Vec<Result<Bytes, BoxError>>, limit: usize) -> Objects {
        Objects::new(
            BodyReader::new(RequestBody::converted(futures::stream::iter(pieces)), None),
            None,
            limit,
        )
    }

    async fn read(text: &str, piece: usize, limit: usize) -> Vec<Result<String, String>> {
        let pieces = text.as_bytes().chunks(piece).map(|piece| Ok(Bytes::copy_from_slice(piece)));
        let mut objects = objects(pieces.collect(), limit);
        let mut read = Vec::new();
        while let Some(object) = objects.next().await {
            let failed = object.is_err();
            read.push(
                object
                    .map(|object| String::from_utf8(object.to_vec()).expect("text"))
                    .map_err(|status| status.message().to_owned()),
            );
            if failed {
                break;
            }
        }
        read
    }

    #[tokio::test]
    async fn objects_are_found_in_pieces_of_any_size() {
        let objects = [r#"{"a":"}\"\\","b":[{}]}"#, "{}", r#"{"c":1}"#];
        let text = format!(" {}{}\n{} ", objects[0], objects[1], objects[2]);
        for piece in 1..=text.len() {
            assert_eq!(
                read(&text, piece, 100).await,
                objects.map(|object| Ok(object.to_owned())),
                "pieces of {piece}"
            );
        }
    }

    /// Regression: a request that broke off before its first byte was executed without fields.
    #[tokio::test]
    async fn a_client_that_disconnects_has_sent_no_request() {
        let mut objects = objects(vec![Ok("{}".into()), Err("connection reset".into())], 9);
        assert_eq!(objects.next().await.expect("an object").expect("valid"), "{}");
        assert_eq!(
            objects.next().await.expect("an error").expect_err("no end").code(),
            tonic::Code::Cancelled
        );
    }

    #[tokio::test]
    async fn other_values_and_long_or_truncated_objects_are_refused() {
        assert_eq!(read("", 1, 9).await, []);
        for (text, error) in [
            ("5", "invalid JSON: a request must be an object"),
            ("[{}]", "invalid JSON: a request must be an object"),
            ("{\"a\":", "invalid JSON: the body ends within an object"),
            ("{\"a\":\"12345\"}", "the JSON text of a request is longer than 9 bytes"),
        ] {
            assert_eq!(read(text, 1, 9).await, [Err(error.to_owned())], "{text}");
        }
    }
}
