//! `quota`: shows and changes the storage quota.

use std::ffi::OsString;

use proto::etcdserverpb as pb;
use proto::insight::SetQuotaRequest;
use tonic::Code;

use super::{endpoint, text};
use crate::client::{CallError, Client};
use crate::failure::{Failure, exit};
use crate::globals::{Globals, Settings};
use crate::help;
use crate::output::{self, Format, Reply};

/// The smallest quota in bytes. A smaller number probably lacks its unit.
const QUOTA_MIN: i64 = 1 << 20;

/// The commands under `quota`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Sets the quota of all members: 8GiB, 'none', or 'flag' to use --quota-backend-bytes again
    Set {
        #[arg(value_name = "<SIZE>")]
        words: Vec<OsString>,
    },
    /// Shows the quota of each member, and how much of it is in use
    Status {
        #[arg(long, help = "show all members of the cluster")]
        cluster: bool,
        #[arg(hide = true)]
        _words: Vec<OsString>,
    },
}

impl Group {
    /// Runs the command that was given.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let Some(verb) = self.verb else { return help::show(&["quota".to_owned()]) };
        match verb {
            Verb::Set { words } => {
                let [size] = &words[..] else {
                    return Err(Failure::args("quota set needs one argument: SIZE"));
                };
                let size = text(size);
                let bytes = parse(&size).ok_or_else(|| {
                    Failure::args(format!("{size:?} is not a number with a unit, or less than 1 MiB: try 1.5GB, 8GiB, none or flag"))
                })?;
                set(&globals.into_settings(&[])?, bytes, &size).await
            }
            Verb::Status { cluster, .. } => status(&globals.into_settings(&[])?, cluster).await,
        }
    }
}

/// `typed`: the size as the user wrote it.
async fn set(settings: &Settings, bytes: i64, typed: &str) -> Result<(), Failure> {
    let client = Client::open(settings).await?;
    client.set_quota(client.deadline(), SetQuotaRequest { bytes }).await.map_err(|error| match error {
        CallError::Status(status) if status.code() == Code::Unimplemented => {
            Failure::new(exit::BAD_FEATURE, "this server cannot change its quota while it runs")
        }
        error => Failure::general(error),
    })?;
    let message = confirmation(bytes, typed);
    settings.printer.print(&Reply::Done(&message, None))
}

/// All tools print sizes in powers of 1000, like etcd's. So a size in powers of 1024 is shown in both forms.
fn confirmation(bytes: i64, typed: &str) -> String {
    match bytes {
        0 => "Each member uses its own quota again".to_owned(),
        ..0 => "The members have no quota now".to_owned(),
        bytes => {
            let binary =
                if typed.contains(['i', 'I']) { format!(" ({})", typed.trim()) } else { String::new() };
            format!("The quota of all members is {} now{binary}", gotext::size(bytes.unsigned_abs()))
        }
    }
}

async fn status(settings: &Settings, cluster: bool) -> Result<(), Failure> {
    let mut list = Vec::new();
    let mut failed = false;
    for endpoint in endpoint::targets(settings, cluster).await? {
        let client = Client::open_to(settings, std::slice::from_ref(&endpoint)).await?;
        match client.status(client.deadline(), pb::StatusRequest {}).await {
            Ok(status) => list.push((endpoint, status)),
            Err(error) => {
                failed = true;
                output::eprint_line(format_args!("Failed to get the quota of endpoint {endpoint} ({error})"));
            }
        }
    }
    match settings.printer.format {
        Format::Simple => {
            list.iter().try_for_each(|(endpoint, status)| output::print_line(line(endpoint, status)))?
        }
        _ => settings.printer.print(&Reply::Status(&list))?,
    }
    if failed { Err(Failure::silent(exit::ERROR)) } else { Ok(()) }
}

fn line(endpoint: &str, status: &pb::StatusResponse) -> String {
    let used = status.db_size_in_use.max(0);
    let quota = status.db_size_quota;
    let size = |bytes: i64| gotext::size(bytes.unsigned_abs());
    match quota {
        ..=0 => format!("{endpoint}: {} in use, no quota", size(used)),
        quota => {
            format!(
                "{endpoint}: {} of {} in use ({} %)",
                size(used),
                size(quota),
                used.saturating_mul(100) / quota
            )
        }
    }
}

/// A size in bytes, as the server expects it. `None`: the text is no size, or the size is too small for a quota.
fn parse(text: &str) -> Option<i64> {
    match text {
        "flag" => return Some(0),
        "none" => return Some(-1),
        _ => {}
    }
    let bytes = gotext::parse_size(text).ok().and_then(|bytes| i64::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes >= QUOTA_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, bytes) in [
            ("8GB", Some(8_000_000_000)),
            ("8 GiB", Some(8 << 30)),
            ("512mib", Some(512 << 20)),
            ("2147483648", Some(2 << 30)),
            ("1048576B", Some(1 << 20)),
            ("8", None),
            ("1000 kB", None),
            ("none", Some(-1)),
            ("flag", Some(0)),
            ("0", None),
            ("-5GB", None),
            ("GB", None),
            ("1.5GB", Some(1_500_000_000)),
            ("8Gi", Some(8 << 30)),
            ("99999999999TB", None),
            ("8é", None),
        ] {
            assert_eq!(parse(text), bytes, "{text}");
        }
    }

    #[test]
    fn a_line_shows_the_used_part() {
        let status = |db_size_in_use, db_size_quota| pb::StatusResponse {
            db_size_in_use,
            db_size_quota,
            ..pb::StatusResponse::default()
        };
        assert_eq!(line("a:1", &status(500_000_000, 2_000_000_000)), "a:1: 500 MB of 2.0 GB in use (25 %)");
        assert_eq!(line("a:1", &status(500, -1)), "a:1: 500 B in use, no quota");
    }

    #[test]
    fn a_binary_size_is_confirmed_in_both_forms() {
        assert_eq!(confirmation(8 << 30, "8GiB"), "The quota of all members is 8.6 GB now (8GiB)");
        assert_eq!(confirmation(8_000_000_000, "8GB"), "The quota of all members is 8.0 GB now");
    }
}
