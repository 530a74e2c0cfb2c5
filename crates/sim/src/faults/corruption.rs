//! Damages logs and snapshots on any number of nodes at once, by flipped bits, lost sectors and misdirected writes. Some node always keeps an intact
//! copy of the damaged data, so all nodes must recover. `damage_table.rs` also tests the loss of all copies.

use std::collections::BTreeMap;

use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId};

use super::Faults;
use crate::disk::SimDisk;
use crate::disk::corruption::ROTS;
use crate::node::storage;
use crate::node::{Member, Store};
use crate::rng::Rng;
use crate::world::env::Scene;
use crate::world::event::Event;

impl Faults {
    /// Cuts the power of some nodes and damages entries or a snapshot on their disks. Returns true if any data was damaged.
    pub(super) fn lose(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) -> bool {
        let early = scene.now_us < scene.profile.faults.damage_from_us;
        let sound = members.values().all(|member| member.store() == Store::Sound && !member.is_retired());
        if early || scene.members_change || !sound || members.len() < 2 {
            return false;
        }
        let victims: Vec<NodeId> = scene.nodes.iter().copied().filter(|_| self.rng.chance(500)).collect();
        for node in &victims {
            self.crash(scene, members, *node, true);
            let down_us = self.rng.below(2 * crate::runner::profile::SECOND_US);
            scene.after(down_us, Event::Restart(*node));
        }
        let Some(mut copies) = Copies::count(scene, members) else { return false };
        if self.rng.chance(250) {
            return self.lose_snapshot(scene, members, &victims);
        }
        let per_mille = *self.rng.pick(&[50, 300, 1000]).expect("there are strengths");
        let mut struck = false;
        for node in victims {
            let member = members.get_mut(&node).expect("victims are members");
            let lost = self.lose_entries(scene, member, &mut copies, per_mille);
            struck |= lost > 0;
        }
        struck
    }

    /// Damages random entries on one node's disk, but only entries with an intact copy on another node. Returns the number of damaged entries.
    fn lose_entries(
        &mut self,
        scene: &Scene,
        member: &mut Member,
        copies: &mut Copies,
        per_mille: u64,
    ) -> usize {
        let Some(before) = look(scene, member, member.disk()) else { return 0 };
        let mut candidates: Vec<EntryId> = storage::ids_of(&before);
        candidates.retain(|_| self.rng.chance(per_mille));
        let mut found = before;
        for id in candidates.into_iter().take(MAX_LOSSES) {
            let rot = *self.rng.pick(&ROTS).expect("there are ways");
            let changed = member.disk().fork(Rng::new(self.rng.next_u64()));
            let Some(name) = rot.strike(&changed, id, &mut self.rng) else { continue };
            // Damage to a sector may hit other entries too, or look like an incomplete last write. So try the damage on a copy of the disk first.
            // Damage the real disk only if the log on the copy can still identify all lost entries.
            let Some(after) = look(scene, member, &changed) else { continue };
            let is_told = after.last == found.last
                && after.hard_state == found.hard_state
                && after.snapshot_lost.is_none()
                && found.damaged.iter().all(|id| after.damaged.contains(id));
            let fresh: Vec<EntryId> =
                after.damaged.iter().copied().filter(|id| !found.damaged.contains(id)).collect();
            if !is_told || !copies.can_lose(&fresh) {
                continue;
            }
            copies.lose(&fresh);
            member.disk().plant(&name, &changed.contents(&name).expect("it was changed"));
            found = after;
        }
        if !found.damaged.is_empty() {
            member.note_damage(Store::Repairing);
        }
        found.damaged.len()
    }

    /// Flips a bit in the newest snapshot of one node in `victims`. Returns true if a snapshot was damaged.
    fn lose_snapshot(
        &mut self,
        scene: &Scene,
        members: &mut BTreeMap<NodeId, Member>,
        victims: &[NodeId],
    ) -> bool {
        let Some(member) = self.rng.pick(victims).and_then(|node| members.get_mut(node)) else {
            return false;
        };
        let Some(before) = look(scene, member, member.disk()) else { return false };
        let names = member.disk().names();
        let Some(name) = names.iter().rev().find(|name| name.starts_with("snapshot/")) else { return false };
        let mut bytes = member.disk().contents(name).unwrap_or_default();
        if before.snapshot.is_none() || bytes.is_empty() {
            return false;
        }
        let at = usize::try_from(self.rng.below(bytes.len() as u64)).expect("a snapshot is small");
        bytes[at] ^= 1 << self.rng.below(8);
        let changed = member.disk().fork(Rng::new(self.rng.next_u64()));
        changed.plant(name, &bytes);
        if look(scene, member, &changed).is_none() {
            return false;
        }
        member.disk().plant(name, &bytes);
        member.note_damage(Store::Repairing);
        true
    }
}

/// How many intact copies there are of each entry.
struct Copies {
    logs: BTreeMap<EntryId, usize>,
    /// The last compacted index of each node. The node's snapshot counts as a copy of all entries up to that index.
    bases: Vec<Index>,
}

impl Copies {
    /// Counts on how many nodes each entry is stored. Precondition: all disks are intact. Returns `None` if a disk cannot be read.
    fn count(scene: &Scene, members: &BTreeMap<NodeId, Member>) -> Option<Copies> {
        let mut copies = Copies { logs: BTreeMap::new(), bases: Vec::new() };
        for member in members.values() {
            let stored = look(scene, member, member.disk())?;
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

    fn lose(&mut self, ids: &[EntryId]) {
        for id in ids {
            *self.logs.get_mut(id).expect("what is lost was counted") -= 1;
        }
    }
}

/// The state that the node would recover from `disk` after a power loss that drops all unsynced data.
fn look(scene: &Scene, member: &Member, disk: &SimDisk) -> Option<Stored> {
    let fork = disk.fork(Rng::new(1));
    fork.heal();
    fork.crash_losing_all();
    let voters = if scene.voters.contains(&member.node()) { scene.voters.as_slice() } else { &[] };
    let limits = &scene.profile.limits;
    let (_, stored, _) = storage::open(&fork, voters, limits.max_window_bytes, limits.segment_bytes).ok()?;
    Some(stored)
}

/// The maximum number of entries that one fault tries to damage on a disk. It is small because each attempt copies the disk.
const MAX_LOSSES: usize = 12;
