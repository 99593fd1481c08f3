//! `--root-password-file`: turns authentication on before the first client is served.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use config::Config;
use node::auth::PASSWORD_BYTES_MAX;
use node::{Encoded, Node};
use observe::repeats::Repeats;
use proto::command::AuthChange;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::{authpb, etcdserverpb as pb};
use tracing::{info, warn};

/// The name of the user, and of its role.
const ROOT: &str = "root";
/// The pause after a failure.
const PAUSE: Duration = Duration::from_millis(200);
/// The same failure is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(60);

/// Reads the password. `None`: the flag is not set.
///
/// # Errors
/// If the file cannot be read, is empty or too long.
pub(super) fn read_password(config: &Config) -> anyhow::Result<Option<String>> {
    let path = &config.flags.root_password_file;
    if path.is_empty() {
        return Ok(None);
    }
    let password = std::fs::read_to_string(path).with_context(|| format!("--root-password-file {path}"))?;
    ensure!(!password.is_empty(), "--root-password-file {path} is empty");
    ensure!(
        password.len() <= PASSWORD_BYTES_MAX,
        "--root-password-file {path} has more than {PASSWORD_BYTES_MAX} bytes"
    );
    // Clients get the same Secret in a variable, with all its bytes.
    if password.ends_with('\n') {
        warn!(
            path,
            "the password of root ends with a line break: unless that is intended, write the file with printf"
        );
    }
    Ok(Some(password))
}

/// Returns when authentication is on. If it was off, an existing user `root` gets the password too.
///
/// # Errors
/// If the password cannot be hashed.
pub(super) async fn enable_authentication(node: &Node, password: String) -> anyhow::Result<()> {
    node.auth().root_password_has_line_end.store(password.ends_with('\n'), Ordering::Relaxed);
    if node.auth_enabled() {
        return Ok(());
    }
    let hash = node.auth().passwords.hash(password).await;
    let hash = hash.map_err(|error| anyhow!("--root-password-file: {error}"))?;
    let changes = [
        Change::UserAdd(authpb::User {
            name: ROOT.into(),
            password: hash.clone().into(),
            ..Default::default()
        }),
        Change::UserChangePassword(authpb::User {
            name: ROOT.into(),
            password: hash.into(),
            ..Default::default()
        }),
        Change::RoleAdd(pb::AuthRoleAddRequest { name: ROOT.to_owned() }),
        Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() }),
        Change::Enable(pb::AuthEnableRequest {}),
    ];
    let logged = Repeats::every(REPEAT);
    loop {
        // Other members propose the same changes, so only the result counts.
        let mut failure = None;
        for change in changes.iter().cloned().take_while(|_| !node.auth_enabled()) {
            failure = node.propose(Encoded::new(Op::Auth(AuthChange { change: Some(change) }))).await.err();
        }
        if node.auth_enabled() {
            info!("authentication is on, as --root-password-file demands");
            return Ok(());
        }
        if let Some(failure) = failure.filter(|failure| logged.allow(&failure.to_string())) {
            warn!(%failure, "this member serves no clients until authentication is on");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
