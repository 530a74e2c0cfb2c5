//! Full-stop upgrades: how the nodes of a build that implements only one level take over a cluster
//! of an earlier level (ADR 12).
//!
//! The new build cannot apply entries as the earlier one did, so nodes that continued from different
//! checkpoints would reach different states. Before a node writes anything or runs Raft, it therefore
//! asks the voters for their [`Standing`], until it can [decide](Upgrade::decide) on a [`Baseline`]:
//!
//! 1. Once all voters have reported, the one with the most up-to-date log proposes the most advanced
//!    checkpoint. An operator may excuse voters, as long as a quorum reports.
//! 2. If the earlier release may have applied commands after that checkpoint, the new one must apply
//!    them again, perhaps with other results. That needs an operator's consent too.
//! 3. Each other node adopts the proposal, unless its own data is newer than the reports. The earlier
//!    release may have run again since, and the proposal would then miss what it has applied.
//! 4. Once a quorum has adopted the proposal and elected a leader, the baseline is *confirmed*: the
//!    earlier release can never have a quorum again. Any late node then adopts it.
//!
//! A node stores only one baseline for a level, and connects only to peers with the same. So even if
//! two nodes propose different ones, at most one of them gains a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::quorum;
use crate::types::baseline::Baseline;
use crate::types::entry::Membership;
use crate::types::level::Level;
use crate::types::{EntryId, Index, NodeId};

/// What a node has stored under the earlier release.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The last index of its checkpoint, or 0.
    pub checkpoint: Index,
    /// The level of that checkpoint.
    pub checkpoint_level: Level,
    /// The last command up to `checkpoint`, or the base of the log if it has none.
    pub saved_command: EntryId,
    /// No command in the log comes after this index.
    pub last_command: Index,
    /// The end of the log.
    pub last: EntryId,
    /// Whether the node is a voter in its own latest membership.
    pub is_voter: bool,
}

/// What an operator has allowed. It spreads to all nodes that wait, and ends with their processes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Consent {
    /// The voters that need not report.
    pub without: BTreeSet<NodeId>,
    /// Whether commands may be applied again by the new rules.
    pub replay: bool,
}

/// A node's answer to a peer that waits to upgrade.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The node has changed nothing yet.
    Waiting {
        /// The level of its build.
        level: Level,
        /// `None` if it has lost data, and so cannot vouch for what was committed.
        report: Option<Report>,
        /// What an operator has told it.
        consent: Consent,
    },
    /// The node runs Raft.
    Running {
        /// Its baseline.
        baseline: Baseline,
        /// The end of its log. An entry of a later term than [`Baseline::last`] confirms the baseline.
        last: EntryId,
    },
}

/// A node whose data is of an earlier level than its build.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// The id of this node.
    pub node: NodeId,
    /// The level of its build.
    pub level: Level,
    /// As in [`Standing::Waiting`].
    pub report: Option<Report>,
    /// Its latest membership, and the index of that entry.
    pub membership: (Index, Arc<Membership>),
    /// What an operator has told this node.
    pub consent: Consent,
}

/// Why a node cannot decide yet. `Display` tells an operator what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wait {
    /// These voters have not reported.
    Missing {
        /// Those that run another release, or have begun another upgrade.
        running: BTreeSet<NodeId>,
        /// Those that do not answer.
        silent: BTreeSet<NodeId>,
    },
    /// The voters that have reported intact data are not a quorum.
    NoQuorum,
    /// These entries would be applied again.
    Replay(RangeInclusive<Index>),
    /// Another node is about to propose.
    Proposer,
}

impl Upgrade {
    /// This node's answer to its peers.
    pub fn standing(&self) -> Standing {
        Standing::Waiting { level: self.level, report: self.report, consent: self.consent.clone() }
    }

    /// Returns the baseline that this node must store, given the current answers of its `peers`.
    ///
    /// # Errors
    /// If the node must ask again.
    pub fn decide(&self, peers: &BTreeMap<NodeId, Standing>) -> Result<Baseline, Wait> {
        if let Some(baseline) = self.adoptable(peers) {
            return Ok(baseline);
        }
        let mut reports = BTreeMap::from([(self.node, self.report)]);
        let mut allowed = self.consent.clone();
        for (peer, standing) in peers {
            if let Standing::Waiting { level, report, consent } = standing
                && *level == self.level
            {
                reports.insert(*peer, *report);
                allowed.without.extend(&consent.without);
                allowed.replay |= consent.replay;
            }
        }
        let (_, membership) = &self.membership;
        let voters = membership.voters.union(&membership.voters_outgoing).copied();
        let (running, silent): (BTreeSet<_>, BTreeSet<_>) = voters
            .filter(|voter| !reports.contains_key(voter) && !allowed.without.contains(voter))
            .partition(|voter| peers.contains_key(voter));
        if !running.is_empty() || !silent.is_empty() {
            return Err(Wait::Missing { running, silent });
        }
        let reports = reports.into_iter().filter(|(node, _)| membership.is_voter(*node));
        let reports: BTreeMap<_, _> = reports.filter_map(|(node, it)| Some((node, it?))).collect();
        if !quorum::has_quorum(membership, |voter| reports.contains_key(&voter)) {
            return Err(Wait::NoQuorum);
        }
        let baseline = self.propose(&reports);
        if let Some(replayed) = baseline.replayed().filter(|_| !allowed.replay) {
            return Err(Wait::Replay(replayed));
        }
        // Only the most up-to-date log has a membership whose quorum holds all committed entries.
        let voting = reports.iter().filter(|(_, report)| report.is_voter);
        let proposer = voting.max_by_key(|(node, report)| (report.last, **node));
        if proposer.is_some_and(|(node, _)| *node == self.node) {
            Ok(baseline)
        } else {
            Err(Wait::Proposer)
        }
    }

    /// A confirmed baseline of a peer, or else a proposal that accounts for this node's data.
    fn adoptable(&self, peers: &BTreeMap<NodeId, Standing>) -> Option<Baseline> {
        let mut proposal = None;
        for standing in peers.values() {
            let Standing::Running { baseline, last } = standing else { continue };
            if baseline.level != self.level {
                continue;
            }
            if last.term > baseline.last.term {
                return Some(*baseline);
            }
            let is_covered =
                |own: Report| own.last <= baseline.last && own.checkpoint <= baseline.checkpoint;
            proposal = proposal.or(self.report.is_some_and(is_covered).then_some(*baseline));
        }
        proposal
    }

    /// Chooses the baseline from the `reports` of a quorum.
    fn propose(&self, reports: &BTreeMap<NodeId, Report>) -> Baseline {
        let all = || reports.values();
        let holder = all().max_by_key(|it| (it.checkpoint_level.machine, it.checkpoint));
        let newest = all().max_by_key(|it| it.last);
        let (holder, newest) = holder.zip(newest).expect("a quorum has a member");
        let mut applied_through = newest.last_command;
        // A leader that is stopped last may have appended commands alone. They were never committed,
        // but it takes all voters of a settled membership to prove that.
        let (index, membership) = &self.membership;
        if *index <= holder.checkpoint
            && !membership.is_joint()
            && membership.voters.iter().all(|voter| reports.contains_key(voter))
        {
            let replicated = quorum::reached(membership, |voter| reports[&voter].last_command);
            applied_through = applied_through.min(replicated);
        }
        // The log of a restored cluster may already be of this level.
        if holder.checkpoint_level == self.level {
            applied_through = holder.checkpoint;
        }
        Baseline {
            level: self.level,
            checkpoint: holder.checkpoint,
            checkpoint_level: holder.checkpoint_level,
            last_command: holder.saved_command,
            applied_through: applied_through.max(holder.checkpoint),
            last: newest.last,
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().map(|node| node.get().to_string()).collect::<Vec<_>>().join(",")
        };
        match self {
            Wait::Missing { running, .. } if !running.is_empty() => write!(
                f,
                "this release cannot share a cluster with the one on node {}. Stop all nodes and start them \
                 with this release, or start the earlier release here again",
                ids(running)
            ),
            Wait::Missing { silent, .. } => write!(
                f,
                "there is no answer from node {0}. Start all nodes with this release, or continue with \
                 `quorate cluster upgrade --without {0}`",
                ids(silent)
            ),
            Wait::NoQuorum => f.write_str(
                "the voters with intact data are no quorum. Start the missing ones, or let the earlier \
                 release repair the others",
            ),
            Wait::Replay(entries) => write!(
                f,
                "no checkpoint covers the entries {} to {}, and this release may apply them with other results. \
                 Either start the earlier release again and stop it gracefully, or accept that with \
                 `quorate cluster upgrade --replay`",
                entries.start(),
                entries.end()
            ),
            Wait::Proposer => f.write_str("the voter with the most up-to-date log has yet to begin"),
        }
    }
}
