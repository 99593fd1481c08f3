//! Signals, terminals, files and sockets on Linux and macOS.

use std::ffi::OsString;
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use rustix::io::Errno;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use signal_hook::{SigId, consts};
use tokio::net::UnixStream;
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;
use crate::signals::Signal;

/// The released signals, each with the handler that ends the process.
static RELEASED: Mutex<Vec<(Signal, SigId)>> = Mutex::new(Vec::new());

/// Listens for one signal.
#[derive(Debug)]
pub struct Listener(unix::Signal);

impl Listener {
    /// From now on the signal does not end the process.
    pub fn new(signal: Signal) -> io::Result<Self> {
        let listener = unix::signal(kind(signal))?;
        gocli::process_1::leave_to_command(kind(signal).as_raw_value());
        for (_, id) in released().extract_if(.., |(other, _)| *other == signal) {
            signal_hook::low_level::unregister(id);
        }
        Ok(Self(listener))
    }

    /// Ready when the signal has arrived.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<()>> {
        self.0.poll_recv(context)
    }
}

/// Makes a signal end the process again. tokio keeps its handler after the listener is dropped.
pub fn release(signal: Signal) {
    static ALWAYS: AtomicBool = AtomicBool::new(true);
    if gocli::process_1::exit_on(kind(signal).as_raw_value()) {
        return;
    }
    let id = signal_hook::flag::register_conditional_default(kind(signal).as_raw_value(), &ALWAYS);
    released().push((signal, id.expect("the same signal was registered before")));
}

/// The settings of the terminal on stdin.
#[derive(Clone)]
pub struct InputMode(Termios);

impl InputMode {
    /// Reads the settings.
    pub fn current() -> io::Result<Self> {
        Ok(Self(tcgetattr(io::stdin())?))
    }

    /// The same settings, but typed characters are not shown.
    pub fn without_echo(mut self) -> Self {
        self.0.local_modes.remove(LocalModes::ECHO);
        self
    }

    /// Gives the terminal these settings.
    pub fn set(&self) -> io::Result<()> {
        Ok(tcsetattr(io::stdin(), OptionalActions::Flush, &self.0)?)
    }
}

/// Bytes as an argument or a variable.
pub fn word(bytes: Vec<u8>) -> Result<OsString, Failure> {
    Ok(OsString::from_vec(bytes))
}

/// Opens or creates a file for writing, and lets only its owner read it.
pub fn open_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    match file.set_permissions(Permissions::from_mode(0o600)) {
        // A share may have one owner and one mode for all files. Elsewhere, another user may have put this file there.
        Err(error)
            if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported)
                && file.metadata()?.uid() == durable::parent(path).metadata()?.uid() => {}
        changed => changed?,
    }
    Ok(file)
}

/// Connects to a Unix socket.
pub async fn connect_socket(path: impl AsRef<Path>) -> io::Result<UnixStream> {
    UnixStream::connect(path).await
}

/// Returns true if the host has answered that no process listens at the address.
pub fn is_refusal(error: &io::Error) -> bool {
    [Errno::CONNREFUSED, Errno::NOENT]
        .into_iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Returns true if the error means that nothing has answered at the address. Only on Linux, a timeout also means that.
pub fn is_silence(error: &io::Error) -> bool {
    let is = |errno: Errno| error.raw_os_error() == Some(errno.raw_os_error());
    let is_timeout = cfg!(target_os = "linux") && is(Errno::TIMEDOUT);
    is_timeout || [Errno::HOSTUNREACH, Errno::HOSTDOWN, Errno::NETUNREACH, Errno::NETDOWN].into_iter().any(is)
}

/// Go's text for the signal that ended a program, if one did.
pub fn fatal_signal(status: ExitStatus) -> Option<String> {
    let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
    let name = match status.signal()? {
        consts::SIGHUP => "hangup",
        consts::SIGINT => "interrupt",
        consts::SIGQUIT => "quit",
        consts::SIGILL => "illegal instruction",
        consts::SIGTRAP => "trace/breakpoint trap",
        consts::SIGABRT => "aborted",
        consts::SIGBUS => "bus error",
        consts::SIGFPE => "floating point exception",
        consts::SIGKILL => "killed",
        consts::SIGUSR1 => "user defined signal 1",
        consts::SIGSEGV => "segmentation fault",
        consts::SIGUSR2 => "user defined signal 2",
        consts::SIGPIPE => "broken pipe",
        consts::SIGALRM => "alarm clock",
        consts::SIGTERM => "terminated",
        number => &format!("signal {number}"),
    };
    Some(format!("{name}{dumped}"))
}

fn kind(signal: Signal) -> SignalKind {
    match signal {
        Signal::Interrupt => SignalKind::interrupt(),
        Signal::Terminate => SignalKind::terminate(),
        Signal::Hangup => SignalKind::hangup(),
        Signal::Quit => SignalKind::quit(),
    }
}

fn released() -> MutexGuard<'static, Vec<(Signal, SigId)>> {
    // A panic elsewhere leaves the list usable.
    RELEASED.lock().unwrap_or_else(PoisonError::into_inner)
}
