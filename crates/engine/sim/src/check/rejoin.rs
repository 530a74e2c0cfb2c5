//! Checks the rules for empty disks (ADR 4). The nodes never hold two cluster ids at once. A
//! member that has lost its disk does not vote until it holds an entry that was created after the
//! loss and committed without it.

use std::collections::BTreeMap;

use quorate_raft::types::{ClusterId, EntryId, Index, NodeId, Term};

use super::violation::Violation;

/// The cluster on each disk, and the members that have not rejoined yet.
#[derive(Debug, Default)]
pub(super) struct Rejoins {
    /// The cluster of each node that has run on its current disk.
    clusters: BTreeMap<NodeId, ClusterId>,
    /// For each term, the highest index that any node has written.
    written: BTreeMap<Term, Index>,
    /// For each wiped member that has not rejoined, the value of `written` at the wipe.
    wiped: BTreeMap<NodeId, BTreeMap<Term, Index>>,
}

impl Rejoins {
    /// Checks that a node starts in the same cluster as all others that have one.
    pub(super) fn on_cluster(
        &mut self,
        node: NodeId,
        cluster: ClusterId,
        is_new: bool,
    ) -> Result<(), Violation> {
        if is_new {
            // No member has forgotten anything about a new cluster.
            self.wiped.clear();
        }
        self.clusters.insert(node, cluster);
        if self.clusters.values().all(|other| *other == cluster) {
            return Ok(());
        }
        Err(Violation::safety("all nodes belong to one cluster", format!("{:?}", self.clusters)))
    }

    pub(super) fn has_cluster(&self) -> bool {
        !self.clusters.is_empty()
    }

    pub(super) fn on_written(&mut self, id: EntryId) {
        let highest = self.written.entry(id.term).or_default();
        *highest = id.index.max(*highest);
    }

    /// Records a wipe. A node that never ran Raft has forgotten nothing.
    pub(super) fn on_wipe(&mut self, node: NodeId, has_run: bool) {
        self.clusters.remove(&node);
        if has_run || self.is_wiped(node) {
            self.wiped.insert(node, self.written.clone());
        }
    }

    /// Whether `node` has lost its disk and not rejoined yet.
    pub(super) fn is_wiped(&self, node: NodeId) -> bool {
        self.wiped.contains_key(&node)
    }

    /// Checks a node that regards itself as a full member. `settled` is the last entry on its disk
    /// that is committed, or with two voters, the last entry on its disk.
    pub(super) fn on_full_member(
        &mut self,
        node: NodeId,
        settled: Option<EntryId>,
    ) -> Result<(), Violation> {
        let Some(before) = self.wiped.remove(&node) else { return Ok(()) };
        let is_new = |id: EntryId| {
            id.term > Term(0) && before.get(&id.term).is_none_or(|highest| id.index > *highest)
        };
        if settled.is_some_and(is_new) {
            return Ok(());
        }
        let what = format!("{node} holds {settled:?}; at the wipe there was {before:?}");
        Err(Violation::safety("a wiped node rejoins only with a new committed entry", what))
    }
}
