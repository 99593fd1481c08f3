//! `finish-adoption`: the last step of a move from etcd.

use proto::insight::{FinishAdoptionRequest, STILL_COMPARING};
use tonic::Code;

use crate::client::{CallError, Client, is_connection_error};
use crate::failure::{Failure, exit};
use crate::globals::Globals;
use crate::log;
use crate::output::Reply;

/// The help text.
pub const ABOUT: &str = "Ends a move from etcd, and enables Quorate's own features. All members must run Quorate, and answer.

This cannot be undone: afterwards, only a snapshot leads back to etcd. Without --yes, the command only checks.";

/// The flag of `finish-adoption`.
#[derive(Debug, clap::Args)]
pub struct FinishAdoption {
    #[arg(long, help = "close the way back to etcd")]
    yes: bool,
}

impl FinishAdoption {
    /// Succeeds if the adoption is finished afterwards.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let settings = globals.into_settings(&[])?;
        let client = Client::open(&settings).await?;
        let request = FinishAdoptionRequest { dry_run: !self.yes };
        let mut has_waited = false;
        let response = loop {
            match client.finish_adoption(client.deadline(), request).await {
                Err(CallError::Status(status)) if status.message().ends_with(STILL_COMPARING) => {
                    if !std::mem::replace(&mut has_waited, true) {
                        log::info("the members compare all their data; clients can go on meanwhile", &[]);
                    }
                }
                response => break response,
            }
        };
        let response = response.map_err(|error| match error {
            CallError::Status(status) if status.code() == Code::Unimplemented => {
                Failure::new(exit::BAD_FEATURE, "a member still runs etcd: `etcdctl doctor` names the next one to replace")
            }
            CallError::DeadlineExceeded => {
                Failure::general("no answer in time, so the result is unknown, and the way back to etcd may be closed: repeat the command with a longer --command-timeout")
            }
            CallError::Status(status) if is_connection_error(&status) => {
                Failure::general(format!("the result is unknown, and the way back to etcd may be closed, so repeat the command: {}", CallError::Status(status)))
            }
            error => Failure::general(error),
        })?;
        let message = match (response.was_finished, self.yes) {
            (true, _) => "The cluster has no adoption to finish",
            (false, true) => "The adoption is finished. This cannot be undone",
            (false, false) => {
                return Err(Failure::general(
                    "all members are ready, but this step cannot be undone: save a snapshot, and repeat the command with --yes",
                ));
            }
        };
        settings.printer.print(&Reply::Done(message, None))
    }
}
