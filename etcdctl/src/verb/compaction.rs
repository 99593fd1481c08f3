//! `compaction`: deletes old revisions.

use std::ffi::OsString;

use proto::etcdserverpb::{CompactionRequest, RangeRequest};

use super::text;
use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::Globals;
use crate::output;

/// This word stands for the current revision. etcd's tool lacks it.
const NOW: &str = "now";

/// The flags of `compaction`.
#[derive(Debug, clap::Args)]
pub struct Compaction {
    #[arg(long, help = "wait until the old revisions are gone from disk")]
    physical: bool,
    #[arg(value_name = "<revision>")]
    words: Vec<OsString>,
}

impl Compaction {
    /// Runs the compaction.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let [revision] = self.words.as_slice() else {
            return Err(Failure::args("compaction command needs 1 argument"));
        };
        let given = match &*text(revision) {
            NOW => None,
            number => Some(gotext::parse_int_base(number, 10).map_err(Failure::general)?),
        };
        let client = Client::open(&globals.into_settings(&[])?).await?;
        let revision = match given {
            Some(revision) => revision,
            None => current_revision(&client).await.map_err(Failure::general)?,
        };
        let request = CompactionRequest { revision, physical: self.physical };
        match client.compact(client.deadline(), request).await {
            // The history up to now is gone already, so a repeated command succeeds too.
            Err(error) if given.is_none() && error.says(proto::refusal::COMPACTED) => {}
            compacted => drop(compacted.map_err(Failure::general)?),
        }
        output::print_line(format!("compacted revision {revision}"))
    }
}

/// The revision of the last acknowledged write, or a later one.
async fn current_revision(client: &Client) -> Result<i64, CallError> {
    let request = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    Ok(client.range(client.deadline(), request).await?.header.unwrap_or_default().revision)
}
