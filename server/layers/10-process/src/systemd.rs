//! Reports the status of the member to systemd, as in `sd_notify(3)`. Without systemd, nothing is sent.

use std::ffi::OsStr;
use std::future::Future;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tracing::warn;

/// How often a long start asks systemd for more time.
const EXTENSION_INTERVAL: Duration = Duration::from_secs(10);
/// How long systemd then waits for the next message.
const EXTENSION: Duration = Duration::from_secs(60);

/// Sends assignments such as `READY=1`, one per line.
pub fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, state) {
        warn!(socket = %socket.display(), %error, "cannot notify systemd");
    }
}

/// Waits for work that the start needs. Meanwhile it keeps asking systemd for more time, so that the start cannot time
/// out.
pub(super) async fn wait_for<T>(work: impl Future<Output = T>) -> T {
    let extension = format!("EXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros());
    tokio::pin!(work);
    loop {
        notify(&extension);
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(EXTENSION_INTERVAL) => {}
        }
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_have_paths_or_abstract_names() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("quorate-test-{}", std::process::id());
        let by_path = UnixDatagram::bind(&path).unwrap();
        let by_name = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        for (socket, listener) in [(path.into_os_string(), by_path), (format!("@{name}").into(), by_name)] {
            send(&socket, "READY=1").unwrap();
            let mut received = [0; 16];
            let length = listener.recv(&mut received).unwrap();
            assert_eq!(&received[..length], b"READY=1");
        }
    }
}
