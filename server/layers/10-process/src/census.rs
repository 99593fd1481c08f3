//! Asks peers what they are, with plain HTTP on their peer port.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use datadir::Member;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{Response, StatusCode};
use net::dial::Dialer;
use numbering::{EtcdTerm, LogIndex};
use raft::transport::http::{
    CLUSTER_ID, EMPTY, FORCED, FOUNDING, GIVES_WAY, LOG_END, MEMBER_ID, MEMBERS, PEDIGREE, PROGRAM, PeerHttp,
    SERVING,
};
use start::{Census, Cluster, Peer, Question, Until, Vacancy};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{debug, warn};

/// As in etcd, a member that exits without an answer waits at least this long for one.
const LIMIT_BEFORE_EXIT: Duration = Duration::from_secs(10);
/// After the first answer with a cluster, the others get the time of that answer again, and this time.
const GRACE: Duration = Duration::from_millis(250);

/// Asks all peers of the question at once.
pub(crate) async fn take(Question { urls, until }: &Question, dialer: &Dialer) -> Census {
    let limit = match until {
        Until::OneRunsOrExit => dialer.request_time().max(LIMIT_BEFORE_EXIT),
        Until::AllAnswer | Until::OneRuns => dialer.request_time(),
    };
    let mut answers: FuturesUnordered<_> =
        urls.iter().map(|url| async move { (url, Asking { url, dialer, limit }.peer().await) }).collect();
    let mut census = Census::default();
    let began = Instant::now();
    while let Some((url, answer)) = answers.next().await {
        let peer = answer.unwrap_or_else(|error| silence(url, &error, *until));
        let is_enough = *until != Until::AllAnswer && peer.cluster().is_some();
        census.0.insert(url.clone(), peer);
        if is_enough {
            break;
        }
    }
    // The first peer may lag, and not know that this member has run. But a lost host must not delay each start.
    let end = Instant::now() + began.elapsed() + GRACE;
    while let Ok(Some((url, answer))) = timeout_at(end, answers.next()).await {
        census.0.extend(answer.ok().map(|peer| (url.clone(), peer)));
    }
    census
}

/// The answer of the member with these URLs.
pub(crate) async fn of_one(urls: &[String], dialer: &Dialer) -> Peer {
    let census = take(&Question { urls: urls.to_vec(), until: Until::AllAnswer }, dialer).await;
    census.of(urls).expect("all URLs were asked").clone()
}

/// The cluster of the member at this URL. The caller limits the time.
///
/// # Errors
/// If no member runs there.
pub(crate) async fn cluster_at(url: &str, dialer: &Dialer) -> anyhow::Result<Cluster> {
    parse_cluster(&dialer.get(url, MEMBERS).await?)
}

/// Sets the answers of this member to the census of others. An offer stays until the member runs.
pub(crate) fn announce(vacancy: Option<Vacancy>, http: &PeerHttp) {
    if let Some(offer) = vacancy.and_then(|vacancy| vacancy.offer) {
        http.offer_founding(offer);
    }
    http.set_empty(vacancy.is_some_and(|vacancy| vacancy.is_automatic));
}

/// The requests to one URL. Each one has the time limit.
struct Asking<'a> {
    url: &'a str,
    dialer: &'a Dialer,
    limit: Duration,
}

impl Asking<'_> {
    async fn peer(self) -> anyhow::Result<Peer> {
        let listed = self.get(MEMBERS).await?;
        if listed.status() == StatusCode::SERVICE_UNAVAILABLE {
            return self.vacancy().await.map(Peer::Waiting);
        }
        let mut cluster = parse_cluster(&listed)?;
        if !cluster.is_of_etcd && cluster.members.iter().all(|member| member.client_urls.is_empty()) {
            cluster.is_unused = self.get(FOUNDING).await?.status().is_success();
        }
        Ok(Peer::Running(cluster))
    }

    async fn vacancy(&self) -> anyhow::Result<Vacancy> {
        let (founding, empty) = tokio::try_join!(self.get(FOUNDING), self.get(EMPTY))?;
        let offer = number_in(&founding);
        let is_automatic = empty.status().is_success();
        ensure!(offer.is_some() || is_automatic, "the member is starting");
        Ok(Vacancy { offer, is_automatic })
    }

    async fn get(&self, path: &str) -> anyhow::Result<Response<Bytes>> {
        timeout(self.limit, self.dialer.get(self.url, path)).await.ok().context("no answer in time")?
    }
}

fn silence(url: &str, error: &anyhow::Error, until: Until) -> Peer {
    let address = format!("{url}{MEMBERS}");
    match until {
        Until::OneRunsOrExit => {
            warn!(address, error = format!("{error:#}"), "failed to get cluster response")
        }
        _ => debug!(address, error = format!("{error:#}"), "failed to get cluster response"),
    }
    Peer::Silent(error.root_cause().to_string())
}

fn parse_cluster(listed: &Response<Bytes>) -> anyhow::Result<Cluster> {
    ensure!(listed.status().is_success(), "{}", listed.status());
    let id = header(listed, CLUSTER_ID).and_then(hexadecimal).context("no cluster id in the answer")?;
    let mut members: Vec<Member> = serde_json::from_slice(listed.body())?;
    ensure!(!members.is_empty(), "the answer lists no members");
    members.sort_by_key(|member| member.id);
    Ok(Cluster {
        id,
        pedigree: header(listed, PEDIGREE).map(serde_json::from_str).transpose()?.unwrap_or_default(),
        answering: header(listed, MEMBER_ID).and_then(hexadecimal),
        members,
        is_of_etcd: header(listed, PROGRAM).is_none(),
        is_unused: false,
        is_serving: header(listed, SERVING).is_some(),
        gives_way: header(listed, GIVES_WAY).is_some(),
        is_forced: header(listed, FORCED).is_some(),
        log_end: header(listed, LOG_END).and_then(log_end),
    })
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn number_in(response: &Response<Bytes>) -> Option<u64> {
    str::from_utf8(response.body()).ok().filter(|_| response.status().is_success()).and_then(hexadecimal)
}

fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

fn log_end(text: &str) -> Option<(EtcdTerm, LogIndex)> {
    let (term, index) = text.split_once(' ')?;
    Some((EtcdTerm::new(term.parse().ok()?), LogIndex::new(index.parse().ok()?)))
}
