//! `--survivor`: the named member continues the cluster alone, after the majority has lost its data.
//!
//! The flag may reach a member at any later time, such as after a rollback. So the flag alone forces nothing: enough voters
//! must answer that they have no data. These never vote under their old ids again, so no second majority can exist.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use config::Config;
use datadir::DataDir;
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use observe::repeats::Repeats;
use proto::etcdserverpb as pb;
use raft::transport::http::Cluster;
use tokio::time::sleep;
use tracing::warn;

use super::rivals::ask;
use super::{PAUSE, REPEAT, is_empty};
use crate::PeerView;

/// The variable that [`start_again`] sets. The answers of the voters hold only for a moment, so no file records them.
const IS_DUE: &str = "QUORATE_SURVIVOR_IS_DUE";

/// The progress of the flag on the member that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survival {
    /// The flag has not acted.
    Unused,
    /// The majority is lost. This start removes the other members.
    Due,
    /// The flag has acted.
    Done,
}

/// True if the flag names this member.
pub fn is_named(config: &Config) -> bool {
    !config.flags.survivor.is_empty() && config.flags.survivor == config.flags.name
}

/// The progress of the flag. `None`: it does not name this member. It may then act again when it does.
///
/// # Errors
/// If the disk fails.
pub fn progress(config: &Config, dir: &DataDir) -> anyhow::Result<Option<Survival>> {
    if !is_named(config) {
        return dir.set_survived(false).map(|()| None);
    }
    Ok(Some(match std::env::var_os(IS_DUE) {
        _ if dir.has_survived() => Survival::Done,
        Some(_) => Survival::Due,
        None => Survival::Unused,
    }))
}

/// Replaces the process by the same program, for which the flag is due. Returns only at an error.
pub fn start_again<T>() -> anyhow::Result<T> {
    let mut again = Command::new(std::env::current_exe().context("the path of this program")?);
    Err(again.args(std::env::args_os().skip(1)).env(IS_DUE, "true").exec()).context("starting again")
}

/// Returns when this member has to continue alone. `progress` is that of this start.
pub async fn until_needed(cluster: &PeerView, dialer: &Dialer, progress: Survival) {
    let logged = Repeats::every(REPEAT);
    loop {
        sleep(PAUSE).await;
        if cluster.node.status().leader != 0 {
            continue;
        }
        let voters: Vec<_> = cluster.members().into_iter().filter(|member| !member.is_learner).collect();
        let empty = join_all(voters.iter().map(|voter| is_empty(&voter.peer_ur_ls, dialer))).await;
        let all = voters.len();
        let lost = empty.iter().filter(|empty| **empty).count();
        let text = match (lost > 0 && all - lost <= all / 2, progress) {
            (true, Survival::Unused) => match ahead(cluster, &voters, dialer).await {
                Some(name) => {
                    format!("--survivor waits: {name:?} has later writes, so name that member instead")
                }
                None => {
                    return warn!("{lost} of {all} voters have lost their data: this member continues alone");
                }
            },
            (true, _) => {
                "--survivor has acted before: start this member once without it, and set it again".to_owned()
            }
            (false, Survival::Unused) => format!(
                "--survivor waits: {lost} of {all} voters run without data, so the others may still be a majority"
            ),
            (false, _) => continue,
        };
        if logged.allow(&text) {
            warn!("{text}; see {GUIDES}/server/docs/helm.md#the-majority-is-lost");
        }
    }
}

/// The name of the voter with the latest log, if that is later than this member's.
async fn ahead<'a>(cluster: &PeerView, voters: &'a [pb::Member], dialer: &Dialer) -> Option<&'a str> {
    let urls = voters.iter().flat_map(|voter| voter.peer_ur_ls.iter().map(move |url| (voter, url)));
    let ends = urls.map(async |(voter, url)| {
        let other = ask(url, dialer).await?;
        Some((other.log_end.filter(|_| other.cluster_id == cluster.id())?, voter.name.as_str()))
    });
    let (end, name) = join_all(ends).await.into_iter().flatten().max()?;
    (Some(end) > cluster.log_end()).then_some(name)
}
