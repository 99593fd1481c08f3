//! The simulated network between members. Connections deliver bytes in order,
//! possibly late, or not at all.
//!
//! It behaves like TCP. Data on a cut link waits until the link is healed. If a
//! process ends, its connections are closed. If a machine loses power, its
//! peers are not informed; when it is back, it resets old connections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use server::net::dial::{Connecting, Network, Wire};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::time::{MS, Nanos};

/// The most bytes under way in each direction of a connection.
const WINDOW: usize = 1 << 20;
/// The delay of a lost packet until it is sent again.
const RESEND: Nanos = 200 * MS;

/// A member gives a silent connection up after 5 s. Then it needs a tunnel.
const HANG_NOTICED: Nanos = 6_000 * MS;

/// A member's id. Those of the founders start at 1.
pub type Id = u64;

/// The behaviour of all links.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Link {
    /// The shortest time a packet takes.
    pub latency: Nanos,
    /// The longest additional random delay.
    pub jitter: Nanos,
    /// The probability that a packet is lost and sent again.
    pub loss: f64,
}

/// The faults of one link, in one direction.
#[derive(Debug, Clone, Copy, Default)]
pub struct Route {
    /// True: nothing arrives.
    pub cut: bool,
    /// An additional delay. A change also counts for the data under way.
    pub delay: Nanos,
    /// The time for each byte of a connection.
    pub byte_time: Nanos,
    /// The fate of the connections that the first member opens. Those of the second one still work.
    pub dial: Dial,
}

/// The fate of the connections that one member opens to another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dial {
    /// They work.
    #[default]
    Works,
    /// They are reset and refused, as at a closed port.
    Refused,
    /// They carry nothing in either direction, as behind a firewall that drops packets. That began at this time.
    Hangs(Nanos),
}

/// The network. Clones share the same network.
#[derive(Clone)]
pub struct Net(Arc<Mutex<Inner>>);

struct Inner {
    now: Nanos,
    random: StdRng,
    link: Link,
    routes: BTreeMap<(Id, Id), Route>,
    /// When the last bytes arrive that were sent while a route was narrow. The route counts as narrow until then.
    narrow_until: BTreeMap<(Id, Id), Nanos>,
    next: u64,
    connections: BTreeMap<u64, Connection>,
    connecting: Vec<Attempt>,
    ports: BTreeMap<Id, Port>,
    /// The member behind each URL. An old URL goes on working.
    urls: BTreeMap<String, Id>,
    /// URLs that refuse connections until the network heals.
    closed_urls: BTreeSet<String>,
}

#[derive(Default)]
struct Port {
    state: Listening,
    accepted: VecDeque<End>,
    waker: Option<Waker>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Listening {
    #[default]
    Refused,
    Open,
    /// The machine has no power, so there is no response.
    Silent,
}

struct Attempt {
    from: Id,
    to: Id,
    at: Nanos,
    /// The result, once the other side has accepted or refused. It then travels back.
    answer: Option<io::Result<End>>,
    done: oneshot::Sender<io::Result<End>>,
}

struct Connection {
    /// The member that opened the connection, and the other one.
    ends: [Id; 2],
    /// The data that side 0 sends, and the data that side 1 sends.
    pipes: [Pipe; 2],
    dropped: [bool; 2],
}

#[derive(Default)]
struct Pipe {
    flight: VecDeque<(Nanos, Piece)>,
    ready: VecDeque<Bytes>,
    bytes: usize,
    end: Option<Ending>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Piece {
    Bytes(Bytes),
    End(Ending),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Closed,
    Reset,
}

/// One end of a connection.
struct End {
    net: Net,
    connection: u64,
    side: usize,
}

impl Net {
    /// A network whose random decisions follow from the seed.
    pub fn new(seed: u64, link: Link) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            now: 0,
            random: StdRng::seed_from_u64(seed),
            link,
            routes: BTreeMap::new(),
            narrow_until: BTreeMap::new(),
            next: 0,
            connections: BTreeMap::new(),
            connecting: Vec::new(),
            ports: BTreeMap::new(),
            urls: BTreeMap::new(),
            closed_urls: BTreeSet::new(),
        })))
    }

    /// The network interface of a member.
    pub fn of(&self, id: Id) -> Arc<dyn Network> {
        Arc::new(Interface { net: self.clone(), id })
    }

    /// Changes the behaviour of all links.
    pub fn set_link(&self, link: Link) {
        self.0.lock().link = link;
    }

    /// Changes the faults of the link in this direction.
    pub fn change(&self, from: Id, to: Id, change: impl FnOnce(&mut Route)) {
        change(self.0.lock().routes.entry((from, to)).or_default());
    }

    /// Cuts the link in this direction.
    pub fn cut(&self, from: Id, to: Id) {
        self.change(from, to, |route| route.cut = true);
    }

    /// Sets the fate of the connections that `from` has opened or opens to `to`.
    pub fn set_dial(&self, from: Id, to: Id, dial: Dial) {
        self.change(from, to, |route| route.dial = dial);
        self.reset(|connection, _| dial == Dial::Refused && connection.ends == [from, to]);
    }

    /// Whether `from` can connect to `to`.
    pub fn can_dial(&self, from: Id, to: Id) -> bool {
        self.0.lock().route(from, to).dial == Dial::Works
    }

    /// Ends the faults of all single links.
    pub fn heal(&self) {
        let mut inner = self.0.lock();
        inner.routes.clear();
        inner.closed_urls.clear();
    }

    /// Lets a URL lead to a member.
    pub fn set_url(&self, url: &str, id: Id) {
        self.0.lock().urls.insert(url.to_owned(), id);
    }

    /// Refuses new connections to a URL until the network heals.
    pub fn close_url(&self, url: &str) {
        self.0.lock().closed_urls.insert(url.to_owned());
    }

    /// Lets all data under way arrive now. Data that was sent over a narrow link otherwise keeps its late time.
    pub fn hurry(&self) {
        let Inner { now, connections, narrow_until, .. } = &mut *self.0.lock();
        narrow_until.clear();
        for pipe in connections.values_mut().flat_map(|connection| &mut connection.pipes) {
            pipe.flight.iter_mut().for_each(|(at, _)| *at = (*at).min(*now));
        }
    }

    /// Whether a link from this member carries few bytes per second.
    pub fn is_narrow(&self, from: Id) -> bool {
        let inner = self.0.lock();
        inner.routes.keys().chain(inner.narrow_until.keys()).any(|way| way.0 == from && inner.is_narrow(*way))
    }

    /// The longest round trip between two members. `None`: there is no limit.
    ///
    /// Only our own protocol `notices_hangs`. In etcd's, nothing answers a stream, so its writer goes on, as etcd itself does.
    pub fn round_trip_max(&self, a: Id, b: Id, notices_hangs: bool) -> Option<Nanos> {
        let inner = self.0.lock();
        let has_closed_url = |id| inner.closed_urls.iter().any(|url| inner.urls.get(url) == Some(&id));
        let can_dial = |from, to| inner.route(from, to).dial == Dial::Works && !has_closed_url(to);
        let one_way = |from, to| {
            let Route { cut, delay, dial, .. } = inner.route(from, to);
            let has_way = match dial {
                Dial::Hangs(since) if !notices_hangs || inner.now < since + HANG_NOTICED => false,
                _ => can_dial(from, to) || can_dial(to, from),
            };
            let Link { latency, jitter, loss } = inner.link;
            (has_way && !cut && !inner.is_narrow((from, to)) && loss == 0.0)
                .then_some(latency + jitter + delay)
        };
        Some(one_way(a, b)? + one_way(b, a)?)
    }

    /// Opens the port of a member.
    pub fn listen(&self, id: Id) {
        self.0.lock().ports.entry(id).or_default().state = Listening::Open;
    }

    /// Closes all connections of a member, whose process is about to end, and refuses new ones.
    pub fn close(&self, id: Id) {
        self.set_port(id, Listening::Refused);
    }

    fn set_port(&self, id: Id, state: Listening) {
        let before = self.0.lock().ports.insert(id, Port { state, ..Port::default() });
        // Dropped without the lock, because this closes connections that were not accepted yet.
        drop(before);
    }

    /// The machine of a member loses power: its peers get no more responses, and no connection is closed.
    pub fn silence(&self, id: Id) {
        let mut inner = self.0.lock();
        for connection in inner.connections.values_mut() {
            if let Some(side) = connection.ends.iter().position(|end| *end == id) {
                connection.dropped[side] = true;
            }
        }
        drop(inner);
        self.set_port(id, Listening::Silent);
    }

    /// The machine of a member has power again, and resets its old connections.
    pub fn power(&self, id: Id) {
        self.set_port(id, Listening::Refused);
        let mut inner = self.0.lock();
        let at = inner.now;
        for connection in inner.connections.values_mut() {
            if let Some(side) = connection.ends.iter().position(|end| *end == id)
                && connection.dropped[side]
            {
                connection.pipes[side].flight.push_back((at, Piece::End(Ending::Reset)));
            }
        }
    }

    /// Resets each open connection with this probability; gives their number.
    pub fn reset_some(&self, likely: f64) -> usize {
        self.reset(|_, random| random.random_bool(likely))
    }

    fn reset(&self, mut is_hit: impl FnMut(&Connection, &mut StdRng) -> bool) -> usize {
        let mut inner = self.0.lock();
        let Inner { connections, random, .. } = &mut *inner;
        let mut wakers = Vec::new();
        let mut broken = 0;
        for connection in connections.values_mut() {
            if is_hit(connection, random) {
                broken += 1;
                for pipe in &mut connection.pipes {
                    pipe.flight.clear();
                    pipe.end = Some(Ending::Reset);
                    wakers.extend(pipe.reader.take().into_iter().chain(pipe.writer.take()));
                }
            }
        }
        drop(inner);
        wakers.into_iter().for_each(Waker::wake);
        broken
    }

    /// Delivers everything that is due.
    pub fn tick(&self, now: Nanos) {
        let mut inner = self.0.lock();
        inner.now = now;
        let mut wakers = inner.deliver();
        let Connected { done, accepted, given_up } = inner.connect(self);
        wakers.extend(accepted);
        drop(inner);
        drop(given_up);
        wakers.into_iter().for_each(Waker::wake);
        for (waiter, answer) in done {
            // If the receiver has given up, the connection is dropped here, which closes it.
            waiter.send(answer).ok();
        }
    }

    /// Waits for the next connection from a peer.
    pub async fn accept(&self, id: Id) -> Box<dyn Wire> {
        let end = std::future::poll_fn(|context| {
            let mut inner = self.0.lock();
            let port = inner.ports.entry(id).or_default();
            match port.accepted.pop_front() {
                Some(end) => Poll::Ready(end),
                None => {
                    port.waker = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        });
        Box::new(end.await)
    }
}

/// The results of connection attempts. They must not be dropped while the network is locked.
#[derive(Default)]
struct Connected {
    done: Vec<(oneshot::Sender<io::Result<End>>, io::Result<End>)>,
    accepted: Vec<Waker>,
    given_up: Vec<Attempt>,
}

impl Inner {
    fn route(&self, from: Id, to: Id) -> Route {
        self.routes.get(&(from, to)).copied().unwrap_or_default()
    }

    fn delay(&mut self) -> Nanos {
        let Link { latency, jitter, loss } = self.link;
        let mut delay = latency + if jitter > 0 { self.random.random_range(0..=jitter) } else { 0 };
        while loss > 0.0 && self.random.random_bool(loss) {
            delay += RESEND;
        }
        delay
    }

    fn deliver(&mut self) -> Vec<Waker> {
        let Self { now, routes, connections, .. } = self;
        let mut wakers = Vec::new();
        connections.retain(|_, connection| {
            let [dialler, listener] = connection.ends;
            let hangs =
                routes.get(&(dialler, listener)).is_some_and(|route| matches!(route.dial, Dial::Hangs(_)));
            for side in 0..2 {
                let from = connection.ends[side];
                let to = connection.ends[1 - side];
                let route = routes.get(&(from, to)).copied().unwrap_or_default();
                if route.cut || hangs {
                    continue;
                }
                let pipe = &mut connection.pipes[side];
                while pipe.flight.front().is_some_and(|(at, _)| at + route.delay <= *now) {
                    match pipe.flight.pop_front().expect("it is there").1 {
                        Piece::Bytes(bytes) => pipe.ready.push_back(bytes),
                        Piece::End(end) => pipe.end = Some(pipe.end.unwrap_or(end)),
                    }
                    wakers.extend(pipe.reader.take());
                }
            }
            connection.dropped != [true, true]
        });
        wakers
    }

    fn connect(&mut self, net: &Net) -> Connected {
        let mut connected = Connected::default();
        for mut attempt in std::mem::take(&mut self.connecting) {
            if attempt.done.is_closed() {
                connected.given_up.push(attempt);
                continue;
            }
            let Attempt { from, to, at, .. } = attempt;
            let route = if attempt.answer.is_none() { self.route(from, to) } else { self.route(to, from) };
            let dial = self.route(from, to).dial;
            if at + route.delay > self.now || route.cut || matches!(dial, Dial::Hangs(_)) {
                self.connecting.push(attempt);
                continue;
            }
            if let Some(answer) = attempt.answer.take() {
                connected.done.push((attempt.done, answer));
                continue;
            }
            let state = self
                .ports
                .get(&to)
                .filter(|_| dial == Dial::Works)
                .map_or(Listening::Refused, |port| port.state);
            attempt.answer = match state {
                Listening::Silent => None,
                Listening::Refused => Some(Err(io::ErrorKind::ConnectionRefused.into())),
                Listening::Open => {
                    let connection = self.next;
                    self.next += 1;
                    let new = Connection {
                        ends: [from, to],
                        pipes: [Pipe::default(), Pipe::default()],
                        dropped: [false, false],
                    };
                    self.connections.insert(connection, new);
                    let port = self.ports.get_mut(&to).expect("it is open");
                    port.accepted.push_back(End { net: net.clone(), connection, side: 1 });
                    connected.accepted.extend(port.waker.take());
                    Some(Ok(End { net: net.clone(), connection, side: 0 }))
                }
            };
            attempt.at = self.now + self.delay();
            self.connecting.push(attempt);
        }
        connected
    }

    fn is_narrow(&self, (from, to): (Id, Id)) -> bool {
        self.route(from, to).byte_time > 0
            || self.narrow_until.get(&(from, to)).is_some_and(|until| *until > self.now)
    }

    fn send(&mut self, connection: u64, side: usize, piece: Piece) {
        let at = self.now + self.delay();
        if let Some(connection) = self.connections.get_mut(&connection) {
            let way = (connection.ends[side], connection.ends[1 - side]);
            let pipe = &mut connection.pipes[side];
            let mut at = pipe.flight.back().map_or(at, |(last, _)| at.max(*last));
            if let Piece::Bytes(bytes) = &piece {
                pipe.bytes += bytes.len();
                if let Some(route) = self.routes.get(&way).filter(|route| route.byte_time > 0) {
                    at += bytes.len() as Nanos * route.byte_time;
                    let until = self.narrow_until.entry(way).or_default();
                    *until = at.max(*until);
                }
            }
            pipe.flight.push_back((at, piece));
        }
    }
}

struct Interface {
    net: Net,
    id: Id,
}

impl Network for Interface {
    fn connect(&self, address: String) -> Connecting {
        let url = format!("http://{address}");
        let mut inner = self.net.0.lock();
        let to = inner.urls.get(&url).copied().filter(|_| !inner.closed_urls.contains(&url));
        let at = inner.now + inner.delay();
        let (done, answer) = oneshot::channel();
        if let Some(to) = to {
            inner.connecting.push(Attempt { from: self.id, to, at, answer: None, done });
        }
        Box::pin(async move {
            let end = answer.await.map_err(|_| io::Error::from(io::ErrorKind::NotFound))??;
            Ok(Box::new(end) as Box<dyn Wire>)
        })
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.net.0.lock();
        let Some(connection) = inner.connections.get_mut(&self.connection) else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        let pipe = &mut connection.pipes[1 - self.side];
        if pipe.end == Some(Ending::Reset) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let Some(bytes) = pipe.ready.front_mut() else {
            if pipe.end.is_some() {
                return Poll::Ready(Ok(()));
            }
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        let count = bytes.len().min(buffer.remaining());
        buffer.put_slice(&bytes[..count]);
        bytes.advance(count);
        if bytes.is_empty() {
            pipe.ready.pop_front();
        }
        pipe.bytes -= count;
        let waker = pipe.writer.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.net.0.lock();
        let Some(connection) = inner.connections.get_mut(&self.connection) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        // Both ends notice a reset.
        if connection.pipes.iter().any(|pipe| pipe.end == Some(Ending::Reset)) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let pipe = &mut connection.pipes[self.side];
        if pipe.bytes >= WINDOW {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let count = bytes.len().min(WINDOW - pipe.bytes);
        inner.send(self.connection, self.side, Piece::Bytes(Bytes::copy_from_slice(&bytes[..count])));
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.net.0.lock().send(self.connection, self.side, Piece::End(Ending::Closed));
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // This cannot deadlock: the network never drops an end while it holds its lock.
        let mut inner = self.net.0.lock();
        let Some(connection) = inner.connections.get_mut(&self.connection) else { return };
        // A machine without power does not close its connections.
        if !std::mem::replace(&mut connection.dropped[self.side], true) {
            inner.send(self.connection, self.side, Piece::End(Ending::Closed));
        }
    }
}
