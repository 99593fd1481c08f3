//! The `etcd` binary.

// `println!` and `eprintln!` panic when the reader of the output has gone away.
#![deny(clippy::print_stdout, clippy::print_stderr)]

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use config::{self, Sources, Stop, help};
use observe::logging;

/// The C++ code of the storage engine uses it too. `docs/internals/decisions/0001-allocator.md` has the reasons.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Few arenas, because there are few threads. Freed pages return to the system after one second. Allocations are
/// recorded for profiles only after `observe::profile::start`.
#[expect(unsafe_code, reason = "jemalloc reads its settings from a symbol with this name")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 100] =
    b"narenas:4,dirty_decay_ms:1000,muzzy_decay_ms:0,background_thread:false,prof:true,prof_active:false\0\0";

fn main() -> ExitCode {
    logging::start();
    report_panics();
    let code = run();
    logging::flush();
    code
}

fn run() -> ExitCode {
    let args: Vec<String> =
        std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    if let Some("gateway" | "grpc-proxy") = args.first().map(String::as_str) {
        return proxy::run(&args);
    }
    let environment: BTreeMap<String, String> = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    let mut sources = Sources::default();
    let config = match config::load_with_sources(&args, &environment, &mut sources) {
        Ok(config) => config,
        Err(stop) => return explain(stop, &sources),
    };
    if let Err(error) = logging::configure(&config.flags) {
        log_fatal("failed to verify flags", ("error", &format!("{error:#}")), &sources);
        return ExitCode::FAILURE;
    }
    config.notes.iter().for_each(logging::note);
    match process::run(config) {
        Ok(code) => code,
        Err(error) => {
            log_fatal("the member cannot run", ("error", &format!("{error:#}")), &sources);
            // No destructors run here: threads of the storage engine may still use its C++ objects, and would abort.
            signal_hook::low_level::exit(1)
        }
    }
}

fn explain(stop: Stop, sources: &Sources) -> ExitCode {
    match stop {
        Stop::Help => {
            print(io::stderr(), &format!("{}\n", help::USAGE));
            print(io::stdout(), &help::flags());
            ExitCode::SUCCESS
        }
        Stop::Version => {
            print(io::stdout(), &help::version(option_env!("QUORATE_GIT_SHA")));
            ExitCode::SUCCESS
        }
        Stop::Usage(message) => {
            print(io::stderr(), &format!("{message}\n{}\n", help::USAGE));
            ExitCode::from(2)
        }
        Stop::Refused(reason) => {
            tracing::warn!(error = %reason, settings = sources.named_in(&reason), "failed to verify flags");
            ExitCode::FAILURE
        }
        Stop::Fatal { message, field, value } => {
            log_fatal(message, (field, &value), sources);
            ExitCode::FAILURE
        }
    }
}

/// Prints text. As in etcd, SIGPIPE ends the process when the reader of the output has gone away.
fn print(mut out: impl Write, text: &str) {
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    if written.is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
        // If the signal does not end the process, the caller returns the exit status.
        signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGPIPE).ok();
    }
}

/// Logs an error, and where the settings that it names come from.
fn log_fatal(message: &str, (field, error): (&str, &str), sources: &Sources) {
    let settings = sources.named_in(error);
    let settings = settings.as_deref().map(|settings| ("settings", settings));
    logging::fatal(message, &Vec::from_iter([(field, error)].into_iter().chain(settings)));
}

/// Logs each panic as one line. A panic is a broken invariant, so it ends the process.
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current();
        let text = panic.payload_as_str().unwrap_or("a panic without a message");
        logging::fatal(text, &[("panic_at", &place), ("thread", thread.name().unwrap_or("unnamed"))]);
        base::shutdown::crash();
    }));
}
