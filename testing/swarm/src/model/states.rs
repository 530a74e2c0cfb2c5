//! The active states of an instance, which has one leaf, or one in each region of a parallel state.

use std::sync::Arc;

use super::Instance;
use crate::definitions::chart::{Handler, is_within, lineage};

impl Instance {
    /// In the order of their regions.
    pub(super) fn leaves(&self) -> Vec<&str> {
        if self.regions.is_empty() {
            vec![&self.leaf]
        } else {
            self.regions.keys().map(|it| &**it).collect()
        }
    }

    /// The `state` that a client sees.
    pub(super) fn state(&self) -> String {
        self.leaves().join(",")
    }

    /// Whether all states in `paths`, which are separated by commas, are active.
    pub(super) fn is_in(&self, paths: &str) -> bool {
        paths.split(',').all(|path| self.leaves().iter().any(|leaf| is_within(leaf, path)))
    }

    /// The states whose transitions and timers apply, in the order in which they are exited.
    pub(super) fn active(&self) -> Vec<&str> {
        let in_regions = self
            .regions
            .keys()
            .rev()
            .flat_map(|leaf| lineage(leaf).take_while(|it| *it != self.leaf));
        in_regions.chain(self.chart.active(&self.leaf)).collect()
    }

    pub(super) fn are_regions_done(&self) -> bool {
        self.leaves().iter().all(|leaf| self.chart.completes_region(leaf))
    }

    /// Makes all `paths` active, without any action. A leaf that was active keeps its time. Returns
    /// `None` if a path does not exist, or excludes another.
    pub(super) fn place(&mut self, paths: &[&str], now_ms: u64) -> Option<()> {
        let chart = Arc::clone(&self.chart);
        let leaves = chart.leaves(paths)?;
        let parallel = chart.parallel_of(leaves[0]);
        parallel.unwrap_or(leaves[0]).clone_into(&mut self.leaf);
        let since_ms = |leaf| self.regions.get(leaf).copied().unwrap_or(now_ms);
        let regions = leaves.into_iter().filter(|_| parallel.is_some());
        self.regions = regions.map(|leaf| (leaf.to_owned(), since_ms(leaf))).collect();
        Some(())
    }

    /// The handlers of `event` in all active states.
    pub(super) fn handlers(&self, event: &str) -> Vec<&Handler> {
        let all = self.leaves().into_iter().flat_map(|leaf| self.chart.handlers(leaf, event));
        all.map(|(_, handler)| handler).collect()
    }

    /// For each region, the handlers that `event` tries there, each with the state that declares it.
    pub(super) fn region_handlers(&self, event: &str) -> Vec<Vec<(&str, &Handler)>> {
        let of_region = |leaf| {
            let all = self.chart.handlers(leaf, event).into_iter();
            all.filter(|(source, _)| !is_within(&self.leaf, source)).collect()
        };
        self.regions.keys().map(|leaf| of_region(leaf)).collect()
    }

    /// Whether it defers `event` whatever its context is.
    pub(super) fn always_defers(&self, event: &str) -> bool {
        let mut lists = self.region_handlers(event);
        if lists.iter().all(Vec::is_empty) {
            lists.push(self.chart.handlers(&self.leaf, event));
        }
        lists.iter().any(|it| matches!(it.first(), Some((_, Handler::Defer))))
    }
}
