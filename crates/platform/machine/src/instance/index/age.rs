//! The age index: the instances in each state, ordered by the time at which they entered it.
//!
//! An instance in a parallel state has an entry under that state, and one under each leaf.

use itertools::Itertools;
use quorate_definition::StateId;
use quorate_store::Slice;

use super::{Indexed, Reindexing};
use crate::catalog::DefinitionId;
use crate::events::EventId;
use crate::instance::Database;
use crate::instance::population::{Counts, Leaf, Population};
use crate::storage::Storage;
use crate::storage::key::{Key, kind};

/// When an instance entered its state: 48 bits of Unix time in milliseconds, and then 56 bits of
/// the event's id, which makes it unique. The event's id alone would not sort by time, because an
/// import can set an earlier time.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entered(u128);

impl Entered {
    const BYTES: usize = 13;

    pub(crate) fn new(time_ms: u64, event: EventId) -> Entered {
        Entered((u128::from(time_ms.min((1 << 48) - 1)) << 56) | u128::from(event.0))
    }

    pub(crate) fn time_ms(self) -> u64 {
        u64::try_from(self.0 >> 56).expect("a time has 48 bits")
    }

    /// Returns the end of the key. It starts like a time in a declared index.
    pub(super) fn to_bytes(self) -> [u8; Entered::BYTES] {
        *self.0.to_be_bytes().last_chunk().expect("it has 16 bytes")
    }
}

fn age_key(definition: DefinitionId, state: StateId, entered: Entered) -> Slice {
    // Build the key directly, without `Key`: every transition needs two of them, and at 20 bytes
    // they need no allocation.
    let mut key = [kind::AGE; 20];
    key[1..5].copy_from_slice(&definition.to_be_bytes());
    key[5..7].copy_from_slice(&state.0.to_be_bytes());
    key[7..].copy_from_slice(&entered.to_bytes());
    Slice::new(&key)
}

/// Returns the prefix of the keys of one leaf.
pub(super) fn prefix(population: Population<'_>, leaf: Leaf) -> Key {
    let definition = population.machine.known_version(leaf.version).id;
    Key::new(kind::AGE).bytes(&definition.to_be_bytes()).bytes(&leaf.state.0.to_be_bytes())
}

pub(super) fn update(storage: &mut Storage, counts: &mut Counts, change: &Reindexing<'_>) {
    if let Some(new) = change.new {
        for_each_difference(new, change.old, |state, key| {
            counts.enter(new.definition, state);
            storage.insert(key, change.id.into());
        });
    }
    if let Some(old) = change.old {
        for_each_difference(old, change.new, |state, key| {
            counts.leave(old.definition, state);
            storage.delete(key);
        });
    }
}

/// Visits the entries that `one` has and `other` lacks, those of regions first.
#[inline]
fn for_each_difference(
    one: Indexed<'_>,
    other: Option<Indexed<'_>>,
    mut visit: impl FnMut(StateId, Slice),
) {
    let definition = one.position.definition_id;
    let other = other.filter(|other| other.position.definition_id == definition);
    for (state, entered) in one.leaves() {
        if other.is_none_or(|other| !other.leaves().contains(&(state, entered))) {
            visit(state, age_key(definition, state, entered));
        }
    }
}

impl Database {
    /// Returns when the first instance in `leaf` entered it, in milliseconds since the Unix epoch.
    pub(in crate::instance) fn oldest_ms(
        &self,
        population: Population<'_>,
        leaf: Leaf,
    ) -> Option<u64> {
        let (key, _) = self.storage.scan(&prefix(population, leaf)).next()?;
        let entered = key[key.len() - Entered::BYTES..].iter();
        Some(Entered(entered.fold(0, |number, byte| (number << 8) | u128::from(*byte))).time_ms())
    }
}
