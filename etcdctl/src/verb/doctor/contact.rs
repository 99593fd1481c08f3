//! Asks one endpoint, and tells apart why it gives no status.
//!
//! ```text
//!   connect ── refused ────────────────────────────► not running
//!      │    ── no answer ──────────────────────────► silent
//!      │    ── accepted, but silent ─► own report ─► waiting
//!      │    ── TLS, protocol, unknown name ────────► not reachable
//!   log in  ── needs a leader, and a voter: after a failure, go on without the password
//!   status  ── refused for the user ─► own report; or else ask for the leader, which needs no user ─► no leader, or not checked
//! ```

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use diagnosis::{Certificate, Fact, Member, Program, State, Unchecked};
use proto::etcdserverpb as pb;
use proto::insight::{Health, SampleRequest, SelfReport};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::{budget, metrics};
use crate::client::{self, CallError, Client, NoReport, Unreached};
use crate::failure::{Failure, exit};
use crate::globals::{Auth, Settings};

/// A connection with TLS takes three round trips. So a shorter silence says nothing about a distant member.
const SILENCE_MIN: Duration = Duration::from_millis(900);

/// An endpoint that was asked.
#[derive(Debug)]
pub struct Contact {
    /// The facts. The member has an ID only if it has a status, and no name.
    pub member: Member,
    /// The client, if the member has sent its status.
    pub client: Option<Client>,
    /// The members that its own report lists.
    pub listed: Option<pb::MemberListResponse>,
    /// The facts that are unknown, with the reasons.
    pub unknown: Vec<String>,
    /// The reason why the client has not logged in.
    no_login: Option<Unchecked>,
}

/// The time in seconds since 1970.
pub fn unix_time() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

impl Contact {
    /// An endpoint that has sent no status.
    pub fn without_status(endpoint: String, state: State, reason: String) -> Self {
        let listed = pb::Member { client_ur_ls: vec![endpoint], ..Default::default() };
        let mut member = Member::new(&listed, Fact::default());
        member.is_listed = false;
        member.lose_status(state, reason);
        Self { member, client: None, listed: None, unknown: Vec::new(), no_login: None }
    }

    /// Asks an endpoint for everything that it reports.
    ///
    /// # Errors
    /// If a file of the settings cannot be read, or a member with a leader refuses the credentials.
    pub async fn ask(settings: &Settings, endpoint: String, until: Instant) -> Result<Self, Failure> {
        let mut contact = Self::without_status(endpoint.clone(), State::NotChecked, String::new());
        let limit = budget::step(settings, until);
        if let Err((how, reason)) = client::reach(settings, &endpoint, limit).await? {
            let state = match how {
                Unreached::Refused => State::NotRunning,
                Unreached::NoRoute | Unreached::Silent => State::Silent,
                Unreached::Accepted => State::Waiting,
                Unreached::Settings | Unreached::Expired => State::NotReachable,
            };
            contact.member.lose_status(state, reason);
            contact.member.has_met_expired_certificate = how == Unreached::Expired;
            if how == Unreached::Accepted
                && contact.add_own_report(settings, until.min(Instant::now() + limit)).await
            {
                return Ok(contact);
            }
            let is_hasty = limit < SILENCE_MIN.min(client::dial_timeout(settings));
            if is_hasty && matches!(how, Unreached::Silent | Unreached::Accepted) {
                contact.member.unchecked = Some(Unchecked::Deadline);
            }
            return Ok(contact);
        }
        let client = contact.log_in(settings, until).await?;
        match client.status_once(Some(until), pb::StatusRequest {}).await {
            Ok(status) => {
                contact.add_status(status);
                contact.add_health(settings, &client, until).await;
                contact.client = Some(client);
            }
            Err(error) if error.is_about_user() => {
                if !contact.add_own_report(settings, until).await {
                    contact.ask_for_leader(&client, error, until).await?;
                }
            }
            Err(error) if error.says(proto::refusal::CORRUPT) => {
                contact.lose_status(&error);
                // A member that is fenced for its history tells that to a user with a token, too.
                let asked = unix_time();
                if !contact.add_own_report(settings, until).await
                    && let Ok(health) = health(&client, false, until).await
                {
                    contact.member.add_health(health, asked, unix_time());
                }
            }
            Err(error) => contact.lose_status(&error),
        }
        Ok(contact)
    }

    /// Records the answer to a question for the status.
    pub fn add_status(&mut self, status: pb::StatusResponse) {
        self.member.id = status.header.map_or(0, |header| header.member_id);
        self.member.status = Fact::known(status, unix_time());
    }

    /// Records that the member has not answered the question for its status.
    pub fn lose_status(&mut self, error: &CallError) {
        let state = match error {
            CallError::DeadlineExceeded => State::Waiting,
            _ if error.says(proto::refusal::CORRUPT) => State::Corrupt,
            // A connection that breaks does not show which side has failed.
            _ if error.is_end_of_member() => State::Silent,
            CallError::Status(_) => State::NotReachable,
        };
        self.member.lose_status(state, error);
        self.client = None;
    }

    /// Asks for the member's report about itself. Returns false if it gives none.
    pub async fn add_own_report(&mut self, settings: &Settings, until: Instant) -> bool {
        let asked = unix_time();
        let report = timeout_at(until, client::self_report(settings, &self.member.endpoint)).await;
        self.member.has_refused_user = matches!(report, Ok(Err(NoReport::Refused)));
        let Ok(Ok(SelfReport { status: Some(status), health: Some(health), members })) = report else {
            return false;
        };
        self.listed =
            (!members.is_empty()).then_some(pb::MemberListResponse { header: status.header, members });
        self.add_status(status);
        self.member.add_health(health, asked, unix_time());
        true
    }

    /// Records that some facts are unknown because of an error.
    pub fn miss(&mut self, facts: &str, error: &CallError) {
        self.unknown.push(format!("{facts} {}: {error}", self.member.endpoint));
        // Without a leader nobody can log in, and the first finding says so.
        if self.member.state() == State::Running {
            self.member.unchecked = match error {
                CallError::DeadlineExceeded => Some(Unchecked::Deadline),
                _ if error.is_about_user() => self.no_login.or(Some(Unchecked::Rights)),
                CallError::Status(_) => self.member.unchecked,
            };
        }
    }

    /// Returns a client that has logged in, or else one without the password. That one can still have a certificate,
    /// and the cluster may need no user at all.
    async fn log_in(&mut self, settings: &Settings, until: Instant) -> Result<Client, Failure> {
        let endpoint = std::slice::from_ref(&self.member.endpoint);
        let client = Client::without_login(settings, endpoint)?;
        let Err(error) = client.log_in(Some(Instant::now() + budget::step(settings, until))).await else {
            return Ok(client);
        };
        if error.is_wrong_login() {
            return Err(Failure::new(exit::BAD_CONNECTION, error));
        }
        self.no_login = Some(if error.is_from_learner() { Unchecked::Learner } else { Unchecked::Login });
        Client::without_login(&Settings { auth: Auth::None, ..settings.clone() }, endpoint)
    }

    /// Finds the state of a member that refuses the user.
    async fn ask_for_leader(
        &mut self,
        client: &Client,
        error: CallError,
        until: Instant,
    ) -> Result<(), Failure> {
        if client.lacks_leader(Some(until)).await {
            self.member.lose_status(State::NoLeader, "it knows no leader");
            self.unknown.push(format!(
                "the other members, and the status of {}: a login needs a leader",
                self.member.endpoint
            ));
            return Ok(());
        }
        if self.no_login.is_none() {
            let advice = "the doctor needs a user with the role root: give one with --user or ETCDCTL_USER";
            return Err(Failure::general(format!("{error}; {advice}")));
        }
        self.member.lose_status(State::NotChecked, "the login failed");
        self.member.unchecked = self.no_login;
        Ok(())
    }

    /// Adds the facts about the member's host.
    async fn add_health(&mut self, settings: &Settings, client: &Client, until: Instant) {
        let asked = unix_time();
        let facts = "disk, clock and changes of the leader on";
        match health(client, true, until).await {
            Ok(health) => self.member.add_health(health, asked, unix_time()),
            Err(CallError::Status(status)) if status.code() == Code::Unimplemented => {
                self.member.program = Fact::known(Program::Etcd, unix_time());
                self.member.health = Fact::unknown("etcd has no such report");
                match timeout_at(until, metrics::add(settings, &mut self.member, unix_time)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(reason)) => {
                        self.unknown.push(format!("{facts} {}: {reason}", self.member.endpoint))
                    }
                    Err(_elapsed) => self.miss(facts, &CallError::DeadlineExceeded),
                }
            }
            Err(error) if error.is_about_user() && self.add_own_report(settings, until).await => {}
            Err(error) => {
                self.member.health = Fact::unknown(&error);
                self.miss(facts, &error);
            }
        }
        let member = &mut self.member;
        if member.certificates.value().is_none()
            && let Ok(Some((begin, end))) =
                timeout_at(until, client::server_certificate(settings, &member.endpoint)).await
        {
            let certificate =
                Certificate { used_for: "client port".to_owned(), begin, end, ..Certificate::default() };
            member.certificates = Fact::known(vec![certificate], unix_time());
        }
    }
}

/// The health of a member of Quorate. If `tries_read` is true, the member first tries a linearizable read.
pub async fn health(client: &Client, tries_read: bool, until: Instant) -> Result<Health, CallError> {
    let sample =
        client.insight(Some(until), SampleRequest { depth: 1, tries_read, ..Default::default() }).await?;
    Ok(sample.health.unwrap_or_default())
}
