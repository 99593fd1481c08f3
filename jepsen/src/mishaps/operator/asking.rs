//! Asks the doctor and the page, and finds out the truth by writes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::{join, try_join_all};
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::timeout;

use super::Operator;
use crate::mishaps::doctor::{Answer, Finding, Truth};

/// How long a member may take to list the members.
const LIST_TIME_MAX: Duration = Duration::from_secs(2);

/// The part of the doctor's JSON, and of the page's, that counts.
#[derive(Deserialize)]
struct Report {
    /// `None`: the page of a member that starts.
    findings: Option<Vec<Finding>>,
}

impl Operator {
    /// Asks the doctor at each host's own endpoint and at all endpoints, and opens each page.
    pub async fn ask_everywhere(&mut self) -> Result<Vec<Answer>> {
        let awake = self.awake();
        let hosts: Vec<usize> = self.all().into_iter().filter(|at| !self.hosts[*at].is_retired).collect();
        let doctors = hosts.iter().map(|at| self.ask_doctor(Some(*at), vec![*at]));
        let doctors = doctors.chain((!hosts.is_empty()).then(|| self.ask_doctor(None, hosts.clone())));
        let pages = hosts.iter().filter(|at| awake.contains(at)).map(|at| self.open_page(*at));
        let (doctors, pages) = join(try_join_all(doctors), try_join_all(pages)).await;
        Ok(doctors?.into_iter().chain(pages?).flatten().collect())
    }

    /// Tries a write at each member.
    pub async fn find_truth(&mut self) -> Truth {
        let writable = self.writable().await;
        let mut serving: BTreeSet<String> = writable.iter().map(|at| self.names(&[*at])).collect();
        for at in self.all().into_iter().filter(|at| self.hosts[*at].is_learner) {
            if self.follows(at).await {
                serving.insert(self.names(&[at]));
            }
        }
        let mut lists = Vec::new();
        for &at in &writable {
            let Ok(Ok(list)) = timeout(LIST_TIME_MAX, self.hosts[at].client.members(true)).await else {
                continue;
            };
            let name = |entry| self.host_of(entry).map_or_else(String::new, |host| self.names(&[host]));
            lists.push(list.members.iter().map(name).collect());
        }
        Truth { has_quorum: !writable.is_empty(), serving, lists }
    }

    /// `None`: the command itself has failed, as for a member that does not know the user.
    async fn ask_doctor(&self, host: Option<usize>, endpoints: Vec<usize>) -> Result<Option<Answer>> {
        let etcdctl = self.etcdutl(endpoints[0]).with_file_name("etcdctl");
        let urls: Vec<String> = endpoints.iter().map(|at| self.cluster[*at].client_url()).collect();
        let mut doctor = Command::new(&etcdctl);
        doctor.args(["doctor", "-w", "json", "--endpoints", &urls.join(",")]);
        if let Some(root) = &self.root {
            doctor.arg("--cacert").arg(&root.ca).arg("--cert").arg(&root.cert).arg("--key").arg(&root.key);
        }
        let output = doctor.output().await.with_context(|| format!("cannot run {}", etcdctl.display()))?;
        let asked = host.map_or_else(
            || "the doctor at all hosts".to_owned(),
            |at| format!("the doctor at {}", self.names(&[at])),
        );
        Ok(self.answer_of(asked, &output.stdout))
    }

    async fn open_page(&self, at: usize) -> Result<Option<Answer>> {
        let Some(port) = self.hosts[at].page_port else { return Ok(None) };
        let response = tokio::task::spawn_blocking(move || tests::http(port, "GET", "/ui/data")).await?;
        // The member may just be ending.
        let Ok((_, _, body)) = response else { return Ok(None) };
        Ok(self.answer_of(format!("the page of {}", self.names(&[at])), body.as_bytes()))
    }

    /// Reads a report, and gives each member in it the name of its host.
    fn answer_of(&self, asked: String, json: &[u8]) -> Option<Answer> {
        let mut findings = serde_json::from_slice::<Report>(json).ok()?.findings?;
        for finding in &mut findings {
            let fits = |at: &usize| {
                [self.cluster[*at].client_url(), format!("{:x}", self.hosts[*at].id)]
                    .contains(&finding.member)
            };
            if let Some(at) = self.all().into_iter().find(fits) {
                finding.member = self.names(&[at]);
            }
        }
        self.note(&format!("{asked}: {}", findings.first().map_or("no finding", |finding| &finding.fact)));
        Some(Answer { asked, findings })
    }
}
