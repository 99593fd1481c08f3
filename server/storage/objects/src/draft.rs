//! Sends a new object to a bucket.
//!
//! Stores with the interface of S3 differ. Some demand a checksum, and others refuse one. Some refuse a condition. So a
//! request first has a condition and no checksum. If the store refuses that, the request is repeated in the other form,
//! which all later requests then have.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use object_store::Error::{AlreadyExists, NotFound, Precondition};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectMeta, ObjectStoreExt as _, PutMode, PutPayload};
use tokio::runtime::Handle;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Error;
use crate::bucket::Bucket;
use crate::connection::NotImplemented;
use crate::error::{cause, failure, is_passing, is_refusal};
use crate::providers::Writer;
use crate::store::Created;

/// How many parts are on their way at the same time.
const PARTS_MAX: usize = 4;
/// How long the removal of an unfinished upload may take. It mostly follows an outage, and must not double the wait.
const ABORT_MAX: Duration = Duration::from_secs(20);

/// A new object. A small one is sent in a single request at the end, a large one in parts.
#[derive(Debug)]
pub(crate) struct Draft {
    bucket: Bucket,
    /// All parts of an object are sent in the same form.
    writer: Writer,
    has_checksums: bool,
    path: Path,
    url: String,
    part_bytes: usize,
    /// The number of bytes that were written.
    len: u64,
    /// The bytes that were not sent yet.
    buffer: Vec<u8>,
    /// Exists as soon as there are parts.
    id: Option<MultipartId>,
    /// The number of parts that were sent or are on their way.
    count: usize,
    sending: JoinSet<object_store::Result<(usize, PartId)>>,
    sent: Vec<(usize, PartId)>,
    /// A part that is sent again holds this lock alone. On a link that breaks often, one part can arrive where four cannot.
    turns: Arc<RwLock<()>>,
}

impl Draft {
    /// Sends nothing yet.
    pub(crate) fn new(bucket: &Bucket, name: &str, url: String, part_bytes: usize) -> Result<Self, Error> {
        let mut draft = Self {
            bucket: bucket.clone(),
            writer: bucket.clients.usual.clone(),
            has_checksums: false,
            path: bucket.path(name, &url)?,
            url,
            part_bytes,
            len: 0,
            buffer: Vec::new(),
            id: None,
            count: 0,
            sending: JoinSet::new(),
            sent: Vec::new(),
            turns: Arc::default(),
        };
        if draft.bucket.rules.needs_checksums.load(Relaxed) {
            draft.add_checksums();
        }
        Ok(draft)
    }

    /// Sends checksums from now on. Returns false if that changes nothing.
    fn add_checksums(&mut self) -> bool {
        let Some(writer) = self.bucket.clients.with_checksums.as_ref().filter(|_| !self.has_checksums) else {
            return false;
        };
        self.writer = writer.clone();
        self.has_checksums = true;
        true
    }

    /// Changes the form of the next request as a refusal demands. Returns false if it demands no such thing.
    fn adapt(&mut self, error: &object_store::Error, has_condition: &mut bool) -> bool {
        demands_checksum(error) && self.add_checksums()
            || refuses_condition(error) && std::mem::take(has_condition)
    }

    /// Appends bytes. Waits while too many parts are on their way.
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        self.len += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.buffer.len() == self.part_bytes {
                if self.count + 1 == self.bucket.clients.limits.parts_max {
                    let reason = "it is longer than announced, and needs more parts than the store takes";
                    return Err(Error::Failed { url: self.url.clone(), reason: reason.to_owned() });
                }
                self.send().await.map_err(self.bucket.failed(self.url.clone()))?;
            }
            let (now, later) = bytes.split_at(bytes.len().min(self.part_bytes - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Begins to send the buffer as the next part.
    async fn send(&mut self) -> object_store::Result<()> {
        let data = PutPayload::from(std::mem::replace(&mut self.buffer, Vec::with_capacity(self.part_bytes)));
        let Some(id) = self.id.clone() else { return self.begin(data).await };
        while self.sending.len() >= PARTS_MAX {
            self.join().await?;
        }
        let client = Arc::clone(&self.writer.client);
        let path = self.path.clone();
        let index = self.count;
        let retries = self.bucket.retries.clone();
        let turns = Arc::clone(&self.turns);
        self.count += 1;
        self.sending.spawn(async move {
            let put = || client.put_part(&path, &id, index, data.clone());
            let shared = turns.read().await;
            if let Ok(part) = put().await {
                return Ok((index, part));
            }
            drop(shared);
            let _alone = turns.write().await;
            Ok((index, retries.repeat(put).await?))
        });
        Ok(())
    }

    /// Sends the first part and waits for it, because its refusal may demand an upload with checksums.
    async fn begin(&mut self, data: PutPayload) -> object_store::Result<()> {
        loop {
            let client = Arc::clone(&self.writer.client);
            let retries = &self.bucket.retries;
            let sent = async {
                let id = &*self.id.insert(retries.repeat(|| client.create_multipart(&self.path)).await?);
                retries.repeat(|| client.put_part(&self.path, id, 0, data.clone())).await
            };
            match sent.await {
                Ok(part) => {
                    self.sent = vec![(0, part)];
                    self.count = 1;
                    return Ok(());
                }
                // The upload has no part. So it costs nothing if it stays.
                Err(error) if self.adapt(&error, &mut false) => drop(self.abort().await),
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until one more part has arrived. Returns `false` if none is on its way.
    async fn join(&mut self) -> object_store::Result<bool> {
        match self.sending.join_next().await {
            None => Ok(false),
            Some(part) => {
                self.sent.push(part??);
                Ok(true)
            }
        }
    }

    /// Makes the object visible. With `if_new`, only if there is none with its name.
    pub(crate) async fn finish(&mut self, if_new: bool) -> Result<Created, Error> {
        match self.complete(if_new).await {
            Ok(created) => Ok(created),
            Err(AlreadyExists { .. } | Precondition { .. }) if if_new => {
                // S3 gives the same error if the object was just removed.
                match self.head().await {
                    Ok(_) => Ok(Created::AlreadyThere),
                    Err(error) if is_passing(&error) => Err(self.bucket.failed(self.url.clone())(error)),
                    Err(_) => {
                        let reason = "another request for the same object was running: try again".to_owned();
                        Err(Error::Failed { url: self.url.clone(), reason })
                    }
                }
            }
            Err(error) if lacks_upload(&error) => {
                let reason = "the store no longer knows the parts of the upload, but the object may have been \
                              saved: check it, or try again";
                Err(Error::Failed { url: self.url.clone(), reason: reason.to_owned() })
            }
            Err(error) => Err(self.bucket.failed(self.url.clone())(error)),
        }
    }

    async fn complete(&mut self, if_new: bool) -> object_store::Result<Created> {
        let mut content = PutPayload::new();
        if self.id.is_none() {
            content = std::mem::take(&mut self.buffer).into();
        } else {
            self.send().await?;
            while self.join().await? {}
            self.sent.sort_by_key(|(index, _)| *index);
        }
        // Google has no condition for a large object. Azure has one, but the crate `object_store` cannot send it.
        let can_check = self.id.is_none() || self.writer.if_new.is_some();
        let tries_condition = if_new && can_check && !self.bucket.rules.lacks_conditions.load(Relaxed);
        let mut has_condition = tries_condition;
        loop {
            let checks = if if_new { !has_condition } else { self.id.is_some() };
            let before = if checks { Some(self.head().await) } else { None };
            let before = match before {
                Some(Err(error)) if is_passing(&error) => return Err(error),
                // Without a condition, this is the last moment for a check.
                Some(Ok(_)) if if_new => return Ok(Created::AlreadyThere),
                Some(found) if !if_new => Some(self.bucket.or_missing(&self.path, found).await),
                before => before,
            };
            match self.last_request(content.clone(), has_condition).await {
                Ok(()) => break,
                Err(error) if self.adapt(&error, &mut has_condition) => {}
                // If the answer to a completion is lost, the repeated request finds no upload.
                Err(error) if lacks_upload(&error) => match (before, self.head().await) {
                    (_, Ok(_)) if if_new => return Ok(Created::AlreadyThere),
                    (Some(Err(NotFound { .. })), Ok(new)) if new.size == self.len => break,
                    (Some(Ok(old)), Ok(new)) if new.size == self.len && new != old => break,
                    _ => return Err(error),
                },
                Err(error) => return Err(error),
            }
        }
        self.id = None;
        if !if_new {
            self.confirm().await?;
        }
        // Only a success proves that the refusal was understood.
        self.bucket.rules.needs_checksums.fetch_or(self.has_checksums, Relaxed);
        self.bucket.rules.lacks_conditions.fetch_or(tries_condition && !has_condition, Relaxed);
        Ok(Created::Yes)
    }

    /// Fails if the store shows another object than the one that it has just accepted. A web server may accept anything.
    async fn confirm(&self) -> object_store::Result<()> {
        match self.bucket.client().head(&self.path).await {
            Ok(found) if found.size == self.len => Ok(()),
            Err(NotFound { .. }) => Ok(()),
            Err(error) if is_passing(&error) || is_refusal(&error) => Ok(()),
            _ => Err(failure(
                "the server has accepted it, but does not show it: check that the endpoint is an object store",
            )),
        }
    }

    async fn head(&self) -> object_store::Result<ObjectMeta> {
        self.bucket.retries.repeat(|| self.bucket.client().head(&self.path)).await
    }

    /// Sends the content of a small object, or joins the parts of a large one.
    async fn last_request(&self, content: PutPayload, has_condition: bool) -> object_store::Result<()> {
        let Writer { client, completer, if_new } = &self.writer;
        let Some(id) = &self.id else {
            let mode = if has_condition { PutMode::Create } else { PutMode::Overwrite };
            let put = || client.put_opts(&self.path, content.clone(), mode.clone().into());
            return self.bucket.retries.repeat(put).await.map(drop);
        };
        let client = if_new.as_ref().filter(|_| has_condition).unwrap_or(completer);
        let parts = || self.sent.iter().map(|(_, part)| part.clone()).collect();
        self.bucket.retries.repeat(|| client.complete_multipart(&self.path, id, parts())).await.map(drop)
    }

    /// Removes the parts that were sent. They would never become visible, but cost money.
    pub(crate) async fn abort(&mut self) -> Result<(), Error> {
        self.sending.shutdown().await;
        self.removal().await
    }

    /// The request that removes the upload, if there is one.
    fn removal(&mut self) -> impl Future<Output = Result<(), Error>> + use<> {
        let id = self.id.take();
        let client = Arc::clone(&self.writer.client);
        let path = self.path.clone();
        let bucket = self.bucket.clone();
        let url = self.url.clone();
        async move {
            let Some(id) = id else { return Ok(()) };
            match timeout(ABORT_MAX, bucket.retries.repeat(|| client.abort_multipart(&path, &id))).await {
                Ok(aborted) => aborted.map_err(bucket.failed(url)),
                Err(_) => {
                    let reason = bucket.retries.last_failure().unwrap_or_else(|| "no answer".to_owned());
                    Err(Error::Failed { url, reason })
                }
            }
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if let (Some(_), Ok(runtime)) = (&self.id, Handle::try_current()) {
            // Nobody waits for the result.
            runtime.spawn(self.removal());
        }
    }
}

/// Returns true if the store does not know the parts. Azure has no uploads, but a completion uses up its blocks.
fn lacks_upload(error: &object_store::Error) -> bool {
    let text = cause(error).to_string();
    text.contains("<Code>NoSuchUpload</Code>") || text.contains("<Code>InvalidBlockList</Code>")
}

/// The text of a refusal with the status 400, in lower case. Empty for other errors.
fn bad_request(error: &object_store::Error) -> String {
    Some(cause(error).to_string().to_lowercase())
        .filter(|text| text.contains("status code: 400"))
        .unwrap_or_default()
}

fn demands_checksum(error: &object_store::Error) -> bool {
    let text = bad_request(error);
    text.contains("checksum") || text.contains("md5")
}

fn refuses_condition(error: &object_store::Error) -> bool {
    let text = bad_request(error);
    matches!(error, object_store::Error::NotImplemented { .. })
        || cause(error).is::<NotImplemented>()
        || ["notimplemented", "notsupported", "unsupported", "if-none-match"]
            .iter()
            .any(|word| text.contains(word))
}
