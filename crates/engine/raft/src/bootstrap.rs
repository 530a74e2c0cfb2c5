//! Bootstrap: how a node with an empty data directory forms a new cluster, or finds the one that it
//! belongs to (ADR 4).
//!
//! An empty node cannot tell a first start from a lost disk, so it probes the other initial
//! members:
//!
//! - If one of them belongs to a cluster, the node adopts that cluster. It starts as a voter only
//!   if its own incarnation is among the founders. Otherwise it has lost its data, and rejoins as a
//!   [rolled back](crate::entry::HardState::rolled_back) node.
//! - If all of them are empty, and one was [asked to initialize](Bootstrap::request_init) a
//!   cluster, the member with the lowest id (the coordinator) forms one with a random id. The
//!   others adopt it.
//! - Otherwise the node waits. That all initial members are empty does not prove that there is no
//!   cluster: it may have grown, and live on in members whose addresses this node does not know.
//!   The node adopts it when one of them [connects](Bootstrap::on_inbound_connection).
//!
//! The coordinator probes every member twice. An incarnation never becomes empty again, so two
//! equal replies from each member prove that all were empty at one moment between the two rounds
//! (the "double collect" of Afek et al., *Atomic Snapshots of Shared Memory*, 1993). The second
//! probe also makes the member discard replies that are still in flight, because they could carry
//! the id of a cluster whose last disk is gone. So the initial members never hold two different
//! cluster ids, however crashes and wiped disks interleave.
//!
//! Only the outcome is persisted, and no peer hears of it before it is durable. A node that crashes
//! earlier simply starts over.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::baseline::Baseline;
use crate::types::level::Level;
use crate::types::mac::mac;
use crate::types::{ClusterId, NodeId};

/// The identity of a cluster, as each member stores it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterRecord {
    /// The random id of the cluster.
    pub id: ClusterId,
    /// The initial members, each with the [`fingerprint`] of the incarnation that confirmed the
    /// bootstrap. Empty on a node that joined later.
    pub founders: BTreeMap<NodeId, u64>,
    /// Where its current level began. Only an [upgrade](crate::upgrade) changes it.
    pub baseline: Baseline,
}

impl ClusterRecord {
    /// The record of a node that joins the running cluster `id`.
    pub fn joined(id: ClusterId) -> ClusterRecord {
        ClusterRecord { id, founders: BTreeMap::new(), baseline: Baseline::default() }
    }

    /// Whether this incarnation of `node` took part in the bootstrap.
    pub fn is_founder(&self, node: NodeId, incarnation: u128) -> bool {
        self.founders.get(&node) == Some(&fingerprint(incarnation))
    }
}

/// A public identifier for an incarnation. The incarnation itself doubles as the node's secret key.
pub fn fingerprint(incarnation: u128) -> u64 {
    mac(incarnation, [u64::MAX, u64::MAX])
}

/// Sent by an empty node to another initial member: "do you belong to a cluster?"
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    /// A hash of the sender's cluster token.
    pub token: u128,
    /// A hash of the ids of the initial members in the sender's settings.
    pub members: u64,
    /// The sender's round. It ignores the reply if it has begun another round since.
    pub round: u64,
    /// Whether this is the coordinator's second probe.
    pub confirm: bool,
}

/// The reply to a [`Probe`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeReply {
    /// The node belongs to no cluster.
    Empty {
        /// The [`fingerprint`] of its incarnation.
        incarnation: u64,
        /// Whether the node is being asked to initialize a cluster.
        init_requested: bool,
    },
    /// The node belongs to this cluster.
    Member(ClusterRecord),
    /// The node is persisting its cluster. Ask again.
    Busy,
    /// The node has a different cluster token or different initial members.
    Mismatch,
}

/// The settings of a node's bootstrap.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// The id of this node.
    pub node: NodeId,
    /// The durable, random id of this node's data directory.
    pub incarnation: u128,
    /// A hash of the cluster token.
    pub token: u128,
    /// The initial members, including this node.
    pub members: BTreeSet<NodeId>,
    /// 128 fresh random bits, for the id of a new cluster.
    pub random: u128,
    /// The [`Baseline::level`] of this build. A cluster with another one is ignored.
    pub level: Level,
}

impl BootstrapConfig {
    fn admits(&self, record: &ClusterRecord) -> bool {
        record.id.has_token(self.token) && record.baseline.level == self.level
    }
}

/// The bootstrap protocol of one node, without I/O.
///
/// The caller sends [`Bootstrap::probe`] to each other initial member at intervals, and passes on
/// the replies. Once there is a [`Bootstrap::decision`], the caller persists it and calls
/// [`Bootstrap::on_persisted`].
///
/// ```
/// use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig};
/// use quorate_raft::types::NodeId;
///
/// let ids = [NodeId::new(1), NodeId::new(2)];
/// let [mut one, mut two] = ids.map(|node| {
///     let (incarnation, members, level) = (node.get().into(), ids.into(), Default::default());
///     Bootstrap::new(BootstrapConfig { node, incarnation, token: 7, members, random: 42, level })
/// });
/// two.request_init();
/// while let Some(probe) = one.probe() {
///     one.on_reply(ids[1], &probe, two.on_probe(&probe));
/// }
/// assert_eq!(one.decision().unwrap().founders.len(), 2);
/// ```
#[derive(Clone, Debug)]
pub struct Bootstrap(State);

#[derive(Clone, Debug)]
enum State {
    Searching(Search),
    Decided(ClusterRecord),
    Member(ClusterRecord),
}

#[derive(Clone, Debug)]
struct Search {
    config: BootstrapConfig,
    round: u64,
    /// The number of open requests to this node to initialize a cluster.
    init_requests: usize,
    /// The other members that had such a request when they last replied.
    requesting_peers: BTreeSet<NodeId>,
    /// The members that were seen empty, with their incarnations.
    empty: BTreeMap<NodeId, u64>,
    /// The members that have replied to the second probe. `None` until the coordinator has seen all
    /// members empty.
    confirmed: Option<BTreeSet<NodeId>>,
}

impl Bootstrap {
    /// Starts the protocol on a node whose data directory is empty.
    ///
    /// # Panics
    /// If the node is not among the initial members.
    pub fn new(config: BootstrapConfig) -> Bootstrap {
        assert!(config.members.contains(&config.node), "only initial members bootstrap");
        let empty = BTreeMap::from([(config.node, fingerprint(config.incarnation))]);
        Bootstrap(State::Searching(Search {
            config,
            round: 0,
            init_requests: 0,
            requesting_peers: BTreeSet::new(),
            empty,
            confirmed: None,
        }))
    }

    /// Creates the state of a node that already belongs to a cluster. It only replies to probes.
    pub fn member(record: ClusterRecord) -> Bootstrap {
        Bootstrap(State::Member(record))
    }

    /// The node's cluster, once it is durable.
    pub fn record(&self) -> Option<&ClusterRecord> {
        if let State::Member(record) = &self.0 { Some(record) } else { None }
    }

    /// The id of the node's cluster, once it is durable.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.record().map(|record| record.id)
    }

    /// The cluster that the caller must persist now.
    pub fn decision(&self) -> Option<&ClusterRecord> {
        if let State::Decided(record) = &self.0 { Some(record) } else { None }
    }

    /// Records that the [`Bootstrap::decision`] is durable.
    ///
    /// # Panics
    /// If there is no decision.
    pub fn on_persisted(&mut self) {
        self.0 = State::Member(self.decision().expect("only a decision is persisted").clone());
    }

    /// Asks for a new cluster, which forms if all initial members turn out to be empty. Any initial
    /// member may be asked. The caller vouches that no cluster with later members exists.
    ///
    /// The request stays open until it is [withdrawn](Bootstrap::withdraw_init). It has no effect
    /// on a node that has found its cluster.
    pub fn request_init(&mut self) {
        if let State::Searching(search) = &mut self.0 {
            search.init_requests += 1;
            self.advance();
        }
    }

    /// Withdraws one [request](Bootstrap::request_init). A cluster may still form if this node has
    /// already replied to the coordinator's second probe.
    pub fn withdraw_init(&mut self) {
        if let State::Searching(search) = &mut self.0 {
            search.init_requests = search.init_requests.saturating_sub(1);
            self.advance();
        }
    }

    /// The probe to send to each other initial member; `None` once the node has found its cluster.
    pub fn probe(&self) -> Option<Probe> {
        let State::Searching(search) = &self.0 else { return None };
        let members = search.config.members.iter().fold(0, |hash, node| mac(0, [hash, node.get()]));
        let confirm = search.confirmed.is_some();
        Some(Probe { token: search.config.token, members, round: search.round, confirm })
    }

    /// Replies to a peer's probe.
    pub fn on_probe(&mut self, probe: &Probe) -> ProbeReply {
        let agrees = self
            .probe()
            .is_some_and(|own| (own.token, own.members) == (probe.token, probe.members));
        match &mut self.0 {
            State::Searching(search) if agrees => {
                search.round += u64::from(probe.confirm);
                ProbeReply::Empty {
                    incarnation: fingerprint(search.config.incarnation),
                    init_requested: search.init_requests > 0,
                }
            }
            // The members may have changed since the bootstrap, so only the token must match.
            State::Member(record) if record.id.has_token(probe.token) => {
                ProbeReply::Member(record.clone())
            }
            State::Decided(_) => ProbeReply::Busy,
            State::Searching(_) | State::Member(_) => ProbeReply::Mismatch,
        }
    }

    /// Handles the reply of `from` to `probe`, which this process has sent.
    pub fn on_reply(&mut self, from: NodeId, probe: &Probe, reply: ProbeReply) {
        let State::Searching(search) = &mut self.0 else { return };
        if probe.round != search.round || !search.config.members.contains(&from) {
            return;
        }
        match reply {
            ProbeReply::Member(record) if search.config.admits(&record) => {
                self.0 = State::Decided(record);
            }
            ProbeReply::Empty { incarnation, init_requested } => {
                if init_requested {
                    search.requesting_peers.insert(from);
                } else {
                    search.requesting_peers.remove(&from);
                }
                let is_unchanged = search.empty.insert(from, incarnation) == Some(incarnation);
                match &mut search.confirmed {
                    Some(confirmed) if is_unchanged => _ = confirmed.insert(from),
                    _ => search.confirmed = None,
                }
                self.advance();
            }
            ProbeReply::Member(_) | ProbeReply::Busy | ProbeReply::Mismatch => {}
        }
    }

    /// Handles a connection from a member of `cluster` that expects this node at this address.
    ///
    /// If `from` is not an initial member, the cluster has grown since this node was configured,
    /// and probes might never reach it. Connections from initial members are ignored, because their
    /// replies also say whether this node is a founder.
    pub fn on_inbound_connection(&mut self, from: NodeId, cluster: ClusterRecord) {
        if let State::Searching(Search { config, .. }) = &self.0
            && !config.members.contains(&from)
            && config.admits(&cluster)
        {
            self.0 = State::Decided(cluster);
        }
    }

    /// Decides on a cluster that has admitted this node at its request, unless the node has decided
    /// already.
    pub fn on_admitted(&mut self, record: ClusterRecord) {
        if let State::Searching(_) = self.0 {
            self.0 = State::Decided(record);
        }
    }

    /// On the coordinator: begins the second round once a cluster is requested and all members were
    /// seen empty, and forms the cluster once all have confirmed.
    fn advance(&mut self) {
        let State::Searching(search) = &mut self.0 else { return };
        let BootstrapConfig { node, token, members, random, level, .. } = &search.config;
        let is_requested = search.init_requests > 0 || !search.requesting_peers.is_empty();
        if !is_requested || members.first() != Some(node) || search.empty.len() < members.len() {
            // A later request needs fresh confirmations.
            search.confirmed = None;
            return;
        }
        let confirmed = search.confirmed.get_or_insert_with(|| {
            search.round += 1;
            BTreeSet::from([*node])
        });
        if confirmed == members {
            let id = ClusterId::new(*token, *random);
            let founders = search.empty.clone();
            let baseline = Baseline::new(*level);
            self.0 = State::Decided(ClusterRecord { id, founders, baseline });
        }
    }
}
