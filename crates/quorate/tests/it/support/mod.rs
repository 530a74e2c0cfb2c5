//! The state machine of these tests, and shorthands that put a deadline on `TestCluster` and `Node`
//! calls.

pub(crate) mod attacker;

use std::io::Read;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate::testing::TestCluster;
use quorate::{
    AdminRefusal, ClusterError, Config, Context, NewMember, Node, NodeBuilder, NodeError, NodeId,
    NodeStatus, Snapshot, StateMachine,
};

/// A guard against hanging tests, not a measure of speed.
pub(crate) const BOUND: Duration = Duration::from_secs(180);

pub(crate) type Cluster = TestCluster<Words>;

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
        assert!(!word.starts_with("panic"), "asked to panic");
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

pub(crate) const fn n(id: u64) -> NodeId {
    NodeId::new(id)
}

/// Awaits `future`, and panics if that takes longer than `BOUND`.
pub(crate) async fn bounded<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(BOUND, future).await.expect("timed out")
}

/// Prepares `size` nodes without starting them.
pub(crate) fn new_cluster(size: u64) -> Cluster {
    TestCluster::new(size, Words::default).expect("the cluster is set up")
}

/// Makes nodes take a snapshot after about 16 KiB of log, with small segments and small chunks.
pub(crate) fn use_small_snapshots(cluster: &mut Cluster) {
    let config = cluster.config_mut();
    config.max_command_bytes = 1024;
    config.segment_bytes = 128 << 10;
    config.min_snapshot_log_bytes = 16 << 10;
    config.snapshot_chunk_bytes = 1000;
}

/// Shortens the election timeout, for which a node waits after a restart. Use it only for a sole
/// voter, which cannot lose its leadership on a busy host.
pub(crate) fn elect_quickly(config: &mut Config) {
    config.election_timeout = Duration::from_millis(120);
    config.heartbeat = Duration::from_millis(40);
}

/// Returns the index that `node` has applied. Unlike the status, it covers every call that has
/// returned.
pub(crate) async fn applied_index<S: StateMachine>(node: &Node<S>) -> u64 {
    bounded(node.read_stale(|_| ())).await.expect("the node runs").applied.index.0
}

pub(crate) fn addresses(cluster: &Cluster) -> Vec<(u64, String)> {
    cluster.ids().into_iter().map(|id| (id.get(), cluster.peer_address(id))).collect()
}

pub(crate) async fn start(cluster: &mut Cluster, id: NodeId) -> Node<Words> {
    bounded(cluster.start_node(id)).await.expect("the node starts")
}

pub(crate) async fn start_all(cluster: &mut Cluster) -> Vec<Node<Words>> {
    bounded(cluster.start_all()).await.expect("the nodes start")
}

pub(crate) async fn stop<S>(node: &Node<S>) {
    bounded(node.stop()).await.expect("the node stops cleanly");
}

pub(crate) async fn shutdown<S>(node: &Node<S>) {
    bounded(node.shutdown_now()).await.expect("the node stops cleanly");
}

/// Waits until `node` fails, and returns the cause.
pub(crate) async fn failure<S>(node: &Node<S>) -> NodeError {
    bounded(node.stopped()).await.expect_err("the node fails")
}

pub(crate) async fn words(node: &Node<Words>) -> Vec<String> {
    bounded(node.read(|words| words.0.clone())).await.expect("a quorum is running")
}

/// Proposes `count` words, numbered from `from`, with up to 50 in flight.
pub(crate) async fn propose(node: &Node<Words>, from: usize, count: usize) {
    for first in (from..from + count).step_by(50) {
        let words = (first..(first + 50).min(from + count))
            .map(|n| format!("word {n} {}", "x".repeat(200)));
        let in_flight: Vec<_> =
            words.map(|word| node.submit(quorate::Proposal::new(word))).collect();
        for pending in in_flight {
            bounded(pending.expect("the node accepts it")).await.expect("a quorum is running");
        }
    }
}

/// Waits until the first of `nodes` knows a leader among them, and returns its position.
pub(crate) async fn leader(nodes: &[Node<Words>]) -> usize {
    let ids: Vec<NodeId> = nodes.iter().map(Node::id).collect();
    let position = |status: &NodeStatus| ids.iter().position(|id| Some(*id) == status.leader);
    let status =
        bounded(nodes[0].wait(|status| position(status).is_some())).await.expect("the node runs");
    position(&status).expect("it was just found")
}

/// Makes `target` the leader. Retries, because on a busy host a transfer can time out or another
/// node can win.
pub(crate) async fn transfer_to(node: &Node<Words>, target: NodeId) {
    bounded(async {
        loop {
            match node.transfer_leadership_to(target).await {
                Ok(leader) if leader == target => return,
                Ok(_) | Err(ClusterError::TimedOut | ClusterError::NoLeader { .. }) => {}
                Err(ClusterError::Refused(
                    AdminRefusal::TransferTimedOut { .. } | AdminRefusal::TransferInProgress { .. },
                )) => {}
                Err(error) => panic!("{target} cannot lead: {error}"),
            }
        }
    })
    .await;
}

/// Waits until every node is connected to every other.
pub(crate) async fn all_connected(nodes: &[Node<Words>]) {
    let connected = |status: &NodeStatus| {
        status.peers.len() + 1 >= nodes.len() && status.peers.iter().all(|peer| peer.connected)
    };
    for node in nodes {
        bounded(node.wait(connected)).await.expect("the node runs");
    }
}

/// Adds a node through `member`, and starts it with an empty data directory.
pub(crate) async fn join(
    cluster: &Cluster,
    member: &Node<Words>,
    describe: impl FnOnce(String) -> NewMember,
) -> Node<Words> {
    let socket = socket();
    let address = socket.local_addr().expect("the socket is bound").to_string();
    let id = bounded(member.add_member(describe(address))).await.expect("the node is added");
    joining(cluster, member, id)
        .listener(socket)
        .start(Words::default())
        .await
        .expect("the node starts")
}

/// Returns a builder for the node `id`, which has been added to the cluster of `member`.
pub(crate) fn joining<S: StateMachine>(
    cluster: &Cluster,
    member: &Node<Words>,
    id: NodeId,
) -> NodeBuilder<S> {
    let cluster_id = member.cluster_id().expect("the cluster has formed");
    Node::builder(cluster.data_dir(id)).id(id).join(cluster_id).config(cluster.config().clone())
}

/// Waits until `node` knows a leader, counts `members` members, and is a voter or not.
pub(crate) async fn settled(node: &Node<Words>, members: usize, voter: bool) {
    let is_settled = |status: &NodeStatus| {
        status.peers.len() + 1 == members && status.voter == voter && status.leader.is_some()
    };
    bounded(node.wait(is_settled)).await.expect("the node runs");
}

/// Binds a socket on a loopback address of its own, so that no outgoing connection takes the port
/// while its node restarts. Falls back to 127.0.0.1 on systems that have no other loopback address.
pub(crate) fn socket() -> TcpListener {
    static SOCKETS: AtomicU32 = AtomicU32::new(0);
    let number =
        std::process::id().wrapping_mul(64).wrapping_add(SOCKETS.fetch_add(1, Ordering::Relaxed));
    let [_, high, middle, low] = number.to_be_bytes();
    TcpListener::bind((Ipv4Addr::new(127, 128 | high & 63, middle, low), 0))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .expect("a free port")
}
