//! Lists with foreign names, and the ways in which stores end a page.

use objects::{Error, Store};

use crate::buckets::mock::Server;
use crate::buckets::{azure, google, refusal, s3};

/// Names as they stand in XML. No client of this crate can have written them.
const FOREIGN: [&str; 14] = [
    "a//b",
    "a/b//c",
    "a/./b",
    "a/b/../c",
    "a/",
    "a/folder.db/",
    "/a/rooted.db",
    "a/tab\t",
    "a/line&#xA;break",
    "a/bell&#7;",
    "a/null&#x0;",
    "a/half&#xD800;",
    "a/delete\u{7f}",
    "a/bare&ampersand",
];

/// A page in the form of S3 and Google. `end` has the elements that follow the objects.
fn page(names: &[&str], end: &str) -> (u16, String) {
    let fields = "<Size>1</Size><LastModified>2026-12-20T22:50:00Z</LastModified>";
    let entry = |name: &&str| format!("<Contents><Key>{name}</Key>{fields}</Contents>");
    let entries: String = names.iter().map(entry).collect();
    (200, format!("<ListBucketResult>{entries}{end}</ListBucketResult>"))
}

/// A page in the form of Azure.
fn blobs(names: &[&str], end: &str) -> (u16, String) {
    let fields = "<Properties><Last-Modified>Sun, 20 Dec 2026 22:50:00 GMT</Last-Modified>\
                  <Content-Length>1</Content-Length><Content-Type/></Properties>";
    let entry = |name: &&str| format!("<Blob><Name>{name}</Name>{fields}</Blob>");
    let entries: String = names.iter().map(entry).collect();
    let encoded = format!("<Blob><Name Encoded=\"true\">a//%EF%BF%BF</Name>{fields}</Blob>");
    (200, format!("<EnumerationResults><Blobs>{entries}{encoded}{end}</Blobs></EnumerationResults>"))
}

async fn names(store: &Store) -> Result<Vec<String>, Error> {
    Ok(store.list("").await?.into_iter().map(|object| object.name).collect())
}

/// Regression: one name with `//` failed each list of its folder, and the folder `x.db/` appeared as the object `x.db`.
#[tokio::test]
async fn foreign_names_are_left_out() {
    for foreign in FOREIGN {
        let server = Server::start(move |request| {
            let all = ["a/1", foreign, "a/q&amp;&#34;&#xE4;", "a/space "];
            if request.has("comp=list") {
                blobs(&all, &format!("<BlobPrefix><Name>{foreign}/</Name></BlobPrefix>"))
            } else {
                page(&all, &format!("<CommonPrefixes><Prefix>{foreign}/</Prefix></CommonPrefixes>"))
            }
        });
        for store in [s3(&server), google(&server.url), azure(&server.url)] {
            let found = names(&store).await.expect(foreign);
            assert_eq!(found, ["1", "q&\"ä", "space "], "{foreign:?} in {}", store.url());
        }
    }
}

/// Regression: a list ended after its first page if the store gave no token for the second one.
#[tokio::test]
async fn a_page_without_a_token_continues_after_its_last_name() {
    let server = Server::start(|request| match () {
        () if request.has("start-after=a%2f3%2f%2f") => page(&["a/4"], "<IsTruncated>false</IsTruncated>"),
        () if request.has("start-after=a%2f2") => page(&["a/3//"], "<IsTruncated>true</IsTruncated>"),
        () => page(&["a/1", "a/2"], "<IsTruncated>true</IsTruncated>"),
    });
    for store in [s3(&server), google(&server.url)] {
        assert_eq!(names(&store).await.expect("listed"), ["1", "2", "4"]);
    }
}

/// With a part of the list, a restore would end early.
#[tokio::test]
async fn a_list_that_cannot_continue_fails() {
    for first in [&["a/1"][..], &[]] {
        let server = Server::start(move |_| page(first, "<IsTruncated>true</IsTruncated>"));
        let error = names(&s3(&server)).await.expect_err("incomplete").to_string();
        assert!(error.contains("does not send the next page"), "{error}");
    }
}

/// Regression: a token on the last page was followed.
#[tokio::test]
async fn the_last_page_may_have_a_token() {
    let end = "<IsTruncated>false</IsTruncated><NextContinuationToken>1</NextContinuationToken>";
    let server = Server::start(|_| page(&["a/1"], end));
    assert_eq!(names(&s3(&server)).await.expect("listed"), ["1"]);
}

/// Regression: with a key for one folder, a missing object counted as a missing permission.
#[tokio::test]
async fn the_list_tells_a_missing_object_from_a_forbidden_one() {
    let server = Server::start(|request| match request.has("prefix=a%2fopen%2f") {
        true => page(&["a/open/there"], ""),
        false => refusal(403, "AccessDenied", ""),
    });
    let store = s3(&server);
    for (name, is_missing) in [("open/gone", true), ("open/there", false), ("closed/unknown", false)] {
        for error in [store.head(name).await.expect_err(name), store.read(name).await.expect_err(name)] {
            match error {
                Error::Missing { .. } => assert!(is_missing, "{name}"),
                Error::Denied { .. } => assert!(!is_missing, "{name}"),
                error => panic!("{error}"),
            }
        }
    }
}

/// The leader creates an object every few seconds, in a folder with thousands of them.
#[tokio::test]
async fn a_new_object_needs_no_list() {
    let server = Server::start(|request| match request.head.starts_with("put") {
        true => (200, String::new()),
        false => refusal(403, "AccessDenied", ""),
    });
    s3(&server).create("b", &b"1"[..]).await.expect("created");
    assert!(server.requests("list-type").is_empty());
}
