//! A network between processes with faults on request: one proxy for each ordered pair of nodes, and one [`Wire`] for
//! each direction. A wire can be slow, hold bytes back, or lose them. *Knows nothing of* the meaning of the bytes.
//!
//! Lost bytes leave a gap in a stream. TCP never delivers the bytes after a gap, so the proxy closes such a connection as
//! soon as its wire carries bytes again.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

/// The largest number of bytes that the proxy reads from a socket at once.
const CHUNK_BYTES: usize = 16 * 1024;
/// How many chunks the proxy buffers for one direction of a connection. At this limit the proxy stops reading from the
/// sender, whose buffers fill as with a slow link.
const MAX_CHUNKS_LEN: usize = 32;
/// How long the proxy tries to connect to its target node, which runs on the same machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How the proxy treats the bytes that one node sends to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// The proxy forwards the sender's bytes to the receiving node without delay.
    Open,
    /// Forwards the bytes with a delay and at a limited rate.
    Slow {
        /// The latency that is added to all bytes.
        delay: Duration,
        /// The maximum rate at which the proxy forwards data, in bytes per second. Must be at least 1.
        bytes_per_second: u32,
    },
    /// The proxy holds the sender's bytes back until the test sets a different `Rule`.
    Frozen,
    /// Drops the bytes. The sender gets no error.
    Cut,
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

/// The path of all bytes from one node to another, no matter which of the two opened the connection.
pub struct Wire {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    rule: Rule,
    /// For the rate limit: the time at which the transmission of the previous bytes ended.
    free_at: Instant,
    lost_bytes: usize,
    connections: Vec<Weak<Connection>>,
}

/// One connection through a proxy.
struct Connection {
    dialer: TcpStream,
    listener: TcpStream,
    /// Whether the proxy has dropped bytes of this connection.
    holed: AtomicBool,
}

impl Connection {
    fn close(&self) {
        // The connection may be closed already.
        let _ = self.dialer.shutdown(Shutdown::Both);
        let _ = self.listener.shutdown(Shutdown::Both);
    }
}

impl Wire {
    fn new() -> Arc<Wire> {
        let connections = Vec::new();
        let state = State { rule: Rule::Open, free_at: Instant::now(), lost_bytes: 0, connections };
        Arc::new(Wire { state: Mutex::new(state), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics while it holds the lock")
    }

    /// Sets how the proxy treats the traffic from one node to another. The new rule also applies to bytes that still wait in the proxy.
    pub fn set(&self, rule: Rule) {
        let mut state = self.lock();
        state.rule = rule;
        if rule != Rule::Cut {
            let holed = |connection: &Arc<Connection>| connection.holed.load(Ordering::Relaxed);
            let open = state.connections.iter().filter_map(Weak::upgrade);
            open.filter(holed).for_each(|connection| connection.close());
        }
        self.changed.notify_all();
    }

    /// The number of bytes that the proxy has dropped in this direction between the two nodes.
    pub fn lost_bytes(&self) -> usize {
        self.lock().lost_bytes
    }

    /// Closes all proxied TCP connections between the two nodes of this `Wire`. Both directions of each connection are closed.
    pub fn reset(&self) {
        self.lock().connections.iter().filter_map(Weak::upgrade).for_each(|connection| connection.close());
    }

    fn register(&self, connection: &Arc<Connection>) {
        let mut state = self.lock();
        state.connections.retain(|known| known.strong_count() > 0);
        state.connections.push(Arc::downgrade(connection));
    }

    /// Blocks until the wire's rule (delay, rate limit or freeze) lets a chunk of `len` bytes pass. `sent` is the time when
    /// the chunk was sent. Returns false if the rule drops the chunk.
    fn pass(&self, sent: Instant, len: usize, connection: &Connection) -> bool {
        let mut state = self.lock();
        loop {
            match state.rule {
                Rule::Open => return true,
                Rule::Cut => {
                    connection.holed.store(true, Ordering::Relaxed);
                    state.lost_bytes += len;
                    return false;
                }
                Rule::Frozen => {
                    state = self.changed.wait(state).expect("no thread panics while it holds the lock")
                }
                Rule::Slow { delay, bytes_per_second } => {
                    let takes = Duration::from_secs_f64(len as f64 / f64::from(bytes_per_second.max(1)));
                    let through = state.free_at.max(sent + delay) + takes;
                    let wait = through.saturating_duration_since(Instant::now());
                    if wait.is_zero() {
                        state.free_at = through;
                        return true;
                    }
                    let woken = self.changed.wait_timeout(state, wait);
                    state = woken.expect("no thread panics while it holds the lock").0;
                }
            }
        }
    }
}

/// A TCP proxy that accepts the connections of one node and forwards them to one other node.
struct Proxy {
    address: SocketAddr,
    ended: Arc<AtomicBool>,
}

impl Proxy {
    /// Starts a proxy that forwards connections to `target`. The argument `there` controls the faults of traffic to `target`. The argument `back`
    /// does the same for traffic from `target`.
    fn start(target: SocketAddr, there: Arc<Wire>, back: Arc<Wire>) -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (address, ended) = (listener.local_addr()?, Arc::new(AtomicBool::new(false)));
        let seen = Arc::clone(&ended);
        std::thread::spawn(move || {
            for dialer in listener.incoming() {
                if seen.load(Ordering::Relaxed) {
                    return;
                }
                // If the target node is unreachable, the proxy closes the incoming connection. The connecting node retries later.
                let _ = dialer.and_then(|dialer| join(dialer, target, &there, &back));
            }
        });
        Ok(Proxy { address, ended })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections, so that it ends.
        let _ = TcpStream::connect(self.address);
    }
}

fn join(dialer: TcpStream, target: SocketAddr, there: &Arc<Wire>, back: &Arc<Wire>) -> io::Result<()> {
    let listener = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
    dialer.set_nodelay(true)?;
    listener.set_nodelay(true)?;
    let connection = Arc::new(Connection { dialer, listener, holed: AtomicBool::new(false) });
    there.register(&connection);
    back.register(&connection);
    let (dialer, listener) = (&connection.dialer, &connection.listener);
    pump(dialer.try_clone()?, listener.try_clone()?, Arc::clone(there), Arc::clone(&connection));
    pump(listener.try_clone()?, dialer.try_clone()?, Arc::clone(back), Arc::clone(&connection));
    Ok(())
}

/// Forwards one direction of a connection. One thread reads and another writes, so that reading continues while earlier bytes are delayed.
fn pump(from: TcpStream, to: TcpStream, wire: Arc<Wire>, connection: Arc<Connection>) {
    let (chunks, queued) = sync_channel(MAX_CHUNKS_LEN);
    std::thread::spawn(move || read(from, &chunks));
    std::thread::spawn(move || write(to, &queued, &wire, &connection));
}

fn read(mut from: TcpStream, chunks: &SyncSender<(Instant, Vec<u8>)>) {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(len) = from.read(&mut buffer) {
        if len == 0 || chunks.send((Instant::now(), buffer[..len].to_vec())).is_err() {
            return;
        }
    }
}

fn write(mut to: TcpStream, queued: &Receiver<(Instant, Vec<u8>)>, wire: &Wire, connection: &Connection) {
    for (sent, bytes) in queued {
        if wire.pass(sent, bytes.len(), connection) && to.write_all(&bytes).is_err() {
            connection.close();
            return;
        }
    }
    // The sender has closed its half of the TCP connection, so signal the end of the stream to the receiver.
    let _ = to.shutdown(Shutdown::Write);
}

/// The proxied network between all nodes of a test cluster. Nodes are numbered from 0.
pub struct Mesh {
    /// The one-way network paths between the nodes. `wires[a][b]` carries the bytes from node `a` to node `b`.
    wires: Vec<Vec<Arc<Wire>>>,
    /// The proxies, indexed by the connecting node, then by the called node; `None` where both are the same node.
    proxies: Vec<Vec<Option<Proxy>>>,
}

impl Mesh {
    /// Starts a proxy for each ordered pair of nodes. `addresses` are the peer addresses of the nodes.
    ///
    /// # Errors
    /// If no port is free, or an address is invalid.
    pub fn start(addresses: &[String]) -> anyhow::Result<Mesh> {
        let size = addresses.len();
        let wires: Vec<Vec<_>> = (0..size).map(|_| (0..size).map(|_| Wire::new()).collect()).collect();
        let mut proxies = Vec::new();
        for (from, sent) in wires.iter().enumerate() {
            let mut row = Vec::new();
            for (to, address) in addresses.iter().enumerate() {
                let address: SocketAddr = address.parse()?;
                let (there, back) = (Arc::clone(&sent[to]), Arc::clone(&wires[to][from]));
                let proxy = (from != to).then(|| Proxy::start(address, there, back));
                row.push(proxy.transpose()?);
            }
            proxies.push(row);
        }
        Ok(Mesh { wires, proxies })
    }

    /// The address at which node `from` reaches node `to`; `None` for the same node.
    pub fn address(&self, from: usize, to: usize) -> Option<String> {
        self.proxies[from][to].as_ref().map(|proxy| proxy.address.to_string())
    }

    /// Returns the handle that controls the proxied traffic from node `from` to node `to`.
    pub fn wire(&self, from: usize, to: usize) -> Arc<Wire> {
        Arc::clone(&self.wires[from][to])
    }

    /// Sets how the proxies treat all traffic from `node` to other nodes: they forward, delay, hold or drop it.
    pub fn from(&self, node: usize, rule: Rule) {
        self.wires[node].iter().for_each(|wire| wire.set(rule));
    }

    /// Sets how the proxies treat all traffic from other nodes to `node`: they forward, delay, hold or drop it.
    pub fn to(&self, node: usize, rule: Rule) {
        self.wires.iter().for_each(|row| row[node].set(rule));
    }

    /// Applies a rule to all bytes that `node` sends or receives.
    pub fn around(&self, node: usize, rule: Rule) {
        self.from(node, rule);
        self.to(node, rule);
    }

    /// Closes all connections of `node`.
    pub fn reset(&self, node: usize) {
        self.wires[node].iter().for_each(|wire| wire.reset());
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.wires.iter().flatten().for_each(|wire| wire.set(Rule::Open));
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        self.heal();
        self.wires.iter().flatten().for_each(|wire| wire.reset());
    }
}
