//! Identifies the users of clients: checks passwords, and issues and checks tokens. Holds the audit log of their requests.
//!
//! The state machine knows the users, their rights and the hashes of their passwords ([`state::auth`]). This module
//! has the parts that need a clock, random numbers or much CPU time.

pub(super) mod access;
mod passwords;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use observe::audit::AuditLog;
pub use passwords::{PASSWORD_BYTES_MAX, Password, PasswordError, Passwords};
pub use tokens::{Secret, Tokens, User};

/// The tokens and passwords of a member. Clones share them.
#[derive(Clone)]
pub struct Auth(Arc<Parts>);

/// The parts of [`Auth`].
pub struct Parts {
    /// Issues and checks tokens.
    pub tokens: Tokens,
    /// Hashes and checks passwords.
    pub passwords: Passwords,
    /// The audit log, if there is one.
    pub audit: Option<AuditLog>,
    /// Set if `--root-password-file` ends with a line break, which a user is likely to leave out.
    pub root_password_has_line_end: AtomicBool,
}

impl Auth {
    /// `tokens`: the value of `--auth-token`. `ttl`: how long a simple token lives after its last use. `cost`: the cost
    /// of bcrypt, as a power of 2.
    ///
    /// # Errors
    /// When the kind of token is unknown, or its options are not valid. The text is etcd's.
    pub fn new(tokens: &str, ttl: Duration, cost: u32, audit: Option<AuditLog>) -> Result<Self, String> {
        let tokens = Tokens::new(tokens, ttl)?;
        let passwords = Passwords::new(cost);
        Ok(Self(Arc::new(Parts {
            tokens,
            passwords,
            audit,
            root_password_has_line_end: AtomicBool::new(false),
        })))
    }
}

impl std::ops::Deref for Auth {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

#[cfg(any(test, feature = "testing"))]
impl Default for Auth {
    /// Simple tokens, and passwords that are hashed quickly.
    fn default() -> Self {
        Self::new("simple", Duration::from_mins(5), 4, None).expect("valid options")
    }
}
