//! Signals, terminals, files and sockets on Windows.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;
use std::process::ExitStatus;
use std::task::{Context, Poll};

use crossterm_winapi::{ConsoleMode, Handle};
use tokio::net::TcpStream;
use tokio::signal::windows;

use crate::failure::Failure;
use crate::signals::Signal;

/// The bit of a console's mode that shows typed characters.
const ENABLE_ECHO_INPUT: u32 = 4;

/// Listens for the console's event that is nearest to a signal.
#[derive(Debug)]
pub enum Listener {
    Interrupt(windows::CtrlC),
    Terminate(windows::CtrlShutdown),
    Hangup(windows::CtrlClose),
    Quit(windows::CtrlBreak),
}

impl Listener {
    /// While the listener exists, the event does not end the process at once.
    pub fn new(signal: Signal) -> io::Result<Self> {
        match signal {
            Signal::Interrupt => windows::ctrl_c().map(Self::Interrupt),
            Signal::Terminate => windows::ctrl_shutdown().map(Self::Terminate),
            Signal::Hangup => windows::ctrl_close().map(Self::Hangup),
            Signal::Quit => windows::ctrl_break().map(Self::Quit),
        }
    }

    /// Ready when the event has arrived.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<()>> {
        match self {
            Self::Interrupt(event) => event.poll_recv(context),
            Self::Terminate(event) => event.poll_recv(context),
            Self::Hangup(event) => event.poll_recv(context),
            Self::Quit(event) => event.poll_recv(context),
        }
    }
}

/// Does nothing: an event without a listener ends the process.
pub fn release(_: Signal) {}

/// The settings of the console on stdin.
#[derive(Clone)]
pub struct InputMode(u32);

impl InputMode {
    /// Reads the settings.
    pub fn current() -> io::Result<Self> {
        ConsoleMode::from(Handle::input_handle()?).mode().map(Self)
    }

    /// The same settings, but typed characters are not shown.
    pub fn without_echo(self) -> Self {
        Self(self.0 & !ENABLE_ECHO_INPUT)
    }

    /// Gives the console these settings.
    pub fn set(&self) -> io::Result<()> {
        ConsoleMode::from(Handle::input_handle()?).set_mode(self.0)
    }
}

/// Bytes as an argument or a variable. These are text on Windows, so other bytes are an error.
pub fn word(bytes: Vec<u8>) -> Result<OsString, Failure> {
    String::from_utf8(bytes).map(OsString::from).map_err(|error| {
        Failure::args(format!(
            "{} is not UTF-8: use etcdctl on Linux or macOS",
            gotext::quote(error.as_bytes())
        ))
    })
}

/// Opens or creates a file for writing. It inherits the rights of its directory.
pub fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).open(path)
}

/// Fails: tokio has no Unix sockets on Windows.
pub async fn connect_socket(_: impl AsRef<Path>) -> io::Result<TcpStream> {
    Err(io::Error::other("Unix sockets are not supported on Windows: name a host and a port"))
}

/// No error of Windows counts as proof that a server is absent.
pub fn is_refusal(_: &io::Error) -> bool {
    false
}

/// Returns true if the error means that nothing has answered at the address.
pub fn is_silence(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::TimedOut
}

/// No signal ends a program on Windows.
pub fn fatal_signal(_: ExitStatus) -> Option<String> {
    None
}
