//! Checks membership changes (thesis chapter 4). A node uses the newest membership in its log, even
//! after a restart. A leader makes one change at a time, and only after it has committed an entry
//! of its term. Voters change only through a joint membership. Learners and removed nodes never
//! count. Quorums are computed here, independently of the code under test.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::ready::Write;
use quorate_raft::types::{EntryId, NodeId, Term};

use super::by_node::ByNode;
use super::log_matching::position;
use super::violation::{NodeView, Violation};

/// The check of membership changes. It tracks the membership entries in the log of each node.
#[derive(Debug, Default)]
pub struct Members {
    /// For each node the membership entries of its log, oldest first.
    logs: ByNode<Vec<(EntryId, Arc<Membership>)>>,
    /// Every membership entry that was ever written.
    known: BTreeMap<EntryId, Arc<Membership>>,
    /// Whether the node wrote entries in the turn that is being checked.
    wrote: bool,
    /// The memberships that were active on the node during the turn that is being checked. Valid
    /// only if the node wrote entries (`wrote`).
    in_turn: Vec<Arc<Membership>>,
}

impl Members {
    /// Switches to the membership records of the other process, when two simulated processes share
    /// the id `node`. Each process has its own records.
    pub(super) fn switch_process(&mut self, node: NodeId) {
        self.logs.switch_process(node);
    }

    /// Rebuilds a node's list of memberships when the node starts. `compacted` holds the ids of the
    /// entries before the start of `log`.
    pub(super) fn on_start(&mut self, node: NodeId, compacted: &[EntryId], log: &[Entry]) {
        self.known.extend(memberships(log));
        self.on_install(node, compacted);
        self.logs.of(node).extend(memberships(log));
    }

    /// Rebuilds a node's list of memberships after the node installs a snapshot. `covered` holds
    /// the ids of the entries that the snapshot covers.
    pub(super) fn on_install(&mut self, node: NodeId, covered: &[EntryId]) {
        let known =
            |id: &EntryId| self.known.get(id).map(|membership| (*id, Arc::clone(membership)));
        self.logs.insert(node, covered.iter().filter_map(known).collect());
    }

    /// The members in the newest membership entry for which `is_committed` is true.
    pub(super) fn committed(&self, is_committed: impl Fn(EntryId) -> bool) -> BTreeSet<NodeId> {
        let newest = |log: &Vec<(EntryId, Arc<Membership>)>| {
            log.iter().rev().find(|(id, _)| is_committed(*id)).cloned()
        };
        let newest = self.logs.values().filter_map(newest).max_by_key(|(id, _)| id.index);
        newest.map(|(_, membership)| membership.members()).unwrap_or_default()
    }

    /// Records the membership entries of a write, and checks those that the node created as leader.
    /// `log` is the node's log before the write.
    pub(super) fn on_write(
        &mut self,
        seen: NodeView,
        write: Option<&Write>,
        log: &[EntryId],
    ) -> Result<(), Violation> {
        self.wrote = false;
        let own = self.logs.of(seen.node);
        for (id, membership) in memberships(write.map_or(&[], |write| &write.repaired)) {
            let place = own.partition_point(|(other, _)| other.index < id.index);
            own.insert(place, (id, membership));
        }
        let Some(first) = write.and_then(|write| write.entries.first()) else { return Ok(()) };
        self.wrote = true;
        self.in_turn.clear();
        self.in_turn.extend(own.last().map(|(_, last)| Arc::clone(last)));
        own.retain(|(id, _)| id.index < first.id.index);
        for (id, membership) in memberships(&write.expect("it has entries").entries) {
            if seen.leads && id.term == seen.term {
                check_change(seen, id, own, &membership, log)?;
            }
            self.in_turn.push(Arc::clone(&membership));
            self.known.insert(id, Arc::clone(&membership));
            own.push((id, membership));
        }
        Ok(())
    }

    /// The memberships that were active on `node` during its current turn.
    pub(super) fn in_force(&self, node: NodeId) -> impl Iterator<Item = &Membership> {
        let newest = || self.logs.get(&node).and_then(|log| log.last()).map(|(_, newest)| newest);
        let (in_turn, newest) =
            if self.wrote { (self.in_turn.as_slice(), None) } else { (&[][..], newest()) };
        in_turn.iter().chain(newest).map(AsRef::as_ref)
    }

    /// Whether any membership of the run had `node` as one of exactly two voters.
    pub(super) fn had_two_voters(&self, node: NodeId) -> bool {
        self.known.values().any(|members| {
            members.voters.len() == 2 && !members.is_joint() && members.is_voter(node)
        })
    }

    /// Checks that a quorum voted for the new leader `node`. The quorum may be from any membership
    /// that the leader used during the current turn.
    pub(super) fn check_election(
        &self,
        node: NodeId,
        term: Term,
        voted: impl Fn(NodeId) -> bool,
    ) -> Result<(), Violation> {
        if self.in_force(node).any(|membership| is_quorum(membership, &voted)) {
            return Ok(());
        }
        let in_force: Vec<&Membership> = self.in_force(node).collect();
        Err(Violation::safety(
            "a leader is elected by a quorum of the current membership",
            format!("{node} leads {term} without the votes of a quorum of {in_force:?}"),
        ))
    }
}

fn memberships(log: &[Entry]) -> impl Iterator<Item = (EntryId, Arc<Membership>)> + '_ {
    log.iter().filter_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some((entry.id, Arc::clone(membership))),
        Payload::Noop { .. } | Payload::Command(_) => None,
    })
}

/// Checks that a leader may append the membership `after`, given the `earlier` memberships in its
/// log.
fn check_change(
    seen: NodeView,
    id: EntryId,
    earlier: &[(EntryId, Arc<Membership>)],
    after: &Membership,
    log: &[EntryId],
) -> Result<(), Violation> {
    let Some((known, before)) = earlier.last() else {
        return Err(Violation::safety(
            "a leader is a member",
            format!("{} made the first membership", seen.node),
        ));
    };
    if known.index > seen.commit {
        return Err(Violation::safety(
            "one membership change at a time (thesis 4.1)",
            format!("{} wrote {id} and had committed {}, before {known}", seen.node, seen.commit),
        ));
    }
    let newest_committed =
        seen.commit.0.checked_sub(1).and_then(|_| log.get(position(seen.commit)));
    if newest_committed.is_none_or(|newest| newest.term < seen.term) {
        return Err(Violation::safety(
            "no membership change before the leader commits in its term",
            format!("{} wrote {id} with {newest_committed:?} committed", seen.node),
        ));
    }
    let enters = !before.is_joint() && after.is_joint() && after.voters_outgoing == before.voters;
    let leaves = before.is_joint() && !after.is_joint() && after.voters == before.voters;
    let keeps = !before.is_joint() && !after.is_joint() && after.voters == before.voters;
    if !(enters || leaves || keeps) {
        return Err(Violation::safety(
            "voters change through a joint membership (thesis 4.3)",
            format!("{} wrote {id}: {before:?} became {after:?}", seen.node),
        ));
    }
    let reused = after
        .members()
        .difference(&before.members())
        .find(|node| earlier.iter().any(|(_, old)| old.members().contains(node)))
        .copied();
    match reused {
        Some(node) => {
            Err(Violation::safety("a node id is never reused", format!("{id} gives {node} again")))
        }
        None => Ok(()),
    }
}

/// Whether `holds` is true for a majority of the voters. In a joint membership, it must also be
/// true for a majority of the outgoing voters.
pub fn is_quorum(membership: &Membership, holds: impl Fn(NodeId) -> bool) -> bool {
    let is_majority = |voters: &BTreeSet<NodeId>| {
        let missing = voters.iter().filter(|voter| !holds(**voter)).count();
        2 * missing < voters.len()
    };
    is_majority(&membership.voters)
        && (!membership.is_joint() || is_majority(&membership.voters_outgoing))
}
