//! `snapshot list` for an archive.

use archive::catalog::{self, Period};
use archive::time;
use gocli::failure::Failure;
use gocli::json::array;
use gocli::output::{Format, line};
use gocli::table;
use objects::Store;

use crate::{object, print};

/// The periods of an archive, in the format of `--write-out`. `None`: there is no archive in the store.
///
/// # Errors
/// If the store does not answer, or the format is not supported.
pub(crate) fn periods(store: &Store, format: Format) -> Result<Option<Vec<u8>>, Failure> {
    let periods = object::wait(async || catalog::periods(store).await)?.map_err(Failure::general)?;
    if periods.is_empty() {
        return Ok(None);
    }
    let mut out = Vec::new();
    match format {
        Format::Simple => periods.iter().for_each(|period| line!(out, "{}", row(period).join(", "))),
        Format::Table => {
            let head = ["BRANCH", "FROM", "TO", "FIRST REVISION", "LAST REVISION", "OBJECTS", "SIZE"];
            table::draw(&mut out, &head, &periods.iter().map(row).collect::<Vec<_>>());
        }
        Format::Json => {
            let mut text = String::new();
            array(&mut text, &periods, json);
            line!(out, "{text}");
        }
        Format::Fields | Format::Protobuf => return Err(print::unsupported(format)),
    }
    Ok(Some(out))
}

fn row(period: &Period) -> Vec<String> {
    vec![
        period.branch.to_string(),
        time::show(period.from.time),
        time::show(period.to.time),
        period.from.revision.to_string(),
        period.to.revision.to_string(),
        period.objects.to_string(),
        gotext::size(period.bytes),
    ]
}

fn json(o: &mut gocli::json::Object<'_>, period: &Period) {
    o.string("branch", &period.branch.to_string());
    o.string("from", &time::show(period.from.time));
    o.string("to", &time::show(period.to.time));
    o.value("firstRevision", period.from.revision);
    o.value("lastRevision", period.to.revision);
    o.value("objects", period.objects);
    o.value("size", period.bytes);
}
