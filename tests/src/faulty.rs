//! A proxy before an HTTP server, which fails like an object store that is overloaded, misconfigured or far away.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// The fault that the proxy injects into each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// They reach the server.
    None,
    /// They are answered with this status.
    Status(u16),
    /// The server receives only a part, and then the connection ends.
    CutOff,
}

/// The proxy. It runs until the process ends.
#[derive(Debug)]
pub struct FaultyProxy {
    port: u16,
    /// The current fault, and how many requests it hit.
    state: Arc<Mutex<(Fault, usize)>>,
}

impl FaultyProxy {
    /// Starts a proxy before the server with this port on the loopback interface.
    pub fn start(server: u16) -> io::Result<FaultyProxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let state = Arc::new(Mutex::new((Fault::None, 0)));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                // An error ends the connection. The client notices that.
                thread::spawn(move || serve(client, server, &state).ok());
            }
        });
        Ok(FaultyProxy { port, state })
    }

    /// The URL of the proxy.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Changes the fault for all further requests.
    pub fn set(&self, fault: Fault) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = (fault, 0);
    }

    /// How many requests have failed since the last [`FaultyProxy::set`].
    pub fn failed(&self) -> usize {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).1
    }
}

fn serve(mut client: TcpStream, server: u16, state: &Mutex<(Fault, usize)>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", server))?;
    let mut answers = server.try_clone()?;
    let mut to_client = client.try_clone()?;
    thread::spawn(move || {
        io::copy(&mut answers, &mut to_client).ok();
        to_client.shutdown(Shutdown::Write)
    });
    let mut piece = vec![0; 64 << 10];
    loop {
        let len = client.read(&mut piece)?;
        let fault = {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            state.1 += usize::from(len > 0 && state.0 != Fault::None);
            state.0
        };
        match fault {
            _ if len == 0 => return server.shutdown(Shutdown::Write),
            Fault::None => server.write_all(&piece[..len])?,
            Fault::Status(status) => {
                write!(client, "HTTP/1.1 {status} Fault\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")?;
                client.shutdown(Shutdown::Write)?;
                server.shutdown(Shutdown::Both)?;
                // If unread bytes remained, the client would not get the response.
                io::copy(&mut client, &mut io::sink())?;
                return Ok(());
            }
            Fault::CutOff => {
                server.write_all(&piece[..len / 2])?;
                server.shutdown(Shutdown::Both)?;
                return client.shutdown(Shutdown::Both);
            }
        }
    }
}
