//! `migrate --check`: says whether a directory of etcd can move, and changes nothing in it.

use std::path::Path;

use adoption::{Outlook, V2Keys};
use gocli::failure::Failure;
use gocli::json::Object;
use gocli::output::{self, Format, line};
use gocli::progress::Progress;
use gotext::push_json_string;

use crate::workspace::Workspace;
use crate::{Settings, object, print};

/// Checks the directory and prints the result.
///
/// # Errors
/// Status 1 if the directory cannot move.
pub(super) fn run(dir: &Path, wal_dir: &Path, v2_keys: V2Keys, settings: &Settings) -> Result<(), Failure> {
    let format = Format::parse(&settings.write_out)?;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(print::unsupported(format));
    }
    let parent = object::temporary_directory();
    let scratch = Workspace::new(&parent).map_err(|error| {
        let parent = parent.display();
        let reason = gotext::io_error(&error);
        Failure::general(format!(
            "cannot create a directory in {parent}: {reason}: set TMPDIR to another directory"
        ))
    })?;
    let mut progress = Progress::new("checking");
    let outlook =
        adoption::check(dir, wal_dir, scratch.path(), v2_keys, &mut |done, total| progress.set(done, total));
    drop(progress);
    let outlook = outlook.map_err(|error| format!("{error:#}"));
    let mut out = Vec::new();
    match (format, &outlook) {
        (Format::Json, _) => print::json_line(&mut out, |o| json(o, dir, &outlook)),
        (_, Ok(outlook)) => simple(&mut out, dir, outlook),
        (_, Err(_)) => {}
    }
    output::write(&out)?;
    outlook.map(drop).map_err(Failure::general)
}

fn simple(out: &mut Vec<u8>, dir: &Path, outlook: &Outlook) {
    line!(out, "cluster: {:x}, member: {:x}", outlook.identity.cluster_id, outlook.identity.member_id);
    line!(out, "members: {}", outlook.members.join(", "));
    line!(out, "revision: {}, further requests in the log: {}", outlook.revision, outlook.requests);
    if let Some(last) = outlook.last {
        line!(out, "last log entry: term {}, index {}", last.term, last.index);
    }
    line!(out, "needed disk space: {}", gotext::size(outlook.needed_bytes));
    for warning in &outlook.warnings {
        line!(out, "warning: {warning}");
    }
    let next = match (outlook.last, outlook.members.len()) {
        (None, _) => "start the member on it",
        (_, 1) => "start the member with --adopt",
        _ => "check the other members too, and start them all with --adopt",
    };
    line!(out, "{} can move: {next}", dir.display());
}

fn json(o: &mut Object<'_>, dir: &Path, outlook: &Result<Outlook, String>) {
    o.string("directory", &dir.to_string_lossy());
    o.value("canMove", outlook.is_ok());
    let outlook = match outlook {
        Ok(outlook) => outlook,
        Err(reason) => return o.string("reason", reason),
    };
    o.string("clusterId", &format!("{:x}", outlook.identity.cluster_id));
    o.string("memberId", &format!("{:x}", outlook.identity.member_id));
    o.list("members", &outlook.members, |out, name| push_json_string(out, name));
    o.value("revision", outlook.revision);
    o.value("requestsInLog", outlook.requests);
    if let Some(last) = outlook.last {
        o.value("lastTerm", last.term);
        o.value("lastIndex", last.index);
    }
    o.value("neededBytes", outlook.needed_bytes);
    o.list("warnings", &outlook.warnings, |out, warning| push_json_string(out, warning));
}
