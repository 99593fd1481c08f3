//! `etcdctl`: a command-line client that behaves like etcd's own.
//!
//! [`cli`] parses the command. [`globals`] combines its flags with the environment variables. The command then calls
//! the cluster through [`client`] and prints one reply with [`output`]. The parts that scripts use are the same as in
//! etcd's tool: flags, stdout, exit statuses, and the text after `Error: `.

// These macros panic if the reader closed the pipe. The functions in `output` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod child;
mod cli;
mod client;
mod concurrency;
mod discovery;
mod globals;
mod help;
mod prompt;
mod signals;
mod system;
mod verb;

use std::process::ExitCode;

use gocli::{API_VERSION, failure, log};
use replies as output;

fn main() -> ExitCode {
    gocli::exit_on_panic();
    #[cfg(unix)]
    gocli::process_1::exit_on_signals();
    etcdutl::log_retries();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(cli::run(std::env::args_os().collect()));
            // A thread that still reads stdin must not keep the process alive.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(failure::Failure::general(error)),
    };
    failure::report(result)
}
