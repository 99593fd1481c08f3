//! Checks that an HTTP client is a user with the role `root`, by its certificate or by HTTP Basic. This needs no leader, so it serves
//! the page and the member's report during an outage.
//!
//! A browser sends the password with every request, and each check of a password takes a tenth of a second of CPU time.
//! So the last successful logins are remembered, as hashes with a random key, until users or roles change.

use std::collections::VecDeque;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, StatusCode};
use node::Node;
use node::auth::Password;
use observe::audit::shortened;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use proto::command::Caller;
use sha2::{Digest as _, Sha256};
use state::auth::Users;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tracing::warn;

use crate::api::Draft;

/// The number of remembered logins.
const LOGINS_MAX: usize = 16;

/// How long a login waits for the check of another one.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a wrong password, so that nobody can try many.
const PAUSE: Duration = Duration::from_millis(300);

/// Failed logins of the same user are logged at most once in this time.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(10));

/// The reason why a client is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The client is not a user with the role `root`.
    #[error("log in as a user with the role root")]
    NoRoot,
    /// The client port would not ask this client for its password.
    #[error(
        "a login here needs what the client port needs: a client certificate at an https:// address of --listen-metrics-urls, \
         or a connection from the member's own host if the client port is closed to others"
    )]
    NotAdmitted,
    /// Too many passwords are being checked.
    #[error("too many passwords are being checked: try again")]
    Busy,
}

impl Refused {
    /// The status of the response.
    pub fn status(self) -> StatusCode {
        match self {
            Self::NoRoot => StatusCode::UNAUTHORIZED,
            Self::NotAdmitted => StatusCode::FORBIDDEN,
            Self::Busy => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

type Hash = [u8; 32];

/// Checks logins, and remembers the last successful ones.
pub struct Logins {
    /// The path that the logs name.
    path: &'static str,
    key: Hash,
    known: Mutex<VecDeque<Hash>>,
    /// Allows one check of a password at a time, so that logins over gRPC need not wait for these.
    check: Semaphore,
}

impl Logins {
    /// No logins, and a new random key.
    pub fn new(path: &'static str) -> Self {
        Self { path, key: rand::random(), known: Mutex::default(), check: Semaphore::new(1) }
    }

    /// Checks the common name of the client's certificate, and else the header `authorization`. Works without a leader, with the users that this member knows.
    ///
    /// # Errors
    /// When authentication is enabled, and the client is not a user with the role `root`.
    pub async fn check(
        &self,
        node: &Node,
        common_name: Option<&str>,
        authorization: Option<&HeaderValue>,
    ) -> Result<(), Refused> {
        let users = node.reader().users();
        if !users.is_enabled() {
            return Ok(());
        }
        if let Some(name) = common_name.filter(|name| is_root(&users, name)) {
            if self.remember(self.hash(users.revision(), name, None)) {
                Draft::of_login(node, self.path, name).into_iter().for_each(|mut line| line.write(Code::Ok));
            }
            return Ok(());
        }
        let (name, password) = authorization.and_then(credentials).ok_or(Refused::NoRoot)?;
        let login = self.hash(users.revision(), &name, Some(&password));
        if self.known.lock().contains(&login) {
            return Ok(());
        }
        let line = Draft::of_login(node, self.path, &name);
        // Kept during the pause after a wrong password.
        let permit = timeout(CHECK_TIMEOUT, self.check.acquire()).await;
        let code = match permit {
            Ok(_) => verify(node, &users, &name, password).await,
            Err(_) => Code::ResourceExhausted,
        };
        if let Some(mut line) = line {
            line.write(code);
        }
        match code {
            Code::Ok => {
                self.remember(login);
                Ok(())
            }
            Code::ResourceExhausted => Err(Refused::Busy),
            _ => {
                if LOGGED.allow(shortened(&name)) {
                    warn!(user = shortened(&name), "a login to {} was refused", self.path);
                }
                sleep(PAUSE).await;
                Err(Refused::NoRoot)
            }
        }
    }

    /// Remembers a successful login. Returns true if it is new.
    fn remember(&self, login: Hash) -> bool {
        let mut known = self.known.lock();
        let is_new = !known.contains(&login);
        if is_new {
            known.truncate(LOGINS_MAX - 1);
            known.push_front(login);
        }
        is_new
    }

    /// Identifies a login, with a password or with a certificate. It is different after each change of users or roles.
    fn hash(&self, revision: u64, name: &str, password: Option<&str>) -> Hash {
        let mut hasher = Sha256::new_with_prefix(self.key);
        hasher.update(revision.to_le_bytes());
        hasher.update((name.len() as u64).to_le_bytes());
        hasher.update(name);
        hasher.update([u8::from(password.is_some())]);
        hasher.update(password.unwrap_or_default());
        hasher.finalize().into()
    }
}

/// Checks the password and the role of a user. Returns the code that the RPC `Authenticate` has for the same error.
async fn verify(node: &Node, users: &Users, name: &str, password: String) -> Code {
    let Ok(hash) = users.password_hash(name) else { return Code::InvalidArgument };
    let hash = String::from_utf8_lossy(&hash).into_owned();
    match node.auth().passwords.verify(Password::new(password), hash).await {
        Err(_busy) => Code::ResourceExhausted,
        Ok(false) => Code::InvalidArgument,
        Ok(true) if !is_root(users, name) => Code::PermissionDenied,
        Ok(true) => Code::Ok,
    }
}

fn is_root(users: &Users, name: &str) -> bool {
    users.check_root(&Caller { name: name.to_owned(), revision: users.revision(), member: false }).is_ok()
}

/// The name and the password in `Basic bmFtZTpwYXNzd29yZA==`.
fn credentials(authorization: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}
