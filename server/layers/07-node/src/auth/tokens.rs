//! The tokens that identify users after their login.
//!
//! A simple token has two parts: `secret.index`. Each member learns the hash of the secret from the log entry with this
//! index, so each member knows the token. A member that has not applied the entry yet must wait for it. Simple tokens
//! are only in memory: after a restart, clients log in again.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use jwt::Jwt;
use numbering::LogIndex;
use parking_lot::RwLock;
use rand::RngExt;
use sha2::{Digest, Sha256};
use state::auth::TokenChange;
use tracing::{error, warn};

/// The number of letters in the secret part of a simple token.
const SECRET_LETTERS: usize = 16;
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// Expired tokens are removed whenever this many tokens were issued.
const ISSUED_PER_CLEANUP: u64 = 256;
/// etcd's error for an unknown kind of token, and for options that are not valid.
const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// The SHA-256 of the secret part of a token.
type SecretHash = [u8; 32];

/// Issues and checks tokens.
pub enum Tokens {
    /// Tokens that the members keep in memory.
    Simple(SimpleTokens),
    /// Signed tokens, which no member needs to know.
    Jwt(Box<Jwt>),
    /// There are no tokens. Clients are identified only by their certificates.
    None,
}

/// The user of a token.
#[derive(Debug, PartialEq, Eq)]
pub enum User {
    /// The user, and the auth revision for which the token was issued. `None`: the token is valid for each revision.
    Known(String, Option<u64>),
    /// The token belongs to an entry that this member has not applied yet.
    NotYet,
    /// The token is not valid.
    Unknown,
}

impl Tokens {
    /// Reads the value of `--auth-token`.
    ///
    /// # Errors
    /// When the kind of token is unknown, or its options are not valid. The text is etcd's.
    pub fn new(flag: &str, ttl: Duration) -> Result<Self, String> {
        let (kind, options) = flag.split_once(',').unwrap_or((flag, ""));
        match kind {
            "" => Ok(Self::None),
            "simple" => Ok(Self::Simple(SimpleTokens::new(ttl))),
            "jwt" => match Jwt::from_options(options) {
                Ok(jwt) => {
                    if !jwt.unknown_options().is_empty() {
                        warn!(keys = ?jwt.unknown_options(), "unknown JWT options");
                    }
                    Ok(Self::Jwt(Box::new(jwt)))
                }
                Err(missing) if missing.is_missing_key() => Err("auth: missing key data".to_owned()),
                Err(error) => {
                    error!(%error, "problem loading JWT options");
                    Err(INVALID_OPTIONS.to_owned())
                }
            },
            _ => Err(INVALID_OPTIONS.to_owned()),
        }
    }

    /// Finds the user of a token. `applied`: the last entry that this member has applied.
    pub fn user(&self, token: &str, applied: LogIndex) -> User {
        match self {
            Self::None => User::Unknown,
            Self::Simple(tokens) => tokens.user(token, applied),
            Self::Jwt(jwt) => match jwt.verify(token, SystemTime::now()) {
                Some(claims) => User::Known(claims.username, Some(claims.revision)),
                None => User::Unknown,
            },
        }
    }

    /// Applies the changes of a log entry.
    pub fn apply(&self, changes: Vec<TokenChange>) {
        if let Self::Simple(tokens) = self {
            changes.into_iter().for_each(|change| tokens.apply(change));
        }
    }

    /// Ends all tokens. The state was replaced, so this member does not know which tokens have ended.
    pub fn clear(&self) {
        self.apply(vec![TokenChange::AllEnded]);
    }
}

/// The secret part of a new simple token. It is not printed.
pub struct Secret(String);

impl Secret {
    /// A random secret.
    pub fn random() -> Self {
        let mut random = rand::rng();
        let letter = |_| char::from(LETTERS[random.random_range(0..LETTERS.len())]);
        Self((0..SECRET_LETTERS).map(letter).collect())
    }

    /// The hash for the log entry.
    pub fn sha256(&self) -> SecretHash {
        Sha256::digest(&self.0).into()
    }

    /// The secret itself, for an entry of etcd's log.
    pub fn reveal(&self) -> String {
        self.0.clone()
    }

    /// The token, once the log index of its entry is known.
    pub fn token(&self, index: LogIndex) -> String {
        format!("{}.{index}", self.0)
    }
}

/// The simple tokens that this member knows.
pub struct SimpleTokens {
    ttl: Duration,
    /// Expiry times are counted from this moment.
    start: Instant,
    issued: AtomicU64,
    tokens: RwLock<HashMap<SecretHash, Token>>,
}

struct Token {
    user: String,
    index: LogIndex,
    /// In milliseconds after [`SimpleTokens::start`].
    expires: AtomicU64,
}

impl SimpleTokens {
    fn new(ttl: Duration) -> Self {
        Self { ttl, start: Instant::now(), issued: AtomicU64::new(0), tokens: RwLock::default() }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn expiry(&self) -> u64 {
        self.now().saturating_add(u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX))
    }

    /// Finds the user of a token. Each use extends the life of the token on this member.
    fn user(&self, token: &str, applied: LogIndex) -> User {
        let Some((secret, index)) = token.split_once('.') else { return User::Unknown };
        let Ok(index) = index.parse().map(LogIndex::new) else { return User::Unknown };
        match self.tokens.read().get(&SecretHash::from(Sha256::digest(secret))) {
            Some(token) if token.index == index && token.expires.load(Ordering::Relaxed) > self.now() => {
                token.expires.store(self.expiry(), Ordering::Relaxed);
                User::Known(token.user.clone(), None)
            }
            None if index > applied => User::NotYet,
            _ => User::Unknown,
        }
    }

    fn apply(&self, change: TokenChange) {
        let mut tokens = self.tokens.write();
        match change {
            TokenChange::Issued { user, secret_sha256, index } => {
                if self.issued.fetch_add(1, Ordering::Relaxed).is_multiple_of(ISSUED_PER_CLEANUP) {
                    let now = self.now();
                    tokens.retain(|_, token| *token.expires.get_mut() > now);
                }
                tokens.insert(secret_sha256, Token { user, index, expires: self.expiry().into() });
            }
            TokenChange::Ended { user } => tokens.retain(|_, token| token.user != user),
            TokenChange::AllEnded => tokens.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issue(tokens: &Tokens, user: &str, index: LogIndex) -> String {
        let secret = Secret::random();
        tokens.apply(vec![TokenChange::Issued { user: user.into(), secret_sha256: secret.sha256(), index }]);
        secret.token(index)
    }

    #[test]
    fn a_simple_token_lives_until_its_user_changes() {
        let tokens = Tokens::new("simple", Duration::from_mins(5)).expect("valid");
        let alice = issue(&tokens, "alice", LogIndex::new(5));
        let bob = issue(&tokens, "bob", LogIndex::new(6));
        assert_eq!(tokens.user(&alice, LogIndex::new(9)), User::Known("alice".into(), None));
        tokens.apply(vec![TokenChange::Ended { user: "alice".into() }]);
        assert_eq!(tokens.user(&alice, LogIndex::new(9)), User::Unknown);
        assert_eq!(tokens.user(&bob, LogIndex::new(9)), User::Known("bob".into(), None));
        tokens.clear();
        assert_eq!(tokens.user(&bob, LogIndex::new(9)), User::Unknown);
    }

    #[test]
    fn an_expired_token_is_not_valid() {
        let tokens = Tokens::new("simple", Duration::ZERO).expect("valid");
        let token = issue(&tokens, "alice", LogIndex::new(5));
        assert_eq!(tokens.user(&token, LogIndex::new(9)), User::Unknown);
    }

    #[test]
    fn other_tokens_are_not_valid() {
        let tokens = Tokens::new("simple", Duration::from_mins(5)).expect("valid");
        let token = issue(&tokens, "alice", LogIndex::new(5));
        let secret = token.trim_end_matches(".5");
        for wrong in ["", ".", "a", "a.b", secret, &format!("{secret}.4"), &format!("{token}.1"), "x.5"] {
            assert_eq!(tokens.user(wrong, LogIndex::new(9)), User::Unknown, "{wrong}");
        }
        assert_eq!(tokens.user("x.10", LogIndex::new(9)), User::NotYet);
    }

    #[test]
    fn flags_that_are_not_valid_are_refused() {
        let error = |flag| Tokens::new(flag, Duration::ZERO).err();
        assert_eq!(error("magic"), Some(INVALID_OPTIONS.to_owned()));
        assert_eq!(error("jwt"), Some(INVALID_OPTIONS.to_owned()));
        assert_eq!(error("jwt,sign-method=HS256"), Some("auth: missing key data".to_owned()));
        assert_eq!(error(""), None);
    }
}
