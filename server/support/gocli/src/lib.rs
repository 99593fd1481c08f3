//! The shared part of `etcdctl` and `etcdutl`: it makes both tools behave like etcd's own, which use the Go library
//! cobra.
//!
//! `clap` parses and `indicatif` draws. This crate adds cobra's rules and etcd's layouts, on which scripts depend.
//!
//! [`args`] parses the command line and [`help`] prints the help texts. [`gotext`], [`json`] and [`table`] format the
//! output. [`log`] and [`progress`] write to stderr. [`failure`] defines the exit statuses, and [`version`] prints the
//! versions. [`man_pages`] writes the manual pages for the packages. Each tool describes its commands and flags with a [`Tool`].

// These macros panic if the reader closed the pipe. The functions in `output` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod args;
pub mod completion;
pub mod failure;
pub mod help;
pub mod json;
pub mod log;
pub mod man_pages;
pub mod output;
#[cfg(unix)]
pub mod process_1;
pub mod progress;
pub mod table;
pub mod version;

use clap::Command;

/// The etcd release whose tools `etcdctl` and `etcdutl` replace.
pub const VERSION: &str = "3.7.3";
/// The version of the etcd API that both tools use.
pub const API_VERSION: &str = "3.7";

/// The description of a tool, for its help texts and error messages.
#[derive(Clone, Copy, Debug)]
pub struct Tool {
    /// The name of the program.
    pub name: &'static str,
    /// Builds the command tree, with [`args::like_pflag`] applied.
    pub command: fn() -> Command,
    /// The top-level commands by group. If this is empty, the help shows them as one list.
    pub groups: &'static [(&'static str, &'static [&'static str])],
    /// A line at the end of each help text that names the command which lists the global flags. If this is `None`, each
    /// help text lists the global flags itself. If it is empty, there are none.
    pub options_hint: Option<&'static str>,
}

/// Lets a panic in any thread or task end the process, with the status of a Go program.
pub fn exit_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::exit(2)
    }));
}
