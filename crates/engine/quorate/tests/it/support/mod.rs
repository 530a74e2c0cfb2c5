//! The state machine of these tests, and shorthands that put a deadline on `TestCluster` and `Node`
//! calls.

pub(crate) mod attacker;

use std::io::{self, ErrorKind, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate::error::AdminRefusal;
use quorate::recovery::Recovered;
use quorate::testing::TestCluster;
use quorate::{
    ClusterError, Config, Context, Digest, NewMember, Node, NodeBuilder, NodeError, NodeId,
    NodeStatus, Snapshot, StateMachine,
};

/// A guard against hanging tests, not a measure of speed.
pub(crate) const BOUND: Duration = Duration::from_secs(180);

pub(crate) type Cluster = TestCluster<Words>;

/// Stores every command in order. Each type of state machine compiles the runtime once more, so
/// this one has a word for each special behavior:
///
/// - `panic` panics in `apply`.
/// - `invalid` fails the check.
/// - `new` needs feature level 2.
/// - `full` fills its entry.
/// - `alarm TIME_MS` sets a timer, which adds the word `rang`.
#[derive(Default)]
pub(crate) struct Words {
    pub(crate) list: Vec<String>,
    pub(crate) release: Release,
}

#[derive(Copy, Clone, PartialEq, Eq, Default)]
pub(crate) enum Release {
    /// Understands only feature level 1.
    Previous,
    #[default]
    Current,
    /// Can restore no snapshot.
    Incompatible,
    /// Has the same state, but other replies.
    OtherReplies,
    /// Stores words in capitals, which neither the replies nor the digest show.
    Capitals,
    /// Stores each word twice, which the digest shows.
    Doubling,
    /// Has another version of the digest.
    OtherDigest,
    /// Has the kind of digest that the server uses, and adds this to its replies.
    HashesReplies(u8),
}

impl Words {
    pub(crate) fn of(release: Release) -> Words {
        Words { list: Vec::new(), release }
    }
}

impl StateMachine for Words {
    type Command = String;
    type Reply = u64;

    fn max_feature_level(&self) -> u16 {
        if self.release == Release::Previous { 1 } else { 2 }
    }

    fn required_level(word: &String) -> u16 {
        if word == "new" { 2 } else { 1 }
    }

    fn check(word: &String) -> Result<(), quorate::BoxError> {
        if word == "invalid" { Err("not a word".into()) } else { Ok(()) }
    }

    fn apply(&mut self, context: &Context, word: String) -> u64 {
        assert!(context.level <= self.max_feature_level(), "the release is too old");
        assert_ne!(word, "panic", "asked to panic");
        if self.release == Release::Doubling {
            self.list.push(word.clone());
        }
        self.list.push(if self.release == Release::Capitals { word.to_uppercase() } else { word });
        if let Release::HashesReplies(more) = self.release {
            return self.list.len() as u64 + u64::from(more);
        }
        self.list.len() as u64 + u64::from(self.release == Release::OtherReplies)
    }

    fn is_entry_full(&self) -> bool {
        self.list.last().is_some_and(|word| word == "full")
    }

    fn digest(&self) -> Option<Digest> {
        if let Release::HashesReplies(_) = self.release {
            return Some(Digest::Replies);
        }
        let version = 1 + u32::from(self.release == Release::OtherDigest);
        Some(Digest::State { version, hash: self.list.len() as u64 })
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.list.last()?.strip_prefix("alarm ")?.parse().ok()
    }

    fn wake(&mut self, _: &Context) {
        self.list.push("rang".to_owned());
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let all = self.list.join("\n");
        Box::new(move |out| out.write_all(all.as_bytes()))
    }

    fn restore(&mut self, source: &mut dyn Read) -> io::Result<()> {
        if self.release == Release::Incompatible {
            return Err(io::Error::new(ErrorKind::InvalidData, "missing field `priority`"));
        }
        self.list = io::read_to_string(source)?.lines().map(ToString::to_string).collect();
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

pub(crate) async fn start_all<S: StateMachine>(cluster: &mut TestCluster<S>) -> Vec<Node<S>> {
    bounded(cluster.start_all()).await.expect("the nodes start")
}

/// Starts the only node of a cluster that was restored or recovered.
pub(crate) async fn start_recovered<S: StateMachine>(new: &Recovered, machine: S) -> Node<S> {
    let mut config = new_cluster(1).config().clone();
    elect_quickly(&mut config);
    let builder = Node::builder(&new.directory).id(new.node).cluster_token(&new.token);
    builder.config(config).start(machine).await.expect("the node starts")
}

/// Waits until the status of `node` meets a condition, and returns that status.
pub(crate) async fn wait<S>(
    node: &Node<S>,
    mut condition: impl FnMut(&NodeStatus) -> bool,
) -> NodeStatus {
    // As a trait object, the condition does not compile the wait once more.
    let condition: &mut dyn FnMut(&NodeStatus) -> bool = &mut condition;
    let status = bounded(node.wait(condition)).await;
    status.expect("the node runs")
}

/// Polls a condition that is not part of a node's status.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    bounded(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

pub(crate) async fn stop<S: StateMachine>(node: &Node<S>) {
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
    bounded(node.read(|words| words.list.clone())).await.expect("a quorum is running")
}

/// A proposal that gets a log entry of its own, because it has an option.
pub(crate) fn unpacked<C>(command: C) -> quorate::Proposal<C> {
    quorate::Proposal::new(command).with_actor("test")
}

/// Proposes `count` words, numbered from `from`, with up to 50 in flight. Each takes an entry.
pub(crate) async fn propose(node: &Node<Words>, from: usize, count: usize) {
    for first in (from..from + count).step_by(50) {
        let words = (first..(first + 50).min(from + count))
            .map(|n| format!("word {n} {}", "x".repeat(200)));
        let in_flight: Vec<_> = words.map(|word| node.submit(unpacked(word))).collect();
        for pending in in_flight {
            bounded(pending.expect("the node accepts it")).await.expect("a quorum is running");
        }
    }
}

/// Waits until the first of `nodes` knows a leader among them, and returns its position.
pub(crate) async fn leader(nodes: &[Node<Words>]) -> usize {
    let ids: Vec<NodeId> = nodes.iter().map(Node::id).collect();
    let position = |status: &NodeStatus| ids.iter().position(|id| Some(*id) == status.leader);
    let status = wait(&nodes[0], |status| position(status).is_some()).await;
    position(&status).expect("it was just found")
}

/// Makes `target` the leader. Retries, because on a busy host a transfer can time out or another
/// node can win.
pub(crate) async fn transfer_to(node: &Node<Words>, target: NodeId) {
    bounded(async {
        loop {
            match node.transfer_leadership_to(target).await {
                Ok(_) => return,
                Err(ClusterError::TimedOut | ClusterError::NoLeader { .. }) => {}
                Err(ClusterError::Refused(
                    AdminRefusal::TransferTimedOut { .. }
                    | AdminRefusal::Replaying(_)
                    | AdminRefusal::OtherLeader(_)
                    | AdminRefusal::TransferInProgress { .. },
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
        wait(node, connected).await;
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
    let builder = joining(cluster, member, id).listener(socket);
    bounded(builder.start(Words::default())).await.expect("the node starts")
}

/// Returns a builder for a node that joins through `member`, in the data directory for `id`.
pub(crate) fn joining(cluster: &Cluster, member: &Node<Words>, id: NodeId) -> NodeBuilder<Words> {
    let peers = [member.status().peer_address];
    Node::builder(cluster.data_dir(id)).peers(peers).config(cluster.config().clone())
}

/// Waits until `node` knows a leader, counts `members` members, and is a voter or not.
pub(crate) async fn settled(node: &Node<Words>, members: usize, voter: bool) {
    let is_settled = |status: &NodeStatus| {
        status.peers.len() + 1 == members && status.voter == voter && status.leader.is_some()
    };
    wait(node, is_settled).await;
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

/// Copies a directory with all that it contains.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the directory exists") {
        let entry = entry.expect("it can be read");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else if let Err(error) = std::fs::copy(entry.path(), target) {
            // A running node may rename a temporary file at any time.
            assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        }
    }
}
