//! The requests of S3 that the server and the tools send, on objects in memory.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, Utc};

/// A page of a list is short, so that most lists have several.
const PAGE_LEN: usize = 3;

/// The content of a bucket.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    stored: BTreeMap<String, Stored>,
    /// The parts of the unfinished uploads.
    uploads: BTreeMap<String, BTreeMap<u32, Vec<u8>>>,
    /// The last number that was given to an object or an upload.
    serial: u64,
    /// The answer to a request for a range.
    pub ranges: Ranges,
    /// A missing object gets the status 403, as in Ceph with a key for one folder.
    pub hides_missing: bool,
}

#[derive(Debug, Clone)]
struct Stored {
    content: Bytes,
    tag: u64,
    written: DateTime<Utc>,
}

/// Stores answer a request for a range in different ways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ranges {
    /// The range, with the status 206.
    #[default]
    Usual,
    /// The range, with the status 200.
    WithStatus200,
    /// The whole object.
    Ignored,
}

/// The head of a request.
#[derive(Debug, Clone)]
pub struct Request {
    /// `GET`, `PUT` and so on.
    pub method: String,
    /// The name of the object. Empty for a list.
    pub name: String,
    /// The length of the body.
    pub len: usize,
    /// The parameters of the URL and the headers, with names in lower case.
    fields: BTreeMap<String, String>,
}

impl Request {
    pub(super) fn parse(head: &str) -> Option<Self> {
        let (first, headers) = head.split_once("\r\n")?;
        let [method, target, _] = *first.split(' ').collect::<Vec<_>>() else { return None };
        // No name in the tests has another character that needs an escape.
        let target = target.replace("%2F", "/");
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let parameters = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let fields = parameters.chain(headers.lines().filter_map(|line| line.split_once(": ")));
        let fields: BTreeMap<_, _> =
            fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let name = path.splitn(3, '/').nth(2).unwrap_or_default().to_owned();
        let len = fields.get("content-length").map_or(Some(0), |len| len.parse().ok())?;
        Some(Self { method: method.to_owned(), name, len, fields })
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }
}

#[derive(Debug, Default)]
pub(super) struct Response {
    status: u16,
    headers: String,
    pub(super) body: Bytes,
}

impl Response {
    fn ok(body: String) -> Self {
        Self { status: 200, headers: "ETag: \"0\"\r\n".to_owned(), body: body.into() }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        Self {
            status,
            ..Self::ok(format!("<Error><Code>{code}</Code><Message>as planned</Message></Error>"))
        }
    }

    pub(super) fn head(&self) -> String {
        let Self { status, headers, body } = self;
        format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\nConnection: close\r\n\r\n", body.len())
    }
}

impl Objects {
    /// The names of all objects, in order.
    pub fn names(&self) -> Vec<String> {
        self.stored.keys().cloned().collect()
    }

    /// The content of an object.
    pub fn content(&self, name: &str) -> Option<Bytes> {
        self.stored.get(name).map(|stored| stored.content.clone())
    }

    /// Creates or replaces an object.
    pub fn put(&mut self, name: &str, content: impl Into<Bytes>, written: SystemTime) {
        self.serial += 1;
        self.stored.insert(
            name.to_owned(),
            Stored { content: content.into(), tag: self.serial, written: written.into() },
        );
    }

    /// Removes an object.
    pub fn remove(&mut self, name: &str) {
        self.stored.remove(name);
    }

    pub(super) fn serve(&mut self, request: &Request, body: Vec<u8>) -> Response {
        match (&request.method[..], request.field("uploadid")) {
            ("GET", _) if request.name.is_empty() => self.list(request),
            ("GET" | "HEAD", _) => self.get(request),
            (_, Some(id)) if !self.uploads.contains_key(id) => Response::error(404, "NoSuchUpload"),
            ("POST", None) => {
                self.serial += 1;
                self.uploads.insert(self.serial.to_string(), BTreeMap::new());
                Response::ok(format!("<Result><UploadId>{}</UploadId></Result>", self.serial))
            }
            ("PUT", Some(id)) => {
                let number = request.field("partnumber").and_then(|number| number.parse().ok());
                self.uploads.entry(id.to_owned()).or_default().insert(number.unwrap_or_default(), body);
                Response::ok(String::new())
            }
            ("DELETE", id) => {
                match id {
                    Some(id) => drop(self.uploads.remove(id)),
                    None => self.remove(&request.name),
                }
                Response::ok(String::new())
            }
            _ if request.field("if-none-match").is_some() && self.stored.contains_key(&request.name) => {
                Response::error(412, "PreconditionFailed")
            }
            (_, id) => {
                let parts = id.and_then(|id| self.uploads.remove(id));
                let content = parts.map_or(body, |parts| Vec::from_iter(parts.into_values()).concat());
                self.put(&request.name, content, SystemTime::now());
                Response::ok(id.map(|_| "<Result><ETag>0</ETag></Result>".to_owned()).unwrap_or_default())
            }
        }
    }

    fn get(&self, request: &Request) -> Response {
        let Some(Stored { content, tag, written }) = self.stored.get(&request.name) else {
            return if self.hides_missing {
                Response::error(403, "AccessDenied")
            } else {
                Response::error(404, "NoSuchKey")
            };
        };
        let headers = format!("ETag: \"{tag}\"\r\nLast-Modified: {}\r\n", written.to_rfc2822());
        let first = request
            .field("range")
            .and_then(|range| range.strip_prefix("bytes=")?.split_once('-')?.0.parse().ok());
        match first.filter(|_| self.ranges != Ranges::Ignored) {
            None => Response { status: 200, headers, body: content.clone() },
            Some::<usize>(first) => Response {
                status: if self.ranges == Ranges::Usual { 206 } else { 200 },
                headers: format!(
                    "{headers}Content-Range: bytes {first}-{}/{}\r\n",
                    content.len() - 1,
                    content.len()
                ),
                body: content.slice(first..),
            },
        }
    }

    fn list(&self, request: &Request) -> Response {
        let [prefix, after] =
            ["prefix", "continuation-token"].map(|name| request.field(name).unwrap_or_default());
        // A real store would also name the folders.
        let is_hidden =
            |rest: &str| request.field("delimiter").is_some_and(|delimiter| rest.contains(delimiter));
        let is_listed =
            |name: &str| name > after && name.strip_prefix(prefix).is_some_and(|rest| !is_hidden(rest));
        let mut found = self.stored.iter().filter(|(name, _)| is_listed(name));
        let mut text = String::new();
        let mut last = "";
        for (name, Stored { content, written, .. }) in found.by_ref().take(PAGE_LEN) {
            let len = content.len();
            let time = written.to_rfc3339_opts(SecondsFormat::Millis, true);
            text += &format!(
                "<Contents><Key>{name}</Key><Size>{len}</Size><LastModified>{time}</LastModified></Contents>"
            );
            last = name;
        }
        if found.next().is_some() {
            text += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
        }
        Response::ok(format!("<ListBucketResult>{text}</ListBucketResult>"))
    }
}
