//! Prepares a page of a list for the crate `object_store`.
//!
//! That crate fails a whole page for one name that is no valid [`Path`], such as `a//b`. It reports the folder `a.db/` as
//! the object `a.db`. It also ignores `IsTruncated`. So the HTTP client passes each page through [`prepare`].
//!
//! In XML, a name never contains a bare `<`. So a search for tags finds only tags.

use object_store::path::Path;

/// The elements for objects, and in them the elements for names: those of S3 and Google, and those of Azure.
const OBJECTS: [(&str, &str); 2] = [("Contents", "Key"), ("Blob", "Name")];
/// The same for the folders in a list with a delimiter.
const FOLDERS: [(&str, &str); 2] = [("CommonPrefixes", "Prefix"), ("BlobPrefix", "Name")];

/// Marks the request for a page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IsList;

/// The end of a page. It is attached to the response.
#[derive(Clone, Debug, Default)]
pub(crate) struct End {
    /// True if another page follows. `None`: the page has no `IsTruncated`, so the continuation token decides.
    pub(crate) is_truncated: Option<bool>,
    /// The greatest name on the page, including the removed ones.
    pub(crate) last_name: Option<String>,
}

/// Removes all folders, and the objects whose names no [`Store`](crate::Store) can have written.
pub(crate) fn prepare(page: &[u8]) -> (String, End) {
    let mut page = String::from_utf8_lossy(page).into_owned();
    let is_truncated = split(&page, "IsTruncated").and_then(|(_, flag, _)| flag.trim().parse().ok());
    let mut last_name = None;
    for (entry_tag, name_tag) in OBJECTS.into_iter().chain(FOLDERS) {
        let is_object = OBJECTS.contains(&(entry_tag, name_tag));
        let mut kept = String::with_capacity(page.len());
        let mut rest = &page[..];
        while let Some((before, entry, after)) = split(rest, entry_tag) {
            kept += before;
            let written = split(entry, name_tag).map(|(_, name, _)| name);
            let name = written.and_then(unescape);
            let is_foreign = match written {
                Some(_) => !name.as_deref().is_some_and(is_path),
                // Azure encodes a name that XML cannot express. The crate judges all other forms.
                None => entry.contains("<Name Encoded="),
            };
            if is_object && !is_foreign {
                kept += &rest[before.len()..rest.len() - after.len()];
            }
            last_name = last_name.max(name);
            rest = after;
        }
        page = kept + rest;
    }
    (page, End { is_truncated, last_name })
}

/// Returns true if the crate `object_store` takes the name as it is.
fn is_path(name: &str) -> bool {
    Path::parse(name).is_ok_and(|path| path.as_ref() == name)
}

/// The text before the first element with this tag, the element's content, and the text after it.
fn split<'a>(text: &'a str, tag: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = text.split_once(&format!("<{tag}>"))?;
    let (content, after) = rest.split_once(&format!("</{tag}>"))?;
    Some((before, content, after))
}

/// Resolves the references in a text of XML. `None`: one of them is invalid.
fn unescape(mut text: &str) -> Option<String> {
    let mut plain = String::new();
    while let Some((before, rest)) = text.split_once('&') {
        let (reference, after) = rest.split_once(';')?;
        plain += before;
        plain.push(character(reference)?);
        text = after;
    }
    Some(plain + text)
}

/// The character for the text between `&` and `;`.
fn character(reference: &str) -> Option<char> {
    match reference {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => {
            let number = reference.strip_prefix('#')?;
            let code = match number.strip_prefix('x') {
                Some(digits) => u32::from_str_radix(digits, 16),
                None => number.parse(),
            };
            char::from_u32(code.ok()?)
        }
    }
}
