//! A place for objects, named by a URL.

use std::time::SystemTime;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::{Error, Keys, Seal, Upload, download, encryption};

/// The bytes that [`Store::create`] reads from its content at once.
const READ_BYTES: usize = 1 << 20;

/// The schemes of URLs that [`Store::open`] accepts.
const SCHEMES: [&str; 4] = ["s3", "gs", "az", "file"];

/// The folder of the states in an archive. In it, each branch has a folder (crate `archive`).
const ARCHIVED: &str = "/base/";

/// Returns true if the name has the form `BRANCH/FILE`. A branch is two numbers with 16 hexadecimal digits, and a dash
/// between them.
fn is_archived(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    let branch = name.split_once('/').filter(|(_, file)| !file.contains('/')).map(|(branch, _)| branch);
    branch.and_then(|branch| branch.split_once('-')).is_some_and(|(cluster, id)| is_id(cluster) && is_id(id))
}

/// Whether a text is the URL of an object store, and not the name of a file.
pub fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// A bucket or directory, and a prefix that the names of all its objects have. Copies share their connections.
#[derive(Clone, Debug)]
pub struct Store {
    /// The URL, without a slash at its end.
    url: String,
    pub(crate) place: Place,
    /// `None`: the objects are not encrypted.
    pub(crate) keys: Option<Keys>,
}

/// Where the objects are.
#[derive(Clone, Debug)]
pub(crate) enum Place {
    Bucket(Bucket),
    Directory(Directory),
}

/// How far a list reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Only the folder of the prefix.
    Folder,
    /// Also all folders below it.
    Tree,
}

impl Depth {
    /// Returns true if the list for `prefix` has this name.
    pub(crate) fn includes(self, prefix: &str, name: &str) -> bool {
        name.strip_prefix(prefix).is_some_and(|rest| self == Self::Tree || !rest.contains('/'))
    }
}

/// The content of an object, in pieces.
pub type Content = BoxStream<'static, Result<Bytes, Error>>;

/// The result of [`Store::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    /// The object is new, and complete.
    Yes,
    /// An object with this name exists already. It is unchanged.
    AlreadyThere,
}

/// An object in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The name below the URL of the store. It may contain slashes.
    pub name: String,
    /// The length in bytes.
    pub len: u64,
    /// The time of the last change, by the clock of the store.
    pub modified: SystemTime,
}

impl Store {
    /// A store for `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or `file:///directory`, with the
    /// usual environment variables of the provider. Connects only when it is used.
    ///
    /// # Errors
    /// If the URL or an environment variable cannot be used.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::with_variables(url, [])
    }

    /// As [`Store::open`]. The given variables, such as `AWS_REGION`, replace those of the environment.
    ///
    /// # Errors
    /// As [`Store::open`].
    pub fn with_variables(
        url: &str,
        variables: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, Error> {
        let url = url.trim_end_matches('/');
        let invalid = |reason: &str| Error::Url { url: url.to_owned(), reason: reason.to_owned() };
        let place = match url.split_once("://") {
            Some(("file", path)) if path.contains(char::is_control) => {
                return Err(invalid("the path contains a line break or another control character"));
            }
            Some(("file", path)) if std::path::Path::new(path).is_absolute() => {
                Place::Directory(Directory::new(path))
            }
            Some(("file", _)) => return Err(invalid("write the full path after file://")),
            Some((scheme, rest)) if SCHEMES.contains(&scheme) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty() {
                    return Err(invalid("the name of the bucket is missing"));
                }
                Place::Bucket(Bucket::open(url, scheme, (bucket, prefix), variables)?)
            }
            _ => return Err(invalid("this is no s3://, gs://, az:// or file:// URL")),
        };
        Ok(Self { url: url.to_owned(), place, keys: None })
    }

    /// The store and the name of the object with this URL. The name of a state in an archive has its folders, because
    /// it was encrypted with this name.
    ///
    /// # Errors
    /// As [`Store::open`], and if the URL names no object.
    pub fn of_object(url: &str) -> Result<(Self, String), Error> {
        let (_, place) = url.split_once("://").unwrap_or_default();
        let begin = url.len() - place.len();
        let slash = place.rfind(ARCHIVED).filter(|at| is_archived(&place[at + ARCHIVED.len()..]));
        match slash.or_else(|| place.rfind('/')).map(|at| url.split_at(begin + at)) {
            Some((folder, name)) if !name.ends_with('/') => Ok((Self::open(folder)?, name[1..].to_owned())),
            _ => {
                let reason = "the name of the object is missing".to_owned();
                Err(Error::Url { url: url.to_owned(), reason })
            }
        }
    }

    /// The same store, which encrypts new objects with the newest key, and reads only encrypted objects. Without keys, new
    /// objects are not encrypted.
    #[must_use]
    pub fn with_keys(self, keys: Option<Keys>) -> Self {
        Self { keys, ..self }
    }

    /// The same store for a caller that repeats failed operations itself: it gives up after 20 seconds of an outage, and
    /// not after two minutes.
    #[must_use]
    pub fn with_short_retries(mut self) -> Self {
        if let Place::Bucket(bucket) = &mut self.place {
            bucket.retries.are_short = true;
        }
        self
    }

    /// The reason why requests are being repeated. `None`: none has failed since the last progress of any copy.
    pub fn last_failure(&self) -> Option<String> {
        match &self.place {
            Place::Bucket(bucket) => Some(format!("{}: {}", self.url, bucket.retries.last_failure()?)),
            Place::Directory(_) => None,
        }
    }

    /// Returns true if the store encrypts new objects, and decrypts those that it reads.
    pub fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// The keys of the store.
    pub fn keys(&self) -> Option<&Keys> {
        self.keys.as_ref()
    }

    /// Tells whether an object is encrypted, and whether the keys of this store open it. Reads only its beginning.
    ///
    /// # Errors
    /// If the object is missing, or the store does not answer.
    pub async fn seal(&self, name: &str) -> Result<Seal, Error> {
        // Not a request for a range: stores answer those in different ways.
        let (len, content) = self.stored(name).await?;
        encryption::seal(self.keys.as_ref(), name, len, content).await
    }

    /// The URL of the store, without a slash at its end.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The URL of an object.
    pub fn url_of(&self, name: &str) -> String {
        if name.is_empty() { self.url.clone() } else { format!("{}/{name}", self.url) }
    }

    /// Creates an object, unless one with this name exists. It appears only when it is complete.
    ///
    /// Returns [`Created::AlreadyThere`] also if the store created the object, but its answer got lost and the request
    /// was repeated. If two callers create a large object at the same moment in `gs://` or `az://`, or any object
    /// in a store without conditional requests, the later one may replace the other's.
    ///
    /// # Errors
    /// If the content cannot be read, or the object cannot be written. The object does not exist then.
    pub async fn create(&self, name: &str, content: impl AsyncRead + Send) -> Result<Created, Error> {
        let found = match &self.place {
            Place::Bucket(bucket) => bucket.probe(name, self.url_of(name)).await,
            Place::Directory(_) => self.head(name).await,
        };
        match found {
            Ok(_) => return Ok(Created::AlreadyThere),
            // A store may refuse to tell whether an object exists, and still accept a new one.
            Err(Error::Missing { .. } | Error::Denied { .. }) => {}
            Err(error) => return Err(error),
        }
        self.fill(name, content).await?.create().await
    }

    /// Writes an object. If one with this name exists, replaces it in one step.
    ///
    /// # Errors
    /// As [`Store::create`]. An object that existed is unchanged then.
    pub async fn replace(&self, name: &str, content: impl AsyncRead + Send) -> Result<(), Error> {
        self.fill(name, content).await?.replace().await
    }

    /// Begins an object whose content arrives piece by piece. Nothing is visible until [`Upload::create`] or
    /// [`Upload::replace`].
    pub fn upload(&self, name: &str) -> Upload {
        Upload::new(self.clone(), name.to_owned())
    }

    /// An upload with all of the content.
    async fn fill(&self, name: &str, content: impl AsyncRead + Send) -> Result<Upload, Error> {
        let mut content = std::pin::pin!(content);
        let mut upload = self.upload(name);
        loop {
            let mut piece = Vec::with_capacity(READ_BYTES);
            let written = match content.read_buf(&mut piece).await {
                Ok(0) => return Ok(upload),
                Ok(_) => upload.write(&piece).await,
                Err(error) => {
                    Err(Error::Content { url: self.url_of(name), reason: gotext::io_error(&error) })
                }
            };
            if let Err(error) = written {
                // If this fails too, the first error says more.
                upload.abort().await.ok();
                return Err(error);
            }
        }
    }

    /// The content of an object, and its length in bytes.
    ///
    /// # Errors
    /// [`Error::Missing`] if there is no such object. If it cannot be decrypted. Each piece of the content can fail, too.
    pub async fn get(&self, name: &str) -> Result<(u64, Content), Error> {
        let (len, content) = self.stored(name).await?;
        encryption::open(self.keys.as_ref(), name, self.url_of(name), len, content).await
    }

    /// The file that has the same bytes as [`Store::get`] returns, if that succeeds. `None`: there is no such file.
    pub fn plain_file(&self, name: &str) -> Option<std::path::PathBuf> {
        match &self.place {
            Place::Directory(directory) if self.keys.is_none() => Some(directory.0.join(name)),
            _ => None,
        }
    }

    /// An object as it is stored.
    async fn stored(&self, name: &str) -> Result<(u64, Content), Error> {
        match &self.place {
            Place::Bucket(bucket) => download::begin(bucket, name, self.url_of(name)).await,
            Place::Directory(directory) => directory.get(name, self.url_of(name)).await,
        }
    }

    /// The length and time of an object.
    ///
    /// # Errors
    /// [`Error::Missing`] if there is no such object.
    pub async fn head(&self, name: &str) -> Result<Object, Error> {
        match &self.place {
            Place::Bucket(bucket) => bucket.head(name, self.url_of(name)).await,
            Place::Directory(directory) => directory.head(name, self.url_of(name)).await,
        }
    }

    /// The objects whose names begin with `prefix`, sorted by name. All of them for an empty prefix. Leaves
    /// out objects that a store cannot name, such as `a//b` in a bucket.
    ///
    /// # Errors
    /// If the bucket or directory does not exist or cannot be read.
    pub async fn list(&self, prefix: &str) -> Result<Vec<Object>, Error> {
        self.list_to(prefix, Depth::Tree).await
    }

    /// As [`Store::list`], without the names that have a slash after the prefix. Does not read the folders below.
    ///
    /// # Errors
    /// As [`Store::list`].
    pub async fn list_folder(&self, prefix: &str) -> Result<Vec<Object>, Error> {
        self.list_to(prefix, Depth::Folder).await
    }

    async fn list_to(&self, prefix: &str, depth: Depth) -> Result<Vec<Object>, Error> {
        let mut objects = match &self.place {
            Place::Bucket(bucket) => bucket.list(prefix, depth, self.url.clone()).await?,
            Place::Directory(directory) => directory.list(prefix, depth, self.url.clone()).await?,
        };
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Removes an object. Succeeds if it does not exist.
    ///
    /// # Errors
    /// If the store refuses.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        match &self.place {
            Place::Bucket(bucket) => bucket.remove(name, self.url_of(name)).await,
            Place::Directory(directory) => directory.remove(name, self.url_of(name)).await,
        }
    }

    /// Removes what killed processes left behind when they wrote objects below `folder`, if that is surely abandoned.
    /// Returns the number of removed files. Skips files that cannot be removed. Does nothing in a bucket: there, a rule
    /// of the bucket has to end unfinished uploads.
    pub async fn remove_abandoned(&self, folder: &str) -> usize {
        match &self.place {
            Place::Bucket(_) => 0,
            Place::Directory(directory) => directory.remove_abandoned(folder).await,
        }
    }

    /// The whole content of a small object.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub async fn read(&self, name: &str) -> Result<Bytes, Error> {
        let (len, mut content) = self.get(name).await?;
        // The length is only a claim of the store.
        let mut all = Vec::with_capacity(len.min(READ_BYTES as u64) as usize);
        while let Some(piece) = content.next().await {
            all.extend_from_slice(&piece?);
        }
        Ok(all.into())
    }
}
