//! An attacker with the identity of a member or of an unknown node: its messages, and its links to
//! the nodes.
//!
//! The attacker sends no forgeries that Raft cannot detect (ADR 22): false votes, false
//! acknowledgements, and false claims of a leader or a voter about its own log.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_raft::bootstrap::{Bootstrap, ClusterRecord};
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::membership::Change;
use quorate_raft::message::{CampaignReason, Envelope, Message, PeerHealth};
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, GroupId, Index, MAX_NODE_ID, NodeId, StartId, Term};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::{StateChecksum, VersionedHash};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::wire;
use quorate_replica::wire::{ForwardResponse, PeerMessage};
use quorate_transport::{
    ConnectionClass, Endpoint, Frame, Link, SendError, SharedBootstrap, TransportConfig,
};
use quorate_wal::{DataDir, Identity, Owner, RealDisk};
use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A seeded source of field values.
pub(crate) struct Entropy(Xoshiro256PlusPlus);

impl Entropy {
    pub(crate) fn new(seed: u64) -> Entropy {
        Entropy(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    fn next(&mut self) -> u64 {
        self.0.random()
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound)
    }

    /// A random boundary value, or a number close to `near`.
    fn number(&mut self, near: u64) -> u64 {
        let ends = [0, 1, 2, 63, 64, 1 << 32, 1 << 40, 1 << 61, 1 << 62, (1 << 62) + 1, u64::MAX];
        match self.below(3) {
            0 => near.wrapping_add(self.below(5)).wrapping_sub(2),
            _ => ends[usize::try_from(self.below(ends.len() as u64)).expect("it is small")],
        }
    }
}

/// The attacker's knowledge of a node.
#[derive(Copy, Clone)]
pub(crate) struct Target {
    /// The id of the attacked node.
    pub(crate) to: NodeId,
    /// The current term of the attacked node.
    pub(crate) term: u64,
    /// The last log index of the node that the test attacks.
    pub(crate) last: u64,
}

fn message(entropy: &mut Entropy, target: Target) -> PeerMessage {
    if entropy.below(2) == 0 {
        let term = Term(entropy.number(target.term));
        let message = raft_message(entropy, target);
        return PeerMessage::Raft(Envelope { from: NodeId::new(3), to: target.to, term, message });
    }
    let near = target.last;
    let last = EntryId::new(entropy.number(target.term), entropy.number(near));
    let number = entropy.number(near);
    let ticket = Ticket(entropy.next());
    let yes = entropy.below(2) == 0;
    match entropy.below(13) {
        0 | 1 => PeerMessage::Forward { proposals: vec![(ticket, command(entropy, number), yes)] },
        2 => {
            let forged = ProposalResponse {
                outcome: Ok(Bytes::from_static(b"made up")),
                index: Index(1),
                trace: None,
            };
            PeerMessage::ForwardResponses {
                responses: vec![(ticket, ForwardResponse::Proposal(forged))],
            }
        }
        3 => PeerMessage::ForwardRead { ticket },
        4 => {
            let response = if yes {
                ForwardResponse::ReadIndex { index: Index(number), time_ms: number }
            } else {
                ForwardResponse::NotLeader
            };
            PeerMessage::ForwardResponses { responses: vec![(ticket, response)] }
        }
        5 if yes => PeerMessage::StatusRequest { ticket },
        5 => PeerMessage::StatusResponse {
            ticket,
            status: Bytes::copy_from_slice(&number.to_le_bytes()),
        },
        6 => PeerMessage::SnapshotChunkRequest { last, chunk: number },
        7 => {
            let name = SnapshotId { last, bytes: number, checksum: 0 };
            PeerMessage::SnapshotChunk {
                name,
                chunk: entropy.number(1),
                bytes: Bytes::from(vec![7; 300_000]),
            }
        }
        8 if yes => PeerMessage::SnapshotGone { last },
        8 => PeerMessage::SnapshotInUse { last },
        9 => {
            let checksum = |place: u64| StateChecksum {
                index: Index((near / 64 + place) * 64),
                replies: entropy.next(),
                digest: Some(VersionedHash { version: 1, hash: place }),
            };
            PeerMessage::StateChecksums { checksums: (0..3).map(checksum).collect() }
        }
        10 => {
            let address = "127.0.0.1:1".to_owned();
            let members = (0..entropy.below(100))
                .map(|_| (NodeId::new(1 + entropy.below(MAX_NODE_ID)), address.clone()));
            PeerMessage::MemberAddresses { members: members.collect() }
        }
        11 => {
            let node = NodeId::new(1 + entropy.below(MAX_NODE_ID));
            PeerMessage::AdminRequest {
                ticket,
                request: AdminRequest::Change(Change::Remove { node }),
            }
        }
        _ => {
            let responses = vec![(ticket, ForwardResponse::Admin(Ok(Some(NodeId::new(2)))))];
            PeerMessage::ForwardResponses { responses }
        }
    }
}

/// A command of any kind, with or without a request id.
fn command(entropy: &mut Entropy, number: u64) -> Bytes {
    let kinds = [
        CommandKind::User,
        CommandKind::OpenSession,
        CommandKind::RaiseLevel,
        CommandKind::Group,
        CommandKind::Pack,
    ];
    let kind = kinds[usize::try_from(entropy.below(5)).expect("it is small")];
    let key = RequestId::Key(Bytes::copy_from_slice(&entropy.next().to_le_bytes()));
    let len = usize::try_from(entropy.below(9)).expect("it is small");
    let body = Bytes::copy_from_slice(&number.to_le_bytes()[..len]);
    let request_id = (entropy.below(2) == 0).then_some(key);
    CommandEnvelope { kind, body, request_id, ..CommandEnvelope::default() }
        .encode()
        .expect("its fields are short")
}

/// A random Raft message.
fn raft_message(entropy: &mut Entropy, target: Target) -> Message {
    let near = target.last;
    let mut id = || EntryId::new(entropy.number(target.term), entropy.number(near));
    let last = id();
    let other = id();
    let number = entropy.number(near);
    let round = entropy.number(9);
    let yes = entropy.below(2) == 0;
    let payload = Payload::Command(Bytes::from_static(b"made up"));
    let entry = Entry { id: other, timestamp_ms: number, uptime_ms: number, payload };
    let entries = if yes { vec![entry.clone(), entry] } else { Vec::new() };
    let index = Index(number);
    match entropy.below(14) {
        0 => Message::PreVoteRequest { last, two_voters: false },
        1 => Message::PreVoteResponse { granted: yes },
        2 => {
            let reasons = [
                CampaignReason::ElectionTimeout,
                CampaignReason::Operator,
                CampaignReason::Transfer { round: number >> 2 },
            ];
            let reason = reasons[usize::try_from(entropy.below(3)).expect("it is small")];
            Message::VoteRequest { last, reason, two_voters: false }
        }
        3 => Message::VoteResponse { granted: yes, wall_ms: number, steady_ms: number },
        4 => Message::VoteCatchUp { prev: last, entries },
        5 => Message::AppendRequest { prev: last, entries, commit: index },
        6 => Message::SnapshotOffer { last, base: last.index },
        7 => Message::AppendResponse { matched: index },
        8 => Message::AppendRejected { prev: index, hint: last },
        9 => Message::Heartbeat {
            commit: index,
            round,
            requests_lease: yes,
            last_acked: EntryId::new(number, number),
            mac: 0,
            rollback: None,
            steady_ms: number,
        },
        10 => {
            let health = PeerHealth::default();
            let features = Level::MAX;
            Message::HeartbeatResponse {
                round,
                health,
                wall_ms: number,
                features,
                promise_us: number,
                rollback_id: number,
                mac: 0,
            }
        }
        11 => {
            let wanted = (0..entropy.below(600)).map(|_| last).collect();
            Message::RepairRequest { wanted, lost_snapshot: yes.then_some(other) }
        }
        12 => Message::RepairResponse { entries, snapshot: last },
        _ => Message::TimeoutNow { round: number },
    }
}

/// Whether `message` is a forgery that Raft cannot detect. The attacker does not send such
/// messages.
fn is_undetectable(message: &PeerMessage) -> bool {
    let PeerMessage::Raft(envelope) = message else {
        return matches!(message, PeerMessage::AdminRequest { request: AdminRequest::Change(change), .. }
            if !matches!(change, Change::Remove { node } if node.get() > 1 << 50));
    };
    match &envelope.message {
        Message::VoteResponse { granted, .. } | Message::PreVoteResponse { granted } => *granted,
        Message::AppendResponse { matched } => matched.0 > 1 && matched.0 < 1 << 32,
        Message::AppendRequest { entries, commit, .. } => entries.len() == 1 || commit.0 > 1,
        Message::Heartbeat { commit, .. } => commit.0 > 1 && commit.0 < 1 << 32,
        Message::SnapshotOffer { last, .. } => last.index.0 > 1,
        Message::VoteCatchUp { entries, .. } => entries.len() == 1,
        Message::RepairRequest { lost_snapshot, .. } => {
            lost_snapshot.is_some_and(|last| last.index.0 > 1)
        }
        Message::PreVoteRequest { .. }
        | Message::VoteRequest { .. }
        | Message::AppendRejected { .. }
        | Message::HeartbeatResponse { .. }
        | Message::RepairResponse { .. }
        | Message::TimeoutNow { .. } => false,
    }
}

/// An encoded message, unchanged or with some changed bytes, or random bytes.
fn frame(entropy: &mut Entropy, target: Target) -> Frame {
    loop {
        if entropy.below(200) == 0 {
            let len = usize::try_from(entropy.below(4 << 20)).expect("it fits the memory");
            let byte = entropy.next().to_le_bytes()[0];
            return Frame { kind: byte % 20, body: Bytes::from(vec![byte; len]) };
        }
        let (kind, body) = wire::encode(&message(entropy, target));
        let mut body = BytesMut::from(&body[..]);
        if entropy.below(3) == 0 && body.len() > 8 {
            let at =
                usize::try_from(entropy.below(body.len() as u64 - 8)).expect("it fits the memory");
            let word = entropy.number(target.last).to_le_bytes();
            let len = if entropy.below(2) == 0 { 1 } else { 8 };
            body[at..at + len].copy_from_slice(&word[..len]);
        }
        let body = body.freeze();
        if wire::decode(kind, body.clone()).is_ok_and(|message| is_undetectable(&message)) {
            continue;
        }
        return Frame { kind, body };
    }
}

/// The attacker's links to the other nodes.
pub(crate) struct Attacker {
    #[allow(dead_code)] // Only the tests of this crate need it.
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) links: Vec<(NodeId, [Link; 2])>,
    pub(crate) inbox: mpsc::Receiver<()>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

/// The identity of a stopped node with this data directory.
pub(crate) fn steal_identity(directory: &Path) -> quorate_transport::Identity {
    let disk = RealDisk::open(directory).expect("it is there");
    let owner =
        quorate_wal::owner_of(&disk).expect("it can be read").expect("the node has been there");
    let dir = DataDir::open(disk).expect("the node is stopped");
    let (identity, _) = Identity::open_or_create(&dir, owner, 0).expect("it can be read");
    let Owner { cluster, node } = owner;
    quorate_transport::Identity {
        cluster,
        group: GroupId::default(),
        node,
        incarnation: identity.incarnation(),
    }
}

impl Attacker {
    /// Connects to all other members as the stopped node with this data directory.
    pub(crate) fn impersonate(members: &[(u64, String)], directory: &Path) -> Attacker {
        let identity = steal_identity(directory);
        let record =
            quorate_wal::NodeRecord::read(&RealDisk::open(directory).expect("it is there"));
        let cluster = record.ok().flatten().and_then(|it| it.cluster).expect("it is a member");
        let shown = move |peer| incarnation_for(identity.incarnation, peer);
        Attacker::connect(members, identity, cluster, shown)
    }

    /// Connects to all other members with this identity.
    pub(crate) fn new(
        members: &[(u64, String)],
        identity: quorate_transport::Identity,
    ) -> Attacker {
        Attacker::with_incarnations(members, identity, move |peer| {
            incarnation_for(identity.incarnation, peer)
        })
    }

    /// Connects to all other members with `identity`, and presents to each peer the incarnation
    /// that `shown` returns for it.
    pub(crate) fn with_incarnations(
        members: &[(u64, String)],
        identity: quorate_transport::Identity,
        shown: impl Fn(NodeId) -> u128 + Send + Sync + 'static,
    ) -> Attacker {
        Attacker::connect(members, identity, ClusterRecord::joined(identity.cluster), shown)
    }

    fn connect(
        members: &[(u64, String)],
        identity: quorate_transport::Identity,
        cluster: ClusterRecord,
        shown: impl Fn(NodeId) -> u128 + Send + Sync + 'static,
    ) -> Attacker {
        let config = TransportConfig {
            initial_backoff_ms: 1,
            max_backoff_ms: 1,
            ..TransportConfig::default()
        };
        let endpoint = Arc::new(Endpoint {
            identity,
            bootstrap: Arc::new(SharedBootstrap::new(Bootstrap::member(cluster))),
            is_rolled_back: Arc::new(|| false),
            incarnation_for: Arc::new(shown),
            config,
            tls: None,
            start: Arc::new(|| StartId { number: 9, value: 1 }),
            check_peer: Arc::new(|_, _, _| Ok(())),
            is_member: Arc::new(|_| true),
            inquiries: mpsc::channel(1).0,
        });
        let (sender, inbox) = mpsc::channel(1_000);
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let link = |peer, class, address: &String| {
            let endpoint = Arc::clone(&endpoint);
            let stop = stop.clone();
            Link::start(
                endpoint,
                peer,
                class,
                address.clone(),
                sender.clone(),
                |_| (),
                &tasks,
                stop,
            )
        };
        let others = members.iter().filter(|(id, _)| *id != identity.node.get());
        let links = others
            .map(|(id, address)| {
                let peer = NodeId::new(*id);
                (
                    peer,
                    [ConnectionClass::Messages, ConnectionClass::Bulk]
                        .map(|class| link(peer, class, address)),
                )
            })
            .collect();
        Attacker { endpoint, links, inbox, stop, tasks }
    }

    /// Closes all connections.
    pub(crate) async fn end(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Sends random messages to all other nodes until the deadline `end`, and returns the number
    /// sent. The callback `term_and_last` returns a node's term and last log index, which are used
    /// to make the messages plausible.
    pub(crate) async fn send_until(
        &mut self,
        term_and_last: impl Fn(NodeId) -> (u64, u64),
        entropy: &mut Entropy,
        end: Instant,
    ) -> u64 {
        let mut sent = 0;
        while Instant::now() < end {
            while self.inbox.try_recv().is_ok() {}
            for (to, links) in &self.links {
                let (term, last) = term_and_last(*to);
                let target = Target { to: *to, term, last };
                for _ in 0..20 {
                    let class = usize::from(entropy.below(10) == 0);
                    match links[class].try_send(frame(entropy, target)) {
                        Ok(()) => sent += 1,
                        Err(SendError::Down | SendError::Full | SendError::TooLarge) => break,
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        sent
    }
}

/// The incarnation that a node presents to `peer`: a hash of the data directory's incarnation and
/// the peer's id.
pub(crate) fn incarnation_for(incarnation: u128, peer: NodeId) -> u128 {
    let bytes = [&incarnation.to_le_bytes()[..], &peer.get().to_le_bytes()].concat();
    let hash = Sha256::digest(bytes);
    u128::from_le_bytes(hash[..16].try_into().expect("a hash has 32 bytes"))
}

/// Returns the CPU time that the thread named `thread` has used, in hundredths of a second.
/// `process` is a process id or `"self"`.
#[cfg(target_os = "linux")]
pub(crate) fn cpu_ticks(process: &str, thread: &str) -> u64 {
    let tasks =
        std::fs::read_dir(format!("/proc/{process}/task")).expect("this is Linux").flatten();
    let used = tasks.filter_map(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        // Fields 14 and 15 of the `stat` file: CPU time in user mode and in kernel mode.
        let times = rest.split(' ').skip(11).take(2).map(|time| time.parse::<u64>().unwrap_or(0));
        (name == thread).then(|| times.sum::<u64>())
    });
    used.sum()
}

/// Reads a number from the environment variable `name`. Returns `default` if the variable is
/// missing or invalid.
pub(crate) fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}
