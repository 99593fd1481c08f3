//! `pki`: makes and renews the certificates and settings of a cluster, in one folder on the operator's machine.
//!
//! Invariants
//!  1. No command overwrites or deletes a CA.
//!  2. No command changes an existing `etcd.env`.
//!  3. A command makes all its files in memory before it writes the first one.

mod certificates;
mod clients;
mod folder;
mod hosts;
mod renewal;
mod settings;

use std::ffi::OsString;

use gocli::failure::Failure;
use gocli::help;

use crate::cli::TOOL;

/// The help text.
pub const ABOUT: &str =
    "Makes and renews the certificates and settings of a cluster. All commands work on one folder on your own
machine, and print which files to copy where. Begin with \"pki create\".

  <folder>/ca.crt, ca.key             the certificate authority (CA) of the client port
  <folder>/peer-ca.crt, peer-ca.key   the CA of the peer port
  <folder>/<host>/                    the files for /etc/etcd on that host
  <folder>/<application>/             the files for a client

Keep the folder, and keep it secret. Add your own settings to each <host>/etcd.env there: no command
changes them, and a new host gets them too.";

/// The commands under `pki`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Makes the certificate of an application
    #[command(long_about = clients::ABOUT)]
    AddClient(clients::AddClient),
    /// Makes the folder of a further host
    #[command(long_about = hosts::ABOUT_ADD)]
    AddHost(hosts::AddHost),
    /// Makes the CAs of a new cluster, and a folder for each host
    #[command(long_about = hosts::ABOUT_CREATE)]
    Create(hosts::Create),
    /// Makes new certificates with the same names
    #[command(long_about = renewal::ABOUT_RENEW)]
    Renew(renewal::Renew),
    /// Replaces the CAs in three stages, while the cluster serves
    #[command(long_about = renewal::ABOUT_REPLACE)]
    ReplaceCa(renewal::ReplaceCa),
}

impl Group {
    /// Runs the command that was given.
    ///
    /// # Errors
    /// If the command fails.
    pub fn run(self) -> Result<(), Failure> {
        match self.verb {
            None => help::show(&TOOL, &["pki".to_owned()]),
            Some(Verb::AddClient(verb)) => verb.run(),
            Some(Verb::AddHost(verb)) => verb.run(),
            Some(Verb::Create(verb)) => verb.run(),
            Some(Verb::Renew(verb)) => verb.run(),
            Some(Verb::ReplaceCa(verb)) => verb.run(),
        }
    }
}
