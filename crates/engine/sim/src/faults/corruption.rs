//! Damages logs and snapshots on any number of nodes simultaneously, by flipped bits, lost sectors
//! and misdirected writes. Some node always keeps an intact copy of the damaged data, so all nodes
//! must recover. `quorate-verify damage` also tests the loss of all copies.

use std::collections::BTreeMap;

use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId};

use super::{FaultInjector, store_damage};
use crate::disk::SimDisk;
use crate::disk::corruption::CORRUPTIONS;
use crate::node::storage;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::world::env::Env;
use crate::world::event::Event;

impl FaultInjector {
    /// Cuts the power of some nodes and damages entries or a snapshot on their disks. Returns true
    /// if any data was damaged.
    pub(super) fn corrupt(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
    ) -> bool {
        let has_damaged_store =
            members.values().any(|member| member.disk().store_damage().is_some());
        if has_damaged_store && self.rng.chance(200) {
            // No other disk fault happens until then.
            store_damage::undo(env, members);
        }
        let early = env.now_us < env.profile.faults.damage_from_us;
        let all_healthy = members
            .values()
            .all(|member| member.disk_state() == DiskState::Healthy && !member.is_retired());
        if early || env.members_change || !all_healthy || members.len() < 2 {
            return false;
        }
        if env.profile.limits.on_disk && self.rng.chance(600) {
            return store_damage::inject(env, members, &mut self.rng);
        }
        let victims: Vec<NodeId> =
            env.nodes.iter().copied().filter(|_| self.rng.chance(500)).collect();
        for node in &victims {
            self.crash(env, members, *node, true);
            let down_us = self.rng.below(2 * crate::runner::profile::SECOND_US);
            env.after(down_us, Event::Restart(*node));
        }
        let Some(mut copies) = ReplicaCounts::count(env, members) else { return false };
        if env.profile.limits.on_disk && self.rng.chance(500) {
            return self.replace_state(env, members, &victims);
        }
        if self.rng.chance(250) {
            return self.corrupt_snapshot(env, members, &victims);
        }
        let per_mille = *self.rng.pick(&[50, 300, 1000]).expect("the list is not empty");
        let mut injected = false;
        for node in victims {
            let member = members.get_mut(&node).expect("victims are members");
            let lost = self.corrupt_entries(env, member, &mut copies, per_mille);
            injected |= lost > 0;
        }
        injected
    }

    /// Damages random entries on one node's disk, but only entries with an intact copy on another
    /// node. Returns the number of damaged entries.
    fn corrupt_entries(
        &mut self,
        env: &Env,
        member: &mut SimNode,
        copies: &mut ReplicaCounts,
        per_mille: u64,
    ) -> usize {
        let Some(before) = recoverable_state(env, member, member.disk()) else { return 0 };
        let mut candidates: Vec<EntryId> = storage::ids_of(&before);
        candidates.retain(|_| self.rng.chance(per_mille));
        let mut found = before;
        for id in candidates.into_iter().take(MAX_CORRUPT_ENTRIES) {
            let corruption = *self.rng.pick(&CORRUPTIONS).expect("the list is not empty");
            let changed = member.disk().fork(Rng::new(self.rng.next_u64()));
            let Some(name) = corruption.inject(&changed, id, &mut self.rng) else { continue };
            // Damage to a sector may hit other entries too, or look like an incomplete last write.
            // So try the damage on a copy of the disk first. Damage the real disk only if the log
            // on the copy can still identify all lost entries.
            let Some(after) = recoverable_state(env, member, &changed) else { continue };
            let is_identified = after.last == found.last
                && after.hard_state == found.hard_state
                && after.snapshot_lost.is_none()
                && found.damaged.iter().all(|id| after.damaged.contains(id));
            let fresh: Vec<EntryId> =
                after.damaged.iter().copied().filter(|id| !found.damaged.contains(id)).collect();
            if !is_identified || !copies.can_lose(&fresh) {
                continue;
            }
            copies.corrupt(&fresh);
            member.disk().overwrite(&name, &changed.contents(&name).expect("it was changed"));
            found = after;
        }
        if !found.damaged.is_empty() {
            member.record_damage(DiskState::Repairing);
        }
        found.damaged.len()
    }

    /// Empties the state directory of one node in `victims`, or replaces it by a copy of any node's.
    /// Returns true if there was one.
    fn replace_state(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        victims: &[NodeId],
    ) -> bool {
        let source = self.rng.pick(&env.nodes).filter(|_| self.rng.chance(500));
        let stores = source.and_then(|node| members.get(node)?.disk().stores()).unwrap_or_default();
        let member = self.rng.pick(victims).and_then(|node| members.get_mut(node));
        let Some(member) = member.filter(|member| member.disk().stores().is_some()) else {
            return false;
        };
        member.disk().set_stores(stores.deep_copy());
        member.record_damage(DiskState::Repairing);
        env.count("state: lost or replaced");
        true
    }

    /// Flips a bit in the newest snapshot of one node in `victims`. Returns true if a snapshot was
    /// damaged.
    fn corrupt_snapshot(
        &mut self,
        env: &Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        victims: &[NodeId],
    ) -> bool {
        let Some(member) = self.rng.pick(victims).and_then(|node| members.get_mut(node)) else {
            return false;
        };
        let Some(before) = recoverable_state(env, member, member.disk()) else { return false };
        let names = member.disk().names();
        let Some(name) = names.iter().rev().find(|name| name.starts_with("snapshot/")) else {
            return false;
        };
        let mut bytes = member.disk().contents(name).unwrap_or_default();
        if before.snapshot.is_none() || bytes.is_empty() {
            return false;
        }
        let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("a snapshot is small");
        bytes[at] ^= 1 << self.rng.below(8);
        let changed = member.disk().fork(Rng::new(self.rng.next_u64()));
        changed.overwrite(name, &bytes);
        if recoverable_state(env, member, &changed).is_none() {
            return false;
        }
        member.disk().overwrite(name, &bytes);
        member.record_damage(DiskState::Repairing);
        true
    }
}

/// How many intact copies there are of each entry.
struct ReplicaCounts {
    logs: BTreeMap<EntryId, usize>,
    /// The last compacted index of each node. The node's snapshot counts as a copy of all entries
    /// up to that index.
    bases: Vec<Index>,
}

impl ReplicaCounts {
    /// Counts on how many nodes each entry is stored. Precondition: all disks are intact. Returns
    /// `None` if a disk cannot be read.
    fn count(env: &Env, members: &BTreeMap<NodeId, SimNode>) -> Option<ReplicaCounts> {
        let mut copies = ReplicaCounts { logs: BTreeMap::new(), bases: Vec::new() };
        for member in members.values() {
            let stored = recoverable_state(env, member, member.disk())?;
            for id in storage::ids_of(&stored) {
                *copies.logs.entry(id).or_default() += 1;
            }
            copies.bases.push(stored.base.index);
        }
        Some(copies)
    }

    fn can_lose(&self, ids: &[EntryId]) -> bool {
        ids.iter().all(|id| {
            let in_snapshots = self.bases.iter().filter(|base| **base >= id.index).count();
            self.logs.get(id).copied().unwrap_or(0) + in_snapshots > 1
        })
    }

    fn corrupt(&mut self, ids: &[EntryId]) {
        for id in ids {
            *self.logs.get_mut(id).expect("every entry was counted") -= 1;
        }
    }
}

/// The state that the node would recover from `disk` after a power loss that drops all unsynced
/// data.
fn recoverable_state(env: &Env, member: &SimNode, disk: &SimDisk) -> Option<Stored> {
    let fork = disk.fork(Rng::new(1));
    fork.heal();
    fork.crash_losing_all();
    let voters = if env.voters.contains(&member.node()) { env.voters.as_slice() } else { &[] };
    let limits = &env.profile.limits;
    let (_, stored, _) =
        storage::open(&fork, voters, limits.max_window_bytes, limits.segment_bytes).ok()?;
    Some(stored)
}

/// The maximum number of entries that one fault tries to damage on a disk. It is small because each
/// attempt copies the disk.
const MAX_CORRUPT_ENTRIES: usize = 12;
