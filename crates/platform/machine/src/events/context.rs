//! How an event stores the context of its instance.
//!
//! A small context is stored whole. Repeating a large one in every event would fill the disk, so a
//! snapshot of it, the *base*, is stored under its own key, and events hold only the fields that
//! differ. Each event refers to its base directly, so a read needs only one more lookup.
//!
//! A list, string or map that only grows would be repeated in every difference, so its new part is
//! appended to the base instead, as one more JSON object (an *addition*). An event records the
//! base's length at that time, and ignores later additions (ADR 16).
//!
//! Once the differences stored against a base add up to its size, the next event stores a new base
//! and *releases* the old one. Retention deletes the old base together with that event, because by
//! then no earlier event of the instance is needed.

use std::fmt;
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::field;
use quorate_definition::field::Field;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, JSON_BYTES_PER_UNIT, Meter};
use quorate_store::Slice;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::EventLog;
use super::blocks::EventId;
use crate::cost::LOOKUP_COST;
use crate::storage::key::{Key, kind, text_of};
use crate::storage::{Storage, broken_invariant};

/// The initial buffer size: enough for the JSON of most contexts, to avoid reallocation.
const TYPICAL_JSON_BYTES: usize = 512;
/// A stored context snapshot accepts no more appended data at this multiple of the current
/// context's size, because each read parses all of it. Tiny appends or cleared fields can inflate
/// it.
const MAX_BASE_RATIO: u64 = 4;

/// The context after a change, as an event stores it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StoredContext<'a> {
    /// The definition has no fields, or the event is not about the state of an instance.
    None,
    /// The complete context, as a JSON object.
    Whole(&'a str),
    Difference {
        base: Base,
        /// A JSON object with the non-null fields that differ from the context snapshot.
        set: &'a str,
        /// The names of the fields that have become null since the context snapshot.
        unset: Vec<&'a str>,
    },
}

/// A reference to a context snapshot, which has its own table key. Events store deltas against it.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Base {
    /// The event that stored the context snapshot.
    pub(super) event: EventId,
    /// The size of the snapshot's JSON when this reference was made. Later events may append to it.
    pub(super) bytes: u64,
}

/// An instance's current context snapshot, and how far its context has diverged from the snapshot.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Baseline {
    pub(super) base: Base,
    /// One bit for each context field that differs from the snapshot other than by appended data.
    changed: u64,
    /// The total size of the deltas that events have stored against the context snapshot.
    difference_bytes: u64,
}

const _: () = assert!(field::MAX_FIELDS <= u64::BITS as usize, "each field has a bit");

#[derive(Copy, Clone, Debug)]
pub(crate) struct NewContext<'a> {
    pub(crate) fields: &'a [Field],
    pub(crate) values: &'a [Data],
    /// The context before the change. `None` if the instance is new, or has changed its version.
    pub(crate) previous: Option<&'a [Data]>,
}

impl Base {
    pub(super) fn key(self) -> Key {
        Key::new(kind::BASE_CONTEXT).number(self.event.0)
    }

    /// Reads the context snapshot without later appends. `None` if retention has removed it.
    pub(super) fn read(self, storage: &Storage) -> Option<Slice> {
        let stored = storage.get(&self.key())?;
        Some(match usize::try_from(self.bytes) {
            Ok(bytes) if bytes < stored.len() => Slice::new(&stored[..bytes]),
            Ok(_) | Err(_) => stored,
        })
    }

    fn extend(
        &mut self,
        storage: &mut Storage,
        fields: &[Field],
        additions: &[Data],
        meter: &Meter,
    ) {
        let stored = self.read(storage);
        let stored = stored.unwrap_or_else(|| broken_invariant("a base context is missing"));
        let mut json = stored.to_vec();
        field::write_json(fields, additions, &mut json);
        meter.charge(LOOKUP_COST + stored.len() / COPY_BYTES_PER_UNIT);
        meter.charge((json.len() - stored.len()) / JSON_BYTES_PER_UNIT);
        self.bytes = json.len() as u64;
        storage.put(self.key(), Slice::new(&json));
    }
}

impl Baseline {
    /// Returns for each field the data to append to the context snapshot, or `Null`. A field whose
    /// change from `previous` is not stored as an append is marked in `self.changed`.
    fn record_changes(&mut self, previous: &[Data], new: NewContext<'_>) -> Vec<Data> {
        let can_extend_base = self.base.bytes < MAX_BASE_RATIO * field::bytes(new.values) as u64;
        let mut additions = vec![Data::Null; new.values.len()];
        for (index, (old, value)) in previous.iter().zip(new.values).enumerate() {
            if self.changed & (1 << index) != 0 || is_identical(old, value) {
                continue;
            }
            match addition(old, value).filter(|_| can_extend_base) {
                Some(addition) => additions[index] = addition,
                None => self.changed |= 1 << index,
            }
        }
        additions
    }
}

impl StoredContext<'_> {
    pub(super) fn base(&self) -> Option<Base> {
        match self {
            StoredContext::Difference { base, .. } => Some(*base),
            StoredContext::None | StoredContext::Whole(_) => None,
        }
    }

    /// The approximate size of the whole context as JSON, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            StoredContext::None => 0,
            StoredContext::Whole(json) => json.len(),
            StoredContext::Difference { base, set, .. } => {
                usize::try_from(base.bytes).unwrap_or(usize::MAX).saturating_add(set.len())
            }
        }
    }

    /// Reconstructs the whole context. `base` is the snapshot that a delta refers to, if any.
    pub(super) fn to_json(&self, base: Option<&[u8]>) -> Option<Map<String, Value>> {
        let parse = |json: &[u8]| -> Map<String, Value> {
            serde_json::from_slice(json)
                .unwrap_or_else(|_| broken_invariant("invalid context in an event"))
        };
        match self {
            StoredContext::None => None,
            StoredContext::Whole(json) => Some(parse(json.as_bytes())),
            StoredContext::Difference { set, unset, .. } => {
                let base = base.unwrap_or_else(|| broken_invariant("a base context is missing"));
                let mut context = parse_base(base);
                context.retain(|name, _| !unset.contains(&name.as_str()));
                context.extend(parse(set.as_bytes()));
                context.sort_keys();
                Some(context)
            }
        }
    }
}

impl EventLog {
    /// Encodes a context into `json` for the next event: whole, or as a delta against `baseline`.
    pub(super) fn store_context<'a>(
        &self,
        storage: &mut Storage,
        baseline: &mut Option<Baseline>,
        new: NewContext<'a>,
        json: &'a mut Vec<u8>,
        meter: &Meter,
    ) -> StoredContext<'a> {
        let current = baseline.take();
        if new.fields.is_empty() {
            return StoredContext::None;
        }
        json.reserve(TYPICAL_JSON_BYTES);
        let is_large = field::bytes(new.values) > storage.limits.max_whole_context_bytes;
        if is_large && let Some((mut current, previous)) = current.zip(new.previous) {
            let additions = current.record_changes(previous, new);
            let unset = write_difference(current.changed, new, json);
            meter.charge(json.len() / JSON_BYTES_PER_UNIT);
            let unset_bytes: usize = unset.iter().map(|name| name.len()).sum();
            current.difference_bytes += (json.len() + unset_bytes) as u64;
            if current.difference_bytes < current.base.bytes {
                if additions.iter().any(|addition| *addition != Data::Null) {
                    current.base.extend(storage, new.fields, &additions, meter);
                }
                *baseline = Some(current);
                return StoredContext::Difference { base: current.base, set: text_of(json), unset };
            }
            json.clear();
        }
        field::write_json(new.fields, new.values, json);
        meter.charge(json.len() / JSON_BYTES_PER_UNIT);
        if !is_large {
            return StoredContext::Whole(text_of(json));
        }
        let base = Base { event: self.next_id(), bytes: json.len() as u64 };
        storage.insert(base.key(), Slice::new(json));
        *baseline = Some(Baseline { base, changed: 0, difference_bytes: 0 });
        StoredContext::Difference { base, set: "{}", unset: Vec::new() }
    }
}

/// Returns the part that was added to `old` to make `new`, or `None` if `new` does not extend it.
fn addition(old: &Data, new: &Data) -> Option<Data> {
    match (old, new) {
        (Data::String(old), Data::String(new)) => {
            Some(Data::String(new.strip_prefix(&**old)?.into()))
        }
        (Data::List(old), Data::List(new)) => {
            let (kept, added) = new.split_at_checked(old.len())?;
            let has_all = old.iter().zip(kept).all(|(a, b)| is_identical(a, b));
            has_all.then(|| Data::List(added.into()))
        }
        (Data::Map(old), Data::Map(new)) => {
            let mut old = old.iter().peekable();
            let added = new.iter().filter(|(key, value)| {
                old.next_if(|entry| entry.0 == *key && is_identical(&entry.1, value)).is_none()
            });
            let added = Data::Map(added.cloned().collect());
            old.next().is_none().then_some(added)
        }
        _ => None,
    }
}

/// The members of a JSON object, as a list. A context snapshot can have thousands of appended
/// objects with one short member each, and a map would allocate hundreds of bytes for each object.
struct Members(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Members, D::Error> {
        deserializer.deserialize_map(Members(Vec::with_capacity(1)))
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Members;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Members, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// Parses a context snapshot: one JSON object, followed by objects that extend its fields.
fn parse_base(json: &[u8]) -> Map<String, Value> {
    let mut objects = serde_json::Deserializer::from_slice(json)
        .into_iter::<Members>()
        .map(|object| object.unwrap_or_else(|_| broken_invariant("invalid base context")).0);
    let mut context = Map::from_iter(objects.next().unwrap_or_default());
    for (name, addition) in objects.flatten() {
        match (context.get_mut(&name), addition) {
            (Some(Value::String(text)), Value::String(added)) => text.push_str(&added),
            (Some(Value::Array(items)), Value::Array(added)) => items.extend(added),
            (Some(Value::Object(entries)), Value::Object(added)) => entries.extend(added),
            _ => broken_invariant("an addition does not match its base context"),
        }
    }
    context.values_mut().filter_map(Value::as_object_mut).for_each(Map::sort_keys);
    context
}

/// Writes the non-null fields in the bit set `changed` to `json`. Returns the null fields' names.
fn write_difference<'a>(changed: u64, new: NewContext<'a>, json: &mut Vec<u8>) -> Vec<&'a str> {
    let mut set = vec![Data::Null; new.values.len()];
    let mut unset = Vec::new();
    for (index, value) in new.values.iter().enumerate() {
        if changed & (1 << index) == 0 {
            continue;
        }
        if *value == Data::Null {
            unset.push(new.fields[index].name.as_str());
        }
        set[index] = value.clone();
    }
    field::write_json(new.fields, &set, json);
    unset
}

/// Like `==`, but tells `0.0` from `-0.0`, because their JSON differs.
fn is_identical(a: &Data, b: &Data) -> bool {
    match (a, b) {
        (Data::Double(a), Data::Double(b)) => a.get().to_bits() == b.get().to_bits(),
        (Data::List(a), Data::List(b)) => {
            Arc::ptr_eq(a, b)
                || a.len() == b.len() && a.iter().zip(b.iter()).all(|(a, b)| is_identical(a, b))
        }
        (Data::Map(a), Data::Map(b)) => {
            let mut pairs = a.iter().zip(b.iter());
            Arc::ptr_eq(a, b)
                || a.len() == b.len() && pairs.all(|(a, b)| a.0 == b.0 && is_identical(&a.1, &b.1))
        }
        _ => a == b,
    }
}
