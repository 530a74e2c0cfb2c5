//! Checks that a run with `abandon` creates all its children, wherever its parent goes. No query
//! shows such a run once the parent has left its state, so the ledger counts the creations.

use quorate_api::relations::ItemStatus;

use super::{Address, Backlog, Check, Ledger};

const ALL_ITEMS: &str = "a run starts all items that are wanted";

impl Ledger {
    /// Forgets the runs of the instances that a purge, or the deletion of their machine, has erased.
    pub(super) fn forget_abandoning(&mut self, is_erased: impl Fn(&Address) -> bool) {
        self.abandoning.retain(|id| !is_erased(&self.runs[*id].parent));
    }

    /// No job may be queued.
    pub(super) fn check_abandoned_children(&mut self, backlog: &Backlog) -> Check {
        for id in std::mem::take(&mut self.abandoning) {
            let run = &self.runs[id];
            // A failed item stops its run, and an operator can discard an item.
            if run.is_told || run.is_stopping || run.is_repaired {
                continue;
            }
            if run.closed_at.is_none() || run.is_blocked(backlog) {
                self.abandoning.push(id);
                continue;
            }
            let created = self.children_by_cause.get(&(run.parent.clone(), run.revision));
            // Without `failFast`, a run goes on after a child could not be created, and lists that item.
            let refused = run.items.values().filter(|it| it.status == Some(ItemStatus::NotStarted));
            ensure!(
                created.copied().unwrap_or(0) as usize + refused.count()
                    >= run.min_children as usize,
                ALL_ITEMS,
                "children are missing: {created:?} of {} in {run:?}",
                run.min_children
            );
        }
        Ok(())
    }
}
