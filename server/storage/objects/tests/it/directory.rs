//! Tests with objects in a directory. The tests of `etcdctl` use an S3 server.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use objects::{Created, Error, Keys, Store, is_url};

fn names(dir: &std::path::Path) -> Vec<String> {
    let names =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.collect()
}

#[tokio::test]
async fn objects_appear_complete_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&format!("file://{}/", dir.path().display())).unwrap();
    assert_eq!(store.create("a/1", &b"one"[..]).await, Ok(Created::Yes));
    assert_eq!(store.create("a/1", &b"other"[..]).await, Ok(Created::AlreadyThere));
    assert_eq!(store.read("a/1").await.unwrap(), "one");
    store.replace("a/1", &b"changed"[..]).await.unwrap();
    let mode = std::fs::metadata(dir.path().join("a/1")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let mut upload = store.upload("a/2");
    upload.write(b"half").await.unwrap();
    assert_eq!(names(&dir.path().join("a")).len(), 2);
    assert_eq!(store.list("").await.unwrap().len(), 1);
    upload.abort().await.unwrap();
    assert_eq!(names(&dir.path().join("a")), ["1"]);
}

#[tokio::test]
async fn lists_by_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&format!("file://{}", dir.path().display())).unwrap();
    for name in ["base/2", "base/10", "rows/1", "b"] {
        store.create(name, name.as_bytes()).await.unwrap();
    }
    for (prefix, expected) in
        [("", &["b", "base/10", "base/2", "rows/1"][..]), ("base/1", &["base/10"]), ("x", &[])]
    {
        let found = store.list(prefix).await.unwrap();
        assert_eq!(found.iter().map(|object| &object.name).collect::<Vec<_>>(), expected, "{prefix}");
    }
    for (prefix, expected) in [("", &["b"][..]), ("b", &["b"]), ("base/", &["base/10", "base/2"])] {
        let found = store.list_folder(prefix).await.unwrap();
        assert_eq!(found.iter().map(|object| &object.name).collect::<Vec<_>>(), expected, "{prefix}");
    }
    store.remove("b").await.unwrap();
    store.remove("b").await.unwrap();
    assert_eq!(store.head("base/10").await.unwrap().len, 7);
    assert!(matches!(store.head("b").await, Err(Error::Missing { .. })));
}

/// A store whose disk was not mounted must not fill the disk below.
#[tokio::test]
async fn does_not_create_the_directory_itself() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&format!("file://{}/none", dir.path().display())).unwrap();
    assert!(matches!(store.create("a", &b""[..]).await, Err(Error::NoBucket { .. })));
    assert!(matches!(store.list("").await, Err(Error::NoBucket { .. })));
    assert!(names(dir.path()).is_empty());
}

/// The unfinished files of killed members stayed forever.
#[tokio::test]
async fn removes_only_abandoned_files() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&format!("file://{}", dir.path().display())).unwrap();
    let mut upload = store.upload("base/1");
    upload.write(b"half").await.unwrap();
    let base = dir.path().join("base");
    let written = base.join(&names(&base)[0]);
    let abandoned = base.join(".a.part");
    let new = base.join(".b.part");
    // Another program may have unfinished files in the same directory.
    let object = base.join("a.part");
    let other = dir.path().join(".a.part");
    for file in [&abandoned, &new, &object, &other] {
        fs::write(file, "x").unwrap();
    }
    for file in [&written, &abandoned, &object, &other] {
        let file = File::options().write(true).open(file).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
    }
    assert_eq!(store.remove_abandoned("base/").await, 1);
    assert_eq!(store.remove_abandoned("log/").await, 0);
    assert!(!abandoned.exists());
    assert!([&written, &new, &object, &other].iter().all(|file| file.exists()));
    upload.create().await.unwrap();
    assert_eq!(store.read("base/1").await.unwrap(), "half");
}

#[tokio::test]
async fn a_store_with_keys_has_only_encrypted_objects() {
    let dir = tempfile::tempdir().unwrap();
    let key_file = dir.path().join("keys");
    fs::write(&key_file, format!("2026-12 {}\n", "0a".repeat(32))).unwrap();
    let url = format!("file://{}/store", dir.path().display());
    fs::create_dir(dir.path().join("store")).unwrap();
    let plain = Store::open(&url).unwrap();
    let store = Store::open(&url).unwrap().with_keys(Some(Keys::read(&key_file).unwrap()));
    let content = vec![7; 200_000];
    assert_eq!(store.create("a/1", &content[..]).await, Ok(Created::Yes));
    // Another member has encrypted the same content with another salt.
    assert_eq!(store.create("a/1", &content[..]).await, Ok(Created::AlreadyThere));
    assert_eq!(store.read("a/1").await.unwrap(), content);
    assert_eq!(store.upload("a/empty").create().await, Ok(Created::Yes));
    assert_eq!(store.read("a/empty").await.unwrap(), "");
    assert_eq!(plain.seal("a/1").await.map(|seal| matches!(seal, objects::Seal::UnknownKey(_))), Ok(true));
    let error = plain.read("a/1").await.unwrap_err().to_string();
    assert!(error.contains("encrypted with the key 2026-12: give the file with this key"), "{error}");

    assert_eq!(plain.create("b", &b"plain text"[..]).await, Ok(Created::Yes));
    assert_eq!(store.seal("b").await, Ok(objects::Seal::Plain));
    assert!(matches!(store.read("b").await, Err(Error::NotEncrypted { .. })));
}

#[test]
fn tells_urls_from_file_names() {
    for url in ["s3://bucket/a.db", "gs://bucket", "az://container/a", "file:///backups"] {
        assert!(is_url(url), "{url}");
    }
    for name in ["a.db", "/backups/a.db", "s3:/bucket", "http://bucket/a.db", "S3://bucket", ""] {
        assert!(!is_url(name), "{name}");
    }
}

#[test]
fn splits_the_url_of_an_object() {
    for (url, store, name) in [
        ("file:///backups/a.db", "file:///backups", "a.db"),
        ("file:///backups/x/a.db", "file:///backups/x", "a.db"),
        ("file:///backups/base/x/a.db", "file:///backups/base/x", "a.db"),
        (
            "file:///backups/base/048276a8f75b6a87-64078e72cac7540d/a.db",
            "file:///backups",
            "base/048276a8f75b6a87-64078e72cac7540d/a.db",
        ),
    ] {
        let (found, rest) = Store::of_object(url).unwrap();
        assert_eq!((found.url(), &rest[..]), (store, name));
        assert_eq!(found.url_of(name), url);
    }
    for url in ["s3://bucket", "s3://bucket/", "s3://bucket/prefix/", "file://a", "s3:///a", "ftp://a/b"] {
        assert!(matches!(Store::of_object(url), Err(Error::Url { .. })), "{url}");
    }
}
