//! Prepares a page of a list for the crate `object_store`.
//!
//! That crate fails a whole page for one name that is no valid [`Path`], such as `a//b`. It reports the folder `a.db/` as
//! the object `a.db`. It also ignores `IsTruncated`. So the HTTP client passes each page through [`prepare`].

use object_store::path::Path;
use quick_xml::Reader;
use quick_xml::events::Event;
use serde::Deserialize;

/// The elements for objects: that of S3 and Google, and that of Azure.
const OBJECTS: [&str; 2] = ["Contents", "Blob"];
/// The same for the folders in a list with a delimiter.
const FOLDERS: [&str; 2] = ["CommonPrefixes", "BlobPrefix"];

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

/// An object or a folder.
#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "Key", alias = "Name", alias = "Prefix")]
    name: Option<Name>,
}

#[derive(Deserialize)]
struct Name {
    #[serde(rename = "$text", default)]
    text: String,
    /// Azure encodes a name that XML cannot express.
    #[serde(rename = "@Encoded")]
    encoded: Option<String>,
}

/// Removes all folders, and the objects whose names no [`Store`](crate::Store) can have written. After an error in the XML,
/// the rest stays as it is, so that `object_store` reports the error.
pub(crate) fn prepare(page: &[u8]) -> (String, End) {
    let page = String::from_utf8_lossy(page);
    let mut reader = Reader::from_str(&page);
    // Some stores do not escape `&` in a name.
    reader.config_mut().allow_dangling_amp = true;
    let mut end = End::default();
    let mut kept = String::with_capacity(page.len());
    let mut copied = 0;
    loop {
        let from = reader.buffer_position() as usize;
        let tag = match reader.read_event() {
            Ok(Event::Start(tag)) => tag,
            Ok(Event::Eof) | Err(_) => return (kept + &page[copied..], end),
            Ok(_) => continue,
        };
        let name = tag.name();
        let is_object = OBJECTS.contains(&name.as_ref());
        let is_flag = name.as_ref() == "IsTruncated";
        if !(is_object || is_flag || FOLDERS.contains(&name.as_ref())) || reader.read_to_end(name).is_err() {
            continue;
        }
        let element = &page[from..reader.buffer_position() as usize];
        if is_flag {
            end.is_truncated = quick_xml::de::from_str(element).ok();
        } else if !end.note(element) || !is_object {
            kept += &page[copied..from];
            copied = from + element.len();
        }
    }
}

impl End {
    /// Notes the name of an entry. Returns false if it is foreign. `object_store` judges an entry without a name.
    fn note(&mut self, element: &str) -> bool {
        match quick_xml::de::from_str(element) {
            Ok(Entry { name: None }) => true,
            Ok(Entry { name: Some(Name { text, encoded: None }) }) => {
                let is_ours = is_path(&text);
                self.last_name = self.last_name.take().max(Some(text));
                is_ours
            }
            _ => false,
        }
    }
}

/// Returns true if the crate `object_store` takes the name as it is.
fn is_path(name: &str) -> bool {
    Path::parse(name).is_ok_and(|path| path.as_ref() == name)
}
