//! `snapshot list`: shows the snapshots in a directory or object store. etcd has no such command.

use std::ffi::OsString;
use std::path::absolute;

use gocli::failure::Failure;
use gocli::json::array;
use gocli::log::timestamp;
use gocli::output::{self, Format, line};
use gocli::table;
use objects::{Object, Store};

#[cfg(feature = "state")]
use crate::archive;
use crate::{Settings, file, object, print};

/// The help text.
pub const ABOUT: &str =
    "Shows the snapshots in a directory or in a folder of an object store, such as s3://bucket/folder. These
are the files or objects whose names end with .db. They are sorted by name, so snapshots that were
named by \"snapshot save\" are sorted by time.

For the archive of a cluster (\"etcd --archive\"), etcdutl instead shows to which times and revisions one
can go back. Each line is a period without a gap.";

/// The argument of `snapshot list`.
#[derive(Debug, clap::Args)]
pub struct List {
    #[arg(value_name = "<directory>")]
    words: Vec<OsString>,
}

impl List {
    /// Prints the names, sizes and times.
    ///
    /// # Errors
    /// If the directory or bucket cannot be read.
    pub fn run(self, settings: &Settings) -> Result<(), Failure> {
        let path = file::one_argument(&self.words, "snapshot list")?;
        let format = Format::parse(&settings.write_out)?;
        let url = match object::url(path) {
            Some(url) => url.to_owned(),
            None => format!("file://{}", absolute(path).map_err(Failure::general)?.display()),
        };
        let store = Store::open(&url).map_err(Failure::general)?;
        #[cfg(feature = "state")]
        if let Some(text) = archive::periods(&store, format)? {
            return output::write(&text);
        }
        let mut found = object::wait(async || store.list_folder("").await)?.map_err(Failure::general)?;
        found.retain(|object| object.name.ends_with(".db"));
        output::write(&text(format, &found)?)
    }
}

fn text(format: Format, found: &[Object]) -> Result<Vec<u8>, Failure> {
    let row = |object: &Object| {
        vec![object.name.clone(), gotext::size(object.len), timestamp(object.modified, false)]
    };
    let mut out = Vec::new();
    match format {
        Format::Simple => found.iter().for_each(|object| line!(out, "{}", row(object).join(", "))),
        Format::Table => {
            let rows: Vec<_> = found.iter().map(row).collect();
            table::draw(&mut out, &["NAME", "SIZE", "TIME"], &rows);
        }
        Format::Json => {
            let mut text = String::new();
            array(&mut text, found, |o, object| {
                o.string("name", &object.name);
                o.value("size", object.len);
                o.string("time", &timestamp(object.modified, false));
            });
            line!(out, "{text}");
        }
        Format::Fields | Format::Protobuf => return Err(print::unsupported(format)),
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn formats() {
        let modified = UNIX_EPOCH + Duration::from_secs(1_000_000);
        let found = [Object { name: "a.db".to_owned(), len: 20_512, modified }];
        let shown = |format| String::from_utf8(text(format, &found).unwrap()).unwrap();
        assert_eq!(shown(Format::Simple), "a.db, 20 kB, 1970-01-12T13:46:40Z\n");
        assert_eq!(
            shown(Format::Json),
            "[{\"name\":\"a.db\",\"size\":20512,\"time\":\"1970-01-12T13:46:40Z\"}]\n"
        );
        assert!(text(Format::Fields, &found).is_err());
    }
}
