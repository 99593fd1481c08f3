//! Object stores for snapshots: Amazon S3 and compatible stores, Google Cloud Storage, Azure Blob Storage, and
//! directories.
//!
//! ```text
//!   s3://bucket/prefix        AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL, …
//!   gs://bucket/prefix        GOOGLE_APPLICATION_CREDENTIALS, …
//!   az://container/prefix     AZURE_STORAGE_ACCOUNT_NAME, AZURE_STORAGE_ACCOUNT_KEY, …
//!   file:///directory
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`Store`] | the operations, the same for all stores |
//! | `bucket` | the stores that are reached over HTTP, by the crate `object_store` |
//! | `page` | removes foreign names from the pages of a list |
//! | `retry` | repeats requests, for a time that counts from the last progress |
//! | `download` | reads an object from a bucket, and continues after a broken connection |
//! | `limits` | the providers' limits for the size of an object |
//! | `draft` | sends a new object to a bucket, by the rules that the bucket turns out to have |
//! | `providers`, `variables` | the clients of the three providers, from checked variables |
//! | `credentials`, `service` | credentials that are renewed, and requests to the services that give them |
//! | `directory` | objects as files |
//! | `upload` | writes an object piece by piece |
//! | `keys`, `encryption` | encrypt and decrypt objects, if the caller has keys |
//! | `connection`, `idle` | HTTP over the workspace's own TLS |
//! | `error` | errors that name the object and the next step |
//!
//! Invariants
//!  1. An object is either complete or not there. Readers and `list` never see a part of one.
//!  2. Only [`Store::replace`] and [`Upload::replace`] change an existing object.
//!  3. A store with keys writes and reads only encrypted objects.
//!  4. No value from a variable, a file or a service reaches the crate `object_store` unchecked. It would panic.
//!  5. Each operation on a bucket ends, unless bytes keep moving.
//!  6. A list is complete, or it fails. No name of a foreign object fails it.

mod bucket;
mod connection;
mod credentials;
mod directory;
mod download;
mod draft;
mod encryption;
mod error;
mod idle;
mod keys;
mod limits;
mod page;
mod providers;
mod retry;
mod service;
mod store;
mod upload;
mod variables;

pub use encryption::Seal;
pub use error::Error;
pub use keys::{KeyFileError, Keys};
pub use retry::report_retries;
pub use store::{Content, Created, Object, Store, is_url};
pub use upload::Upload;
