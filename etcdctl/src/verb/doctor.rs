//! `doctor`: finds the problems of the whole cluster, and names the next steps.
//!
//! ```text
//!   budget    divides the time of the command among its rounds
//!   survey    asks all members, and compares their answers
//!   contact   asks one endpoint: Status, and quorate.Insight, its own report or /metrics
//!   rounds    the later questions to all members: lag, reads, hashes
//!   metrics   reads the metrics of a server without quorate.Insight, for example etcd
//!   diagnosis (a crate, shared with the server) compares the answers with limits
//!   report    prints the findings
//! ```

mod budget;
mod contact;
mod metrics;
mod report;
mod rounds;
mod survey;

use std::ffi::OsString;

use diagnosis::Severity;

use self::report::Report;
use crate::failure::{Failure, exit};
use crate::globals::Globals;
use crate::log;
use crate::output::Format;

/// The help text.
pub const ABOUT: &str = "\
Finds the problems of the whole cluster, and names the next steps. One endpoint is enough: the command asks
this member for the others. It only reads.

It checks whether all members serve reads and have a leader and a vote; versions, clocks, disks, certificates,
quota and alarms; whether a member lags behind, and whether all members have the same data. Servers of etcd
itself report less than those of Quorate: the last lines name the facts that are unknown. With
authentication, the user needs the role root. It also works without a leader.

The whole command ends within --command-timeout. Its default here is 5s plus five times --dial-timeout, so 15s.

Exit status: 0 if there is no fault and no warning, 6 for warnings, 7 for faults. Other statuses mean that
the command itself failed.";

/// The exit status if the worst finding is a warning.
const WARNINGS: u8 = 6;
/// The exit status if there is a fault.
const FAULTS: u8 = 7;

/// The flags of `doctor`.
#[derive(Debug, clap::Args)]
pub struct Doctor {
    #[arg(long, value_name = "string")]
    #[arg(
        help = "do not report this branch of the archive as suspect, because you have restored it on purpose"
    )]
    restored_branch: Option<String>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

impl Doctor {
    /// Asks the members and prints the findings.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let flags = globals.connection_flags();
        let settings = globals.into_settings(&[])?;
        let format = settings.printer.format;
        if !matches!(format, Format::Simple | Format::Table | Format::Json) {
            return Err(Failure::new(exit::BAD_FEATURE, "doctor supports only text and json"));
        }
        let mut survey = {
            // The findings say why a member does not answer.
            let _quiet = log::quiet();
            survey::survey(&settings).await?
        };
        survey.cluster.restored_branch = self.restored_branch;
        let report = Report::new(survey, &flags);
        report.print(format == Format::Json)?;
        match report.worst() {
            None | Some(Severity::Note) => Ok(()),
            Some(Severity::Warning) => Err(Failure::silent(WARNINGS)),
            Some(Severity::Fault) => Err(Failure::silent(FAULTS)),
        }
    }
}
