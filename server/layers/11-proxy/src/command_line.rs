//! The command line of the proxies.

use std::ffi::OsString;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use gocli::failure::Failure;
use gocli::{Tool, args, help};

use super::{gateway, grpc};

/// The description of the program for the help texts.
const TOOL: Tool = Tool { name: "etcd", command, groups: &[], options_hint: Some("") };

/// The proxy to run, with its flags.
#[derive(Debug)]
pub enum Command {
    /// `etcd gateway start`
    Gateway(gateway::Flags),
    /// `etcd grpc-proxy start`
    GrpcProxy(Box<grpc::Flags>),
}

#[derive(Debug, Parser)]
#[command(name = "etcd", disable_help_flag = true, disable_help_subcommand = true, args_override_self = true)]
struct Cli {
    #[arg(short = 'h', long, global = true, value_name = "bool", value_parser = gotext::parse_bool, hide = true)]
    help: Option<bool>,
    #[command(subcommand)]
    proxy: Proxy,
}

#[derive(Debug, Subcommand)]
enum Proxy {
    /// Forwards TCP connections to the members of a cluster
    Gateway {
        #[command(subcommand)]
        verb: Option<GatewayVerb>,
        #[arg(hide = true)]
        _words: Vec<OsString>,
    },
    /// Forwards gRPC calls to the members of a cluster
    GrpcProxy {
        #[command(subcommand)]
        verb: Option<GrpcProxyVerb>,
        #[arg(hide = true)]
        _words: Vec<OsString>,
    },
}

#[derive(Debug, Subcommand)]
enum GatewayVerb {
    /// Starts the gateway
    Start(gateway::Flags),
}

#[derive(Debug, Subcommand)]
enum GrpcProxyVerb {
    /// Starts the proxy
    Start(Box<grpc::Flags>),
}

fn command() -> clap::Command {
    args::like_pflag(Cli::command())
}

/// Parses the command line. `None`: a help text was requested and printed.
///
/// # Errors
/// When a flag or its value is wrong. The reason is already on stderr.
pub fn read(args: Vec<OsString>) -> Result<Option<Command>, Failure> {
    let (matches, _) = args::read(&TOOL, args)?;
    let cli = Cli::from_arg_matches(&matches).map_err(Failure::general)?;
    let command = match cli.proxy {
        _ if cli.help.unwrap_or(false) => None,
        Proxy::Gateway { verb, .. } => verb.map(|GatewayVerb::Start(flags)| Command::Gateway(flags)),
        Proxy::GrpcProxy { verb, .. } => verb.map(|GrpcProxyVerb::Start(flags)| Command::GrpcProxy(flags)),
    };
    if command.is_none() {
        help::show(&TOOL, &args::path_of(&matches))?;
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_valid() {
        command().debug_assert();
    }
}
