//! The events that the explorer can apply to one node.

use quorate_raft::message::Envelope;
use quorate_raft::types::NodeId;

use crate::explore::model::topology::ChangeRequest;
use crate::explore::node::snapshot::Snapshot;

/// An event that the explorer applies to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A message arrives.
    Deliver(Envelope),
    /// The oldest write in progress becomes durable.
    Persist,
    /// The node campaigns.
    Campaign,
    /// A client proposes the command with this number.
    Propose(u8),
    /// A leader's heartbeat timer fires.
    Heartbeat,
    /// A leader has heard no other node for an election timeout.
    QuorumTimeout,
    /// The node loses all data that is not durable, and restarts.
    Crash,
    /// A node crashes during a snapshot install: the snapshot file has its final name, but the rest
    /// of the write is not durable.
    CrashInInstall,
    /// The node applies its committed, persisted entries and takes a snapshot. The snapshot is
    /// durable immediately.
    Snapshot,
    /// A node compacts its log up to its snapshot.
    Compact,
    /// The node receives a complete, durable snapshot that some node took. The transfer itself is
    /// not modelled.
    Install(Snapshot),
    /// A leader is asked to transfer leadership to this node.
    Transfer(NodeId),
    /// A leader is asked to change the members.
    Change(ChangeRequest),
}
