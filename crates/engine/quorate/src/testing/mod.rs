//! Run a whole cluster inside a test. Requires the `test-util` feature.
//!
//! A [`TestCluster`] consists of real nodes, with real threads, files and sockets. For a
//! deterministic search through thousands of fault schedules, use the `quorate-sim` crate instead.

mod network;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use tempfile::TempDir;

use self::network::ProxyNetwork;
use crate::{
    Config, Context, Node, NodeBuilder, NodeError, NodeId, Snapshot, StartError, StateMachine,
};

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long `drop` waits for the nodes. One of them may be stuck in the test's own closure.
const DROP_TIMEOUT: Duration = Duration::from_secs(10);

/// An in-process cluster whose nodes can be partitioned, stopped and restarted.
///
/// The nodes have the ids 1 to `size`. They keep their data in a temporary directory, and talk to
/// each other through loopback proxies that the cluster controls. Dropping the cluster stops the
/// nodes and deletes their data.
///
/// Methods that take a [`NodeId`] panic if it is not one of the cluster's. None of the methods has
/// a timeout: [`leader`](Self::leader), for example, waits forever if there is no quorum.
///
/// # Examples
///
/// ```
/// use quorate::testing::{Counter, TestCluster};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut cluster = TestCluster::start(3, Counter::default).await?;
/// let old_leader = cluster.leader().await;
/// cluster.node(old_leader).propose(1).await?;
///
/// // The majority elects a new leader and carries on.
/// cluster.isolate(old_leader);
/// let new_leader = cluster.leader().await;
/// assert_ne!(new_leader, old_leader);
/// cluster.node(new_leader).propose(1).await?;
///
/// // The old leader catches up, even across a restart.
/// cluster.heal();
/// let node = cluster.restart_node(old_leader).await?;
/// assert_eq!(node.read(Counter::value).await?, 2);
/// # Ok(())
/// # }
/// ```
pub struct TestCluster<S> {
    new_machine: Box<dyn Fn() -> S + Send + Sync>,
    config: Config,
    /// The latest handle to each node that has been started.
    nodes: BTreeMap<NodeId, Node<S>>,
    network: ProxyNetwork,
    dir: TempDir,
}

impl<S: StateMachine> TestCluster<S> {
    /// Starts `size` nodes and waits until all are [ready](Node::ready). `new_machine` creates the
    /// initial state whenever a node starts.
    ///
    /// # Errors
    ///
    /// Fails if a directory or a socket cannot be created, or a node fails to start.
    pub async fn start(
        size: u64,
        new_machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<TestCluster<S>, TestClusterError> {
        let mut cluster = TestCluster::new(size, new_machine)?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Prepares a cluster of `size` nodes without starting any.
    ///
    /// # Errors
    ///
    /// Fails if a directory or a socket cannot be created.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut cluster = TestCluster::new(1, Counter::default)?;
    /// cluster.config_mut().max_command_bytes = 4;
    /// let nodes = cluster.start_all().await?;
    /// assert!(nodes[0].propose(1).await.is_err(), "a `u64` takes eight bytes");
    /// # Ok(())
    /// # }
    /// ```
    pub fn new(
        size: u64,
        new_machine: impl Fn() -> S + Send + Sync + 'static,
    ) -> Result<TestCluster<S>, TestClusterError> {
        let config = Config {
            segment_bytes: 4 << 20,
            reserved_bytes: Some(0),
            proposal_timeout: Duration::from_secs(30),
            read_timeout: Duration::from_secs(30),
            ..Config::default()
        };
        Ok(TestCluster {
            new_machine: Box::new(new_machine),
            config,
            nodes: BTreeMap::new(),
            network: ProxyNetwork::start((1..=size).map(NodeId::new).collect())?,
            dir: tempfile::tempdir()?,
        })
    }

    /// Starts every node that is not running, waits until all are ready, and returns them in
    /// order of id.
    ///
    /// # Errors
    ///
    /// Fails if a node does not start, or stops before it is ready.
    pub async fn start_all(&mut self) -> Result<Vec<Node<S>>, TestClusterError> {
        let mut nodes = Vec::new();
        for id in self.ids() {
            nodes.push(self.start_node(id).await?);
        }
        for node in &nodes {
            node.ready().await?;
        }
        Ok(nodes)
    }

    /// Starts a node from whatever is in its data directory, unless it is already running. Does not
    /// wait for a leader.
    ///
    /// # Errors
    ///
    /// Fails if the node does not start.
    ///
    /// # Examples
    ///
    /// A node that loses its disk gets its data back from the others:
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mut cluster = TestCluster::start(3, Counter::default).await?;
    /// let id = quorate::NodeId::new(3);
    /// cluster.node(id).propose(7).await?;
    ///
    /// cluster.stop_node(id).await?;
    /// std::fs::remove_dir_all(cluster.data_dir(id))?;
    /// let node = cluster.start_node(id).await?;
    /// assert_eq!(node.read(Counter::value).await?, 7);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start_node(&mut self, id: NodeId) -> Result<Node<S>, StartError> {
        if let Some(node) = self.running().find(|node| node.id() == id) {
            return Ok(node.clone());
        }
        let node = self.builder(id)?.start((self.new_machine)()).await?;
        self.nodes.insert(id, node.clone());
        Ok(node)
    }

    /// Stops a node abruptly, without transferring leadership. Its data is kept, and it finishes
    /// the disk writes in progress. For a graceful stop, call [`Node::stop`].
    ///
    /// # Errors
    ///
    /// Returns the cause if the node had failed.
    pub async fn stop_node(&mut self, id: NodeId) -> Result<(), NodeError> {
        self.network.assert_contains(id);
        match self.nodes.remove(&id) {
            Some(node) => node.shutdown_now().await,
            None => Ok(()),
        }
    }

    /// [Stops](Self::stop_node) a node and [starts](Self::start_node) it again. Earlier handles to
    /// the node stay stopped.
    ///
    /// # Errors
    ///
    /// Fails if the node had failed, or does not start.
    pub async fn restart_node(&mut self, id: NodeId) -> Result<Node<S>, TestClusterError> {
        self.stop_node(id).await?;
        Ok(self.start_node(id).await?)
    }
}

impl<S> TestCluster<S> {
    /// Returns the configuration for nodes that start from now on.
    ///
    /// It begins as [`Config::default`], but with 4 MiB log segments, 30-second request
    /// timeouts and no reserve of disk space, so that tests start quickly and survive a busy or
    /// almost full host.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the [configuration](Self::config) for modification.
    pub fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    /// Returns the ids of all nodes, running or not.
    pub fn ids(&self) -> Vec<NodeId> {
        self.network.ids().to_vec()
    }

    /// Returns a handle to a running node.
    ///
    /// # Panics
    ///
    /// Panics if the node was never started, or was stopped with [`stop_node`](Self::stop_node).
    #[track_caller]
    pub fn node(&self, id: NodeId) -> Node<S> {
        let Some(node) = self.nodes.get(&id) else { panic!("{id} is not running") };
        node.clone()
    }

    /// Returns the running nodes, in order of id.
    pub fn nodes(&self) -> Vec<Node<S>> {
        self.running().cloned().collect()
    }

    /// Returns the data directory of a node.
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// Returns an address at which a node accepts peer connections. It survives restarts, and
    /// partitions do not affect it.
    pub fn peer_address(&self, id: NodeId) -> String {
        self.network.address(id, id)
    }

    /// Binds a new socket for a stopped node, and forwards its [address](Self::peer_address) to that
    /// socket. Use it to test an application that builds its node itself.
    ///
    /// # Errors
    ///
    /// Fails if no socket can be bound.
    pub fn listener(&self, id: NodeId) -> io::Result<TcpListener> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        self.network.route(id, listener.local_addr()?);
        Ok(listener)
    }

    /// Returns the builder that [`start_node`](Self::start_node) would use, so that you can start a
    /// stopped node with other options or another state machine, for example to test an upgrade.
    ///
    /// Partitions apply to the resulting node, but the cluster keeps no handle to it. The builder
    /// has [`init(true)`](NodeBuilder::init), so a new cluster forms if all nodes are empty.
    ///
    /// # Errors
    ///
    /// Fails if no socket can be bound.
    pub fn builder<T: StateMachine>(&self, id: NodeId) -> Result<NodeBuilder<T>, StartError> {
        let listener = self.listener(id).map_err(StartError::system("bind a socket"))?;
        let peers = self.ids().into_iter().map(|peer| (peer, self.network.address(id, peer)));
        Ok(Node::builder(self.data_dir(id))
            .id(id)
            .peers(peers)
            .init(true)
            .listener(listener)
            .config(self.config.clone()))
    }

    /// Waits until there is a leader that a majority of the voters can reach and acknowledges, and
    /// returns its id. A leader that has just been stopped or cut off is never returned.
    pub async fn leader(&self) -> NodeId {
        loop {
            let statuses: Vec<_> = self.running().map(Node::status).collect();
            let leader = statuses.iter().filter(|status| status.is_leader()).find(|leader| {
                let supporters = statuses.iter().filter(|status| {
                    status.voter
                        && (status.leader, status.term) == (Some(leader.node), leader.term)
                        && self.network.is_connected(status.node, leader.node)
                });
                supporters.count() as u64 > leader.voters / 2
            });
            if let Some(leader) = leader {
                return leader.node;
            }
            self.network.executor.sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    /// Cuts all links between the nodes in `group` and the other nodes, in both directions, until
    /// [`heal`](Self::heal). Partitions are cumulative.
    ///
    /// Open connections are closed and new ones are dropped. No data passes once this returns.
    pub fn partition(&self, group: impl IntoIterator<Item = NodeId>) {
        self.network.partition(&group.into_iter().collect::<Vec<_>>());
    }

    /// Cuts one node off from all others, until [`heal`](Self::heal).
    pub fn isolate(&self, id: NodeId) {
        self.partition([id]);
    }

    /// Restores all links. The nodes reconnect on their own, within about a second.
    pub fn heal(&self) {
        self.network.heal();
    }

    fn running(&self) -> impl Iterator<Item = &Node<S>> {
        self.nodes.values().filter(|node| node.inner.exit.borrow().is_none())
    }
}

impl<S> Drop for TestCluster<S> {
    fn drop(&mut self) {
        // The nodes must stop before their directories disappear. They run on their own threads, so
        // blocking the caller's runtime cannot delay them.
        self.nodes.values().for_each(|node| node.inner.stop.cancel());
        let deadline = std::time::Instant::now() + DROP_TIMEOUT;
        while self.running().next().is_some() && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl<S> fmt::Debug for TestCluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("dir", &self.dir.path())
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

/// A [`TestCluster`] could not be set up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestClusterError {
    /// The temporary directory or a proxy could not be created.
    #[error("cannot set up the test cluster: {0}")]
    Io(#[from] io::Error),
    /// A node failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A node failed while it was running.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// A minimal state machine for tests and examples. A command is a number to add, and its reply is
/// the new total.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Counter(u64);

impl Counter {
    /// Returns the total.
    pub fn value(&self) -> u64 {
        self.0
    }
}

impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _: &Context, amount: u64) -> u64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let value = self.0;
        Box::new(move |out| write!(out, "{value}"))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.0 = io::read_to_string(source)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}
