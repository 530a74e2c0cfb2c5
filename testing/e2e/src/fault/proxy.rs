//! TCP proxies between nodes, with one [`Link`] per direction. A link can delay, stall or drop
//! bytes.
//!
//! Dropped bytes leave a gap in the stream. TCP never delivers data after a gap, so the proxy
//! closes such a connection when its link recovers.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

/// The largest number of bytes that the proxy reads from a socket in one call.
const CHUNK_BYTES: usize = 16 * 1024;
/// How many chunks the proxy buffers for one direction of a connection. At this limit the proxy
/// stops reading from the sender, whose buffers fill as with a slow link.
const MAX_CHUNKS_LEN: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How the proxy treats the bytes that one node sends to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// Forwards the bytes without delay.
    Forward,
    /// Forwards the bytes with a delay and at a limited rate.
    Slow {
        /// The latency that is added to all bytes.
        delay: Duration,
        /// The maximum rate at which the proxy forwards data, in bytes per second. Must be at
        /// least 1.
        bytes_per_second: u32,
    },
    /// Holds the bytes until the rule changes.
    Stall,
    /// Drops the bytes. The sender gets no error.
    Drop,
}

impl Rule {
    /// Forwards everything after a delay.
    pub fn delay(delay: Duration) -> Rule {
        Rule::Slow { delay, bytes_per_second: u32::MAX }
    }

    /// Forwards this many bytes per second.
    pub fn rate(bytes_per_second: u32) -> Rule {
        Rule::Slow { delay: Duration::ZERO, bytes_per_second }
    }
}

/// Carries all bytes from one node to another, whichever of them opened the connection.
pub struct Link {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    rule: Rule,
    /// For the rate limit: the time at which the transmission of the previous bytes ended.
    free_at: Instant,
    connections: Vec<Weak<Connection>>,
}

/// One connection through a proxy.
struct Connection {
    client: TcpStream,
    listener: TcpStream,
    /// Whether the proxy has dropped bytes of this connection.
    has_gap: AtomicBool,
}

impl Connection {
    fn close(&self) {
        // The connection may be closed already.
        let _ = self.client.shutdown(Shutdown::Both);
        let _ = self.listener.shutdown(Shutdown::Both);
    }
}

impl Link {
    fn new() -> Arc<Link> {
        let connections = Vec::new();
        let state = State { rule: Rule::Forward, free_at: Instant::now(), connections };
        Arc::new(Link { state: Mutex::new(state), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Sets how the proxy treats the traffic from one node to another. The new rule also applies to
    /// bytes that still wait in the proxy.
    pub fn set(&self, rule: Rule) {
        let mut state = self.lock();
        state.rule = rule;
        if rule != Rule::Drop {
            let has_gap = |connection: &Arc<Connection>| connection.has_gap.load(Ordering::Relaxed);
            let open = state.connections.iter().filter_map(Weak::upgrade);
            open.filter(has_gap).for_each(|connection| connection.close());
        }
        self.changed.notify_all();
    }

    /// Closes all proxied TCP connections between the two nodes of this `Link`. Both directions of
    /// each connection are closed.
    pub fn reset(&self) {
        self.lock()
            .connections
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|connection| connection.close());
    }

    fn register(&self, connection: &Arc<Connection>) {
        let mut state = self.lock();
        state.connections.retain(|known| known.strong_count() > 0);
        state.connections.push(Arc::downgrade(connection));
    }

    /// Blocks until the rule lets a chunk of `len` bytes pass. Returns false if the chunk is
    /// dropped.
    fn pass(&self, sent: Instant, len: usize, connection: &Connection) -> bool {
        let mut state = self.lock();
        loop {
            match state.rule {
                Rule::Forward => return true,
                Rule::Drop => {
                    connection.has_gap.store(true, Ordering::Relaxed);
                    return false;
                }
                Rule::Stall => state = self.changed.wait(state).expect("the lock is not poisoned"),
                Rule::Slow { delay, bytes_per_second } => {
                    let transmission =
                        Duration::from_secs_f64(len as f64 / f64::from(bytes_per_second.max(1)));
                    let done_at = state.free_at.max(sent + delay) + transmission;
                    let wait = done_at.saturating_duration_since(Instant::now());
                    if wait.is_zero() {
                        state.free_at = done_at;
                        return true;
                    }
                    let woken = self.changed.wait_timeout(state, wait);
                    state = woken.expect("the lock is not poisoned").0;
                }
            }
        }
    }
}

/// A TCP proxy that accepts the connections of one node and forwards them to one other node.
struct Proxy {
    address: SocketAddr,
    stopped: Arc<AtomicBool>,
}

impl Proxy {
    /// `outbound` carries the traffic to `target`, and `inbound` the traffic from it.
    fn start(target: SocketAddr, outbound: Arc<Link>, inbound: Arc<Link>) -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let stopped = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&stopped);
        std::thread::spawn(move || {
            for client in listener.incoming() {
                if seen.load(Ordering::Relaxed) {
                    return;
                }
                // If the target node is unreachable, the proxy closes the incoming connection. The
                // connecting node retries later.
                let _ = client.and_then(|client| connect(client, target, &outbound, &inbound));
            }
        });
        Ok(Proxy { address, stopped })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections, so that it ends.
        let _ = TcpStream::connect(self.address);
    }
}

fn connect(
    client: TcpStream,
    target: SocketAddr,
    outbound: &Arc<Link>,
    inbound: &Arc<Link>,
) -> io::Result<()> {
    let listener = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
    client.set_nodelay(true)?;
    listener.set_nodelay(true)?;
    let connection = Arc::new(Connection { client, listener, has_gap: AtomicBool::new(false) });
    outbound.register(&connection);
    inbound.register(&connection);
    let client = &connection.client;
    let listener = &connection.listener;
    pump(client.try_clone()?, listener.try_clone()?, Arc::clone(outbound), Arc::clone(&connection));
    pump(listener.try_clone()?, client.try_clone()?, Arc::clone(inbound), Arc::clone(&connection));
    Ok(())
}

/// Forwards one direction of a connection. One thread reads and another writes, so that reading
/// continues while earlier bytes are delayed.
fn pump(from: TcpStream, to: TcpStream, link: Arc<Link>, connection: Arc<Connection>) {
    let (chunks, queued) = sync_channel(MAX_CHUNKS_LEN);
    std::thread::spawn(move || read(from, &chunks));
    std::thread::spawn(move || write(to, &queued, &link, &connection));
}

fn read(mut from: TcpStream, chunks: &SyncSender<(Instant, Vec<u8>)>) {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(len) = from.read(&mut buffer) {
        if len == 0 || chunks.send((Instant::now(), buffer[..len].to_vec())).is_err() {
            return;
        }
    }
}

fn write(
    mut to: TcpStream,
    queued: &Receiver<(Instant, Vec<u8>)>,
    link: &Link,
    connection: &Connection,
) {
    for (sent, bytes) in queued {
        if link.pass(sent, bytes.len(), connection) && to.write_all(&bytes).is_err() {
            connection.close();
            return;
        }
    }
    // The sender has closed its half of the TCP connection, so signal the end of the stream to the
    // receiver.
    let _ = to.shutdown(Shutdown::Write);
}

/// The proxied network between all nodes of a test cluster. Nodes are numbered from 0.
pub struct Mesh {
    /// The one-way network paths between the nodes. `links[a][b]` carries the bytes from node `a`
    /// to node `b`.
    links: Vec<Vec<Arc<Link>>>,
    /// The proxies, indexed by the connecting node, then by the called node; `None` where both are
    /// the same node.
    proxies: Vec<Vec<Option<Proxy>>>,
}

impl Mesh {
    /// Starts a proxy for each ordered pair of nodes. `addresses` are the peer addresses of the
    /// nodes.
    pub fn start(addresses: &[String]) -> anyhow::Result<Mesh> {
        let size = addresses.len();
        let links: Vec<Vec<_>> =
            (0..size).map(|_| (0..size).map(|_| Link::new()).collect()).collect();
        let mut proxies = Vec::new();
        for (from, sent) in links.iter().enumerate() {
            let mut row = Vec::new();
            for (to, address) in addresses.iter().enumerate() {
                let address: SocketAddr = address.parse()?;
                let outbound = Arc::clone(&sent[to]);
                let inbound = Arc::clone(&links[to][from]);
                let proxy = (from != to).then(|| Proxy::start(address, outbound, inbound));
                row.push(proxy.transpose()?);
            }
            proxies.push(row);
        }
        Ok(Mesh { links, proxies })
    }

    /// The address at which node `from` reaches node `to`; `None` for the same node.
    pub fn address(&self, from: usize, to: usize) -> Option<String> {
        self.proxies[from][to].as_ref().map(|proxy| proxy.address.to_string())
    }

    /// Returns the handle that controls the proxied traffic from node `from` to node `to`.
    pub fn link(&self, from: usize, to: usize) -> Arc<Link> {
        Arc::clone(&self.links[from][to])
    }

    /// Applies a rule to all bytes that `node` sends.
    pub fn set_from(&self, node: usize, rule: Rule) {
        self.links[node].iter().for_each(|link| link.set(rule));
    }

    /// Applies a rule to all bytes that `node` receives.
    pub fn set_to(&self, node: usize, rule: Rule) {
        self.links.iter().for_each(|row| row[node].set(rule));
    }

    /// Applies a rule to all bytes that `node` sends or receives.
    pub fn set_both(&self, node: usize, rule: Rule) {
        self.set_from(node, rule);
        self.set_to(node, rule);
    }

    /// Closes all connections of `node`.
    pub fn reset(&self, node: usize) {
        self.links[node].iter().for_each(|link| link.reset());
    }

    /// Clears all faults.
    pub fn heal(&self) {
        self.links.iter().flatten().for_each(|link| link.set(Rule::Forward));
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        self.heal();
        self.links.iter().flatten().for_each(|link| link.reset());
    }
}
