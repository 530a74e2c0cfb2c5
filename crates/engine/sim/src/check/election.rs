//! Checks election safety: each term has at most one leader during the whole run (thesis 3.4,
//! figure 3.2). Also checks that a node votes for at most one candidate in each term, even if the
//! node crashes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::{NodeId, Term};

use super::violation::Violation;

/// Every leader and every vote of the run.
#[derive(Debug, Default)]
pub struct Elections {
    leaders: BTreeMap<Term, NodeId>,
    /// A cache of the last leader and term that were seen. It saves most map look-ups.
    seen_last: Option<(NodeId, Term)>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The votes (voter, term, candidate) that were on wiped disks.
    forgotten: BTreeSet<(NodeId, Term, NodeId)>,
}

impl Elections {
    /// Records that `node` leads `term`. Returns true if this leader was not known before.
    pub(super) fn on_leader(&mut self, node: NodeId, term: Term) -> Result<bool, Violation> {
        if self.seen_last.replace((node, term)) == Some((node, term)) {
            return Ok(false);
        }
        match self.leaders.insert(term, node) {
            None => Ok(true),
            Some(known) if known == node => Ok(false),
            Some(known) => Err(Violation::safety(
                "election safety (one leader per term)",
                format!("{node} leads {term}, which {known} led already"),
            )),
        }
    }

    /// Records a vote of `node` for `candidate` that became durable or was sent. Fails on a
    /// different vote in the same term.
    pub(super) fn on_vote(
        &mut self,
        node: NodeId,
        term: Term,
        candidate: NodeId,
    ) -> Result<(), Violation> {
        match self.votes.insert((node, term), candidate) {
            Some(known) if known != candidate => Err(Violation::safety(
                "a node votes once per term",
                format!("{node} voted for {known} and then for {candidate} in {term}"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Allows a wiped node to vote again in the terms in which it has voted. Each term must still
    /// have one leader at most.
    pub(super) fn on_wipe(&mut self, node: NodeId) {
        let own = self.votes.iter().filter(|((voter, _), _)| *voter == node);
        self.forgotten.extend(own.map(|((voter, term), candidate)| (*voter, *term, *candidate)));
        self.votes.retain(|(voter, _), _| *voter != node);
    }

    /// Whether `node` is known to lead `term`.
    pub(super) fn has_won(&self, node: NodeId, term: Term) -> bool {
        self.leaders.get(&term) == Some(&node)
    }

    /// Whether `voter` is known to have voted for `candidate` in `term`.
    pub(super) fn voted(&self, voter: NodeId, term: Term, candidate: NodeId) -> bool {
        self.votes.get(&(voter, term)) == Some(&candidate)
            || self.forgotten.contains(&(voter, term, candidate))
    }

    /// The leaders in the order of their terms.
    pub(super) fn winners(&self) -> impl Iterator<Item = NodeId> {
        self.leaders.values().copied()
    }

    /// How many leaders there were.
    pub(super) fn leaders(&self) -> u64 {
        u64::try_from(self.leaders.len()).expect("a count of elections fits 64 bits")
    }
}
