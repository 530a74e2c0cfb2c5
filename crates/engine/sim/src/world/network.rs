//! The simulated network: it delays, loses, duplicates and reorders messages. The real transport
//! deliberately guarantees no more than that ("may lose, repeat, delay; never alters"), so the
//! protocol must not rely on more.
//!
//! The network only computes arrival times; the event queue delivers the messages. Each direction
//! of a link is separate, so a link can be cut in one direction only. As between real nodes, it has
//! two connections, and the one for bulk messages does not delay the other.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::message::Message;
use quorate_raft::types::NodeId;
use quorate_replica::wire::PeerMessage;

use crate::rng::Rng;
use crate::world::event::ProcessId;

/// How a network treats messages.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// The minimum delay of a message, in microseconds.
    pub min_delay_us: u64,
    /// The mean of the random delay that is added to the minimum delay of each message, in
    /// microseconds.
    pub delay_mean_us: u64,
    /// How many of 1,000 messages are lost.
    pub loss_per_mille: u64,
    /// How many of 1,000 messages arrive twice.
    pub repeat_per_mille: u64,
    /// How many of 1,000 messages take a hundred times as long, so that they may arrive in a later
    /// term.
    pub straggle_per_mille: u64,
    /// Whether a link keeps the order of its messages, as one TCP connection does. Else they may
    /// overtake each other.
    pub ordered: bool,
}

impl NetworkOptions {
    /// A fast, ordered network without faults.
    pub fn healthy() -> NetworkOptions {
        NetworkOptions {
            min_delay_us: 50,
            delay_mean_us: 200,
            loss_per_mille: 0,
            repeat_per_mille: 0,
            straggle_per_mille: 0,
            ordered: true,
        }
    }
}

/// Counters of sent messages and of the network faults that affected them.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct NetworkCounters {
    /// The number of messages given to the network.
    pub sent: u64,
    /// Messages lost by chance.
    pub lost: u64,
    /// Messages that arrived twice.
    pub repeated: u64,
    /// The number of messages that took 100 times their normal delay to arrive.
    pub straggled: u64,
    /// Messages dropped because their link was cut.
    pub cut: u64,
    /// The number of messages that were delayed because their link was slow.
    pub slowed: u64,
    /// Messages lost in flight because their connection was reset.
    pub reset: u64,
    /// Messages dropped because their kind was blocked.
    pub filtered: u64,
    /// Messages dropped because they exceeded a size limit of the simulated network.
    pub too_large: u64,
}

/// The kinds of message that a fault can block.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum MessageKind {
    /// Requests for votes and pre-votes, and their responses.
    Vote,
    /// Messages that carry log entries: append requests to a follower, and catch-up messages to a
    /// candidate.
    Append,
    /// A follower's acknowledgement or rejection of entries.
    AppendAnswer,
    /// The leader's heartbeats, the responses to them, and `TimeoutNow` messages.
    Heartbeat,
    /// Snapshot offers, requests and chunks, and the messages that repair damaged entries.
    Snapshot,
    /// Clients' requests that one node hands to another, and their responses.
    Forward,
}

impl MessageKind {
    /// The kind of this message.
    pub fn of(message: &PeerMessage) -> MessageKind {
        match message {
            PeerMessage::Raft(envelope) => match envelope.message {
                Message::VoteRequest { .. }
                | Message::VoteResponse { .. }
                | Message::PreVoteRequest { .. }
                | Message::PreVoteResponse { .. } => MessageKind::Vote,
                Message::AppendRequest { .. } | Message::VoteCatchUp { .. } => MessageKind::Append,
                Message::AppendResponse { .. } | Message::AppendRejected { .. } => {
                    MessageKind::AppendAnswer
                }
                Message::SnapshotOffer { .. } => MessageKind::Snapshot,
                Message::RepairRequest { .. } | Message::RepairResponse { .. } => {
                    MessageKind::Snapshot
                }
                Message::Heartbeat { .. }
                | Message::HeartbeatResponse { .. }
                | Message::TimeoutNow { .. } => MessageKind::Heartbeat,
            },
            PeerMessage::SnapshotChunkRequest { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::ScanRequest { .. }
            | PeerMessage::ScanResponse { .. }
            | PeerMessage::SnapshotInUse { .. }
            | PeerMessage::SnapshotReleased { .. } => MessageKind::Snapshot,
            PeerMessage::Forward { .. }
            | PeerMessage::ForwardResponses { .. }
            | PeerMessage::ForwardRead { .. }
            | PeerMessage::StateChecksums { .. }
            | PeerMessage::ChecksumRequest { .. }
            | PeerMessage::ChecksumResponse { .. }
            | PeerMessage::StatusRequest { .. }
            | PeerMessage::StatusResponse { .. }
            | PeerMessage::AdminRequest { .. }
            | PeerMessage::MemberAddresses { .. } => MessageKind::Forward,
        }
    }
}

/// All kinds of message.
pub const MESSAGE_KINDS: [MessageKind; 6] = [
    MessageKind::Vote,
    MessageKind::Append,
    MessageKind::AppendAnswer,
    MessageKind::Heartbeat,
    MessageKind::Snapshot,
    MessageKind::Forward,
];

/// A message as the network sees it.
#[derive(Copy, Clone, Debug)]
pub struct Packet {
    /// The node that sends the message.
    pub from: NodeId,
    /// The node to which the message is sent.
    pub to: NodeId,
    /// The kind of the message.
    pub kind: MessageKind,
    /// The length of the message body in bytes.
    pub len: usize,
    /// Whether it uses the bulk connection.
    pub is_bulk: bool,
}

/// When a message arrives, in microseconds of virtual time.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Arrivals {
    /// The arrival time of the message; `None` if it is lost.
    pub first: Option<u64>,
    /// The arrival time of the duplicate, if the message is duplicated.
    pub copy: Option<u64>,
}

impl Arrivals {
    /// All arrival times: that of the message, then that of its duplicate.
    pub fn all(self) -> impl Iterator<Item = u64> {
        self.first.into_iter().chain(self.copy)
    }
}

/// The sender, the receiver, and whether it is the connection for bulk messages.
type Connection = (NodeId, NodeId, bool);

/// A connection of limited bandwidth drops messages that would wait for longer, as a full queue does.
const MAX_BACKLOG_US: u64 = 3_000_000;

/// All links between the nodes.
#[derive(Clone, Debug)]
pub struct Network {
    options: NetworkOptions,
    rng: Rng,
    /// The links that are cut, as (sender, receiver). The network drops all messages on them.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// The links whose bulk connection drops all messages, while the other one works.
    silent_bulk: BTreeSet<(NodeId, NodeId)>,
    /// When the last message of an ordered connection arrives.
    arrived_last: BTreeMap<Connection, u64>,
    /// The bandwidth of each connection from these nodes, in bytes per second.
    bandwidths: BTreeMap<NodeId, u64>,
    /// When a connection of limited bandwidth has sent all its messages.
    busy_until: BTreeMap<Connection, u64>,
    /// The extra delay of each slow link, in microseconds.
    slow: BTreeMap<(NodeId, NodeId), u64>,
    /// The time of the last connection reset on each link. Messages that were in flight at that
    /// time are lost.
    reset_at: BTreeMap<(NodeId, NodeId), u64>,
    /// Used to drop messages that were sent before the sender restarted. Each connection has two values:
    /// - The simulator's number for the sender's process (`ProcessId::number`), for the last
    ///   process from which the link accepted a message.
    /// - The send time of the first message that arrived from that process.
    heard: BTreeMap<Connection, (u64, u64)>,
    /// If set, the network drops all messages of this kind.
    filter: Option<MessageKind>,
    /// If set, all messages above this size in bytes are dropped.
    max_len: Option<usize>,
    /// A sender and a size in bytes: larger messages from that sender are dropped.
    max_len_from: Option<(NodeId, usize)>,
    /// A receiver and a size in bytes: larger messages to that receiver are dropped.
    max_len_to: Option<(NodeId, usize)>,
    counters: NetworkCounters,
}

impl Network {
    /// A network without cuts.
    pub fn new(options: NetworkOptions, rng: Rng) -> Network {
        Network {
            options,
            rng,
            cut: BTreeSet::new(),
            silent_bulk: BTreeSet::new(),
            arrived_last: BTreeMap::new(),
            bandwidths: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            slow: BTreeMap::new(),
            reset_at: BTreeMap::new(),
            heard: BTreeMap::new(),
            filter: None,
            max_len: None,
            max_len_from: None,
            max_len_to: None,
            counters: NetworkCounters::default(),
        }
    }

    /// Decides whether a message that is sent now is lost, delivered once, or delivered twice.
    /// Returns the arrival times.
    pub fn route(&mut self, now_us: u64, packet: Packet) -> Arrivals {
        let Packet { from, to, kind, len, is_bulk } = packet;
        assert!(from != to, "a node does not send to itself over the network");
        self.counters.sent += 1;
        if self.cut.contains(&(from, to)) || is_bulk && self.silent_bulk.contains(&(from, to)) {
            self.counters.cut += 1;
            return Arrivals::default();
        }
        if self.filter == Some(kind) {
            self.counters.filtered += 1;
            return Arrivals::default();
        }
        let of_sender =
            self.max_len_from.filter(|(node, _)| *node == from).map(|(_, max_len)| max_len);
        let of_receiver =
            self.max_len_to.filter(|(node, _)| *node == to).map(|(_, max_len)| max_len);
        if self.max_len.into_iter().chain(of_sender).chain(of_receiver).any(|max_len| len > max_len)
        {
            self.counters.too_large += 1;
            return Arrivals::default();
        }
        if self.rng.chance(self.options.loss_per_mille) {
            self.counters.lost += 1;
            return Arrivals::default();
        }
        let connection = (from, to, is_bulk);
        let Some(now_us) = self.transmit(now_us, connection, len) else {
            self.counters.lost += 1;
            return Arrivals::default();
        };
        let mut arrivals = Arrivals { first: Some(self.arrival(now_us, connection)), copy: None };
        if self.rng.chance(self.options.repeat_per_mille) {
            self.counters.repeated += 1;
            let mut copy_us = self.arrival(now_us, connection);
            // Delay some duplicates a lot: a duplicate is most dangerous long after its request was
            // completed.
            if self.options.straggle_per_mille > 0 && self.rng.chance(300) {
                copy_us += 100 * self.rng.exponential(self.options.delay_mean_us);
            }
            arrivals.copy = Some(copy_us);
        }
        arrivals
    }

    /// Returns when the last of `len` bytes has left the sender, or `None` if its queue is full.
    fn transmit(&mut self, now_us: u64, connection: Connection, len: usize) -> Option<u64> {
        let Some(bandwidth) = self.bandwidths.get(&connection.0) else { return Some(now_us) };
        let busy_until = self.busy_until.entry(connection).or_default();
        let sent_us = now_us.max(*busy_until) + len as u64 * 1_000_000 / bandwidth;
        self.counters.slowed += 1;
        (sent_us <= now_us + MAX_BACKLOG_US)
            .then_some(sent_us)
            .inspect(|at_us| *busy_until = *at_us)
    }

    fn arrival(&mut self, now_us: u64, connection: Connection) -> u64 {
        let (from, to, _) = connection;
        let mut delay =
            self.options.min_delay_us + self.rng.exponential(self.options.delay_mean_us);
        if let Some(slow_us) = self.slow.get(&(from, to)) {
            self.counters.slowed += 1;
            delay += slow_us;
        }
        if self.rng.chance(self.options.straggle_per_mille) {
            self.counters.straggled += 1;
            return now_us + delay * 100;
        }
        if self.options.ordered {
            let last = self.arrived_last.entry(connection).or_default();
            delay = delay.max((*last + 1).saturating_sub(now_us));
            *last = now_us + delay;
        }
        now_us + delay
    }

    /// Whether a message from `from` to `to` can arrive at all.
    pub fn carries(&self, from: NodeId, to: NodeId) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Cuts the link in this one direction.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    /// Cuts both directions between every node of `side` and every node of `rest`.
    pub fn partition(&mut self, side: &[NodeId], rest: &[NodeId]) {
        for &one in side {
            for &other in rest {
                assert!(one != other, "a node stands on one side of a partition only");
                self.cut(one, other);
                self.cut(other, one);
            }
        }
    }

    /// Restores the link from `from` to `to`, in that direction only.
    pub fn join(&mut self, from: NodeId, to: NodeId) {
        self.cut.remove(&(from, to));
    }

    /// Restores all cut and slow links, and removes all message filters. Random loss, duplication
    /// and delay stay.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.slow.clear();
        self.silent_bulk.clear();
        self.bandwidths.clear();
        self.filter = None;
        self.max_len = None;
        self.max_len_from = None;
        self.max_len_to = None;
    }

    /// Every message on the link takes `extra_us` longer in this one direction.
    pub fn slow(&mut self, from: NodeId, to: NodeId, extra_us: u64) {
        self.slow.insert((from, to), extra_us);
    }

    /// Limits each connection from the node `from` to `bytes_per_second`, which must be positive.
    pub fn throttle(&mut self, from: NodeId, bytes_per_second: u64) {
        self.bandwidths.insert(from, bytes_per_second);
    }

    /// Makes the bulk connection from `from` to `to` drop all messages. Heartbeats still arrive.
    pub fn silence_bulk(&mut self, from: NodeId, to: NodeId) {
        self.silent_bulk.insert((from, to));
    }

    /// Resets the connection from `from` to `to`: the messages in flight are lost.
    pub fn reset(&mut self, now_us: u64, from: NodeId, to: NodeId) {
        self.reset_at.insert((from, to), now_us);
    }

    /// Whether an arriving message must be dropped because its connection closed after `sent_us`. A
    /// connection closes when it is reset, or when the restarted sender opens a new connection.
    pub fn lost_in_reset(
        &mut self,
        sent_us: u64,
        from: ProcessId,
        to: NodeId,
        is_bulk: bool,
    ) -> bool {
        let link = (from.node, to);
        let (pid, first_us) =
            self.heard.entry((from.node, to, is_bulk)).or_insert((from.number, sent_us));
        let is_replaced = *pid != from.number && sent_us <= *first_us;
        if *pid != from.number && !is_replaced {
            *pid = from.number;
            *first_us = sent_us;
        }
        let lost =
            is_replaced || self.reset_at.get(&link).is_some_and(|reset_us| sent_us <= *reset_us);
        self.counters.reset += u64::from(lost);
        lost
    }

    /// Drops all further messages of this kind.
    pub fn filter(&mut self, kind: MessageKind) {
        self.filter = Some(kind);
    }

    /// Drops all further messages above `max_len` bytes, as when the path loses large packets.
    pub fn limit_len(&mut self, max_len: usize) {
        self.max_len = Some(max_len);
    }

    /// Makes the network drop each message from the node `from` if its body is larger than
    /// `max_len` bytes.
    pub fn limit_len_from(&mut self, from: NodeId, max_len: usize) {
        self.max_len_from = Some((from, max_len));
    }

    /// Makes the network drop each message to the node `to` if its body is larger than `max_len`
    /// bytes.
    pub fn limit_len_to(&mut self, to: NodeId, max_len: usize) {
        self.max_len_to = Some((to, max_len));
    }

    /// Whether the network drops large messages to some node.
    pub fn is_limited(&self) -> bool {
        self.max_len_to.is_some()
    }

    /// Changes the network's delays and fault rates.
    pub fn set_options(&mut self, options: NetworkOptions) {
        self.options = options;
    }

    /// The counts of sent messages and network faults so far.
    pub fn counters(&self) -> NetworkCounters {
        self.counters
    }
}
