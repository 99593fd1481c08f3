//! Hashes and checks passwords with bcrypt.
//!
//! One hash needs a tenth of a second of CPU time. So a thread for every second core computes the hashes, and the number
//! of waiting requests is limited. The threads have the usual priority: clients wait only a second or two for a login.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread;

use bcrypt::{BcryptError, Version};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::warn;

/// How many requests may wait for the threads.
const WAITING_MAX: usize = 1024;
/// The longest password in bytes that bcrypt uses as a whole.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The range of allowed costs.
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;
/// The cost if the configured one is not allowed.
const COST_DEFAULT: u32 = 10;

/// The reason why a password was not hashed or checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password is too long.
    #[error("the password has more than 72 bytes")]
    TooLong,
    /// Too many requests wait for the threads, or there is no thread.
    #[error("too many passwords are being checked")]
    Busy,
}

/// The part of a password that bcrypt uses: its first 72 bytes. It is not printed.
#[derive(Clone)]
pub struct Password(Vec<u8>);

impl Password {
    /// Drops the other bytes, so that waiting requests need little memory.
    pub fn new(password: String) -> Self {
        let bytes = password.as_bytes();
        Self(bytes[..bytes.len().min(PASSWORD_BYTES_MAX)].to_vec())
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Hashes and checks passwords on threads of their own.
pub struct Passwords {
    cost: u32,
    jobs: OnceLock<Option<SyncSender<Job>>>,
}

impl Passwords {
    /// `cost`: the cost of new hashes, as a power of 2.
    pub fn new(cost: u32) -> Self {
        let allowed = COSTS.contains(&cost);
        if !allowed {
            warn!(
                "min-cost" = COSTS.start(),
                "max-cost" = COSTS.end(),
                "default-cost" = COST_DEFAULT,
                "given-cost" = cost,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        Self { cost: if allowed { cost } else { COST_DEFAULT }, jobs: OnceLock::new() }
    }

    /// The number of threads.
    pub fn threads() -> usize {
        thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
    }

    /// Hashes a new password. The hash contains its cost and a random salt.
    ///
    /// # Errors
    /// When the password is too long, or too many requests wait.
    pub async fn hash(&self, password: String) -> Result<String, PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(PasswordError::TooLong);
        }
        let cost = self.cost;
        let hashed = self.run(move || bcrypt::hash_with_result(password, cost)).await?;
        // etcd writes hashes of this version.
        let hashed = hashed.map(|parts| parts.format_for_version(Version::TwoA));
        hashed.map_err(|error| failed(&error))
    }

    /// Whether a password belongs to a hash.
    ///
    /// # Errors
    /// When too many requests wait.
    pub async fn verify(&self, Password(password): Password, hash: String) -> Result<bool, PasswordError> {
        // A hash that bcrypt cannot read belongs to no password.
        self.run(move || bcrypt::verify(password, &hash).unwrap_or(false)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PasswordError> {
        let jobs = self.jobs.get_or_init(start).as_ref().ok_or(PasswordError::Busy)?;
        let (done, result) = oneshot::channel();
        let job = Box::new(move || {
            // A client that has disconnected needs no result.
            if !done.is_closed() {
                drop(done.send(work()));
            }
        });
        match jobs.try_send(job) {
            Ok(()) => result.await.map_err(|_ended| PasswordError::Busy),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => Err(PasswordError::Busy),
        }
    }
}

fn failed(error: &BcryptError) -> PasswordError {
    warn!(%error, "cannot hash a password");
    PasswordError::Busy
}

/// Starts the threads. `None`: the system refuses all threads.
fn start() -> Option<SyncSender<Job>> {
    let (sender, jobs) = sync_channel(WAITING_MAX);
    let jobs = Arc::new(Mutex::new(jobs));
    let start_one = |_| {
        let jobs = Arc::clone(&jobs);
        let thread = thread::Builder::new().name("passwords".into()).spawn(move || work(&jobs));
        thread.inspect_err(|error| warn!(%error, "cannot start a thread that checks passwords")).is_ok()
    };
    let started = (0..Passwords::threads()).map(start_one).filter(|started| *started).count();
    (started > 0).then_some(sender)
}

fn work(jobs: &Mutex<Receiver<Job>>) {
    loop {
        // The lock is free again before the job runs.
        let job = jobs.lock().recv();
        match job {
            Ok(job) => job(),
            Err(_ended) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// The hash of `secret` from the Go library that etcd uses.
    const OF_GO: &str = "$2a$04$rN4caeN6E404cbajoTNAI.H.BGY.ROfxXwFSLHcygqvN.nChXnUqC";

    #[tokio::test]
    async fn hashes_have_the_format_of_etcd() {
        let passwords = Passwords::new(4);
        let secret = || Password::new("secret".into());
        let hash = passwords.hash("secret".into()).await.expect("hashed");
        assert!(hash.starts_with("$2a$04$") && hash.len() == OF_GO.len(), "{hash}");
        assert_eq!(passwords.verify(secret(), OF_GO.into()).await, Ok(true));
        assert_eq!(passwords.verify(secret(), hash.clone()).await, Ok(true));
        assert_eq!(passwords.verify(Password::new("Secret".into()), hash).await, Ok(false));
        assert_eq!(passwords.verify(Password::new(String::new()), String::new()).await, Ok(false));
        assert_eq!(passwords.hash("x".repeat(73)).await, Err(PasswordError::TooLong));
        assert!(passwords.hash("x".repeat(72)).await.is_ok());
    }

    #[tokio::test]
    async fn a_limited_number_of_requests_waits() {
        let passwords = Passwords::new(4);
        let hashes = join_all((0..2 * WAITING_MAX).map(|_| passwords.hash("secret".into()))).await;
        assert!(hashes.iter().any(Result::is_ok));
        assert!(hashes.contains(&Err(PasswordError::Busy)));
    }
}
