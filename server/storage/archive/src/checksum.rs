//! The hashes that the leader records, so that a restore can be compared with the cluster.
//!
//! ```text
//!   hash/BRANCH/INDEX.hash      the hash, in an `envelope` that begins with QUORSUM1
//! ```
//!
//! A restore works without these objects, but then has nothing to compare.

use objects::Store;
use prost::Message;
use state::HashKv;

use crate::part::Damage;
use crate::{Branch, Error, envelope};

/// The beginning of the names.
const HASHES: &str = "hash/";
/// The first bytes of an object. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"QUORSUM1";

/// etcd's HashKV of the cluster after an archived entry.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Checksum {
    /// The index of the entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The revision after it.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The revision of the last compaction; -1 if there was none.
    #[prost(int64, tag = "3")]
    pub compact_revision: i64,
    /// The hash of all keys with their history.
    #[prost(uint32, tag = "4")]
    pub hash: u32,
    /// A time at which the cluster had this state, in milliseconds since 1970.
    #[prost(uint64, tag = "5")]
    pub time: u64,
}

impl Checksum {
    /// Returns true if both hashes cover the same revisions, so that they must be equal.
    pub(crate) fn covers_the_same(&self, found: HashKv) -> bool {
        (self.revision, self.compact_revision) == (found.hash_revision, found.compact_revision)
    }

    /// Writes the hash to the store.
    ///
    /// # Errors
    /// If the store refuses.
    pub async fn save(&self, store: &Store, branch: Branch) -> Result<(), objects::Error> {
        store.create(&name(branch, self.index), &envelope::wrap(MAGIC, self)[..]).await.map(drop)
    }

    /// Reads the hash after an entry.
    ///
    /// # Errors
    /// If the object is missing or damaged.
    pub async fn read(store: &Store, branch: Branch, index: u64) -> Result<Self, Error> {
        let name = name(branch, index);
        let found = envelope::unwrap::<Self>(MAGIC, &store.read(&name).await?);
        let found = found.and_then(|found| if found.index == index { Ok(found) } else { Err(Damage::Name) });
        found.map_err(|damage| Error::Damaged { url: store.url_of(&name), damage })
    }
}

/// The name of the hash after an entry.
pub(crate) fn name(branch: Branch, index: u64) -> String {
    format!("{HASHES}{branch}/{index:016}.hash")
}

/// The branches and the entries of all hashes, in this order.
///
/// # Errors
/// If the store cannot be listed.
pub async fn list(store: &Store) -> Result<Vec<(Branch, u64)>, objects::Error> {
    let parse = |object: objects::Object| {
        let (branch, index) = object.name.strip_prefix(HASHES)?.strip_suffix(".hash")?.split_once('/')?;
        let branch = branch.parse().ok()?;
        let index = index.parse().ok()?;
        (name(branch, index) == object.name).then_some((branch, index))
    };
    Ok(store.list(HASHES).await?.into_iter().filter_map(parse).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read these bytes.
    #[test]
    fn the_format_does_not_change_and_damage_is_found() {
        let checksum = Checksum { index: 9, revision: 5, compact_revision: 3, hash: 300, time: 7 };
        let mut bytes = envelope::wrap(MAGIC, &checksum);
        assert_eq!(&bytes[..bytes.len() - 32], b"QUORSUM1\x08\x09\x10\x05\x18\x03\x20\xac\x02\x28\x07");
        assert_eq!(envelope::unwrap::<Checksum>(MAGIC, &bytes), Ok(checksum));
        bytes[9] ^= 1;
        assert_eq!(envelope::unwrap::<Checksum>(MAGIC, &bytes), Err(Damage::Digest));
    }
}
