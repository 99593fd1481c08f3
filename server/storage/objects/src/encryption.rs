//! The format of encrypted objects.
//!
//! ring has the cipher but no format for streams, and RustCrypto's streams would bring a second implementation of AES.
//!
//! ```text
//!   ┌──────────┬─────────────────┬──────┬─────────┬─────────┬───┬────────────┐
//!   │ QUORENC1 │ name of the key │ salt │ chunk 0 │ chunk 1 │ … │ last chunk │
//!   └──────────┴─────────────────┴──────┴─────────┴─────────┴───┴────────────┘
//! ```
//!
//! Each object has a key of its own: HKDF-SHA256 derives it from the named key and the random salt. AES-256-GCM encrypts
//! the chunks. The nonce of a chunk is its number, and a byte that is 1 only for the last chunk. The name of the object is
//! authenticated with each chunk. So a reader notices an object that is cut off, has chunks of another object or in
//! another order, or has the name of another object.
//!
//! This is the construction STREAM of Hoang, Reyhanitabar, Rogaway and Vizár (2015).

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::{once, try_unfold};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::keys::{Key, Keys, NAME_BYTES};
use crate::{Content, Error};

/// The first bytes of an encrypted object. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"QUORENC1";
/// The length of the salt in bytes.
const SALT_BYTES: usize = 32;
/// The length of everything before the first chunk.
const HEADER_BYTES: usize = MAGIC.len() + NAME_BYTES + SALT_BYTES;
/// The content of a chunk. Only the last one is shorter.
const CHUNK_BYTES: usize = 64 << 10;
/// A chunk is longer than its content by this number of bytes.
const TAG_BYTES: usize = 16;
/// The length of an encrypted chunk.
const SEALED_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

/// Encrypts or decrypts the chunks of one object, in their order.
#[derive(Debug)]
struct Chunks {
    key: LessSafeKey,
    /// The name of the object.
    name: String,
    /// The number of the next chunk.
    next: u64,
}

impl Chunks {
    fn new(key: &Key, salt: &[u8], name: &str) -> Self {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&key.secret);
        let info = [&MAGIC[..]];
        let derived = secret.expand(&info, &AES_256_GCM).expect("HKDF gives up to 8,160 bytes");
        Self { key: LessSafeKey::new(derived.into()), name: name.to_owned(), next: 0 }
    }

    fn nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.next.to_be_bytes());
        nonce[11] = is_last.into();
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Appends the encrypted chunk to `out`.
    fn seal(&mut self, content: &[u8], is_last: bool, out: &mut Vec<u8>) {
        let nonce = self.nonce(is_last);
        let begin = out.len();
        out.extend_from_slice(content);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(&self.name), &mut out[begin..]);
        out.extend_from_slice(tag.expect("a chunk is shorter than the limit of 64 GiB").as_ref());
    }

    /// The content of an encrypted chunk. `None`: it is not the next chunk of this object, or it is damaged.
    fn open(&mut self, mut chunk: BytesMut, is_last: bool) -> Option<Bytes> {
        let nonce = self.nonce(is_last);
        let len = self.key.open_in_place(nonce, Aad::from(&self.name), &mut chunk).ok()?.len();
        chunk.truncate(len);
        Some(chunk.freeze())
    }
}

/// Encrypts the content of a new object, which arrives piece by piece.
#[derive(Debug)]
pub(crate) struct Sealer {
    chunks: Chunks,
    /// The header, until the first piece is encrypted.
    header: Vec<u8>,
    /// The content of the next chunk.
    pending: Vec<u8>,
}

impl Sealer {
    /// Chooses a salt, and the newest key.
    pub(crate) fn new(keys: &Keys, name: &str) -> Self {
        let key = keys.newest();
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).expect("the system gives random numbers");
        let mut header = MAGIC.to_vec();
        header.extend_from_slice(key.name.as_bytes());
        header.resize(MAGIC.len() + NAME_BYTES, 0);
        header.extend_from_slice(&salt);
        let pending = Vec::with_capacity(CHUNK_BYTES);
        Self { chunks: Chunks::new(key, &salt, name), header, pending }
    }

    /// Returns the chunks that are full now.
    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut out = std::mem::take(&mut self.header);
        while !bytes.is_empty() {
            // A full chunk waits for the next byte, because it may be the last one.
            if self.pending.len() == CHUNK_BYTES {
                self.chunks.seal(&self.pending, false, &mut out);
                self.pending.clear();
            }
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.pending.len()));
            self.pending.extend_from_slice(now);
            bytes = later;
        }
        out
    }

    /// Returns the last chunk.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        let mut out = self.header;
        self.chunks.seal(&self.pending, true, &mut out);
        out
    }
}

/// How an object is encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seal {
    /// It is not encrypted.
    Plain,
    /// The key with this name opens it.
    Opens(String),
    /// There is no key with this name.
    UnknownKey(String),
    /// The key with this name does not open it: the key has other bytes, or the object is damaged.
    Fails(String),
}

/// [`Store::seal`](crate::Store::seal)
pub(crate) async fn seal(
    keys: Option<&Keys>,
    name: &str,
    len: u64,
    mut content: Content,
) -> Result<Seal, Error> {
    let begin = beginning(&mut content).await?;
    if !begin.starts_with(MAGIC) || begin.len() < HEADER_BYTES {
        return Ok(Seal::Plain);
    }
    let key = key_name(&begin);
    if keys.is_none_or(|keys| keys.find(&key).is_none()) {
        return Ok(Seal::UnknownKey(key));
    }
    let content = once(async move { Ok(begin.freeze()) }).chain(content).boxed();
    match open(keys, name, String::new(), len, content).await?.1.next().await {
        Some(Err(Error::Undecryptable { .. })) => Ok(Seal::Fails(key)),
        Some(Err(error)) => Err(error),
        _ => Ok(Seal::Opens(key)),
    }
}

/// The first pieces of an object: at least its header, unless the object is shorter.
async fn beginning(content: &mut Content) -> Result<BytesMut, Error> {
    let mut begin = BytesMut::new();
    while begin.len() < HEADER_BYTES
        && let Some(piece) = content.next().await
    {
        begin.extend_from_slice(&piece?);
    }
    Ok(begin)
}

fn key_name(header: &[u8]) -> String {
    String::from_utf8_lossy(&header[MAGIC.len()..][..NAME_BYTES]).trim_end_matches('\0').to_owned()
}

/// Decrypts an object. `len` is its length in the store. Returns the length of the content, and the content. Without keys,
/// returns an object that is not encrypted as it is.
///
/// # Errors
/// If only one of both is there, the encryption or the keys. If the key of the object is missing.
pub(crate) async fn open(
    keys: Option<&Keys>,
    name: &str,
    url: String,
    len: u64,
    content: Content,
) -> Result<(u64, Content), Error> {
    // A short object ends before its header does, and is then read again.
    let mut content = content.fuse().boxed();
    let mut begin = beginning(&mut content).await?;
    if !begin.starts_with(MAGIC) {
        return match keys {
            Some(_) => Err(Error::NotEncrypted { url }),
            None => Ok((len, once(async move { Ok(begin.freeze()) }).chain(content).boxed())),
        };
    }
    if begin.len() < HEADER_BYTES {
        return Err(Error::Undecryptable { url });
    }
    let header = begin.split_to(HEADER_BYTES);
    let key_name = key_name(&header);
    let salt = &header[MAGIC.len() + NAME_BYTES..];
    let Some(keys) = keys else { return Err(Error::Encrypted { url, key: key_name }) };
    let Some(key) = keys.find(&key_name) else {
        return Err(Error::UnknownKey { url, key: key_name, file: keys.file().to_owned() });
    };
    let opener = Opener { chunks: Chunks::new(key, salt, name), received: begin, content, ended: false, url };
    let pieces =
        try_unfold(opener, |mut opener| async move { Ok(opener.next().await?.map(|piece| (piece, opener))) });
    Ok((content_len(len), pieces.boxed()))
}

/// The length of the content of an encrypted object with `len` bytes.
fn content_len(len: u64) -> u64 {
    let chunks = len.saturating_sub(HEADER_BYTES as u64);
    chunks.saturating_sub(chunks.div_ceil(SEALED_BYTES as u64) * TAG_BYTES as u64)
}

/// The length of the encrypted object with a content of this length.
pub(crate) fn sealed_len(len: u64) -> u64 {
    len.saturating_add(HEADER_BYTES as u64 + len.div_ceil(CHUNK_BYTES as u64).max(1) * TAG_BYTES as u64)
}

/// Decrypts the content of an object while it arrives.
struct Opener {
    chunks: Chunks,
    /// The bytes that are not decrypted yet.
    received: BytesMut,
    content: Content,
    /// The last chunk was decrypted.
    ended: bool,
    url: String,
}

impl Opener {
    /// The content of the next chunk. `None` after the last one.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }
        // A chunk is the last one if nothing follows it.
        while !self.ended && self.received.len() <= SEALED_BYTES {
            match self.content.next().await {
                Some(piece) => self.received.extend_from_slice(&piece?),
                None => self.ended = true,
            }
        }
        let chunk = self.received.split_to(self.received.len().min(SEALED_BYTES));
        let opened = self.chunks.open(chunk, self.ended);
        opened.map(Some).ok_or_else(|| Error::Undecryptable { url: self.url.clone() })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use futures::{TryStreamExt as _, stream};

    use super::*;

    fn keys(lines: &[(&str, u8)]) -> Keys {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let lines = lines.iter().map(|(name, byte)| format!("{name} {}\n", format!("{byte:02x}").repeat(32)));
        fs::write(&file, lines.collect::<String>()).expect("written");
        Keys::read(file.path()).expect("keys")
    }

    fn sealed(keys: &Keys, name: &str, content: &[u8], piece: usize) -> Vec<u8> {
        let mut sealer = Sealer::new(keys, name);
        let mut bytes: Vec<u8> = content.chunks(piece).flat_map(|piece| sealer.write(piece)).collect();
        bytes.extend(sealer.finish());
        bytes
    }

    /// Decrypts an object that arrives in pieces of this length.
    async fn opened(keys: Option<&Keys>, name: &str, bytes: &[u8], piece: usize) -> Result<Vec<u8>, Error> {
        let pieces: Vec<_> = bytes.chunks(piece).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let url = format!("s3://b/{name}");
        let (len, content) = open(keys, name, url, bytes.len() as u64, stream::iter(pieces).boxed()).await?;
        let content: Vec<Bytes> = content.try_collect().await?;
        let content = content.concat();
        assert_eq!(content.len() as u64, len);
        Ok(content)
    }

    #[tokio::test]
    async fn content_of_each_length_reads_back() {
        let keys = keys(&[("a", 1), ("b", 2)]);
        for len in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let content: Vec<u8> = (0..len).map(|at| (at / 7) as u8).collect();
            for piece in [1000, CHUNK_BYTES, 1 << 20] {
                let bytes = sealed(&keys, "log/1", &content, piece);
                assert_eq!(opened(Some(&keys), "log/1", &bytes, piece).await.as_ref(), Ok(&content), "{len}");
                assert!(len < 100 || !bytes.windows(100).any(|window| window == &content[..100]));
            }
        }
        assert_ne!(sealed(&keys, "log/1", b"same", 9), sealed(&keys, "log/1", b"same", 9));
    }

    /// Somebody who can write to the store must not be able to change a restored state.
    #[tokio::test]
    async fn changed_objects_are_refused() {
        let keys = keys(&[("a", 1)]);
        let content = vec![7; 2 * CHUNK_BYTES + 5];
        let bytes = sealed(&keys, "log/1", &content, 1 << 20);
        let refused = async |what: &str, name: &str, bytes: &[u8]| {
            let error = opened(Some(&keys), name, bytes, 1 << 20).await.expect_err(what);
            assert_eq!(error, Error::Undecryptable { url: format!("s3://b/{name}") }, "{what}");
        };
        refused("the name of another object", "log/2", &bytes).await;
        let chunk = |at: usize| HEADER_BYTES + at * SEALED_BYTES;
        for len in [bytes.len() - 1, chunk(2) + 1, chunk(2), chunk(1), chunk(0), chunk(0) - 1] {
            refused(&format!("cut off after {len} bytes"), "log/1", &bytes[..len]).await;
        }
        refused("more bytes", "log/1", &[&bytes[..], b"x"].concat()).await;
        let swapped =
            [&bytes[..chunk(0)], &bytes[chunk(1)..chunk(2)], &bytes[chunk(0)..chunk(1)], &bytes[chunk(2)..]];
        refused("chunks in another order", "log/1", &swapped.concat()).await;
        refused("a missing chunk", "log/1", &[&bytes[..chunk(0)], &bytes[chunk(1)..]].concat()).await;
        let other = sealed(&keys, "log/1", &content, 1 << 20);
        refused("a chunk of another object", "log/1", &[&bytes[..chunk(1)], &other[chunk(1)..]].concat())
            .await;
        for at in [MAGIC.len() + NAME_BYTES, chunk(0), chunk(1), bytes.len() - 1] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            refused(&format!("a changed byte at {at}"), "log/1", &damaged).await;
        }
    }

    #[tokio::test]
    async fn a_new_key_replaces_an_old_one() {
        let old = keys(&[("a", 1)]);
        let both = keys(&[("a", 1), ("b", 2)]);
        let new = keys(&[("b", 2)]);
        let first = sealed(&old, "log/1", b"1", 9);
        let second = sealed(&both, "log/2", b"2", 9);
        assert_eq!(opened(Some(&both), "log/1", &first, 9).await, Ok(b"1".to_vec()));
        assert_eq!(opened(Some(&new), "log/2", &second, 9).await, Ok(b"2".to_vec()));
        let url = "s3://b/log/1".to_owned();
        let unknown =
            Error::UnknownKey { url: url.clone(), key: "a".to_owned(), file: new.file().to_owned() };
        assert_eq!(opened(Some(&new), "log/1", &first, 9).await, Err(unknown));
        let encrypted = Error::Encrypted { url: url.clone(), key: "a".to_owned() };
        assert_eq!(opened(None, "log/1", &first, 9).await, Err(encrypted));
        assert_eq!(opened(Some(&new), "log/1", b"plain", 2).await, Err(Error::NotEncrypted { url }));
        assert_eq!(opened(None, "log/1", b"plain", 2).await, Ok(b"plain".to_vec()));
        assert_eq!(opened(None, "log/1", b"", 2).await, Ok(Vec::new()));
    }
}
