//! The stores that are reached over HTTP.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt as _};

use crate::Error;
use crate::error::{failure, is_denied, is_refusal};
use crate::page::{End, IsList};
use crate::providers::{Client, Clients};
use crate::retry::Retries;
use crate::store::{Depth, Object};
use crate::variables::{Variables, check_text};

/// The greatest length of the name of an object, with its prefix, at all three providers.
const NAME_BYTES_MAX: usize = 1024;

/// A bucket, and a prefix for all names.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    scheme: String,
    /// Empty, or with a slash at its end.
    prefix: String,
    pub(crate) clients: Arc<Clients>,
    pub(crate) rules: Arc<Rules>,
    pub(crate) retries: Retries,
}

/// The rules of a bucket that its refusals have shown.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    /// Each new object needs a checksum, because the bucket locks its objects.
    pub(crate) needs_checksums: AtomicBool,
    /// The store refuses the header `If-None-Match`.
    pub(crate) lacks_conditions: AtomicBool,
}

impl Bucket {
    /// Reads the environment variables of the provider, and replaces them by `variables`. Does not connect.
    pub(crate) fn open(
        url: &str,
        scheme: &str,
        (bucket, prefix): (&str, &str),
        variables: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, Error> {
        let invalid = |reason| Error::Url { url: url.escape_debug().to_string(), reason };
        check_text(url).map_err(|reason| invalid(format!("the URL {reason}")))?;
        let clients = Arc::new(Clients::new(scheme, bucket, &Variables::read(variables)).map_err(invalid)?);
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let rules = Arc::default();
        let retries = Retries::default();
        let bucket = Self { scheme: scheme.to_owned(), prefix, clients, rules, retries };
        bucket.path("", url)?;
        Ok(bucket)
    }

    /// The client for all requests but writes.
    pub(crate) fn client(&self) -> &dyn Client {
        &*self.clients.usual.client
    }

    pub(crate) fn path(&self, name: &str, url: &str) -> Result<Path, Error> {
        let invalid = |reason| Error::Url { url: url.to_owned(), reason };
        if self.prefix.len() + name.len() > NAME_BYTES_MAX {
            return Err(invalid(format!("the name is longer than {NAME_BYTES_MAX} bytes")));
        }
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| invalid(error.to_string()))
    }

    pub(crate) fn failed(&self, url: String) -> impl Fn(object_store::Error) -> Error + use<> {
        let scheme = self.scheme.clone();
        let sas = self.clients.sas;
        move |error| Error::new(&error, &scheme, sas, url.clone())
    }

    /// [`Store::head`](crate::Store::head)
    pub(crate) async fn head(&self, name: &str, url: String) -> Result<Object, Error> {
        let path = self.path(name, &url)?;
        let found = self.or_missing(&path, self.describe(&path).await).await;
        Ok(object(name.to_owned(), &found.map_err(self.failed(url))?))
    }

    /// As [`Bucket::head`], but a missing object may give [`Error::Denied`]. This saves a list.
    pub(crate) async fn probe(&self, name: &str, url: String) -> Result<Object, Error> {
        let found = self.describe(&self.path(name, &url)?).await;
        Ok(object(name.to_owned(), &found.map_err(self.failed(url))?))
    }

    async fn describe(&self, path: &Path) -> object_store::Result<ObjectMeta> {
        match self.retries.repeat(|| self.client().head(path)).await {
            // Only the answer to GET has a body with the reason.
            Err(error) if is_refusal(&error) => {
                self.retries.repeat(|| self.client().get(path)).await.map(|found| found.meta)
            }
            found => found,
        }
    }

    /// Turns a refusal to read an object into "not found", if the list of its folder lacks the object.
    ///
    /// If a key may list only one folder, some stores answer 403 for a missing object, also in that folder.
    pub(crate) async fn or_missing<T>(
        &self,
        path: &Path,
        read: object_store::Result<T>,
    ) -> object_store::Result<T> {
        if !read.as_ref().is_err_and(is_denied) {
            return read;
        }
        match self.list_beside(path.as_ref(), Depth::Folder).await {
            Ok(listed) if listed.iter().all(|meta| meta.location != *path) => {
                let source = "the list of its folder lacks it".into();
                Err(object_store::Error::NotFound { path: path.to_string(), source })
            }
            _ => read,
        }
    }

    /// The objects whose names begin with `prefix`, in any order.
    pub(crate) async fn list(&self, prefix: &str, depth: Depth, url: String) -> Result<Vec<Object>, Error> {
        self.path(prefix, &url)?;
        let listed = self.list_beside(&format!("{}{prefix}", self.prefix), depth).await;
        let wanted = |meta: &ObjectMeta| {
            let name = meta.location.as_ref().strip_prefix(&self.prefix)?;
            depth.includes(prefix, name).then(|| object(name.to_owned(), meta))
        };
        Ok(listed.map_err(self.failed(url))?.iter().filter_map(wanted).collect())
    }

    /// Lists the folder in which a full name lies. Some stores list only whole folders.
    async fn list_beside(&self, name: &str, depth: Depth) -> object_store::Result<Vec<ObjectMeta>> {
        let folder = name.rfind('/').map(|slash| &name[..=slash]);
        let delimiter = (depth == Depth::Folder).then_some("/".into());
        let mut options = PaginatedListOptions { delimiter, ..PaginatedListOptions::default() };
        options.extensions.insert(IsList);
        let mut objects = Vec::new();
        loop {
            let mut page =
                self.retries.repeat(|| self.client().list_paginated(folder, options.clone())).await?;
            objects.append(&mut page.result.objects);
            let end: End = page.result.extensions.remove().unwrap_or_default();
            let token = page.page_token.filter(|token| !token.is_empty());
            if !end.is_truncated.unwrap_or(token.is_some()) {
                return Ok(objects);
            }
            if token.is_some() && token != options.page_token {
                options.page_token = token;
            } else if token.is_none() && end.last_name > options.offset {
                options.page_token = None;
                options.offset = end.last_name;
            } else {
                return Err(failure(
                    "the store does not send the next page of its list: it must support ListObjectsV2",
                ));
            }
        }
    }

    /// [`Store::remove`](crate::Store::remove)
    pub(crate) async fn remove(&self, name: &str, url: String) -> Result<(), Error> {
        let path = self.path(name, &url)?;
        match self.retries.repeat(|| self.client().delete(&path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(url)(error)),
        }
    }
}

fn object(name: String, meta: &ObjectMeta) -> Object {
    Object { name, len: meta.size, modified: meta.last_modified.into() }
}
