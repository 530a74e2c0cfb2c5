//! The events of a simulation run. They wait in the event queue of `Env` until `World` executes
//! them.

use bytes::Bytes;
use quorate_raft::types::{ClusterId, EntryId, Index, NodeId};
use quorate_replica::effect::FetchPurpose;
use quorate_wal::ReadPlan;

use crate::node::bootstrap::Step;
use crate::node::full_stop::Answers;
use crate::workload::request::{ClientId, Request, Response};

/// A scheduled event of the simulation. An event for a running node identifies its process
/// (`ProcessId`), and is ignored if that process has crashed.
#[derive(Debug)]
pub enum Event {
    /// A node's timer fires. If the node's deadline is reached, the node receives the elapsed
    /// ticks.
    Tick(ProcessId),
    /// A component of a running node, such as the replica, the log worker or the applier, executes
    /// its next step.
    Work(ProcessId, Work),
    /// An encoded message from one node arrives at another node.
    Deliver {
        /// The node process that sent the message.
        from: ProcessId,
        /// The node that receives the message.
        to: NodeId,
        /// The byte that identifies the message type on the network.
        kind: u8,
        /// The body of the frame.
        body: Bytes,
        /// The virtual time at which the message was sent, in microseconds.
        sent_us: u64,
        /// The sender's cluster.
        cluster: ClusterId,
        /// Whether the message uses the bulk connection.
        is_bulk: bool,
    },
    /// The request of a client arrives at a node.
    Request {
        /// The node that receives the request.
        node: NodeId,
        /// The request. It is boxed because it is rare and the largest of all events.
        request: Box<Request>,
    },
    /// A response arrives at a client.
    Response(Response),
    /// A client's timer fires.
    Wake {
        /// The client to wake.
        client: ClientId,
        /// The number of the alarm. The client ignores all alarms but the newest.
        alarm: u64,
    },
    /// The next scheduled fault is injected.
    Fault,
    /// A node without a cluster takes a step of the bootstrap protocol.
    Bootstrap(Box<Step>),
    /// A node that waits for a full-stop upgrade has asked its peers.
    Upgrade(Box<Answers>),
    /// The operator of that upgrade acts.
    Operate,
    /// A node is started again.
    Restart(NodeId),
    /// A started node connects to a peer. The peer either accepts the connection, or replies that
    /// the connecting node runs on an older copy of its own disk.
    Handshake {
        /// The node that connects, with the number of its start.
        from: ProcessId,
        /// The peer that receives the connection.
        to: NodeId,
    },
    /// A node tries to reconnect to a peer whose process was killed. It is refused if the peer is
    /// still down and the network carries the refusal.
    Reconnect {
        /// The node that connects.
        from: NodeId,
        /// The peer that was killed.
        to: NodeId,
    },
    /// The disk of a node is replaced by an earlier copy of it.
    RollBackDisk(NodeId),
    /// A node is cut off in both directions.
    Isolate(NodeId),
    /// Restores all links and briefly pauses `node`, which runs on an older copy of its disk. When
    /// the node resumes, it gets two inputs in one turn: a peer's warning that its disk is
    /// outdated, and a vote request from `by`.
    ResumeRolledBack {
        /// The node that runs on an older copy of its disk.
        node: NodeId,
        /// The node that campaigns.
        by: NodeId,
    },
    /// A second process of a node starts on an earlier copy of the node's disk, while the first
    /// process keeps running.
    StartDuplicate(NodeId),
    /// The process of a node dies, and is started again immediately.
    CrashAndRestart(NodeId),
    /// A node campaigns immediately, even if it has just heard a leader.
    ForceCampaign {
        /// The node that campaigns.
        by: NodeId,
        /// If set, the network starts to drop all messages from this node when the election begins.
        muted: Option<NodeId>,
    },
    /// An operator asks the leader to transfer its leadership to any other node.
    TransferLeadership,
    /// The next step of the current lease attack.
    LeaseAttack,
    /// A node's disk works normally again: it has free space, and all its scheduled and random
    /// faults are cancelled.
    HealDisk(NodeId),
    /// All network links are restored.
    Heal,
}

/// One step of a component of a running node, such as the replica, the log worker or the applier.
/// The node may crash between any two steps.
#[derive(Debug)]
pub enum Work {
    /// The replica processes its queued inputs, and the resulting effects are executed.
    Turn,
    /// The log worker writes the next batch from its queue.
    LogWrite,
    /// The sync of the log worker returns.
    LogSync,
    /// The replica has requested log entries from the disk. In this step, the node looks up their
    /// positions in the log files.
    FetchPlan(Fetch),
    /// The node reads log entries from its disk, because the replica has requested them.
    FetchRead {
        /// Why the replica needs the entries from the log.
        purpose: FetchPurpose,
        /// The positions of the requested entries in the log files. Boxed, so that this rare
        /// variant does not enlarge every event.
        plan: Box<ReadPlan>,
    },
    /// The applier executes its next task: it applies a batch, serves a read, or takes or restores
    /// a snapshot.
    Apply,
    /// The node writes its new snapshot to a file. The file is not durable yet.
    SnapshotWrite,
    /// A snapshot that was written becomes durable.
    SnapshotFinish,
    /// The file of a checkpoint is written and becomes durable.
    CheckpointWrite,
    /// The state machine's store commits the changes of a checkpoint.
    CheckpointSave,
    /// The log starts a new segment, so that it can drop the current one.
    CloseSegment {
        /// The last entry that must leave the disk.
        through: Index,
    },
    /// The scrub reads the log, and retires a damaged segment.
    Scrub {
        /// Whether reading the last segment fails although it is intact.
        has_read_error: bool,
    },
    /// The log drops entries that a snapshot covers.
    Compact {
        /// The index of the last entry that the compaction may delete from the log.
        through: Index,
        /// The snapshots that peers are fetching.
        keep: Vec<EntryId>,
    },
    /// A chunk of a snapshot is read for a peer.
    ReadChunk {
        /// The peer that requested the snapshot chunk.
        to: NodeId,
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The number of the requested chunk within the snapshot.
        chunk: u64,
    },
    /// A received chunk of a snapshot is stored, or a checkpoint is pinned or released.
    ChunkJob,
}

/// A request of the replica to read entries back from the log.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// Why the replica needs the entries.
    pub purpose: FetchPurpose,
    /// The index of the first entry to read.
    pub from: Index,
    /// The highest index to read.
    pub through: Index,
    /// The maximum total size of the entries to read, in bytes. The first entry is read even if it
    /// is larger.
    pub max_bytes: usize,
}

/// Identifies one process of a node, from its start to its crash.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct ProcessId {
    /// The id of the node.
    pub node: NodeId,
    /// The number of the start, from 1.
    pub number: u64,
}
