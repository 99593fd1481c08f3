//! `--survivor`: watches the voters of a member without a leader. [`start::survivor`] has the rule.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use config::Config;
use datadir::Member;
use diagnosis::GUIDES;
use net::dial::Dialer;
use observe::repeats::Repeats;
use raft::transport::http::{Cluster as _, listed};
use start::survivor::{Verdict, judge};
use start::{Cluster, Question, Survival, Until};
use tokio::time::sleep;
use tracing::warn;

use crate::census;
use crate::peer_view::PeerView;
use crate::waiting::{PAUSE, REPEAT};

/// The variable that [`start_again`] sets. The answers of the voters hold only for a moment, so no file records them.
const IS_DUE: &str = "QUORATE_SURVIVOR_IS_DUE";

/// The progress of the flag, unless it has acted. `None`: it does not name this member.
pub fn progress(config: &Config) -> Option<Survival> {
    let is_named = !config.flags.survivor.is_empty() && config.flags.survivor == config.flags.name;
    is_named.then(|| std::env::var_os(IS_DUE).map_or(Survival::Unused, |_| Survival::Due))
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
        let voters: Vec<Member> =
            cluster.members().into_iter().map(listed).filter(|it| !it.is_learner).collect();
        let urls = voters.iter().flat_map(|voter| voter.peer_urls.clone()).collect();
        let census = census::take(&Question { urls, until: Until::AllAnswer }, dialer).await;
        let answers = census.of_all(&voters).expect("all voters were asked");
        let own = Cluster { id: cluster.id(), log_end: cluster.log_end(), ..Cluster::default() };
        match judge(&own, &answers, progress) {
            Some(verdict @ Verdict::Due { .. }) => return warn!("{verdict}"),
            Some(verdict) if logged.allow(&verdict.to_string()) => {
                warn!("{verdict}; see {GUIDES}/server/docs/helm.md#the-majority-is-lost");
            }
            _ => {}
        }
    }
}
