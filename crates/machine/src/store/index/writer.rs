//! Keeps the entries of one generation of declared indexes up to date.
//!
//! A *lane* is a sorted set of instances with a record of its first member. The instances that wait
//! at a gate form one lane per group and filter, and the *heads* list the first member of each lane
//! in order. While a group is full its heads are hidden, so `take` never sees its instances. A
//! sequence is a lane too, and only its first member is in any queue.

use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::keys::{self, Bytes, Generation, Kind, NO_FILTER};
use super::layout::{Entries, Indexed, Layout};
use crate::apply::cost::{INDEX_ENTRY_COST, LOOKUP_COST, SEEK_COST};
use crate::store::{View, broken_invariant, decode, id_from, to_slice};

/// If a group has more lanes than this for one field, they are never hidden: that would be too much
/// work for one transition. `take` then steps over their heads.
const MAX_HIDDEN_LANES: u64 = 16;

/// The first member of a lane.
#[derive(Serialize, Deserialize)]
pub(crate) struct First {
    rank: Bytes,
    pub(crate) id: String,
}

/// The first member of a lane before and after a change that replaced it.
type Replaced = (Option<First>, Option<First>);

/// A group that has instances waiting.
#[derive(Serialize, Deserialize)]
struct Group {
    is_full: bool,
    /// The number of lanes without a filter, and for each indexed field.
    lanes: Vec<u64>,
}

impl Group {
    fn hides(&self, field: u8) -> bool {
        self.is_full && self.lanes[usize::from(field)] <= MAX_HIDDEN_LANES
    }
}

impl View {
    pub(crate) fn first_in(&self, generation: Generation, lane: &[u8]) -> Option<First> {
        self.get(&generation.key(Kind::Lane, &[lane])).map(|record| decode(&record))
    }
}

pub(super) struct Writer<'a> {
    pub(super) view: &'a mut View,
    pub(super) machine: &'a str,
    pub(super) generation: Generation,
    pub(super) layout: &'a Layout,
    /// The logical size of the generation.
    pub(super) bytes: u64,
    pub(super) meter: &'a Meter,
}

impl Writer<'_> {
    /// Replaces the entries of an instance. `None` stands for one that has no entries.
    pub(super) fn update(&mut self, id: &str, old: Option<&Indexed>, new: Option<&Indexed>) {
        let [old, new] = [old, new].map(|instance| instance.map(|it| self.entries(it)));
        if old == new {
            return;
        }
        let [before, after] = [&old, &new].map(|entries| {
            let keys = entries.iter().flat_map(|Entries { state, filters, .. }| {
                filters.iter().map(|filter| self.generation.field(filter, state, id))
            });
            keys.collect::<Vec<_>>()
        });
        before.iter().filter(|key| !after.contains(key)).for_each(|key| self.remove(key, ""));
        after.iter().filter(|key| !before.contains(key)).for_each(|key| self.add(key, ""));

        let [before, after] = [&old, &new].map(|entries| entries.as_ref()?.sequence.as_ref());
        let mut is_queued =
            before.is_none_or(|(lane, _)| self.first(lane).is_some_and(|it| it.id == id));
        if let Some(old) = old.as_ref().filter(|_| is_queued) {
            self.set_queued(id, old, false);
        }
        if before != after {
            if let Some((lane, joined)) = before
                && let Some((_, Some(successor))) = self.pull(lane, &joined.0.to_be_bytes(), id)
            {
                self.set_other_queued(&successor.id, true);
            }
            let replaced = after.map(|(lane, joined)| self.push(lane, &joined.0.to_be_bytes(), id));
            // Only a build or a migration puts an instance ahead of another one.
            if let Some(Some((Some(overtaken), _))) = &replaced {
                self.set_other_queued(&overtaken.id, false);
            }
            is_queued = !matches!(replaced, Some(None));
        }
        if let Some(new) = new.as_ref().filter(|_| is_queued) {
            self.set_queued(id, new, true);
        }
    }

    /// Hides or shows the heads that wait for a place in `state` with this `limit.per` value, if
    /// their `limit.max` is `max`.
    pub(super) fn set_full(&mut self, state: &str, value: &[u8], max: u64, is_full: bool) {
        for (gate, _) in (0..).zip(&self.layout.gates).filter(|(_, gate)| gate.to == state) {
            let name = keys::group(gate, max, value);
            let key = self.generation.key(Kind::Group, &[&name]);
            let Some(mut group) = self.get::<Group>(&key) else { continue };
            group.is_full = is_full;
            for (field, lanes) in (0..).zip(&group.lanes) {
                if (1..=MAX_HIDDEN_LANES).contains(lanes) {
                    self.set_heads(&name, (field, *lanes), !is_full);
                }
            }
            self.write(&key, Some(to_slice(&group)), false);
        }
    }

    fn entries(&self, instance: &Indexed) -> Entries {
        self.meter.charge(LOOKUP_COST + instance.key_bytes(self.layout) / JSON_BYTES_PER_UNIT);
        self.layout.entries(instance)
    }

    fn set_other_queued(&mut self, id: &str, is_queued: bool) {
        self.meter.charge(LOOKUP_COST);
        let loaded = self.view.load_indexed(&self.view.head.machines[self.machine], id, self.meter);
        let entries = self.entries(&Indexed::of(&loaded));
        self.set_queued(id, &entries, is_queued);
    }

    /// Adds an instance to the queues and lanes of its state, or removes it from them.
    fn set_queued(&mut self, id: &str, entries: &Entries, is_queued: bool) {
        let Entries { state, filters, rank: Some(rank), groups, .. } = entries else { return };
        for filter in std::iter::once(NO_FILTER).chain(filters.iter().map(Vec::as_slice)) {
            if filter != NO_FILTER || self.layout.reorders(state) {
                let key = self.generation.queue(state, filter, rank);
                if is_queued { self.add(&key, id) } else { self.remove(&key, id) }
            }
            for group in groups {
                let lane = [group, filter].concat();
                let change = if is_queued { Self::push } else { Self::pull };
                if let Some(replaced) = change(self, &lane, rank, id) {
                    self.replace_head(group, filter, &replaced);
                }
            }
        }
    }

    /// Adds a member to a lane.
    fn push(&mut self, lane: &[u8], rank: &[u8], id: &str) -> Option<Replaced> {
        self.add(&self.generation.key(Kind::Member, &[lane, rank]), id);
        let old = self.first(lane);
        if old.as_ref().is_some_and(|old| *old.rank < *rank) {
            return None;
        }
        Some(
            self.replace_first(lane, (old, Some(First { rank: rank.to_vec(), id: id.to_owned() }))),
        )
    }

    /// Removes a member from a lane.
    fn pull(&mut self, lane: &[u8], rank: &[u8], id: &str) -> Option<Replaced> {
        self.remove(&self.generation.key(Kind::Member, &[lane, rank]), id);
        let old = self.first(lane).filter(|old| old.rank == rank)?;
        self.meter.charge(SEEK_COST);
        let next = self.view.under(&self.generation.key(Kind::Member, &[lane]), Some(rank)).next();
        let next = next.map(|(rank, id)| First { rank, id: id_from(&id) });
        Some(self.replace_first(lane, (Some(old), next)))
    }

    fn first(&self, lane: &[u8]) -> Option<First> {
        self.meter.charge(LOOKUP_COST);
        self.view.first_in(self.generation, lane)
    }

    fn replace_first(&mut self, lane: &[u8], (old, new): Replaced) -> Replaced {
        let key = self.generation.key(Kind::Lane, &[lane]);
        // The record of a lane and its head, each about as large as a member.
        let bytes = |first: &Option<First>| {
            first.as_ref().map_or(0, |it| 2 * (key.len() + it.rank.len() + it.id.len()) as u64)
        };
        self.bytes = self.bytes + bytes(&new) - bytes(&old);
        self.write(&key, new.as_ref().map(to_slice), old.is_none());
        (old, new)
    }

    fn replace_head(&mut self, name: &[u8], filter: &[u8], (old, new): &Replaced) {
        let (key, field) = (self.generation.key(Kind::Group, &[name]), filter[0]);
        let stored = self.get::<Group>(&key);
        let is_new = stored.is_none();
        let mut group = stored.unwrap_or_else(|| Group {
            is_full: self.view.is_full(&self.view.head.machines[self.machine], self.layout, name),
            lanes: vec![0; 1 + self.layout.fields.len()],
        });
        let was_hidden = group.hides(field);
        if let Some(old) = old.as_ref().filter(|_| !was_hidden) {
            self.set_head(name, filter, old, false);
        }
        let lanes = &mut group.lanes[usize::from(field)];
        *lanes = (*lanes + u64::from(new.is_some()))
            .checked_sub(u64::from(old.is_some()))
            .unwrap_or_else(|| broken_invariant("a lane is not counted in its group"));
        let lanes = *lanes;
        if group.hides(field) != was_hidden {
            self.set_heads(name, (field, lanes), was_hidden);
        } else if let Some(new) = new.as_ref().filter(|_| !was_hidden) {
            self.set_head(name, filter, new, true);
        }
        if old.is_some() != new.is_some() {
            let is_used = group.lanes.iter().any(|lanes| *lanes > 0);
            self.write(&key, is_used.then(|| to_slice(&group)), is_new);
        }
    }

    /// Shows or hides the heads of a group for one field, which has this number of lanes.
    fn set_heads(&mut self, group: &[u8], (field, lanes): (u8, u64), is_shown: bool) {
        let firsts: Vec<(Bytes, First)> = if [field] == NO_FILTER {
            let first = self.first(&[group, NO_FILTER].concat());
            first.into_iter().map(|first| (Vec::new(), first)).collect()
        } else {
            self.meter.charge(SEEK_COST);
            let all = self.view.under(&self.generation.key(Kind::Lane, &[group, &[field]]), None);
            // Counting saves the search for the end of the range.
            (0..lanes).zip(all).map(|(_, (value, first))| (value, decode(&first))).collect()
        };
        for (value, first) in firsts {
            self.set_head(group, &[&[field][..], &value].concat(), &first, is_shown);
        }
    }

    fn set_head(&mut self, group: &[u8], filter: &[u8], first: &First, is_shown: bool) {
        let key = self.generation.key(Kind::Head, &[&group[..1], filter, &first.rank]);
        self.write(&key, is_shown.then(|| to_slice(&(group, &first.id))), true);
    }

    fn add(&mut self, key: &[u8], id: &str) {
        self.bytes += (key.len() + id.len()) as u64;
        self.write(key, Some(id.into()), true);
    }

    fn remove(&mut self, key: &[u8], id: &str) {
        self.bytes -= (key.len() + id.len()) as u64;
        self.write(key, None, false);
    }

    fn get<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        self.meter.charge(LOOKUP_COST);
        self.view.get(key).map(|record| decode(&record))
    }

    /// `is_new` promises that the key has no value.
    fn write(&mut self, key: &[u8], value: Option<Slice>, is_new: bool) {
        self.meter.charge(INDEX_ENTRY_COST);
        let (table, key) = (&mut self.view.table, Slice::new(key));
        match value {
            Some(value) if is_new => table.insert(key, value),
            Some(value) => table.put(key, value),
            None => table.delete(key),
        }
    }
}
