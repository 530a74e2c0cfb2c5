//! Updates and searches the entries of the `indexes` that a machine declares.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{MAX_ID_BYTES, field};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::keys::Generation;
use super::{Indexed, Reindexing, keys};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::instance::Database;
use crate::instance::population::Population;
use crate::quota::Quota;
use crate::storage::Storage;
use crate::storage::key::{Key, text_of};

/// The declared indexes of one machine. They are built and removed together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct IndexSet {
    pub(super) generation: Generation,
    /// The indexed fields. They are stored by name, so that one set covers all versions.
    pub(super) fields: Arc<[String]>,
    /// The bytes that the index entries count against the storage quota.
    pub(super) bytes: u64,
}

impl IndexSet {
    /// Encodes the first of `equalities` that is on an indexed field, as part of an index key.
    fn filter(&self, equalities: &[(&str, Data)]) -> Option<Vec<u8>> {
        equalities.iter().find_map(|(name, value)| {
            let (number, _) = (0..).zip(&*self.fields).find(|(_, field)| field == name)?;
            Some(keys::filter(number, value))
        })
    }

    pub(super) fn update(
        &mut self,
        storage: &mut Storage,
        quota: &mut Quota,
        change: &Reindexing<'_>,
        meter: &Meter,
    ) {
        let keys = |instance| self.keys(change.id, instance, meter);
        let before = change.old.map(keys).unwrap_or_default();
        let after = change.new.map(keys).unwrap_or_default();
        let old_bytes = self.bytes;
        for key in before.iter().filter(|key| !after.contains(key)) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes -= key.len() as u64;
            storage.delete(key.clone());
        }
        for key in after.iter().filter(|key| !before.contains(key)) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes += key.len() as u64;
            storage.insert(key.clone(), Slice::new(&[]));
        }
        quota.resize(old_bytes, self.bytes);
    }

    /// Returns an instance's index keys: one for each indexed field that it has as a scalar.
    fn keys(&self, id: &str, instance: Indexed<'_>, meter: &Meter) -> Vec<Key> {
        meter.charge(LOOKUP_COST);
        let state = instance.definition.state_name(instance.position.state);
        let mut keys = Vec::new();
        for (number, name) in (0..).zip(&*self.fields) {
            let index = field::position(instance.definition.context(), name);
            let value = index.map(|index| &instance.context[index]);
            if let Some(value) = value.filter(|value| value.is_scalar()) {
                meter.charge(value.bytes() / JSON_BYTES_PER_UNIT);
                let prefix = self.generation.range(&keys::filter(number, value), state);
                keys.push(prefix.bytes(id.as_bytes()));
            }
        }
        keys
    }
}

impl Database {
    /// Looks up the first of `equalities` that is on an indexed field, and yields the id and the
    /// leaf or parallel state of each matching instance, in id order. For a `state` in a region, it
    /// yields the matches in the whole parallel state. Returns `None` if no index applies.
    pub(crate) fn find_equal<'a>(
        &'a self,
        population: Population<'a>,
        equalities: &[(&str, Data)],
        state: Option<&str>,
        after: Option<&str>,
    ) -> Option<impl Iterator<Item = (String, &'a str)> + use<'a>> {
        let set = population.counts.indexes.active.as_ref()?;
        let filter = set.filter(equalities)?;
        let leaves = population.occupied(state).into_iter();
        // The keys have the parallel state instead of the leaves of its regions.
        let states: BTreeSet<&str> = leaves.map(|leaf| population.outer_path(leaf)).collect();
        let after = after.map(|after| &after.as_bytes()[..after.len().min(MAX_ID_BYTES)]);
        let mut ranges = Vec::new();
        let mut fronts = BinaryHeap::new();
        for state in states {
            let prefix = set.generation.range(&filter, state);
            let from = prefix.clone().bytes(after.unwrap_or_default()).bytes(&[0]);
            let entries = self.storage.scan_from(&prefix, &from);
            let mut ids = entries.map(move |(key, _)| text_of(&key[prefix.len()..]).to_owned());
            if let Some(id) = ids.next() {
                fronts.push(Reverse((id, ranges.len())));
                ranges.push((state, ids));
            }
        }
        Some(std::iter::from_fn(move || {
            let Reverse((id, number)) = fronts.pop()?;
            let (state, ids) = &mut ranges[number];
            fronts.extend(ids.next().map(|next| Reverse((next, number))));
            Some((id, *state))
        }))
    }
}
