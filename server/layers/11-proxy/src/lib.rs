//! `etcd gateway` and `etcd grpc-proxy`: proxies in front of a cluster.
//!
//! ```text
//!   gateway       TCP connections ──► each one to one endpoint
//!   grpc-proxy    gRPC calls      ──► to the members in turn; clients share watches and renewals of leases
//! ```
//!
//! The proxies are modules of the program, not of the library `server`. So they use the library's listeners, TLS and
//! metrics, but no module of a member can use them.

mod command_line;
mod discovery;
mod gateway;
mod grpc;
mod remotes;
mod splice;

use std::convert::Infallible;
use std::ffi::OsString;
use std::future::Future;
use std::iter::once;
use std::process::ExitCode;

use gocli::failure::{self, Failure, exit};
use gocli::output;
use net::descriptors;
use observe::logging;

use self::command_line::Command;

/// Runs the proxy that the command line names. Returns only after an error, or after a help text. `args` does not
/// contain the name of the program.
pub fn run(args: &[String]) -> ExitCode {
    let args = once("etcd").chain(args.iter().map(String::as_str)).map(OsString::from).collect();
    failure::report(command_line::read(args).and_then(|command| {
        let ended = match command {
            None => return Ok(()),
            Some(Command::Gateway(flags)) => serve(gateway::run(&flags)),
            Some(Command::GrpcProxy(flags)) => serve(grpc::run(*flags)),
        };
        ended.map(|never| match never {}).map_err(|reason| {
            logging::flush();
            output::eprint_line(reason);
            Failure::silent(exit::ERROR)
        })
    }))
}

/// Runs a proxy until an error or a signal ends it.
fn serve(proxy: impl Future<Output = Result<Infallible, String>>) -> Result<Infallible, String> {
    descriptors::raise_limit();
    process::exit_on_early_signals().map_err(|error| format!("{error:#}"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(proxy)
}
