//! Decides whether a host may join, and which member it replaces. This file does no I/O.

use datadir::Member;
use etcdutl::host::Host;

use super::survey::Survey;

/// The peer URL of a host without settings.
const DEFAULT_URL: &str = "http://localhost:2380";

/// The member that wants to join.
#[derive(Debug, Clone)]
pub(super) struct Applicant {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_learner: bool,
    has_archive: bool,
    has_archive_keys: bool,
    /// The files of its settings.
    files: String,
}

/// The reason why a host may not join.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the settings in {0} have no peer URL: copy this host's files from `etcdutl pki add-host` to /etc/etcd"
    )]
    NoSettings(String),
    #[error(
        "the cluster has the archive {url}, but the settings in {files} lack {flag}: add it as on the other hosts, with the store's credentials"
    )]
    Archive { url: String, files: String, flag: &'static str },
    #[error(
        "the member {title} has this name, but another peer URL. If its host is gone for good, run `etcdctl member remove {id:x}` first."
    )]
    Name { title: String, id: u64 },
    #[error(
        "the peer URLs of this host belong to several members: compare its settings with `etcdctl member list`"
    )]
    SeveralMembers,
    #[error(
        "the member {0} has this host's peer URL, but still answers the cluster: another host runs it, so stop it there"
    )]
    Answers(String),
    #[error(
        "too few voters would answer after the change. Start these, or remove those that are gone for good with `etcdctl member remove ID`: {0}"
    )]
    Quorum(String),
}

impl Applicant {
    pub fn of(host: &Host, is_learner: bool) -> Self {
        let flags = &host.config.flags;
        Self {
            name: flags.name.clone(),
            peer_urls: host.config.peer_urls(),
            is_learner: is_learner || flags.serve_as_learner,
            has_archive: !flags.archive.is_empty(),
            has_archive_keys: !flags.archive_key_file.is_empty(),
            files: host.files.clone(),
        }
    }

    pub fn has_url_of(&self, member: &Member) -> bool {
        self.peer_urls.iter().any(|url| member.has_url(url))
    }

    /// The member that this one replaces.
    pub fn plan<'a>(&self, survey: &'a Survey) -> Result<Option<&'a Member>, Refusal> {
        if self.peer_urls == [DEFAULT_URL] && self.is_new_in(survey) {
            return Err(Refusal::NoSettings(self.files.clone()));
        }
        self.check_archive(survey)?;
        let (own, others): (Vec<&Member>, Vec<&Member>) =
            survey.members.iter().partition(|it| self.has_url_of(it));
        if let Some(namesake) = others.iter().find(|member| member.name == self.name) {
            return Err(Refusal::Name { title: title(namesake), id: namesake.id });
        }
        let old = match own[..] {
            [] => None,
            [old] if survey.silent.contains(&old.id) => Some(old),
            [old] => return Err(Refusal::Answers(title(old))),
            _ => return Err(Refusal::SeveralMembers),
        };
        // The leader has the same rule, but would apply it only after the removal.
        let voters = Vec::from_iter(others.into_iter().filter(|member| !member.is_learner));
        let down =
            Vec::from_iter(voters.iter().filter(|it| survey.silent.contains(&it.id)).map(|it| title(it)));
        let running = voters.len() - down.len();
        if voters.len() > 1 && 2 * running <= voters.len() + 1 {
            return Err(Refusal::Quorum(down.join(", ")));
        }
        Ok(old)
    }

    fn is_new_in(&self, survey: &Survey) -> bool {
        !survey.members.iter().any(|member| self.has_url_of(member) && member.name == self.name)
    }

    /// A leader without these settings would leave a gap in the archive.
    fn check_archive(&self, survey: &Survey) -> Result<(), Refusal> {
        let flag = match survey.archive.url.is_empty() {
            false if !self.has_archive => "--archive",
            false if !self.has_archive_keys && !survey.archive.keys.is_empty() => "--archive-key-file",
            _ => return Ok(()),
        };
        Err(Refusal::Archive { url: survey.archive.url.clone(), files: self.files.clone(), flag })
    }
}

/// The name and the ID of a member.
pub(super) fn title(member: &Member) -> String {
    let name = if member.name.is_empty() { member.peer_urls.join(",") } else { member.name.clone() };
    format!("{} ({:x})", name.escape_debug(), member.id)
}

#[cfg(test)]
mod tests {
    use histories::Pedigree;
    use proto::insight::{Archive, ArchiveKey};

    use super::*;

    fn url(host: u64) -> Vec<String> {
        vec![format!("https://10.0.0.{host}:2380")]
    }

    /// A member for each character: `+` answers, and `-` is silent.
    fn cluster(states: &str) -> Survey {
        let numbered = || (1..).zip(states.chars());
        let member = |(id, _)| Member { id, name: format!("n{id}"), peer_urls: url(id), ..Member::default() };
        Survey {
            cluster_id: 1,
            pedigree: Pedigree::ZERO,
            generation: 0,
            members: numbered().map(member).collect(),
            silent: numbered().filter(|(_, state)| *state == '-').map(|(id, _)| id).collect(),
            archive: Archive::default(),
        }
    }

    fn host(name: u64, address: u64) -> Applicant {
        let name = format!("n{name}");
        let files = "etcd.env".to_owned();
        Applicant {
            name,
            peer_urls: url(address),
            is_learner: false,
            has_archive: false,
            has_archive_keys: false,
            files,
        }
    }

    #[test]
    fn only_a_silent_member_with_the_same_url_is_replaced() {
        for (states, applicant, expected) in [
            ("++-", host(3, 3), Ok(Some(3))),
            ("++-", host(9, 3), Ok(Some(3))),
            ("+++", host(4, 4), Ok(None)),
            ("+", host(2, 2), Ok(None)),
            ("+++--", host(5, 5), Ok(Some(5))),
            ("+++", host(3, 3), Err(Refusal::Answers("n3 (3)".into()))),
            ("++-", host(3, 4), Err(Refusal::Name { title: "n3 (3)".into(), id: 3 })),
            ("++-", host(4, 4), Err(Refusal::Quorum("n3 (3)".into()))),
            ("++--", host(4, 4), Err(Refusal::Quorum("n3 (3)".into()))),
            (
                "+--",
                Applicant { peer_urls: [url(2), url(3)].concat(), ..host(2, 2) },
                Err(Refusal::SeveralMembers),
            ),
            (
                "+",
                Applicant { peer_urls: vec![DEFAULT_URL.into()], ..host(2, 2) },
                Err(Refusal::NoSettings("etcd.env".into())),
            ),
        ] {
            let survey = cluster(states);
            assert_eq!(
                applicant.plan(&survey).map(|old| old.map(|old| old.id)),
                expected,
                "{states} {applicant:?}"
            );
        }
    }

    #[test]
    fn a_host_needs_the_archive_of_its_cluster() {
        let archive =
            Archive { url: "s3://a".into(), keys: vec![ArchiveKey::default()], ..Archive::default() };
        let survey = Survey { archive, ..cluster("++-") };
        for (has_archive, has_archive_keys, lacking) in
            [(false, true, Some("--archive")), (true, false, Some("--archive-key-file")), (true, true, None)]
        {
            let refusal = Applicant { has_archive, has_archive_keys, ..host(3, 3) }.plan(&survey).err();
            assert_eq!(
                refusal,
                lacking.map(|flag| Refusal::Archive { url: "s3://a".into(), files: "etcd.env".into(), flag })
            );
        }
    }
}
