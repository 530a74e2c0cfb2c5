//! In a full-stop upgrade, both releases apply a command only if the cluster has named it and an
//! operator has agreed. Nodes with different baselines exchange no messages.
//!
//! The ledger lists the entries that the new release has applied, so the comparison of states also
//! shows whether all nodes have changed rules at the same entry.

use std::collections::BTreeMap;

use quorate_raft::baseline::Baseline;
use quorate_raft::types::{Index, NodeId};

use super::Violation;
use crate::workload::ledger::{Ledger, NEW_RULES};
use crate::world::event::ProcessId;

#[derive(Debug, Default)]
pub(crate) struct FullStopCheck {
    pub(crate) is_replay_allowed: bool,
    /// The baseline of each process that has opened its log, by node and start.
    baselines: BTreeMap<(NodeId, u64), Baseline>,
    /// The last command or wake entry that the old release has applied on any node.
    old_through: Index,
    /// The first one that the new release has applied, and its baseline.
    new_from: Option<(Index, Baseline)>,
}

impl FullStopCheck {
    pub(crate) fn on_start(&mut self, pid: ProcessId, baseline: Baseline) {
        self.baselines.insert((pid.node, pid.number), baseline);
    }

    /// Whether the process `from` has another baseline than the latest one of `to`.
    pub(crate) fn separates(&self, from: ProcessId, to: NodeId) -> bool {
        let receiver = self.baselines.range((to, 0)..=(to, u64::MAX)).next_back();
        self.baselines.get(&(from.node, from.number)) != receiver.map(|(_, baseline)| baseline)
    }

    /// A process with `baseline` has applied entries to `ledger`.
    pub(crate) fn on_applied(
        &mut self,
        baseline: Baseline,
        ledger: &Ledger,
    ) -> Result<(), Violation> {
        if baseline == Baseline::default() {
            self.old_through = self.old_through.max(ledger.last().index);
        } else if let Some(first) = ledger.list(NEW_RULES).first() {
            let own = (Index(*first), baseline);
            if *self.new_from.get_or_insert(own) != own {
                let what = format!("{own:?} differs from {:?}", self.new_from);
                return Err(Violation::safety("all nodes change rules at the same entry", what));
            }
        }
        let Some((from, baseline)) = self.new_from.filter(|_| self.has_replayed()) else {
            return Ok(());
        };
        let is_named = |all: std::ops::RangeInclusive<Index>| {
            all.contains(&from) && all.contains(&self.old_through)
        };
        if self.is_replay_allowed && baseline.replayed().is_some_and(is_named) {
            return Ok(());
        }
        let what = format!("both releases applied {from} to {}; {baseline:?}", self.old_through);
        Err(Violation::safety("no result changes unless the cluster has said so", what))
    }

    /// Whether both releases have applied the same entry.
    pub(crate) fn has_replayed(&self) -> bool {
        self.new_from.is_some_and(|(from, _)| from <= self.old_through)
    }
}
