//! Finds out whether this member or its leader is wrong, after a heartbeat has shown that they differ.
//!
//! The member asks all others for their fingerprints. Their row sums begin at different entries. So it compares how much each
//! sum has grown since an entry at which all was well. A member that has started later has no say.

use std::collections::BTreeMap;

use base::shutdown::stopped;
use node::Node;
use numbering::LogIndex;
use proto::data_check::Verdict;
use proto::peer::{Fingerprint, Fingerprints, Method};
use raft::Divergence;
use tokio::sync::watch;

use super::majority::{self, Ruling};

/// Settles each divergence of this member, until `stop` is true.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    let mut divergences = node.raft().divergence();
    let settling = async {
        let mut logged = None;
        while let Ok(Some(divergence)) = divergences.wait_for(Option::is_some).await.map(|found| *found) {
            if settle(&node, divergence, &mut logged).await {
                node.raft().settle_divergence();
            }
            // The others need time to apply the entry, or to accept the verdict.
            tokio::time::sleep(node.settings().timeouts.election / 2).await;
        }
    };
    tokio::select! {
        () = settling => {}
        () = stopped(&mut stop) => {}
    }
}

/// Returns true if a majority has decided. `logged`: the last result in the log.
async fn settle(node: &Node, divergence: Divergence, logged: &mut Option<(Divergence, Ruling)>) -> bool {
    // A fenced member leaves its divergence unsettled. A member that is fenced for a failed checksum serves clients again
    // when no voter without a fence answers. Its data may also be wrong, and the unsettled divergence keeps it from serving
    // even then (`Shared::is_fenced`).
    if node.raft().is_fenced(node.member_id()) {
        return false;
    }
    let members: Vec<u64> = node.reader().members().iter().map(|member| member.id).collect();
    let mut answers = super::ask(node, &members, Method::Fingerprints, &()).await;
    answers.insert(0, (node.member_id(), node.raft().fingerprints()));
    let groups = groups(&answers, divergence);
    let (voters, fenced) = super::voters(node);
    let ruling = majority::rule(&groups, &voters, &fenced);
    let part = divergence.equal_rows.map_or("the applied entries", |_| "the written rows");
    let verdict = Verdict { index: divergence.index.get(), place: format!("the fingerprint of {part}") };
    if logged.replace((divergence, ruling.clone())) != *logged {
        super::log(&ruling, &groups, &verdict);
    }
    super::enforce(node, &ruling, verdict).await;
    matches!(ruling, Ruling::Outvoted(_))
}

/// Groups the members by their data after the divergence. The first answer is this member's.
fn groups(answers: &[(u64, Fingerprints)], Divergence { index, equal_rows }: Divergence) -> Vec<Vec<u64>> {
    let by_index =
        |all: &Fingerprints| all.fingerprints.iter().map(|one| (LogIndex::new(one.index), *one)).collect();
    let answers: Vec<(u64, BTreeMap<LogIndex, Fingerprint>)> =
        answers.iter().map(|(id, all)| (*id, by_index(all))).collect();
    let own = &answers[0].1;
    // Members group entries differently, so each one has fingerprints for other entries.
    let holders = |index: &LogIndex| answers.iter().filter(|(_, all)| all.contains_key(index)).count();
    let after = own.range(index..).map(|(index, _)| *index).max_by_key(holders);
    let before =
        equal_rows.and_then(|equal| own.range(..=equal).map(|(index, _)| *index).max_by_key(holders));
    let data = |all: &BTreeMap<LogIndex, Fingerprint>| {
        let last = all.get(&after?)?;
        match equal_rows {
            None => (last.since == own[&after?].since).then_some(last.value),
            Some(_) => Some(last.rows?.value.wrapping_sub(all.get(&before?)?.rows?.value)),
        }
    };
    majority::group(answers.iter().filter_map(|(id, all)| Some((*id, data(all)?))))
}

#[cfg(test)]
mod tests {
    use proto::peer::RowSum;

    use super::*;

    /// The fingerprints of a member that started after `since`. Each entry adds 10 to its sum, and entry 7 also `error`.
    fn member(since: u64, indexes: &[u64], error: u64) -> Fingerprints {
        let fingerprint = |&index: &u64| {
            let value = (index - since) * 10 + if since < 7 && index >= 7 { error } else { 0 };
            Fingerprint { index, since: 0, value: index, rows: Some(RowSum { since, value }) }
        };
        Fingerprints { fingerprints: indexes.iter().map(fingerprint).collect() }
    }

    #[test]
    fn members_are_compared_by_the_growth_of_their_sums() {
        let divergence = Divergence { index: LogIndex::new(8), equal_rows: Some(LogIndex::new(6)) };
        let groups = |members: [Fingerprints; 3]| groups(&Vec::from_iter((1..).zip(members)), divergence);
        let own = |error| member(1, &[4, 6, 8, 9, 10], error);
        assert_eq!(
            groups([own(1), member(0, &[4, 6, 8, 9], 0), member(3, &[4, 9], 0)]),
            [vec![2, 3], vec![1]]
        );
        assert_eq!(
            groups([own(0), member(0, &[4, 6, 8, 9], 1), member(3, &[4, 9], 0)]),
            [vec![1, 3], vec![2]]
        );
        assert_eq!(groups([own(0), member(0, &[6, 8, 9], 1), member(7, &[8, 9], 0)]), [vec![1], vec![2]]);
    }
}
