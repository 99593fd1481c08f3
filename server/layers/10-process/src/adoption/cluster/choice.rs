//! Decides from the reports of the stopped members whether this one continues the cluster. Does no I/O.

use adoption::member_name;
use anyhow::bail;
use snapshot::directory::Position;
use snapshot::schema::Member;

use super::super::trust::{Doubt, judge, quorum};
use super::stopped::{Answer, Decision, Stopped, StoppedCluster};

/// The next step of a member, while no member runs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Decided(Decision),
    /// It reports that its data is damaged.
    StandBack(Doubt),
    /// It waits for other members, for this reason.
    Wait(String),
    /// It waits until a person decides.
    Disputed(String),
}

impl StoppedCluster {
    /// The next step of this member.
    ///
    /// # Errors
    /// If this member shall continue alone, but another one has newer or sounder data.
    pub(super) fn step(&self, answers: &[(&Member, Answer)]) -> anyhow::Result<Step> {
        let (reports, missing) = self.voters(answers);
        let voters = self.voter_count(&reports);
        let evidence: Vec<_> = reports.iter().map(|(member, report)| (member.id, &report.evidence)).collect();
        let mut verdict = judge(&evidence, voters);
        let newest_trusted = newest_where(&reports, |member, _| !verdict.distrusted.contains_key(&member.id));
        let agreement = |report: &Stopped| report.evidence.agrees_with(&self.stopped.evidence);
        // A member that lags behind a compaction cannot be compared. Its log counts all the same.
        let is_sound = |(member, report): &&(&Member, &Stopped)| {
            !report.stands_back
                && !verdict.distrusted.contains_key(&member.id)
                && agreement(report) != Some(false)
        };
        // A member that is busy may still run etcd, and commit entries.
        let is_busy =
            answers.iter().any(|(member, answer)| !member.is_learner && matches!(answer, Answer::Busy(_)));
        let has_majority =
            self.takes_majority && !is_busy && reports.iter().filter(is_sound).count() >= quorum(voters);
        if !missing.is_empty() && !has_majority {
            let missing = missing.join(", ");
            let newest = newest_trusted.map_or_else(|| "a member with a vote".to_owned(), member_name);
            return Ok(Step::Wait(format!(
                "waiting for {missing}: if these members run, check the network, this member's --peer-* flags and the warnings above. If the cluster moves one member at a time, or must be able to go back, start with --adopt-reversibly: then a majority is enough. To move the cluster as a whole, stop etcd on all members, and start them all with --adopt. A majority whose data does not differ then continues by itself. Without one, start etcd again, replace the damaged member, and repeat the move. Or start {newest} with --force-new-cluster too: then it continues alone, without the writes that only the lost member had"
            )));
        }
        let own_doubt = verdict.distrusted.get(&self.member_id).copied();
        let continues = Step::Decided(Decision::Continue {
            adopted: reports.iter().map(|(_, report)| report.last).fold(self.stopped.last, Position::max),
            is_confirmed: reports.iter().filter(|(_, report)| agreement(report) == Some(true)).count()
                >= quorum(voters),
        });
        if self.is_forced {
            if let Some((doubt, sound)) = own_doubt.zip(newest_trusted) {
                bail!(
                    "this member must not continue alone, because {doubt}: start {} with --force-new-cluster, and this one without",
                    member_name(sound)
                );
            }
            // In a dispute, the flag selects the data.
            let is_rival = |member: &Member, report: &Stopped| {
                !verdict.distrusted.contains_key(&member.id) && agreement(report) != Some(false)
            };
            return match newest_where(&reports, is_rival).filter(|newest| newest.id != self.member_id) {
                Some(newest) => bail!(
                    "{} has newer data: start that member with --force-new-cluster, and this one without",
                    member_name(newest)
                ),
                None => Ok(continues),
            };
        }
        let standing_back =
            || reports.iter().filter(|(_, report)| report.stands_back).map(|(member, _)| member.id);
        if standing_back().count() >= quorum(voters) {
            verdict.disputed.extend(standing_back());
        }
        if !verdict.disputed.is_empty() {
            let disputed = reports.iter().filter(|(member, _)| verdict.disputed.contains(&member.id));
            return Ok(Step::Disputed(format!(
                "the data of {} is CORRUPT or differs, and no majority shows which data is right. No file has changed. To compare the data, run `etcdutl snapshot get` on a copy of each member/snap/db. Then start the member with the right data with --force-new-cluster too: it continues alone, without the writes that only the others have",
                disputed.map(|(member, _)| member_name(member)).collect::<Vec<_>>().join(", ")
            )));
        }
        Ok(match (own_doubt, newest_where(&reports, |_, _| true)) {
            (Some(doubt), _) if !self.stopped.stands_back => Step::StandBack(doubt),
            (_, Some(newest)) if newest.id == self.member_id => continues,
            (_, Some(newest)) => {
                Step::Wait(format!("{} has the newest data: waiting until it runs", member_name(newest)))
            }
            (_, None) => Step::Wait("the cluster has no voter".to_owned()),
        })
    }

    /// The member that should continue, as far as these answers show.
    pub(super) fn favourite(&self, answers: &[(&Member, Answer)]) -> Option<u64> {
        let (reports, _) = self.voters(answers);
        newest_where(&reports, |_, _| true).map(|member| member.id)
    }

    /// The reason why this member must not continue yet, although it has the newest log.
    ///
    /// It may reach members that do not reach it, for example while DNS lacks its name. Those would continue without it, and it
    /// would be left in a history of its own.
    pub(super) fn lacks_support(&self, answers: &[(&Member, Answer)]) -> Option<String> {
        let (reports, _) = self.voters(answers);
        let is_supporter = |member: &Member, report: &Stopped| {
            member.id == self.member_id || report.supports == Some(self.member_id)
        };
        let others = reports.iter().filter(|(member, report)| !is_supporter(member, report));
        let others = Vec::from_iter(others.map(|(member, _)| member_name(member)));
        let supporters = reports.len() - others.len();
        (!self.is_forced && supporters < quorum(self.voter_count(&reports))).then(|| {
            format!(
                "waiting until {} can reach this member, which has the newest data: check the network and DNS in that direction",
                others.join(" or ")
            )
        })
    }

    fn voter_count(&self, reports: &[(&Member, &Stopped)]) -> usize {
        self.members.iter().filter(|member| !member.is_learner).count().max(reports.len())
    }

    /// The reports of the voters, this member included, and a text for each voter that must still report.
    fn voters<'a>(
        &'a self,
        answers: &'a [(&'a Member, Answer)],
    ) -> (Vec<(&'a Member, &'a Stopped)>, Vec<String>) {
        let mut reports = Vec::new();
        let mut missing = Vec::new();
        reports.extend(self.own().filter(|own| !own.is_learner).map(|own| (own, &self.stopped)));
        for (member, answer) in answers {
            match answer {
                Answer::Stopped(report) if report.is_voter || !member.is_learner => {
                    reports.push((*member, report))
                }
                Answer::Missing(_) if self.is_forced => {}
                Answer::Missing(reason) | Answer::Busy(reason) if !member.is_learner => {
                    missing.push(format!("{} ({reason})", member_name(member)));
                }
                _ => {}
            }
        }
        (reports, missing)
    }
}

/// The voter with the newest log, among those that count and do not stand back.
fn newest_where<'a>(
    reports: &[(&'a Member, &Stopped)],
    counts: impl Fn(&Member, &Stopped) -> bool,
) -> Option<&'a Member> {
    let counted = reports.iter().filter(|(member, report)| !report.stands_back && counts(member, report));
    newest(&counted.map(|(member, report)| (*member, report.last)).collect::<Vec<_>>())
}

/// The voter with the newest log. Each voter is listed with its last entry.
pub(super) fn newest<'a>(voters: &[(&'a Member, Position)]) -> Option<&'a Member> {
    voters.iter().max_by_key(|(member, last)| (*last, member.id)).map(|(member, _)| *member)
}
