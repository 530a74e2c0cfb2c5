//! A cluster in one process on free ports and temporary directories, and the state machine of these tests.

use std::io::Read;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate::{
    AdminRefusal, ClusterError, Config, Context, Node, NodeStatus, Snapshot, StartError, StateMachine,
};

/// Stores every command in order. A command that begins with `panic` panics.
#[derive(Default)]
pub(crate) struct Words(pub(crate) Vec<String>);

impl StateMachine for Words {
    type Command = String;
    type Reply = u64;

    fn max_feature_level(&self) -> u16 {
        2
    }

    fn apply(&mut self, _: &Context, word: String) -> u64 {
        assert!(!word.starts_with("panic"), "told to panic");
        self.0.push(word);
        self.0.len() as u64
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let all = self.0.join("\n");
        Box::new(move |out| out.write_all(all.as_bytes()))
    }

    fn restore(&mut self, source: &mut dyn Read) -> std::io::Result<()> {
        let mut all = String::new();
        source.read_to_string(&mut all)?;
        self.0 = all.lines().map(ToString::to_string).collect();
        Ok(())
    }
}

/// The nodes of a cluster. Each can be started and stopped.
pub(crate) struct Cluster {
    host: Ipv4Addr,
    dir: tempfile::TempDir,
    pub(crate) members: Vec<(u64, String)>,
    /// The listening socket of each node, bound in advance so that all addresses are known before any node starts. A node takes its socket at its
    /// first start, which leaves `None` here.
    listeners: Vec<Option<TcpListener>>,
    /// The settings of nodes that are started from now on.
    pub(crate) config: Config,
}

/// A time limit against hanging tests, not a measure of speed.
pub(crate) const BOUND: Duration = Duration::from_secs(180);

impl Cluster {
    /// `size` nodes, none started.
    pub(crate) fn new(size: u64) -> Cluster {
        let host = own_host();
        let listeners: Vec<TcpListener> =
            (0..size).map(|_| TcpListener::bind((host, 0)).expect("a free port")).collect();
        let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
        let members = (1..).zip(listeners.iter().map(address)).collect();
        let dir = tempfile::tempdir().expect("a temporary directory");
        // Use small log segments, because each node preallocates one at its start. On a busy machine, a shorter election
        // timeout would cause elections, and the default timeouts of requests would expire.
        let (proposal_timeout, read_timeout) = (Duration::from_secs(60), Duration::from_secs(30));
        let config = Config { segment_bytes: 4 << 20, proposal_timeout, read_timeout, ..Config::default() };
        Cluster { host, dir, members, listeners: listeners.into_iter().map(Some).collect(), config }
    }

    /// A socket for a node that joins.
    pub(crate) fn socket(&self) -> TcpListener {
        TcpListener::bind((self.host, 0)).expect("a free port")
    }

    /// The directory of a node.
    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("n{id}"))
    }

    /// Starts a node, for the first time or again.
    pub(crate) async fn try_start(&mut self, id: u64) -> Result<Node<Words>, StartError> {
        self.try_start_with(id, Words::default()).await
    }

    /// Starts a node with `words` as the initial state of its state machine.
    pub(crate) async fn try_start_with(&mut self, id: u64, words: Words) -> Result<Node<Words>, StartError> {
        let config = self.config.clone();
        let builder = Node::builder(self.directory(id))
            .id(id)
            .cluster("tests")
            .peers(self.members.clone())
            .config(config);
        let place = usize::try_from(id - 1).expect("a small id");
        let builder = match self.listeners[place].take() {
            Some(listener) => {
                listener.set_nonblocking(true).expect("a socket that does not block");
                builder.listen_on(listener)
            }
            None => builder,
        };
        builder.start(words).await
    }

    /// Returns a builder for node `id`, with the node's data directory and the settings of this test cluster.
    pub(crate) fn builder<S: StateMachine>(&self, id: u64) -> quorate::NodeBuilder<S> {
        let builder = quorate::Node::<S>::builder(self.directory(id)).id(id).cluster("tests");
        builder.peers(self.members.clone()).config(self.config.clone())
    }

    /// Starts a node, and panics if the start fails.
    pub(crate) async fn start(&mut self, id: u64) -> Node<Words> {
        self.try_start(id).await.expect("the node starts")
    }

    /// Starts all nodes and waits until each knows a leader.
    pub(crate) async fn start_all(&mut self) -> Vec<Node<Words>> {
        let mut nodes = Vec::new();
        for id in 1..=self.members.len() as u64 {
            nodes.push(self.start(id).await);
        }
        for node in &nodes {
            bounded(node.ready()).await.expect("the node runs");
        }
        nodes
    }
}

/// Awaits `wanted`, and panics if that takes longer than `BOUND`.
pub(crate) async fn bounded<T>(wanted: impl Future<Output = T>) -> T {
    tokio::time::timeout(BOUND, wanted).await.expect("it happens within its bound")
}

/// The position of the leader in `nodes`, according to the first node. Waits if there is no leader.
pub(crate) async fn leader(nodes: &[Node<Words>]) -> usize {
    let place = |id| nodes.iter().position(|node| node.status().node == id);
    let known = bounded(nodes[0].wait(|status| place(status.leader).is_some())).await.expect("the node runs");
    place(known.leader).expect("it was found just now")
}

/// Makes a node the leader. On a slow machine it may not take over in time, or another node may win: then the
/// transfer is repeated.
pub(crate) async fn hand_over(asked: &Node<Words>, to: u64) {
    bounded(async {
        loop {
            match asked.transfer_leadership(Some(to)).await {
                Ok(leader) if leader == to => return,
                Ok(_) | Err(ClusterError::TimedOut | ClusterError::NoLeader { .. }) => {}
                Err(ClusterError::Refused(
                    AdminRefusal::TransferTimedOut { .. } | AdminRefusal::TransferInProgress { .. },
                )) => {}
                Err(other) => panic!("node {to} can lead: {other}"),
            }
        }
    })
    .await;
}

/// Waits until each node has a connection to each other one.
pub(crate) async fn all_met(nodes: &[Node<Words>]) {
    let met = |status: &NodeStatus| {
        status.peers.len() + 1 >= nodes.len() && status.peers.iter().all(|peer| peer.connected)
    };
    for node in nodes {
        bounded(node.wait(met)).await.expect("the node runs");
    }
}

/// A loopback address in 127.0.0.0/8 that no other test cluster uses. Outgoing connections use 127.0.0.1, so they take no port of this address. Falls
/// back to 127.0.0.1 on systems that cannot bind other loopback addresses.
fn own_host() -> Ipv4Addr {
    static CLUSTERS: AtomicU32 = AtomicU32::new(0);
    let number = std::process::id().wrapping_mul(64).wrapping_add(CLUSTERS.fetch_add(1, Ordering::Relaxed));
    let [_, high, middle, low] = number.to_be_bytes();
    let own = Ipv4Addr::new(127, 128 | high & 63, middle, low);
    if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
}
