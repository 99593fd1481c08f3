//! `--discovery-token`: finds the members of a new cluster in a registry, which is in another cluster.
//!
//! ```text
//!   /_etcd/registry/TOKEN/_config/size   the number of members; the user puts it to create the token
//!   /_etcd/registry/TOKEN/members/ID     one member: name=url,name=url
//! ```
//!
//! Each member registers itself, and waits until enough members are registered.
//! The first ones form the cluster, and further ones are refused. Keys, values
//! and texts are etcd's, so that tools for etcd can create a token.

use std::time::Duration;

use config::Config;
use datadir::ids;
use datadir::parse_initial_cluster;
use datadir::url::Url;
use thiserror::Error;
use tonic::Status;
use tracing::{error, info, warn};

use super::client::Client;

const REGISTRY: &str = "/_etcd/registry";
/// After n failures in a row, the pause is 2^n seconds. From this n on it stays the same.
const PAUSE_DOUBLINGS_MAX: u32 = 8;

/// Names and peer URLs of the members of one cluster.
type Named = Vec<(String, Vec<Url>)>;

/// The reason why this member cannot join the cluster.
#[derive(Debug, Error)]
pub enum Failure {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error("{0}")]
    Client(String),
}

/// Registers this member, and waits until all members are registered.
pub async fn join(config: &Config) -> Result<Named, Failure> {
    let flags = &config.flags;
    info!("Bootstrapping cluster using v3 discovery.");
    let id = ids::member_id(&config.peer_urls(), &flags.initial_cluster_token, None);
    let joined = async {
        let client = Client::connect(config).await.map_err(Failure::Client)?;
        let mut registry = Registry::new(client, &flags.discovery_token, id);
        let cluster = registry.join(&registry_value(&flags.name, &config.peer_urls())).await?;
        let members = parse_members(&cluster)?;
        info!(cluster, "discovery joined cluster successfully");
        Ok(members)
    };
    joined.await.inspect_err(|error| error!(%error, "discovery failed to join cluster"))
}

/// The value for a member in the registry.
fn registry_value(name: &str, peer_urls: &[String]) -> String {
    let mut urls = peer_urls.to_vec();
    urls.sort_unstable();
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// Parses the members, which have the format of `--initial-cluster`.
fn parse_members(cluster: &str) -> Result<Named, Failure> {
    let members = parse_initial_cluster(cluster).map_err(|_| Failure::InvalidUrl)?;
    let mut urls: Vec<&Url> = members.iter().flat_map(|(_, urls)| urls).collect();
    urls.sort();
    if urls.windows(2).any(|pair| pair[0] == pair[1]) {
        let named = |(name, urls): &(String, Vec<Url>)| {
            urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
        };
        return Err(Failure::DuplicateUrl(members.iter().flat_map(named).collect::<Vec<_>>().join(",")));
    }
    Ok(members)
}

/// The keys of one token, and the client to access them.
struct Registry {
    client: Client,
    size_key: String,
    members_prefix: String,
    own_key: String,
    /// The number of failures in a row.
    failures: u32,
}

impl Registry {
    fn new(client: Client, token: &str, id: u64) -> Self {
        let members_prefix = path(&format!("{REGISTRY}/{token}/members"));
        Registry {
            client,
            size_key: path(&format!("{REGISTRY}/{token}/_config/size")),
            own_key: format!("{members_prefix}/{id:x}"),
            members_prefix,
            failures: 0,
        }
    }

    /// Registers this member, and waits for the others. Returns the members in the format of `--initial-cluster`.
    async fn join(&mut self, own: &str) -> Result<String, Failure> {
        self.check().await?;
        self.register(own).await;
        let (size, mut members, mut revision) = self.check().await?;
        while members.len() < size {
            info!(
                "clusterSize" = size,
                "found-peers" = members.len(),
                "waiting for peers from discovery service"
            );
            if let Err(status) = self.wait(&mut members, size, revision).await {
                warn!(error = status.message(), "failed to watch cluster members in discovery service");
                self.back_off("watch members").await;
                (_, members, revision) = self.check().await?;
            }
        }
        info!(
            "clusterSize" = size,
            "found-peers" = members.len(),
            "found all needed peers from discovery service"
        );
        Ok(members.first(size))
    }

    /// Reads the size of the cluster, the registered members, and the revision of this read. Retries until it succeeds.
    async fn check(&mut self) -> Result<(usize, Members, i64), Failure> {
        loop {
            match self.read().await {
                Ok(Ok((size, members, revision))) => {
                    self.failures = 0;
                    let full = members.is_full_without(&self.own_key, size);
                    return if full { Err(Failure::Full) } else { Ok((size, members, revision)) };
                }
                Ok(Err(failure)) => return Err(failure),
                Err(_) => self.back_off("cluster status check").await,
            }
        }
    }

    async fn read(&self) -> Result<Result<(usize, Members, i64), Failure>, Status> {
        let log_failure = |what: &'static str, key: &str| {
            let key = key.to_owned();
            move |status: &Status| {
                warn!(key, error = status.message(), "failed to get {what} from discovery service");
            }
        };
        let found = self.client.get(&self.size_key).await;
        let found = found.inspect_err(log_failure("cluster size", &self.size_key))?;
        let Some(row) = found.kvs.first() else { return Ok(Err(Failure::NoSize)) };
        let Some(size) = parse_size(&row.value) else { return Ok(Err(Failure::BadSize)) };
        let found = self.client.get_all(&self.members_prefix).await;
        let found = found.inspect_err(log_failure("cluster members", &self.members_prefix))?;
        let mut members = Members::new(&self.members_prefix);
        for row in &found.kvs {
            members.add_logged(&row.key, &row.value, row.create_revision);
        }
        Ok(Ok((size, members, found.header.unwrap_or_default().revision)))
    }

    async fn register(&mut self, own: &str) {
        while let Err(status) = self.client.put(&self.own_key, own).await {
            warn!(
                "memberKey" = self.own_key,
                error = status.message(),
                "failed to register members itself to the discovery service"
            );
            self.back_off("register member itself").await;
        }
        self.failures = 0;
        info!("memberKey" = self.own_key, "memberInfo" = own, "register member itself successfully");
    }

    /// Watches the registry, and adds new members until there are enough.
    async fn wait(&self, members: &mut Members, size: usize, revision: i64) -> Result<(), Status> {
        let mut watch = self.client.watch(&self.members_prefix, revision + 1).await?;
        while members.len() < size {
            for event in watch.events().await? {
                let row = event.kv.unwrap_or_default();
                members.add_logged(&row.key, &row.value, row.create_revision);
            }
        }
        Ok(())
    }

    async fn back_off(&mut self, step: &'static str) {
        self.failures = self.failures.saturating_add(1);
        let backoff = Duration::from_secs(1 << self.failures.min(PAUSE_DOUBLINGS_MAX));
        warn!(reason = step, ?backoff, "retry connecting to discovery service");
        tokio::time::sleep(backoff).await;
    }
}

/// A key without empty, `.` and `..` parts, as Go joins paths.
fn path(text: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in text.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

fn parse_size(value: &[u8]) -> Option<usize> {
    let size: i64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    usize::try_from(size).ok().filter(|size| *size > 0)
}

/// The registered members, in the order of their registration.
struct Members {
    prefix: String,
    found: Vec<Found>,
}

struct Found {
    created: i64,
    key: String,
    urls: String,
}

impl Members {
    fn new(prefix: &str) -> Self {
        Members { prefix: prefix.to_owned(), found: Vec::new() }
    }

    fn len(&self) -> usize {
        self.found.len()
    }

    fn add(&mut self, key: &str, urls: &str, created: i64) -> Result<(), &'static str> {
        if !key.starts_with(&self.prefix) {
            return Err("invalid peer registry key");
        }
        if !urls.contains('=') {
            return Err("invalid peer info returned from discovery service");
        }
        if self.found.iter().any(|found| found.key == key) {
            return Err("found duplicate peer from discovery service");
        }
        self.found.push(Found { created, key: key.to_owned(), urls: urls.to_owned() });
        self.found.sort_by_key(|found| found.created);
        Ok(())
    }

    /// Adds a member and logs it. Ignores an invalid entry with a warning.
    fn add_logged(&mut self, key: &[u8], urls: &[u8], created: i64) {
        let key = String::from_utf8_lossy(key);
        let urls = String::from_utf8_lossy(urls);
        let key = key.trim();
        let urls = urls.trim();
        match self.add(key, urls, created) {
            Ok(()) => info!("memberKey" = key, "memberInfo" = urls, "found peer from discovery service"),
            Err(reason) => warn!("memberKey" = key, "memberInfo" = urls, "{reason}"),
        }
    }

    /// Whether the cluster is full, and the member with this key is not part of it.
    fn is_full_without(&self, key: &str, size: usize) -> bool {
        self.len() >= size && !self.found[..size].iter().any(|found| found.key == key)
    }

    /// The first `size` members in the format of `--initial-cluster`.
    fn first(&self, size: usize) -> String {
        let first: Vec<&str> = self.found.iter().take(size).map(|found| found.urls.as_str()).collect();
        first.join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(of: &[(&str, &str, i64)]) -> Members {
        let mut members = Members::new("/_etcd/registry/t/members");
        for (id, urls, created) in of {
            members.add(&format!("/_etcd/registry/t/members/{id}"), urls, *created).unwrap();
        }
        members
    }

    #[test]
    fn keys_are_cleaned_as_paths() {
        assert_eq!(path("/_etcd/registry/a/members"), "/_etcd/registry/a/members");
        assert_eq!(path("/_etcd/registry//a/./b/../members"), "/_etcd/registry/a/members");
        assert_eq!(path("/_etcd/registry/../../../a/members"), "/a/members");
    }

    #[test]
    fn the_size_is_a_positive_number() {
        assert_eq!(parse_size(b"3"), Some(3));
        for bad in ["", "0", "-1", "three", " 3", "3\n", "9223372036854775808"] {
            assert_eq!(parse_size(bad.as_bytes()), None, "{bad:?}");
        }
    }

    /// Too many members may register at the same time. All of them must agree about the members of the cluster.
    #[test]
    fn the_first_members_form_the_cluster() {
        let members =
            members(&[("c", "c=http://c:1", 7), ("a", "a=http://a:1", 9), ("b", "b=http://b:1", 8)]);
        assert_eq!(members.first(2), "c=http://c:1,b=http://b:1");
        assert_eq!(members.first(5), "c=http://c:1,b=http://b:1,a=http://a:1");
        let full = |id: &str, size| members.is_full_without(&format!("/_etcd/registry/t/members/{id}"), size);
        assert!(full("a", 2) && !full("b", 2) && !full("c", 2));
        assert!(full("new", 3) && !full("new", 4) && !full("a", 3));
    }

    #[test]
    fn invalid_entries_are_ignored() {
        let mut members = members(&[("a", "a=http://a:1", 7)]);
        assert_eq!(members.add("/elsewhere/b", "b=http://b:1", 8), Err("invalid peer registry key"));
        let key = "/_etcd/registry/t/members/b";
        assert_eq!(
            members.add(key, "http://b:1", 8),
            Err("invalid peer info returned from discovery service")
        );
        let again = members.add("/_etcd/registry/t/members/a", "b=http://b:1", 8);
        assert_eq!(again, Err("found duplicate peer from discovery service"));
        members.add_logged(b" /_etcd/registry/t/members/b ", b" b=http://b:1\n", 8);
        assert_eq!(members.first(9), "a=http://a:1,b=http://b:1");
    }

    #[test]
    fn members_need_valid_and_different_urls() {
        assert_eq!(
            registry_value("a", &["http://b:1".to_owned(), "http://a:1".to_owned()]),
            "a=http://a:1,a=http://b:1"
        );
        assert_eq!(parse_members("b=http://b:1,a=http://a:1").unwrap().len(), 2);
        assert_eq!(parse_members("a=b:1").unwrap_err().to_string(), "discovery: invalid peer URL");
        assert_eq!(
            parse_members("b=http://a:1,a=http://a:1").unwrap_err().to_string(),
            "discovery cluster a=http://a:1,b=http://a:1 has duplicate url"
        );
    }
}
