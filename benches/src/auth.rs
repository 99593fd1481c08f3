//! The cost of authentication: the same requests with and without it, in turns on the same member.

use anyhow::{Context, Result};
use tests::{Caller, Member, Options, Program};
use tonic::transport::Channel;

use crate::accounts::Accounts;
use crate::cases::{Data, clients_of, load, puts, reads};
use crate::load::{Seen, connect};
use crate::process::{pid, reset_peak, usage};
use crate::report::{Outcome, Turn};

const DATA: Data = Data { keys: 10_000, value: 256, shuffled: false };
const CLIENTS: usize = 100;
const CONNECTIONS: usize = 50;
/// The requests of a turn, multiplied by the scale.
const REQUESTS: f64 = 15_000.0;

/// The measured requests.
#[derive(Debug, Clone, Copy)]
enum Load {
    Put,
    Range,
}

/// A running member, with its users.
struct Side {
    name: String,
    member: Member,
    channels: Vec<Channel>,
    accounts: Accounts,
}

impl Side {
    async fn start(name: &str, program: &Program, token: &str, flag: &str) -> Result<Self> {
        let options = Options::new(program.clone()).arg("--bcrypt-cost=4").arg(flag);
        let member = Member::start_with(options).await?;
        let channels = connect(&member.client_url(), CONNECTIONS).await?;
        load(&channels, DATA).await?;
        let accounts = Accounts::create(&member).await?;
        Ok(Self { name: format!("{name}, {token} token"), member, channels, accounts })
    }

    /// Runs a turn with authentication, and one without it. Returns them in this order. `disabled_first`: the second
    /// one runs first.
    async fn pair(&mut self, load: Load, scale: f64, disabled_first: bool) -> Result<(Turn, Turn)> {
        let disabled =
            if disabled_first { Some(self.turn(load, scale, Caller::nobody()).await?) } else { None };
        let caller = self.accounts.enable().await?;
        let enabled = self.turn(load, scale, caller).await?;
        self.accounts.disable().await?;
        let disabled = match disabled {
            Some(turn) => turn,
            None => self.turn(load, scale, Caller::nobody()).await?,
        };
        Ok((enabled, disabled))
    }

    async fn turn(&self, load: Load, scale: f64, caller: Caller) -> Result<Turn> {
        let pid = pid(&self.member)?;
        let requests = (REQUESTS * scale) as u64;
        let client = clients_of(&self.channels);
        reset_peak(pid)?;
        let before = usage(pid)?;
        let seen: Seen = match load {
            Load::Put => puts(CLIENTS, requests, client, caller).await?,
            Load::Range => reads(CLIENTS, requests, client, caller, DATA, false).await?,
        };
        Ok(Turn { seen, before, after: usage(pid)? })
    }
}

/// Measures puts and linearizable reads with and without authentication, for both kinds of tokens. The turns of all
/// members alternate. Each pair is (with authentication, without authentication).
///
/// # Errors
/// When a member or a request fails.
pub async fn auth_cost(sides: &[(&str, Program)], pairs: usize, scale: f64) -> Result<Vec<Outcome>> {
    let key = |name| {
        format!("{}/../server/support/jwt/tests/testdata/test-key-{name}.pem", env!("CARGO_MANIFEST_DIR"))
    };
    let private = key("rsa-pkcs1");
    let public = key("rsa-public");
    let signed = format!("--auth-token=jwt,sign-method=RS256,priv-key={private},pub-key={public},ttl=1h");
    let mut members = Vec::new();
    for (name, program) in sides {
        members.push(Side::start(name, program, "simple", "--auth-token=simple").await.context("simple")?);
        members.push(Side::start(name, program, "RS256", &signed).await.context("RS256")?);
    }
    let mut outcomes = Vec::new();
    for (load, name) in [(Load::Put, "put"), (Load::Range, "range")] {
        let mut seen = vec![Vec::new(); members.len()];
        for number in 0..pairs {
            for (member, seen) in members.iter_mut().zip(&mut seen) {
                let pair = member.pair(load, scale, number % 2 == 1).await;
                seen.push(pair.with_context(|| format!("{}: {name}", member.name))?);
            }
        }
        let named = members.iter().map(|member| format!("{}: {name}", member.name));
        outcomes.extend(named.zip(seen).map(|(case, pairs)| Outcome { case, pairs }));
    }
    for mut side in members {
        side.member.kill().await?;
    }
    Ok(outcomes)
}
