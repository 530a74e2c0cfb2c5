//! Checks linearizable reads without a lease (thesis 6.4). A leader may serve them only after a quorum has answered a new heartbeat round, which no
//! earlier read has used. A joint membership needs a majority of both sets of voters. Only responses that reached the leader count.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::entry::Membership;
use quorate_raft::types::{NodeId, Term};

use super::by_node::ByNode;
use super::members::is_quorum;
use super::violation::Violation;

/// The heartbeat responses that each leader has received.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    leaders: ByNode<Answers>,
}

/// The heartbeat responses that one leader has received in one term.
#[derive(Debug, Default)]
struct Answers {
    term: Term,
    /// The newest round that each peer has answered.
    answered: BTreeMap<NodeId, u64>,
    /// The peers that have reported lost data. The leader may or may not have counted their heartbeat responses toward a quorum, depending on the
    /// order in which messages arrived.
    doubtful: BTreeSet<NodeId>,
    /// The newest heartbeat round that is known to have confirmed earlier reads. Later reads need a newer round.
    used: u64,
}

impl Answers {
    /// The newest heartbeat round that a quorum has answered. The quorum may include the leader, and the peers for which `counts` is true.
    fn confirmed(&self, leader: NodeId, membership: &Membership, counts: impl Fn(NodeId) -> bool) -> u64 {
        let has_answered = |voter: NodeId, round: u64| {
            voter == leader
                || counts(voter) && self.answered.get(&voter).is_some_and(|newest| *newest >= round)
        };
        let rounds = self.answered.values().copied();
        rounds.filter(|round| is_quorum(membership, |voter| has_answered(voter, *round))).max().unwrap_or(0)
    }
}

impl Rounds {
    /// Two processes can run with the id `node`, and each has its own recorded heartbeat responses. This call switches from one process to the other.
    pub(super) fn exchange(&mut self, node: NodeId) {
        self.leaders.exchange(node);
    }

    /// Forgets the heartbeat responses to a restarted node, because it cannot lead any of its earlier terms again.
    pub(super) fn on_start(&mut self, node: NodeId) {
        self.leaders.remove(&node);
    }

    /// Records a peer's answer to a heartbeat round. The number 0 names no round and is ignored.
    pub(super) fn on_answer(
        &mut self,
        leader: NodeId,
        term: Term,
        from: NodeId,
        round: u64,
        is_behind: bool,
    ) {
        if round == 0 {
            return;
        }
        let answers = self.leaders.of(leader);
        if term > answers.term {
            *answers = Answers { term, ..Answers::default() };
        }
        if term == answers.term {
            let newest = answers.answered.entry(from).or_default();
            *newest = round.max(*newest);
            if is_behind {
                answers.doubtful.insert(from);
            }
        }
    }

    /// Checks that a leader served reads only after a new heartbeat round was answered by a quorum of one of the memberships `in_force`.
    pub(super) fn on_served<'a>(
        &mut self,
        leader: NodeId,
        in_force: impl Iterator<Item = &'a Membership>,
    ) -> Result<(), Violation> {
        let answers = self.leaders.of(leader);
        let (mut confirmed, mut used) = (0, u64::MAX);
        for membership in in_force {
            if is_quorum(membership, |voter| voter == leader) {
                return Ok(());
            }
            confirmed = confirmed.max(answers.confirmed(leader, membership, |_| true));
            used = used.min(answers.confirmed(leader, membership, |peer| !answers.doubtful.contains(&peer)));
        }
        if confirmed > answers.used {
            answers.used = used.max(answers.used);
            return Ok(());
        }
        let what = format!(
            "{leader} serves reads in {}; a quorum has answered round {confirmed}, which earlier reads have used; answers: {:?}",
            answers.term, answers.answered
        );
        Err(Violation::safety("a read waits for a round that a quorum of the members in force answers", what))
    }
}
