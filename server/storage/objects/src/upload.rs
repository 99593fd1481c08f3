//! A new object that is written piece by piece.

use crate::encryption::{Sealer, sealed_len};
use crate::limits::PART_BYTES_MIN;
use crate::store::{Created, Place, Store};
use crate::{Error, directory, draft};

/// A new object whose content arrives piece by piece. Nobody sees it before [`Upload::create`] or [`Upload::replace`].
///
/// Call [`Upload::abort`] if the content breaks off. Dropping an upload does the same in the background. If the process
/// ends before that, a bucket keeps the parts that it has received, and charges for them until a rule of the bucket
/// removes them.
#[derive(Debug)]
pub struct Upload {
    store: Store,
    name: String,
    /// The size of the parts in a bucket.
    part_bytes: usize,
    draft: Option<Draft>,
    /// Exists if the store has keys, as soon as there is content.
    sealer: Option<Sealer>,
}

#[derive(Debug)]
enum Draft {
    Bucket(Box<draft::Draft>),
    Directory(directory::Draft),
}

impl Draft {
    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match self {
            Draft::Bucket(draft) => draft.write(bytes).await,
            Draft::Directory(draft) => draft.write(bytes).await,
        }
    }

    async fn finish(&mut self, if_new: bool) -> Result<Created, Error> {
        match self {
            Draft::Bucket(draft) => draft.finish(if_new).await,
            Draft::Directory(draft) => draft.finish(if_new).await,
        }
    }
}

impl Upload {
    pub(crate) fn new(store: Store, name: String) -> Self {
        Self { store, name, part_bytes: PART_BYTES_MIN, draft: None, sealer: None }
    }

    /// Tells the length of the content, before the first [`Upload::write`]. Without it, an object in a bucket may be
    /// limited to 8 GB.
    ///
    /// # Errors
    /// If the store takes no object of this length.
    pub fn announce(&mut self, len: u64) -> Result<(), Error> {
        if let Place::Bucket(bucket) = &self.store.place {
            let len = if self.store.has_keys() { sealed_len(len) } else { len };
            let too_large = |reason| Error::Failed { url: self.store.url_of(&self.name), reason };
            self.part_bytes = bucket.clients.limits.part_bytes(len).map_err(too_large)?;
        }
        Ok(())
    }

    /// Encrypts the content. `None` if the store has no keys.
    fn sealer(&mut self) -> Option<&mut Sealer> {
        let keys = self.store.keys.as_ref()?;
        Some(self.sealer.get_or_insert_with(|| Sealer::new(keys, &self.name)))
    }

    async fn draft(&mut self) -> Result<&mut Draft, Error> {
        let draft = match self.draft.take() {
            Some(draft) => draft,
            None => {
                let url = self.store.url_of(&self.name);
                match &self.store.place {
                    Place::Bucket(bucket) => {
                        Draft::Bucket(Box::new(draft::Draft::new(bucket, &self.name, url, self.part_bytes)?))
                    }
                    Place::Directory(directory) => {
                        Draft::Directory(directory::Draft::new(directory, &self.name, url).await?)
                    }
                }
            }
        };
        Ok(self.draft.insert(draft))
    }

    /// Appends bytes. Waits while the store is slower than the caller.
    ///
    /// # Errors
    /// If the store cannot be reached or refuses.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let sealed = self.sealer().map(|sealer| sealer.write(bytes));
        self.draft().await?.write(sealed.as_deref().unwrap_or(bytes)).await
    }

    /// Makes the object visible, unless one with its name exists. Afterwards the upload is empty.
    ///
    /// # Errors
    /// As [`Upload::write`]. The object does not exist then, unless only the last answer was lost.
    pub async fn create(&mut self) -> Result<Created, Error> {
        self.finish(true).await
    }

    /// Makes the object visible. Replaces an existing one with its name in one step. Afterwards the upload is empty.
    ///
    /// # Errors
    /// As [`Upload::write`]. An object that existed is unchanged then, unless only the last answer was lost.
    pub async fn replace(&mut self) -> Result<(), Error> {
        self.finish(false).await.map(|_| ())
    }

    async fn finish(&mut self, if_new: bool) -> Result<Created, Error> {
        let finished = self.complete(if_new).await;
        if finished != Ok(Created::Yes) {
            // If this fails too, the first result says more.
            self.abort().await.ok();
        }
        self.draft = None;
        finished
    }

    async fn complete(&mut self, if_new: bool) -> Result<Created, Error> {
        // An empty object has a last chunk, too.
        self.sealer();
        let last = self.sealer.take().map(Sealer::finish);
        // The draft stays in its place, so that the caller can still abort if it gives up waiting.
        let draft = self.draft().await?;
        if let Some(last) = last {
            draft.write(&last).await?;
        }
        draft.finish(if_new).await
    }

    /// Removes everything that was written.
    ///
    /// # Errors
    /// If the store cannot be reached. The object does not exist in any case.
    pub async fn abort(&mut self) -> Result<(), Error> {
        self.sealer = None;
        match self.draft.take() {
            Some(Draft::Bucket(mut draft)) => draft.abort().await,
            // Dropping a draft removes its file.
            Some(Draft::Directory(_)) | None => Ok(()),
        }
    }
}
