//! The end of simple tokens that are not used (`--auth-token-ttl`).

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Caller, Program, eventually, skipped};

use super::keys;
use super::session;
use super::words::Words;
use crate::program;

const SETUP: &[&str] = &[
    "nobody: user add root pw",
    "nobody: user grant root root",
    "nobody: auth enable",
    "nobody: restart --auth-token-ttl=1",
];

/// Waits until a token of one second has ended, and returns the error that its user gets.
async fn end_of_token(program: Program) -> Result<String> {
    let mut session = session::start(program).await?;
    for command in SETUP {
        session.run(command).await?;
    }
    let client = &session.client;
    let get = async |caller: &Caller| keys::run(client, caller, &mut Words::new("get a")?).await;
    // On a busy machine, a token can end before its first use.
    let root = eventually("a token is valid", || async {
        let root = client.log_in("root", "pw").await?;
        get(&root).await?;
        Ok(root)
    })
    .await?;
    // Each use makes the token valid for another second, so each attempt waits longer before it uses the token.
    let mut unused = Duration::ZERO;
    let error = eventually("the token ends", || {
        unused += Duration::from_secs(1);
        let get = &get;
        let root = &root;
        async move {
            tokio::time::sleep(unused).await;
            let answer = get(root).await;
            ensure!(answer.is_err(), "the token is valid after {unused:?}");
            Ok(answer.err().map(|error| error.to_string()).unwrap_or_default())
        }
    })
    .await?;
    get(&client.log_in("root", "pw").await?).await?;
    Ok(error)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_ends_when_it_is_not_used() -> Result<()> {
    let etcd = async {
        match Program::etcd() {
            Some(etcd) => end_of_token(etcd).await.map(Some),
            None => {
                skipped("the end of etcd's tokens", "REAL_ETCD_BIN is not set");
                Ok(None)
            }
        }
    };
    let (ours, etcd) = tokio::join!(end_of_token(program()), etcd);
    let ours = ours?;
    ensure!(ours.contains("etcdserver: invalid auth token"), "{ours}");
    ensure!(etcd?.is_none_or(|etcd| etcd == ours), "etcd answers something else than {ours}");
    Ok(())
}
