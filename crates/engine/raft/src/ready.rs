//! The interface between the core and its caller: [`Input`]s go in, and a [`Ready`] comes out.
//!
//! Raft is only safe if a node persists its state before it tells others about it (thesis 3.8).
//! Here that rule is a type. Votes and acknowledgements are locked in the [`Barrier`] of the write
//! they depend on, and only a [`Durable`] unlocks them. Other messages, including the leader's
//! appends, are sent in parallel with the write (thesis 10.2.1).

use bytes::Bytes;

use crate::membership::change::{AdminRefusal, Change};
use crate::types::entry::{Entry, HardState};
use crate::types::message::Envelope;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId, Term, WriteNumber};

pub use crate::event::RaftEvent;

/// An input to the Raft core: elapsed time, a message, a request, or a report from the disk, the
/// network or the state machine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// Advances the timers of the node, and updates its wall clock.
    Tick {
        /// The time since the previous `Input::Tick`, measured in ticks. One input can report
        /// several ticks.
        elapsed: u64,
        /// The wall clock in milliseconds, for the timestamps of entries that the core creates
        /// itself.
        wall_ms: u64,
    },
    /// The monotonic clock in microseconds, with any origin. It never decreases, and keeps running
    /// while the process or the host is suspended. In each turn, the caller first collects the
    /// other inputs, then reads the clock, and passes this input before the others. Leases and the
    /// uptime of entries depend on it. A node with leases does not vote until it has received this
    /// input.
    Clock {
        /// The reading of the monotonic clock, in microseconds.
        monotonic_us: u64,
    },
    /// A message arrived from a peer.
    Received(Envelope),
    /// Appends a command to the log, if this node is the leader.
    Propose {
        /// Identifies the proposal. It is returned in [`Ready::accepted`] or [`Ready::refused`].
        ticket: u64,
        /// The bytes for the state machine.
        command: Bytes,
        /// The wall clock at the time of the proposal, in milliseconds since the Unix epoch. The
        /// timestamp of the entry is based on it.
        timestamp_ms: u64,
    },
    /// Requests a read index: the index that must be applied before a linearizable read is served
    /// (thesis 6.4). Only a leader accepts it.
    ReadIndex {
        /// Identifies the read. It is returned in [`Ready::reads`], [`Ready::lease_reads`] or
        /// [`Ready::refused`].
        ticket: u64,
    },
    /// All writes up to this number are durable.
    Persisted(WriteNumber),
    /// The disk had no space for write `from`, so neither it nor any later write was performed. The
    /// caller must discard writes until it gets one with [`Write::after_disk_full`] set.
    DiskFull {
        /// The number of the write that failed because the disk was full.
        from: WriteNumber,
    },
    /// The state machine has applied all entries up to this index. The core may drop them from
    /// memory.
    Applied(Index),
    /// The response to a [`Fetch`]: entries for a lagging peer, read from disk because they are no
    /// longer in memory.
    Fetched {
        /// The peer that needs the entries.
        peer: NodeId,
        /// Consecutive entries from the requested index on; at least one.
        entries: Vec<Entry>,
    },
    /// Entries that the caller has read from the log, as requested by a [`Fetch`]. A peer needs
    /// them to repair its log or to become the leader.
    FetchedForRepair {
        /// The peer that needs the entries.
        peer: NodeId,
        /// Consecutive entries from the requested index on; none if the log has been compacted
        /// meanwhile.
        entries: Vec<Entry>,
    },
    /// This node has taken a snapshot of its own state. The snapshot is durable.
    SnapshotTaken {
        /// The last entry that the snapshot covers.
        last: EntryId,
    },
    /// With `Config::checkpoints`: the last entry of the full snapshot that peers can fetch from
    /// this node, or `None` if there is none any more.
    SnapshotExported(Option<EntryId>),
    /// Whether the state machine's storage is out of space. The node pauses as for a full log.
    StateFull(bool),
    /// Whether the state machine's storage is damaged. Such a node may be unable to write the
    /// snapshot that a follower needs, so it leads only if no other voter can.
    StateDamaged(bool),
    /// A snapshot from a peer has arrived completely and is on disk, but not installed yet. In the
    /// same turn, the core responds with [`Write::install`] or [`Ready::refused_snapshot`].
    SnapshotReceived(SnapshotMeta),
    /// The log has removed all entries up to this one. A snapshot holds their state.
    Compacted {
        /// The entry before the first one in the log.
        base: EntryId,
    },
    /// Messages to this peer were dropped before they were sent, for example because its queue
    /// overflowed. The leader goes back to probing.
    Dropped {
        /// The peer whose messages were dropped.
        peer: NodeId,
    },
    /// A peer accepted a connection from this node, which means that it is alive and has not
    /// detected a rollback.
    Accepted {
        /// The peer that accepted the connection.
        by: NodeId,
    },
    /// The connection to a peer was closed, and the reconnect was refused: its process has probably
    /// died. If the peer is the leader, this node starts a pre-vote early. The hint may be wrong,
    /// late or repeated.
    ConnectionRefused {
        /// The peer that refused the connection.
        peer: NodeId,
    },
    /// A peer refused this node's connection because it remembers a later start of this node. The
    /// data directory must be an older copy.
    RollbackDetected,
    /// Starts an election immediately, without a pre-vote.
    Campaign,
    /// Transfers leadership, if this node is the leader (thesis 3.10).
    Transfer {
        /// Identifies the request. It is returned in [`Ready::admin_outcomes`].
        ticket: u64,
        /// The next leader; `None` leaves the choice to this leader.
        to: Option<NodeId>,
    },
    /// Changes the membership, if this node is the leader (thesis chapter 4).
    Change {
        /// Identifies the request. It is returned in [`Ready::admin_outcomes`].
        ticket: u64,
        /// The requested membership change.
        change: Change,
    },
    /// Lets log time follow the wall clocks after they have leapt ahead, if this node is the leader
    /// (ADR 7).
    ConfirmTime {
        /// Identifies the request. It is returned in [`Ready::admin_outcomes`].
        ticket: u64,
        /// The current time according to the operator, in milliseconds since the Unix epoch. The
        /// request is refused unless the clocks of a quorum are within
        /// `Config::max_clock_leap_ms` of it.
        time_ms: u64,
    },
}

/// The work that the caller must do after a turn.
#[derive(Clone, Default, Hash, Debug)]
#[must_use = "dropping a Ready loses messages and writes"]
pub struct Ready {
    /// Data to persist, with the messages that depend on it. Writes must be performed in order, and
    /// reported with [`Input::Persisted`].
    pub write: Option<Write>,
    /// Messages that may be sent immediately, because they depend on no pending write.
    pub messages: Vec<Envelope>,
    /// Proposals that were appended to the log: ticket and entry.
    pub accepted: Vec<(u64, EntryId)>,
    /// Proposals and reads that were refused before they had any effect. A retry is safe.
    pub refused: Vec<(u64, Refusal)>,
    /// Reads that a heartbeat round has confirmed: ticket and read index. A read is linearizable
    /// once its index is applied.
    pub reads: Vec<(u64, Index)>,
    /// Reads that the lease has confirmed without a heartbeat round: ticket and read index. A read
    /// is linearizable once its index is applied.
    pub lease_reads: Vec<(u64, Index)>,
    /// The timestamp for the reads in `Ready::reads` and `Ready::lease_reads`, in milliseconds
    /// since the Unix epoch. The leader would give the same timestamp to a new entry.
    pub read_ms: u64,
    /// All entries up to this index may be applied: min(commit index, persisted index).
    pub apply_through: Index,
    /// Entries to read back from disk. The caller returns them in [`Input::Fetched`] or
    /// [`Input::FetchedForRepair`].
    pub fetches: Vec<Fetch>,
    /// Completed leadership transfers, membership changes and confirmations of the time, by ticket.
    /// Each request is reported exactly once.
    pub admin_outcomes: Vec<(u64, AdminOutcome)>,
    /// Snapshots that this node needs and a peer offers: the peer, and the last entry that the
    /// snapshot covers. The peer is the leader, or any node that responds to a repair request. An
    /// offer is repeated until this node has caught up.
    pub snapshot_offers: Vec<(NodeId, EntryId)>,
    /// The last entry of a received snapshot that this node does not install, because the snapshot
    /// is not needed or not valid.
    pub refused_snapshot: Option<EntryId>,
    /// Whether the caller should take a new snapshot soon: a peer needs one, and this node has
    /// none that is new enough.
    pub snapshot_wanted: bool,
    /// Events for logging and metrics. The caller may ignore them.
    pub events: Vec<RaftEvent>,
}

/// A write, and the messages that wait for it.
#[derive(Clone, Hash, Debug)]
pub struct Write {
    /// The number of this write, one higher than that of the write before.
    pub number: WriteNumber,
    /// Whether this is the first write since [`Input::DiskFull`]. The caller must discard all
    /// earlier writes that are still pending.
    pub after_disk_full: bool,
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// A received snapshot to install before `entries` are appended. If the log holds the last
    /// entry of the snapshot, the entries after it stay, because this node has acknowledged them.
    /// Otherwise all entries are removed. In both cases the log then starts after the snapshot.
    pub install: Option<SnapshotMeta>,
    /// Entries that replace damaged ones with the same ids ([`crate::stored::Stored::damaged`]), in
    /// ascending order. The log stores them at their old indices and truncates nothing. Once the
    /// write is durable the entries are repaired. Within the write, the order is `install`,
    /// `repaired`, `entries`.
    pub repaired: Vec<Entry>,
    /// Entries to append. If the log already holds the index of the first one, the log is truncated
    /// there first. May be empty: then the write only carries messages that wait for earlier
    /// writes.
    pub entries: Vec<Entry>,
    /// The messages that depend on this write.
    pub barrier: Barrier,
}

/// Messages that must not be sent before a write is durable. Only a [`Durable`] that covers the
/// write releases them.
#[derive(Clone, Hash, Debug)]
pub struct Barrier {
    number: WriteNumber,
    messages: Vec<Envelope>,
}

impl Barrier {
    /// Holds `messages` until write `number` is durable.
    pub(crate) fn new(number: WriteNumber, messages: Vec<Envelope>) -> Barrier {
        Barrier { number, messages }
    }

    /// The number of the disk write that must be durable before this barrier releases its messages.
    pub fn number(&self) -> WriteNumber {
        self.number
    }

    /// Returns the messages that this barrier has held back until a disk write was durable. The
    /// caller may now send them.
    ///
    /// # Panics
    /// If `durable` does not prove that this disk write is durable. Sending an acknowledgement
    /// before the fsync could lose data.
    pub fn release(self, durable: Durable) -> Vec<Envelope> {
        assert!(durable.0 >= self.number, "a barrier is released only after its write is durable");
        self.messages
    }
}

/// Proof that all writes up to a number are durable.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Durable(WriteNumber);

impl Durable {
    /// Attests that all writes up to `number` are durable.
    ///
    /// Only the storage layer should call this, after fsync has returned. A false attestation can
    /// lose committed entries.
    pub fn attest(number: WriteNumber) -> Durable {
        Durable(number)
    }

    /// The last write that is durable.
    pub fn number(self) -> WriteNumber {
        self.0
    }
}

/// A request to read entries back from the log, outside of the hot path.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fetch {
    /// The peer that needs the entries.
    pub peer: NodeId,
    /// Why the peer needs entries from the log. The purpose decides which `Input` the caller must
    /// use to deliver the entries that it has read.
    pub purpose: FetchKind,
    /// The index of the first entry to read.
    pub from: Index,
    /// The index of the last entry to read, unless `max_bytes` is reached earlier.
    pub through: Index,
    /// The size limit. At least one entry is read.
    pub max_bytes: usize,
}

/// Why a peer needs entries from the log.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub enum FetchKind {
    /// The peer needs entries that the leader no longer has in memory. The response is
    /// [`Input::Fetched`].
    Append,
    /// The peer has damaged entries, or is a candidate that needs to catch up. The response is
    /// [`Input::FetchedForRepair`].
    Repair,
}

/// Why a proposal or a read was refused. It had no effect, so a retry is safe.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub enum Refusal {
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node is transferring leadership. That ends within an election timeout, one way or the
    /// other.
    TransferInProgress,
    /// The disk of this node is full, so it gives up leadership.
    DiskFull,
    /// The leader has reached a limit: too many bytes wait to be committed or applied, or too many
    /// reads wait.
    Overloaded,
    /// The command is larger than `Config::max_command_bytes`.
    TooLarge,
}

/// The outcome of a leadership transfer, a membership change or a confirmation of the time.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum AdminOutcome {
    /// The request succeeded: the membership change or the confirmed time is committed, or the
    /// target of the transfer already leads. A node that was added as a voter starts as a learner,
    /// and is promoted automatically.
    Done {
        /// The node that the request added, if any. If the request was a leadership transfer to the
        /// current leader, this is the leader's id instead.
        node: Option<NodeId>,
    },
    /// This node has stopped leading during a transfer. Most likely the successor leads, or will
    /// lead in a moment.
    Transferred {
        /// The term that this node led.
        from: Term,
    },
    /// This node lost leadership before the request was committed. If the next leader has the
    /// request's entry in its log, that leader completes it.
    LeadershipLost,
    /// The request was refused for this reason. Nothing was changed.
    Refused(AdminRefusal),
}
