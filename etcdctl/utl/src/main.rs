//! The `etcdutl` binary.

use std::process::ExitCode;

/// The allocator of the server. The C++ code of the storage engine uses it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    gocli::exit_on_panic();
    gocli::process_1::exit_on_signals();
    etcdutl::log_retries();
    gocli::failure::report(etcdutl::cli::run(std::env::args_os().collect()))
}
