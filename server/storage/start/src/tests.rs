//! Tries each combination of facts for one to three members, and checks the laws of a start. This member is `m0`.

mod laws;
mod rows;

use std::path::Path;
use std::time::Duration;

use datadir::url::Url;
use datadir::{
    Disk, Emptied, Flaw, Forbidden, Founding, Identity, Interrupted, LoneLog, Marks, Member, Places, Rejoin,
    Replaced,
};

use histories::{Lineage, Origin, Pedigree};

use crate::*;

fn url(at: usize) -> String {
    format!("http://m{at}:2380")
}

fn list(size: usize) -> List {
    let named: Vec<_> = (0..size).map(|at| (format!("m{at}"), vec![Url::parse(&url(at)).unwrap()])).collect();
    let new_cluster = datadir::new_cluster(&named, "m0", "token", &named[0].1);
    List { named, new_cluster, have_one_address: |one, other| one == other }
}

fn founding(size: usize) -> Founding {
    list(size).new_cluster.unwrap()
}

fn intent(size: usize) -> Intent {
    Intent {
        name: "m0".to_owned(),
        places: Places::in_data_dir(Path::new("data")),
        peer_urls: vec![url(0)],
        client_urls: vec!["url".to_owned()],
        configured_urls: (0..size).map(url).collect(),
        expects_cluster: false,
        is_automatic: false,
        restores_backup: false,
        adopts: false,
        forces: false,
        survivor: None,
        learners_max: 1,
        election_timeout: Duration::from_secs(1),
    }
}

fn survey(disk: Disk) -> Survey {
    Survey {
        disk,
        marks: Marks::default(),
        data: None,
        covered: None,
        lone_log: None,
        hold: None,
        repair_ban: None,
    }
}

/// The cluster of `founding`, in which the members from `first_started` on have published their URLs.
fn cluster(size: usize, first_started: usize) -> Cluster {
    let Founding { identity, mut founders, .. } = founding(size);
    founders.iter_mut().skip(first_started).for_each(|member| member.client_urls = vec!["url".to_owned()]);
    Cluster { id: identity.cluster_id, members: founders, ..Cluster::default() }
}

/// Takes the steps that only gather facts. Returns the first other one, and the answers that it has used.
fn settle(intent: &Intent, survey: &Survey, list: &List, peers: &[Peer]) -> (Step, Census) {
    settle_after(Memory::default(), intent, survey, list, peers)
}

/// The same, after earlier steps. Nobody calls a member that listens.
fn settle_after(
    mut memory: Memory,
    intent: &Intent,
    survey: &Survey,
    list: &List,
    peers: &[Peer],
) -> (Step, Census) {
    let mut census = Census::default();
    loop {
        match decide(Facts { intent, survey, census: &census, memory: &memory }) {
            Step::Discover => assert!(memory.list.replace(list.clone()).is_none(), "it discovers twice"),
            Step::Ask(Question { urls, .. }) => {
                assert!(urls.iter().any(|url| !census.0.contains_key(url)), "it asks nobody new");
                for asked in urls {
                    let at = (0..peers.len()).find(|at| url(*at) == asked).unwrap();
                    census.0.insert(asked, peers[at].clone());
                }
            }
            Step::Listen(..) => memory.heard = Heard::Nobody,
            step => return (step, census),
        }
    }
}

fn silent() -> Peer {
    Peer::Silent("no answer".to_owned())
}
