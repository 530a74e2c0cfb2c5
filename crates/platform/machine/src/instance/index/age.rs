//! The age index: the instances in each state, ordered by the time at which they entered it.
//!
//! An instance in a parallel state has an entry under that state, and one under each leaf.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::iter;

use quorate_definition::StateId;
use quorate_definition::meter::Meter;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::{Indexed, Reindexing};
use crate::catalog::{DefinitionId, Machine};
use crate::cost::SEEK_COST;
use crate::events::EventId;
use crate::instance::Database;
use crate::instance::population::{Counts, Leaf, Population};
use crate::instance::record::IndexPosition;
use crate::storage::Storage;
use crate::storage::key::{kind, text_of};

/// The maximum number of index entries that are buffered for reverse iteration.
const MAX_WINDOW_LEN: usize = 64;

/// When an instance entered its state: 48 bits of Unix time in milliseconds, and then 56 bits of
/// the event's id, which makes it unique. The event's id alone would not sort by time, because an
/// import can set an earlier time.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entered(pub(crate) u128);

impl Entered {
    const BYTES: usize = 13;
    const MAX: Entered = Entered((1 << (8 * Entered::BYTES)) - 1);

    pub(crate) fn new(time_ms: u64, event: EventId) -> Entered {
        Entered((u128::from(time_ms.min((1 << 48) - 1)) << 56) | u128::from(event.0))
    }

    pub(crate) fn time_ms(self) -> u64 {
        u64::try_from(self.0 >> 56).expect("a time has 48 bits")
    }

    fn of_key(key: &[u8]) -> Entered {
        let bytes = &key[key.len() - Entered::BYTES..];
        Entered(bytes.iter().fold(0, |number, byte| (number << 8) | u128::from(*byte)))
    }
}

fn age_key(definition: DefinitionId, state: StateId, entered: Entered) -> Slice {
    // Build the key directly, without `Key`: every transition needs two of them, and at 20 bytes
    // they need no allocation.
    let mut key = [kind::AGE; 20];
    key[1..5].copy_from_slice(&definition.to_be_bytes());
    key[5..7].copy_from_slice(&state.0.to_be_bytes());
    key[7..].copy_from_slice(&entered.min(Entered::MAX).0.to_be_bytes()[16 - Entered::BYTES..]);
    Slice::new(&key)
}

/// Returns the parts of the keys that an instance has.
fn entries(instance: Indexed<'_>) -> impl Iterator<Item = (DefinitionId, StateId, Entered)> {
    let IndexPosition { definition_id, state, entered, .. } = instance.position;
    let regions =
        instance.regions.iter().map(|it| (it.leaf, Entered::new(it.since_ms, it.entered)));
    regions.chain([(state, entered)]).map(move |(state, entered)| (definition_id, state, entered))
}

pub(super) fn update(storage: &mut Storage, counts: &mut Counts, change: &Reindexing<'_>) {
    let lacks = |instance: Option<Indexed<'_>>, entry| {
        !instance.is_some_and(|it| entries(it).any(|it| it == entry))
    };
    if let Some(new) = change.new {
        for (definition_id, state, entered) in entries(new).filter(|it| lacks(change.old, *it)) {
            counts.enter(new.definition, state, entered);
            storage.insert(age_key(definition_id, state, entered), change.id.into());
        }
    }
    if let Some(old) = change.old {
        for (definition_id, state, entered) in entries(old).filter(|it| lacks(change.new, *it)) {
            counts.leave(old.definition, state);
            storage.delete(age_key(definition_id, state, entered));
        }
    }
}

impl Database {
    /// Iterates over the instances in `leaves`, starting with the one that has been in its state
    /// the longest. `after` is an exclusive cursor for pagination.
    pub(crate) fn by_age<'a>(
        &'a self,
        population: Population<'a>,
        leaves: &[Leaf],
        after: Option<Entered>,
        meter: &'a Meter,
    ) -> ByAge<'a> {
        let from = after.map_or(Entered::default(), |after| Entered(after.0.saturating_add(1)));
        let start = |(number, leaf)| Reverse((from.max(population.occupants(leaf).oldest), number));
        ByAge {
            storage: &self.storage,
            machine: population.machine,
            meter,
            order: leaves.iter().copied().enumerate().map(start).collect(),
            cursors: leaves.iter().map(|leaf| (*leaf, None)).collect(),
        }
    }

    /// Like [`by_age`](Self::by_age), but starts with the instance that has entered its state last.
    pub(crate) fn newest_first<'a>(
        &'a self,
        population: Population<'a>,
        leaves: &[Leaf],
        before: Option<Entered>,
    ) -> impl Iterator<Item = (Entered, String)> + use<'a> {
        let end = before.unwrap_or(Entered::MAX);
        let open = |leaf: &Leaf| Backward {
            storage: &self.storage,
            definition: population.machine.known_version(leaf.version).id,
            state: leaf.state,
            unread: population.occupants(*leaf).oldest.0
                ..end.0.min(population.occupants(*leaf).newest.0 + 1),
            width: MAX_WINDOW_LEN as u128,
            window: Vec::new(),
        };
        let mut cursors: Vec<_> = leaves.iter().map(open).collect();
        let heads = cursors.iter_mut().enumerate().filter_map(|(at, it)| Some((it.next()?, at)));
        let mut heads: BinaryHeap<_> = heads.collect();
        iter::from_fn(move || {
            let (entry, at) = heads.pop()?;
            heads.extend(cursors[at].next().map(|next| (next, at)));
            Some(entry)
        })
    }
}

/// An iterator that merges the age indexes of several leaves. It yields the time at which each
/// instance entered its state, and the instance's id.
pub(crate) struct ByAge<'a> {
    storage: &'a Storage,
    machine: &'a Machine,
    meter: &'a Meter,
    /// A min-heap of the cursors, keyed by their next entry, or by a lower bound until opened.
    order: BinaryHeap<Reverse<(Entered, usize)>>,
    /// One cursor per leaf. They are opened lazily, because opening one reads the disk.
    cursors: Vec<(Leaf, Option<Cursor<'a>>)>,
}

type Cursor<'a> = std::iter::Peekable<Box<dyn Iterator<Item = (Entered, String)> + 'a>>;

impl Iterator for ByAge<'_> {
    type Item = (Entered, String);

    fn next(&mut self) -> Option<(Entered, String)> {
        loop {
            let Reverse((from, number)) = self.order.pop()?;
            let (leaf, cursor) = &mut self.cursors[number];
            let item = cursor.as_mut().and_then(Iterator::next);
            let open = cursor.get_or_insert_with(|| {
                self.meter.charge(SEEK_COST);
                let definition = self.machine.known_version(leaf.version).id;
                let key = |event| age_key(definition, leaf.state, event);
                let entries = self.storage.range(&key(from), &key(Entered::MAX));
                let entries =
                    entries.map(|(key, id)| (Entered::of_key(&key), text_of(&id).to_owned()));
                (Box::new(entries) as Box<dyn Iterator<Item = _>>).peekable()
            });
            match open.peek() {
                Some((next, _)) => self.order.push(Reverse((*next, number))),
                None => *cursor = None,
            }
            if item.is_some() {
                return item;
            }
        }
    }
}

/// Reads the age index of one leaf backward. The table can only be read forward, so this reads a
/// window at the end and reverses it. The window widens where there are few entries.
struct Backward<'a> {
    storage: &'a Storage,
    definition: DefinitionId,
    state: StateId,
    unread: std::ops::Range<u128>,
    width: u128,
    /// The buffered index entries that have not been returned yet, oldest first.
    window: Vec<(Entered, String)>,
}

impl Iterator for Backward<'_> {
    type Item = (Entered, String);

    fn next(&mut self) -> Option<(Entered, String)> {
        while self.window.is_empty() && !self.unread.is_empty() {
            let start = self.unread.end.saturating_sub(self.width).max(self.unread.start);
            let key = |event| age_key(self.definition, self.state, Entered(event));
            let entries = self.storage.range(&key(start), &key(self.unread.end));
            let entries = entries.map(|(key, id)| (Entered::of_key(&key), text_of(&id).to_owned()));
            let window: Vec<_> = entries.take(MAX_WINDOW_LEN + 1).collect();
            if window.len() > MAX_WINDOW_LEN {
                self.width = (self.unread.end - start) / 2;
            } else {
                self.window = window;
                self.unread.end = start;
                self.width = self.width.saturating_mul(if self.window.is_empty() { 16 } else { 2 });
            }
        }
        self.window.pop()
    }
}
