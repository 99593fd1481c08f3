//! The stores that are reached over HTTP.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt as _};

use crate::Error;
use crate::error::is_refusal;
use crate::limits::Limits;
use crate::providers::{Client, Clients};
use crate::retry::Retries;
use crate::store::Object;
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
    pub(crate) limits: Limits,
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
        let limits = Limits::of(scheme);
        let retries = Retries::default();
        let bucket = Self { scheme: scheme.to_owned(), prefix, clients, rules, limits, retries };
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
        move |error| Error::new(&error, &scheme, url.clone())
    }

    /// [`Store::head`](crate::Store::head)
    pub(crate) async fn head(&self, name: &str, url: String) -> Result<Object, Error> {
        let path = self.path(name, &url)?;
        let found = match self.retries.repeat(|| self.client().head(&path)).await {
            // Only the answer to GET has a body with the reason.
            Err(error) if is_refusal(&error) => {
                self.retries.repeat(|| self.client().get(&path)).await.map(|found| found.meta)
            }
            found => found,
        };
        let found = found.map_err(self.failed(url))?;
        Ok(object(name.to_owned(), &found))
    }

    /// [`Store::list`](crate::Store::list), in any order.
    pub(crate) async fn list(&self, prefix: &str, url: String) -> Result<Vec<Object>, Error> {
        // Some stores list only folders.
        let folder = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
        let folder = Some(format!("{}/", self.path(folder, &url)?)).filter(|folder| folder != "/");
        let mut objects = Vec::new();
        let mut options = PaginatedListOptions::default();
        loop {
            let page =
                self.retries.repeat(|| self.client().list_paginated(folder.as_deref(), options.clone()));
            let page = page.await.map_err(self.failed(url.clone()))?;
            objects.extend(page.result.objects.iter().filter_map(|meta| {
                let name = meta.location.as_ref().strip_prefix(&self.prefix)?;
                name.starts_with(prefix).then(|| object(name.to_owned(), meta))
            }));
            match page.page_token.filter(|token| !token.is_empty()) {
                None => return Ok(objects),
                token if token == options.page_token => {
                    let reason = "the store sends the same page of its list again and again".to_owned();
                    return Err(Error::Failed { url, reason });
                }
                token => options.page_token = token,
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
