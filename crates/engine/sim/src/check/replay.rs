//! Checks that the state after a snapshot, an install or a restart equals the state from applying
//! the whole log. States are compared by the bytes of their snapshots. These cover the state
//! machine, the ordered tables of sessions and keys, the members, the time, the feature level and
//! the state hash. Runs with a user's state machine are skipped, because it may encode equal states
//! differently; `user_machine.rs` checks those runs.

use std::collections::BTreeMap;

use bytes::BytesMut;
use quorate_raft::entry::Entry;
use quorate_raft::level::Level;
use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::Applier;
use quorate_replica::effect::ApplyBatch;
use quorate_replica::session::SessionLimits;

use super::log_matching::last_index;
use super::violation::Violation;
use crate::node::full_stop::NEW_LEVEL;
use crate::rng::{HASH_START, hash_content};
use crate::workload::combined::CombinedMachine;
use crate::workload::extension::Extension;
use crate::workload::ledger::NEW_RULES;

/// Records all applied entries of a run, and hashes of the nodes' states at selected log indexes.
/// The final check replays the entries and compares the hashes.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// All applied entries, starting at index 1.
    entries: Vec<Entry>,
    /// By whether the new release of a full-stop upgrade had the state, and by index.
    seen: BTreeMap<(bool, Index), Observation>,
}

/// The state of a node after an entry.
#[derive(Copy, Clone, Debug)]
struct Observation {
    node: NodeId,
    /// The occasion on which the state was recorded, such as "took a snapshot". Used in failure
    /// messages.
    when: &'static str,
    /// The hash of the snapshot's metadata, and the hash of its state.
    hashes: [u64; 2],
}

impl Replay {
    /// A node applies these entries, which are committed.
    pub(super) fn on_apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            if entry.id.index == last_index(&self.entries).next() {
                self.entries.push(entry.clone());
            }
        }
    }

    /// Records the whole state of a node and compares it with other nodes. `when` names the
    /// occasion, for failure messages.
    ///
    /// # Errors
    /// When another node had another state after the same entry.
    pub(crate) fn on_state(
        &mut self,
        node: NodeId,
        when: &'static str,
        applier: &Applier<CombinedMachine>,
    ) -> Result<(), Violation> {
        let index = applier.applied().index;
        // Before its first command, the new release has whatever checkpoint its baseline names.
        let is_inherited =
            applier.level() == NEW_LEVEL && applier.state().ledger().list(NEW_RULES).is_empty();
        if index == Index(0) || applier.state().user().is_some() || is_inherited {
            return Ok(());
        }
        let now = Observation { node, when, hashes: hashes_of(applier) };
        let first = *self.seen.entry((applier.level() == NEW_LEVEL, index)).or_insert(now);
        compare(index, &now, first.hashes, &format!("{} {}", first.node, first.when))
    }

    /// Replays the whole log on a fresh state machine, without restoring any snapshot. Compares it
    /// with each state that was recorded on a node.
    ///
    /// # Errors
    /// When a recorded state differs from the replayed state.
    pub(crate) fn check_final(
        &self,
        limits: &SessionLimits,
        extension: Option<&dyn Extension>,
    ) -> Result<(), Violation> {
        let machine = CombinedMachine::new(NodeId::new(REPLAYING), None, extension);
        let mut applier = Applier::new(machine, Level::MAX, limits.clone());
        let mut rest = self.entries.as_slice();
        for ((_, index), observation) in self.seen.iter().take_while(|((is_new, _), _)| !is_new) {
            let len = rest.iter().take_while(|entry| entry.id.index <= *index).count();
            let (entries, behind) = rest.split_at(len);
            rest = behind;
            applier.apply(ApplyBatch { entries: entries.to_vec(), waiters: Vec::new() });
            assert!(applier.applied().index == *index, "every applied entry was recorded");
            compare(
                *index,
                observation,
                hashes_of(&applier),
                "a state that applied the whole log",
            )?;
        }
        Ok(())
    }
}

fn compare(
    index: Index,
    seen: &Observation,
    hashes: [u64; 2],
    other: &str,
) -> Result<(), Violation> {
    if seen.hashes == hashes {
        return Ok(());
    }
    let part = if seen.hashes[0] == hashes[0] { "its state" } else { "its snapshot metadata" };
    let what =
        format!("{} {}: at {index} {part} differs from that of {other}", seen.node, seen.when);
    Err(Violation::safety("a restored state equals the state from replaying the log", what))
}

fn hashes_of(applier: &Applier<CombinedMachine>) -> [u64; 2] {
    // Use the term of the last applied entry, because nodes with equal states may have different
    // current terms.
    let (meta, write) = applier.snapshot(applier.applied().term);
    let mut covers = BytesMut::new();
    let mut state = Vec::new();
    meta.encode(&mut covers);
    write(&mut state).expect("writing to a Vec cannot fail");
    [hash_content(HASH_START, &covers), hash_content(HASH_START, &state)]
}

/// The node id of the state machine that replays the log. No real node has this id.
const REPLAYING: u64 = 1000;
