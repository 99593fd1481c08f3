//! Snapshot files: the bbolt image, and etcd's rows in it.
//!
//! Input: a byte for the mode, then one piece for each page, without the zeros at its end. The target corrects the checksums
//! of the meta pages, and appends the digest.
//!
//! Laws
//!  1. Rows are in order, and together no longer than the file.
//!  2. If the check finds no problem, every row can be read and found by its key, and a copy has the same rows.
//!  3. If the check finds a problem, `verify` reports an error.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use bytes::Bytes;
use snapshot::bbolt::{Database, PAGE_SIZE, Plan, Source, Unwritable, Visitor};
use snapshot::schema::{self, Bucket, ConfState, KeyValue, Lease, Member, Meta, RevisionKey};

use crate::input::{Input, directory, sample};

const PAGES_MAX: usize = 32;

// The bits of the mode.
const KEEPS_CHECKSUMS: u8 = 1;
const HAS_DIGEST: u8 = 2;
const HAS_SMALL_PAGES: u8 = 4;

static PATH: LazyLock<PathBuf> = LazyLock::new(|| directory("bbolt").join("db"));

pub fn run(input: &[u8]) {
    let file = file(Input(input));
    fs::write(&*PATH, &file).expect("space");
    let mut progress = |done, total| assert!(done <= total, "{done} of {total}");
    let report = snapshot::verify::verify(&PATH, &mut progress).expect("a readable file");
    let Ok(database) = Database::open(&PATH) else { return assert!(!report.is_sound()) };
    let is_sound = database.check(&mut progress).expect("a readable file").is_empty();
    assert!(is_sound || !report.is_sound());

    drop(snapshot::status::status(&database, &mut progress));
    for revision in [0, 4] {
        drop(snapshot::hash_kv::hash_kv(&database, revision, &mut progress));
        if let Ok(found) = snapshot::keys::at(&database, revision, |_| true, &mut progress) {
            found.keys.iter().take(3).for_each(|key| drop(found.read(key)));
        }
    }
    let rows = Rows::read(&database, is_sound);
    if is_sound && let Ok(copy) = rows.expect("the check found no problem").image() {
        fs::write(&*PATH, &copy).expect("space");
        let database = Database::open(&PATH).expect("our own image");
        assert_eq!(database.check(&mut progress).expect("a readable file"), []);
        assert!(Rows::read(&database, false).expect("our own image").image() == Ok(copy));
    }
}

fn file(mut input: Input<'_>) -> Vec<u8> {
    let mode = input.byte();
    let mut file = Vec::new();
    let page_size = if mode & HAS_SMALL_PAGES == 0 { PAGE_SIZE } else { 1024 };
    for Input(page) in input.pieces().take(PAGES_MAX) {
        file.extend_from_slice(page);
        file.resize(file.len() + page.len().max(1).next_multiple_of(page_size) - page.len(), 0);
    }
    for page in file.chunks_mut(page_size).take(2).filter(|_| mode & KEEPS_CHECKSUMS == 0) {
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let checksum = page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        page[72..80].copy_from_slice(&checksum.to_le_bytes());
    }
    if mode & HAS_DIGEST != 0 {
        file.extend_from_slice(ring::digest::digest(&ring::digest::SHA256, &file).as_ref());
    }
    file
}

/// The rows of each bucket.
#[derive(Default)]
pub struct Rows(BTreeMap<Bytes, BTreeMap<Bytes, Bytes>>);

impl Source for Rows {
    type Error = Unwritable;

    fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
        self.0.iter().try_for_each(|(name, rows)| {
            visitor.bucket(name)?;
            rows.iter().try_for_each(|(key, value)| visitor.row(key, value))
        })
    }
}

impl Rows {
    fn read(database: &Database, must_find: bool) -> Result<Self, snapshot::bbolt::Error> {
        let mut all = Self::default();
        for bucket in database.buckets()? {
            let mut rows = BTreeMap::new();
            let mut len = 0;
            for row in bucket.rows() {
                let (key, value) = row?;
                assert!(rows.last_key_value().is_none_or(|(last, _)| *last < key), "out of order");
                len += key.len() + value.len();
                assert!(len as u64 <= database.image_len(), "rows share their bytes");
                let found = bucket.get(&key);
                assert!(!must_find || found.expect("a sound file").as_ref() == Some(&value));
                rows.insert(key, value);
            }
            all.0.insert(bucket.name().clone(), rows);
        }
        Ok(all)
    }

    /// The rows of a member with this many revisions, and values of this length.
    pub fn sample(revisions: i64, value_len: usize) -> Self {
        let mut all = Self(Bucket::ALL.map(|bucket| (bucket.name().into(), BTreeMap::new())).into());
        let mut put = |bucket: Bucket, key: &[u8], value: &[u8]| {
            let rows = all.0.entry(bucket.name().into()).or_default();
            rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        };
        for version in 1..=revisions {
            let at = RevisionKey { main: version + 1, sub: 0, tombstone: version == 5 };
            let key = "key".into();
            let value = vec![0; value_len].into();
            let row = match at.tombstone {
                true => KeyValue { key, ..KeyValue::default() },
                false => {
                    KeyValue { key, value, create_revision: 2, mod_revision: at.main, version, lease: 9 }
                }
            };
            put(Bucket::Key, at.to_bytes().as_ref(), &row.to_bytes());
        }
        let meta = Meta {
            conf_state: Some(ConfState { voters: vec![7], ..ConfState::default() }),
            consistent_index: Some(1),
            term: Some(1),
            storage_version: "3.7.0".parse().ok(),
            scheduled_compact_rev: Some(2),
            finished_compact_rev: Some(2),
            ..Meta::default()
        };
        meta.rows().into_iter().for_each(|(key, value)| put(Bucket::Meta, key.as_ref(), &value));
        put(Bucket::Lease, &schema::lease_key(9), &Lease { id: 9, ttl: 60, remaining_ttl: 0 }.to_bytes());
        put(Bucket::Alarm, &schema::Alarm { member_id: 7, alarm: 1 }.to_bytes(), b"");
        put(Bucket::Auth, schema::AUTH_ENABLED.as_ref(), &[1]);
        put(Bucket::Auth, schema::AUTH_REVISION.as_ref(), &5_u64.to_be_bytes());
        let permission = schema::Permission { perm_type: 2, key: b"a".into(), range_end: b"b".into() };
        put(
            Bucket::AuthRoles,
            b"r",
            &schema::Role { name: b"r".into(), key_permission: vec![permission] }.to_bytes(),
        );
        let user =
            schema::User { name: b"u".into(), password: b"p".into(), roles: vec!["r".into()], options: None };
        put(Bucket::AuthUsers, b"u", &user.to_bytes());
        put(Bucket::Cluster, schema::CLUSTER_VERSION.as_ref(), b"3.7.0");
        put(Bucket::Cluster, schema::DOWNGRADE.as_ref(), schema::Downgrade::default().to_json().as_ref());
        put(Bucket::Members, schema::member_key(7).as_ref(), member(7).to_json().as_ref());
        put(Bucket::MembersRemoved, schema::member_key(3).as_ref(), schema::MEMBER_REMOVED.as_ref());
        all
    }

    pub fn image(&self) -> Result<Vec<u8>, Unwritable> {
        let mut image = Vec::new();
        Plan::of(self)?.write(self, &mut |piece| {
            image.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(image)
    }
}

pub fn member(id: u64) -> Member {
    Member { id, name: format!("m{id}"), peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
}

/// Images with inline buckets, a leaf, a branch and overflow pages. Each also with a freelist, which our writer omits.
pub fn samples() -> Vec<Vec<u8>> {
    let trimmed =
        |page: &[u8]| page[..page.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)].to_vec();
    let mut samples = Vec::new();
    for (revisions, value_len) in [(5, 1), (2, 600), (4, 1300), (1, 5000)] {
        let mut image = Rows::sample(revisions, value_len).image().expect("valid rows");
        samples.push(sample(&[HAS_DIGEST], image.chunks(PAGE_SIZE).map(trimmed)));
        let pages = (image.len() / PAGE_SIZE) as u64;
        image[48..64].copy_from_slice(&[pages, pages + 2].map(u64::to_le_bytes).concat());
        image.extend([pages, 0x1_0010, pages + 1].map(u64::to_le_bytes).concat());
        image.resize((pages as usize + 2) * PAGE_SIZE, 0);
        samples.push(sample(&[0], image.chunks(PAGE_SIZE).map(trimmed)));
    }
    samples
}
