//! Polls the members for their state and load.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::insight;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tonic::Code;

use crate::client::{self, CallError, Client};
use crate::failure::{Failure, exit};
use crate::globals::Settings;

/// The maximum number of prefixes in a response. Members count no more.
const PREFIXES_MAX: u32 = 256;
/// The minimum timeout for a member's answers.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The answers of all members to one poll.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The time of the poll.
    pub at: Instant,
    /// The answers of each endpoint, in the order of the endpoints.
    pub members: Vec<MemberSample>,
    /// The id and the name of each member. Empty if no member answered.
    pub names: Vec<(u64, String)>,
}

impl Sample {
    /// Returns true if a member reports its load, but has not measured its sizes yet.
    pub fn waits_for_sizes(&self) -> bool {
        let mut loads = self.members.iter().filter_map(|member| member.load.as_ref().ok()).peekable();
        loads.peek().is_some() && loads.all(|load| load.sizes.is_none())
    }
}

/// The answers of one member.
#[derive(Clone, Debug)]
pub struct MemberSample {
    /// The endpoint as given by the user.
    pub endpoint: String,
    /// Its status, or the error.
    pub status: Result<pb::StatusResponse, String>,
    /// Its load, or the reason why it is unknown.
    pub load: Result<insight::SampleResponse, NoLoad>,
}

/// Why the load of a member is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoLoad {
    /// The server does not have the service `quorate.Insight`, for example etcd.
    NotServed,
    /// The call failed.
    Failed(String),
}

/// Polls the members repeatedly.
#[derive(Debug)]
pub struct Poller {
    /// Each endpoint with its client. The cell is set once the client has logged in.
    clients: Vec<(String, Client, Arc<OnceCell<()>>)>,
    request: insight::SampleRequest,
    timeout: Duration,
}

impl Poller {
    /// Connects to the endpoints. `depth` is the number of parts in the counted prefixes.
    ///
    /// # Errors
    /// If the settings or the credentials are wrong. An unreachable member is not an error here.
    pub async fn new(
        settings: &Settings,
        endpoints: &[String],
        delimiter: Vec<u8>,
        depth: u32,
        interval: Duration,
    ) -> Result<Self, Failure> {
        let mut clients = Vec::new();
        let mut logins = JoinSet::new();
        let deadline = Some(tokio::time::Instant::now() + client::dial_timeout(settings));
        for endpoint in endpoints {
            let client = Client::without_login(settings, std::slice::from_ref(endpoint))?;
            let login = Arc::new(OnceCell::new());
            clients.push((endpoint.clone(), client.clone(), Arc::clone(&login)));
            logins.spawn(async move { login.get_or_try_init(|| client.log_in(deadline)).await.err() });
        }
        // After any other failure, each poll tries again.
        if let Some(error) = logins.join_all().await.into_iter().flatten().find(CallError::is_wrong_login) {
            return Err(Failure::new(exit::BAD_CONNECTION, error));
        }
        let request = insight::SampleRequest {
            delimiter: delimiter.into(),
            depth,
            prefixes_max: PREFIXES_MAX,
            tries_read: false,
        };
        let timeout = settings.command_timeout.min(interval.max(TIMEOUT_MIN));
        Ok(Self { clients, request, timeout })
    }

    /// Polls all members at the same time.
    pub async fn sample(&self) -> Sample {
        let at = Instant::now();
        let mut polls = JoinSet::new();
        for (index, (endpoint, client, login)) in self.clients.iter().enumerate() {
            let endpoint = endpoint.clone();
            let client = client.clone();
            let request = self.request.clone();
            let deadline = Some((at + self.timeout).into());
            let login = Arc::clone(login);
            polls.spawn(async move {
                if let Err(error) = login.get_or_try_init(|| client.log_in(deadline)).await {
                    let error = match error {
                        // A member that is down says nothing about the password.
                        CallError::DeadlineExceeded => error.to_string(),
                        CallError::Status(_) => format!("the login failed: {error}"),
                    };
                    let load = Err(NoLoad::Failed(error.clone()));
                    return (index, MemberSample { endpoint, status: Err(error), load }, Vec::new());
                }
                let status = client.status(deadline, pb::StatusRequest {});
                let load = client.insight(deadline, request);
                let names = client.member_list(deadline, pb::MemberListRequest { linearizable: false });
                let (status, load, names) = tokio::join!(status, load, names);
                let status = status.map_err(|error| explained(&error));
                let load = load.map_err(|error| match error {
                    CallError::Status(status) if status.code() == Code::Unimplemented => NoLoad::NotServed,
                    error => NoLoad::Failed(explained(&error)),
                });
                let names = names.map(|reply| reply.members).unwrap_or_default();
                (index, MemberSample { endpoint, status, load }, names)
            });
        }
        let mut answers = polls.join_all().await;
        answers.sort_unstable_by_key(|(index, ..)| *index);
        let names = answers.iter().map(|(_, _, names)| names).max_by_key(|names| names.len());
        let names = names.into_iter().flatten().map(|member| (member.id, member.name.clone())).collect();
        Sample { at, members: answers.into_iter().map(|(_, member, _)| member).collect(), names }
    }
}

fn explained(error: &CallError) -> String {
    match error.is_about_user() {
        true => format!("{error}; top needs a user with the role root"),
        false => error.to_string(),
    }
}
