//! Decodes the values that Kubernetes stores in etcd.
//!
//! The crate `k8s-openapi` does not read protobuf, and `k8s-pb` does not write JSON.
//!
//! [`decode`] recognizes the storage format of a value and decodes its object. [`Entry`] is a key with its value, and
//! formats both as a YAML document or a line of JSON. The bytes may come from a member or a snapshot file.
//!
//! ```text
//!   value                                         meaning                                      module
//!   "k8s\0" + Unknown { apiVersion, kind, raw }   a built-in kind in protobuf                  envelope
//!     raw of a kind in the schema                 ─► the object as in Kubernetes' JSON         object, special
//!     raw of another kind                         ─► the fields by number                      dump
//!   "{…"                                          a custom resource, which is JSON
//!   "\0k8s" + algorithm, checksum, body           one of these, compressed                     compressed
//!   "k8s:enc:" + provider, key                    encrypted: only provider and key are known
//! ```
//!
//! Any input gives a document or a [`DecodeError`], never a panic: the nesting depth is limited, and the memory use
//! depends only on the size of the input, which unpacks to at most 2 MiB.

mod compressed;
mod definition;
mod dump;
mod entry;
mod envelope;
mod layout;
mod object;
mod place;
mod schema;
mod special;
mod stored;
mod time;
mod wire;
mod yaml;

pub use self::definition::to_served_version;
pub use self::entry::{Entry, Options};
pub use self::envelope::{Decoded, Form, decode, encryption_key, is_stored_object};
pub use self::layout::{Layout, check_namespace};
pub use self::place::Place;
pub use self::stored::{Object, Owner};
pub use self::time::rfc3339;
pub use self::wire::DecodeError;
pub use self::yaml::document as yaml_document;

/// The maximum nesting depth of messages. Kubernetes' own messages are far below it.
const DEPTH_MAX: usize = 64;
