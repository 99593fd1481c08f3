//! A member that runs a script, with the callers and watches of the script.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchRequest, WatchResponse};
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tests::{Authority, Caller, Client, Member, Options, Program};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::keys::{bytes_text, pairs_text};
use super::words::Words;
use super::{accounts, keys};

/// Both members advertise this URL, so that their IDs are equal.
const PEER_URL: &str = "http://127.0.0.1:2380";
/// Passwords are hashed quickly.
const COST: &str = "--bcrypt-cost=4";
/// The beginning of the paths of the test keys.
const TEST_KEYS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../server/support/jwt/tests/testdata/test-key-");
/// Signed tokens, with a name each.
const SIGNED_TOKENS: &str = include_str!("../testdata/auth/signed-tokens.txt");
/// How long a response may take before the script fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// A watch stream, with the sender of its requests.
struct Watch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

/// A member and the state of its script.
pub struct Session {
    /// The member.
    pub member: Member,
    /// The connection of all callers. If they have certificates, the connection of the last caller.
    pub client: Client,
    /// Signs the certificates of the callers, if they have some.
    authority: Option<Authority>,
    callers: HashMap<String, Caller>,
    watches: HashMap<String, Watch>,
}

/// Starts a member on which passwords are hashed quickly.
pub async fn start(program: Program) -> Result<Session> {
    let mut options = Options::new(program).arg(COST);
    options.peer_url = Some(PEER_URL.to_owned());
    let member = Member::start_with(options).await?;
    let client = member.connect().await?;
    Ok(Session { member, client, authority: None, callers: HashMap::new(), watches: HashMap::new() })
}

impl Session {
    /// Runs a command such as `alice: get a`. Returns the response or the gRPC error as text.
    ///
    /// # Errors
    /// If the command makes no sense or gets no response.
    pub async fn run(&mut self, line: &str) -> Result<String> {
        let (caller, command) = line.split_once(": ").context("a command begins with its caller")?;
        let mut words = Words::new(command)?;
        let answer = timeout(PATIENCE, self.command(caller, &mut words)).await.context("no response")?;
        match answer.map_err(anyhow::Error::downcast::<Status>) {
            Ok(text) => {
                words.finish()?;
                Ok(text)
            }
            Err(Ok(status)) => Ok(status_text(&status)),
            Err(Err(error)) => Err(error),
        }
    }

    /// The caller with this name. Before its first login, it has no credentials.
    pub fn caller(&self, name: &str) -> Caller {
        self.callers.get(name).cloned().unwrap_or_default()
    }

    /// The connection of a caller. If the callers have certificates, it is a new connection with a certificate for this
    /// name.
    pub async fn connect(&self, name: &str) -> Result<Client> {
        match &self.authority {
            Some(authority) => {
                Client::connect(&self.member.client_url(), Some(&authority.issue(name)?)).await
            }
            None => Ok(self.client.clone()),
        }
    }

    async fn command(&mut self, name: &str, words: &mut Words) -> Result<String> {
        if words.take("restart") {
            return self.restart(words).await;
        }
        self.client = self.connect(name).await?;
        let caller = self.caller(name);
        if words.take("user") {
            return accounts::user(&self.client, &caller, words).await;
        }
        if words.take("role") {
            return accounts::role(&self.client, &caller, words).await;
        }
        if words.take("auth") {
            return accounts::auth(&self.client, &caller, words).await;
        }
        if words.take("lease") {
            return self.lease(&caller, words).await;
        }
        if words.take("watch") {
            return self.watch(&caller, words).await;
        }
        if words.take("lock") || words.take("election") {
            return self.lock_or_election(&caller, words).await;
        }
        if words.take("login") {
            return self.log_in(name, words).await;
        }
        if words.take("token") {
            let arguments = words.arguments(1, &["of", "signed", "bearer", "authorization"])?;
            let text = arguments.text(0);
            let token = match (arguments.has("of"), arguments.has("signed")) {
                (true, _) => self.callers.get(&text).context("no such caller")?.credentials(),
                (false, true) => Some(signed_token(&text)?),
                (false, false) => None,
            };
            let token = token.map_or(text, str::to_owned);
            let caller = match (arguments.has("bearer"), arguments.has("authorization")) {
                (true, _) => Caller::with_authorization(format!("Bearer {token}")),
                (false, true) => Caller::with_authorization(token),
                (false, false) => Caller::with_token(token),
            };
            self.callers.insert(name.to_owned(), caller);
            return Ok("set".to_owned());
        }
        if words.take("move") {
            return self.move_to_other_server(&caller).await;
        }
        keys::run(&self.client, &caller, words).await
    }

    /// `restart [https] [--FLAG=VALUE…]`: the flags are only for this start, and `@` begins the name of a test key. With
    /// `https`, each caller has a certificate with its name.
    async fn restart(&mut self, words: &mut Words) -> Result<String> {
        self.watches.clear();
        if self.member.runs() {
            self.member.terminate().await?;
        }
        self.authority = match words.take("https") {
            true => Some(Authority::new(&self.member.dir().join("certificates"))?),
            false => None,
        };
        let tls = self.authority.as_ref().map(|authority| authority.issue("server")).transpose()?;
        let flags = words.rest().into_iter().map(|flag| flag.replace('@', TEST_KEYS));
        let options = self.member.options_mut();
        options.tls = tls;
        options.args = [COST.to_owned()].into_iter().chain(flags).collect();
        self.member.spawn()?;
        if let Err(error) = self.member.ready().await {
            ensure!(!self.member.runs(), error);
            let log = self.member.log();
            let last = log.lines().last().context("the member logged nothing")?;
            let last: serde_json::Value = serde_json::from_str(last).context(error)?;
            return Ok(format!("refused: {}", last["error"].as_str().context("no error in the last line")?));
        }
        self.client = self.member.connect().await?;
        Ok("restarted".to_owned())
    }

    /// `move`: saves a snapshot, and restores it for the other server, etcd's or ours. Later commands go there.
    async fn move_to_other_server(&mut self, caller: &Caller) -> Result<String> {
        let request = caller.request(pb::SnapshotRequest {});
        let mut parts = self.client.maintenance.clone().snapshot(request).await?.into_inner();
        let mut snapshot = Vec::new();
        while let Some(part) = parts.message().await? {
            snapshot.extend_from_slice(&part.blob);
        }
        let etcd = Program::etcd().context("REAL_ETCD_BIN is not set")?;
        let (program, etcdutl) = match self.member.options().program.is_ours() {
            true => (etcd.clone(), etcd.path().with_file_name("etcdutl")),
            false => (Program::ours(), Program::etcdutl()),
        };
        let mut member = Member::prepare(Options { program, ..self.member.options().clone() })?;
        let file = member.dir().join("snapshot");
        std::fs::write(&file, snapshot)?;
        let restored = member.restore(&etcdutl, &file).output()?;
        ensure!(restored.status.success(), "{restored:?}");
        member.start_again().await?;
        self.watches.clear();
        self.client = member.connect().await?;
        self.member = member;
        Ok("moved".to_owned())
    }

    /// `login NAME PASSWORD`: later requests of this caller have the new token.
    async fn log_in(&mut self, caller: &str, words: &mut Words) -> Result<String> {
        let arguments = words.arguments(2, &[])?;
        let user = self.client.log_in(&arguments.text(0), &arguments.text(1)).await?;
        let token = user.credentials().context("a token")?;
        let text = token_text(token)?;
        self.callers.insert(caller.to_owned(), user);
        Ok(text)
    }

    async fn lease(&self, caller: &Caller, words: &mut Words) -> Result<String> {
        let mut client = self.client.lease.clone();
        let command = words.next()?;
        let arguments = words.arguments(1, &["keys"])?;
        let id = if command == "list" { 0 } else { arguments.number(0)? };
        Ok(match command.as_str() {
            "grant" => {
                client.lease_grant(caller.request(pb::LeaseGrantRequest { id, ttl: 600 })).await?;
                "granted".to_owned()
            }
            "revoke" => {
                client.lease_revoke(caller.request(pb::LeaseRevokeRequest { id })).await?;
                "revoked".to_owned()
            }
            "keepalive" => {
                let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
                let mut answers = client.lease_keep_alive(caller.request(requests)).await?.into_inner();
                let answer = answers.message().await?.context("the stream ended")?;
                format!("ttl {}", answer.ttl)
            }
            "ttl" => {
                let request = pb::LeaseTimeToLiveRequest { id, keys: arguments.has("keys") };
                let answer = client.lease_time_to_live(caller.request(request)).await?.into_inner();
                let mut keys: Vec<_> = answer.keys.iter().map(|key| bytes_text(key)).collect();
                keys.sort();
                format!("granted {}, keys [{}]", answer.granted_ttl, keys.join(" "))
            }
            "list" => {
                let answer = client.lease_leases(caller.request(pb::LeaseLeasesRequest {})).await?;
                let mut ids: Vec<_> = answer.into_inner().leases.iter().map(|lease| lease.id).collect();
                ids.sort_unstable();
                format!("{ids:?}")
            }
            other => bail!("unknown command lease {other:?}"),
        })
    }

    /// `watch NAME KEY [END]` creates a watch on the stream with this name, and opens the stream at first. `watch NAME`
    /// waits for the next event.
    async fn watch(&mut self, caller: &Caller, words: &mut Words) -> Result<String> {
        let name = words.next()?;
        let arguments = words.arguments(2, &["prev", "revision"])?;
        let key = arguments.text(0);
        if !key.is_empty() {
            let create = WatchCreateRequest {
                key: key.into(),
                range_end: arguments.text(1).into(),
                prev_kv: arguments.has("prev"),
                start_revision: arguments.option("revision")?,
                ..Default::default()
            };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            if let Some(watch) = self.watches.get(&name) {
                watch.requests.send(create).await?;
            } else {
                let (requests, receiver) = mpsc::channel(4);
                requests.send(create).await?;
                let call = caller.request(ReceiverStream::new(receiver));
                let responses = self.client.watch.clone().watch(call).await?.into_inner();
                self.watches.insert(name.clone(), Watch { requests, responses });
            }
        }
        let watch = self.watches.get_mut(&name).with_context(|| format!("no stream {name:?}"))?;
        let response = watch.responses.message().await?.context("the stream ended")?;
        Ok(watch_text(&response))
    }

    async fn lock_or_election(&self, caller: &Caller, words: &mut Words) -> Result<String> {
        let mut locks = LockClient::new(self.client.channel.clone());
        let mut elections = ElectionClient::new(self.client.channel.clone());
        let command = words.next()?;
        let arguments = words.arguments(3, &["lease", "created"])?;
        let name = arguments.text(0);
        let value = arguments.text(1).into();
        let lease = arguments.option("lease")?;
        // The key of a leader is `NAME/LEASE`, with the lease in hexadecimal.
        let leader = Some(LeaderKey {
            name: name.clone().into(),
            key: format!("{name}/{lease:x}").into(),
            rev: arguments.option("created")?,
            lease,
        });
        Ok(match command.as_str() {
            "acquire" => {
                let request = caller.request(LockRequest { name: name.into(), lease });
                format!("locked {}", bytes_text(&locks.lock(request).await?.into_inner().key))
            }
            "release" => {
                locks.unlock(caller.request(UnlockRequest { key: name.into() })).await?;
                "unlocked".to_owned()
            }
            "campaign" => {
                let request = caller.request(CampaignRequest { name: name.into(), lease, value });
                let leader = elections.campaign(request).await?.into_inner().leader.unwrap_or_default();
                format!("elected {}, created {}", bytes_text(&leader.key), leader.rev)
            }
            "proclaim" => {
                elections.proclaim(caller.request(ProclaimRequest { leader, value })).await?;
                "proclaimed".to_owned()
            }
            "resign" => {
                elections.resign(caller.request(ResignRequest { leader })).await?;
                "resigned".to_owned()
            }
            "leader" => {
                let request = caller.request(LeaderRequest { name: name.into() });
                pairs_text(elections.leader(request).await?.into_inner().kv.as_slice())
            }
            "observe" => {
                let request = caller.request(LeaderRequest { name: name.into() });
                let mut observed = elections.observe(request).await?.into_inner();
                match observed.message().await? {
                    Some(leader) => pairs_text(leader.kv.as_slice()),
                    // Without the right to read, etcd ends the stream without an error.
                    None => "the stream ended".to_owned(),
                }
            }
            other => bail!("unknown command {other:?}"),
        })
    }
}

/// A token as text. Checks the form of a simple token, and shows the method and the claims of a signed one.
fn token_text(token: &str) -> Result<String> {
    let parts: Vec<_> = token.split('.').collect();
    if let [header, claims, _signature] = parts[..] {
        let decode = |part| -> Result<serde_json::Value> {
            Ok(serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part)?)?)
        };
        let header = decode(header)?;
        let claims = decode(claims)?;
        let method = &header["alg"];
        let user = &claims["username"];
        let revision = &claims["revision"];
        ensure!(claims["exp"].is_u64(), "the token does not end: {claims}");
        return Ok(format!("a token, signed with {method} for {user}, auth revision {revision}"));
    }
    let is_simple = matches!(parts[..], [letters, index] if letters.len() == 16
        && letters.bytes().all(|letter| letter.is_ascii_alphabetic())
        && index.parse::<u64>().is_ok());
    ensure!(is_simple, "not a simple token: {token}");
    Ok("a token".to_owned())
}

/// The token with this name in `testdata/auth/signed-tokens.txt`.
fn signed_token(name: &str) -> Result<&'static str> {
    let mut tokens = SIGNED_TOKENS.lines().filter_map(|line| line.split_once(' '));
    tokens.find(|(other, _)| *other == name).map(|(_, token)| token).context("no such token")
}

/// The gRPC code and the message of an error.
pub fn status_text(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// A response of a watch stream.
pub fn watch_text(response: &WatchResponse) -> String {
    if response.canceled || response.created {
        let state = match (response.created, response.canceled) {
            (true, false) => "created",
            (true, true) => "created and canceled",
            _ => "canceled",
        };
        let reason = response.cancel_reason.as_str();
        let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        return format!("watch {} {state}{reason}", response.watch_id);
    }
    let texts = response.events.iter().map(|event| {
        let kind = event.r#type().as_str_name().to_lowercase();
        let before = event.prev_kv.as_slice();
        let before =
            if before.is_empty() { String::new() } else { format!(" before {}", pairs_text(before)) };
        format!("{kind} {}{before}", pairs_text(event.kv.as_slice()))
    });
    format!("watch {}: {}", response.watch_id, texts.collect::<Vec<_>>().join("; "))
}
