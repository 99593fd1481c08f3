//! Reads an object from a bucket, and continues where a connection broke.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{BoxStream, try_unfold};
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt as _};

use crate::Error;
use crate::bucket::Bucket;
use crate::connection::interrupted;
use crate::error::{cause, failure};
use crate::retry::Outage;
use crate::store::Content;

type Pieces = BoxStream<'static, object_store::Result<Bytes>>;

/// [`Store::get`](crate::Store::get)
pub(crate) async fn begin(bucket: &Bucket, name: &str, url: String) -> Result<(u64, Content), Error> {
    let path = bucket.path(name, &url)?;
    let failed = bucket.failed(url);
    let found = bucket.retries.repeat(|| bucket.client().get(&path)).await;
    let found = bucket.or_missing(&path, found).await.map_err(&failed)?;
    let object = found.meta.clone();
    let len = found.meta.size;
    let response = Some((0, found.into_stream()));
    let download = Download { bucket: bucket.clone(), path, object, done: 0, response, has_ranges: true };
    let pieces = try_unfold(download, |mut download| async move {
        Ok(download.next().await?.map(|piece| (piece, download)))
    });
    Ok((len, pieces.map(move |piece| piece.map_err(&failed)).boxed()))
}

struct Download {
    bucket: Bucket,
    path: Path,
    /// The object as the first response described it.
    object: ObjectMeta,
    /// The number of bytes that the caller has got.
    done: u64,
    /// The position of the next piece in the object, and the pieces. `None`: the connection broke.
    response: Option<(u64, Pieces)>,
    /// False: the store answers a request for a range with the whole object.
    has_ranges: bool,
}

impl Download {
    async fn next(&mut self) -> object_store::Result<Option<Bytes>> {
        let mut outage = Outage::default();
        while self.done < self.object.size {
            match self.read().await {
                Ok(piece) => {
                    self.bucket.retries.note_progress();
                    return Ok(Some(piece));
                }
                Err(error) => self.bucket.retries.pause(&mut outage, error).await?,
            }
        }
        Ok(None)
    }

    /// The next bytes that the caller does not have yet. After an error, there is no response.
    async fn read(&mut self) -> object_store::Result<Bytes> {
        let (mut position, mut pieces) = match self.response.take() {
            Some(response) => response,
            None => self.resume().await?,
        };
        loop {
            let piece =
                pieces.next().await.unwrap_or_else(|| Err(failure(interrupted("the object ends early"))))?;
            let known = self.done - position;
            position += piece.len() as u64;
            if position > self.done {
                self.done = position;
                self.response = Some((position, pieces));
                return Ok(piece.slice(known as usize..));
            }
        }
    }

    /// Asks for the rest of the same object.
    async fn resume(&mut self) -> object_store::Result<(u64, Pieces)> {
        let found = loop {
            let range = self.has_ranges.then(|| (self.done..self.object.size).into());
            let options = GetOptions { range, ..GetOptions::default() };
            match self.bucket.client().get_opts(&self.path, options).await {
                Err(error) if self.has_ranges && cause(&error).to_string().contains("non-partial") => {
                    self.has_ranges = false;
                }
                found => break found?,
            }
        };
        let before = &self.object;
        let now = &found.meta;
        let is_same = (before.size, &before.e_tag) == (now.size, &now.e_tag)
            && (now.e_tag.is_some() || before.last_modified == now.last_modified);
        if !is_same {
            return Err(failure("it was replaced during the download: try again"));
        }
        Ok((found.range.start, found.into_stream()))
    }
}
