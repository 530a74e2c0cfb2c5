//! Measures how long a cluster of five nodes is unavailable in a partial network partition. In such
//! partitions, some protocols elect no leader or change the leader all the time (Omni-Paxos,
//! EuroSys 2023). Each run puts the cluster under load, cuts some links, and waits for the first
//! commit of a new entry.

use quorate_raft::types::NodeId;

use quorate_sim::check::Violation;
use quorate_sim::faults::heal::isolate;
use quorate_sim::faults::keep_links;
use quorate_sim::node::TICK_US;
use quorate_sim::rng::Rng;
use quorate_sim::runner::profile::{FaultRates, Limits, Profile, SECOND_US};
use quorate_sim::world::World;
use quorate_sim::world::trace::TraceMode;
use quorate_swarm::cluster;
use quorate_swarm::setup::{Scope, Setup};

/// A kind of partial network partition among five nodes.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Partition {
    /// Only the links to and from one follower work. The leader has lost its quorum, and only that
    /// follower can win an election.
    QuorumLoss,
    /// Each node reaches its two neighbours in a chain, and the leader is at one end of it.
    Chained,
    /// The leader is isolated. Among the followers, only the links to and from one node work.
    Constrained,
    /// The leader is isolated, and only one follower can reach a majority. That follower lacks the
    /// last committed entries, so its log is too old to win an election.
    ConstrainedBehind,
}

/// All kinds of partial partition that are measured.
pub const PARTITIONS: [Partition; 4] = [
    Partition::QuorumLoss,
    Partition::Chained,
    Partition::Constrained,
    Partition::ConstrainedBehind,
];

impl Partition {
    /// The name of the partition shape in the printed table.
    pub fn name(self) -> &'static str {
        match self {
            Partition::QuorumLoss => "quorum loss",
            Partition::Chained => "chained",
            Partition::Constrained => "constrained",
            Partition::ConstrainedBehind => "constrained, lagging",
        }
    }

    /// The time from the partition to the first commit of a new entry, in thousandths of the
    /// longest election timeout. `None` if no new entry is committed within [`MAX_TIMEOUTS`]
    /// timeouts.
    ///
    /// # Errors
    /// The first violation.
    pub fn measure(self, seed: u64) -> Result<Option<u64>, Violation> {
        let mut world =
            cluster::world(seed, Setup::draw(seed, Scope::Steady), profile(seed), TraceMode::Off);
        let mut rng = Rng::stream(seed, self.name());
        world.begin()?;
        world.advance_for(WARMUP_US + rng.below(SECOND_US))?;
        let mut leader = world.leader();
        while leader.is_none() {
            world.advance_for(TICK_US)?;
            leader = world.leader();
        }
        let leader = leader.expect("a leader was elected");
        let mut others: Vec<NodeId> =
            world.env.nodes.iter().copied().filter(|node| *node != leader).collect();
        for place in 1..others.len() {
            let other = rng.below(place as u64 + 1);
            others.swap(place, usize::try_from(other).expect("there are few nodes"));
        }
        self.cut(&mut world, leader, &others)?;
        let cut_us = world.env.now_us;
        // Entries from before the partition do not count as progress, and neither does the no-op of
        // a new leader.
        let known = world
            .members
            .values()
            .filter_map(|member| member.last_index())
            .max()
            .unwrap_or_default();
        let timeout_us = 2 * world.env.profile.limits.election_timeout_ticks * TICK_US;
        while world.env.checks.committed() <= known.next() {
            if world.env.now_us > cut_us + MAX_TIMEOUTS * timeout_us {
                return Ok(None);
            }
            world.advance()?;
        }
        Ok(Some((world.env.now_us - cut_us) * 1000 / timeout_us))
    }

    fn cut(self, world: &mut World, leader: NodeId, others: &[NodeId]) -> Result<(), Violation> {
        let one = others[0];
        if self == Partition::ConstrainedBehind {
            world.env.network.cut(leader, one);
            world.advance_for(BEHIND_US)?;
        }
        let env = &mut world.env;
        match self {
            Partition::QuorumLoss => keep_links(env, |from, to| from == one || to == one),
            Partition::Chained => {
                let chain = [&[leader], others].concat();
                let place = |node: NodeId| {
                    chain.iter().position(|other| *other == node).unwrap_or_default()
                };
                keep_links(env, |from, to| place(from).abs_diff(place(to)) == 1);
            }
            Partition::Constrained | Partition::ConstrainedBehind => {
                keep_links(env, |from, to| from == one || to == one);
                isolate(env, leader, true, true);
            }
        }
        Ok(())
    }
}

/// A profile of five nodes under load, with the standard clock drift and delays, and no other
/// faults.
pub(crate) fn profile(seed: u64) -> Profile {
    let standard = Profile::standard(seed);
    let faults = FaultRates {
        weights: Vec::new(),
        loss_per_mille: 0,
        repeat_per_mille: 0,
        straggle_per_mille: 0,
        crash_before_sync_per_mille: 0,
        ..standard.faults
    };
    // Clients retry quickly, so that the result measures the cluster and not the client timeout.
    let limits = Limits { client_pause_us: 5_000, client_timeout_us: 20_000, ..Limits::ordinary() };
    Profile { limits, faults, priorities: Vec::new(), faulty_us: u64::MAX / 2, ..standard }
}

/// The minimum time for which the cluster serves before the partition, in microseconds.
pub(crate) const WARMUP_US: u64 = 2 * SECOND_US;
/// For `ConstrainedBehind`: how long the lagging node gets no messages from the leader before the
/// partition. Less than an election timeout.
const BEHIND_US: u64 = 100_000;
/// The time limit of a measurement, as a multiple of the longest election timeout.
pub const MAX_TIMEOUTS: u64 = 25;
