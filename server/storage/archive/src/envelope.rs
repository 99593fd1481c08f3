//! The format of the small objects: hashes and marks.
//!
//! ```text
//!   ┌──────────────────┬────────────────────┬─────────┐
//!   │ kind and version │ a protobuf message │ SHA-256 │
//!   └──────────────────┴────────────────────┴─────────┘
//! ```

use prost::Message;
use sha2::{Digest, Sha256};

use crate::part::Damage;

/// The bytes of an object that begins with `magic`.
pub(crate) fn wrap(magic: &[u8; 8], message: &impl Message) -> Vec<u8> {
    let mut bytes = [&magic[..], &message.encode_to_vec()].concat();
    bytes.extend(Sha256::digest(&bytes));
    bytes
}

/// The message in an object that must begin with `magic`.
pub(crate) fn unwrap<M: Message + Default>(magic: &[u8; 8], bytes: &[u8]) -> Result<M, Damage> {
    let (covered, digest) = bytes.split_last_chunk::<32>().ok_or(Damage::Digest)?;
    if Sha256::digest(covered)[..] != digest[..] {
        return Err(Damage::Digest);
    }
    let content = covered.strip_prefix(magic).ok_or(Damage::Format)?;
    M::decode(content).map_err(|error| Damage::Content(error.to_string()))
}
