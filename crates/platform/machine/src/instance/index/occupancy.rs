//! The counts for `limit.per`: how many instances within a state have each value of a field.

use std::convert::Infallible;

use quorate_definition::expr::Data;
use quorate_definition::{Definition, Hash, StateId};

use super::{Indexed, Reindexing};
use crate::catalog::{Machine, MachineId};
use crate::instance::Database;
use crate::job::LimitKey;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, encode, to_slice};
use crate::storage::values::flatten;
use crate::storage::{Storage, broken_invariant};

/// The maximum size of a field value in a key. A longer value is replaced by its hash.
const MAX_VALUE_BYTES: u8 = 40;

/// Encodes the value of `per`. A double without a fraction is encoded as an integer, because the type
/// of a field can change by version.
fn encode_value(value: &Data) -> Vec<u8> {
    let mut bytes = vec![0];
    let whole = if let Data::Double(number) = value { number.to_exact_int() } else { None };
    let Ok(()) = flatten(whole.map(Data::Int).as_ref().unwrap_or(value), &mut |part| {
        encode(&part, &mut bytes);
        Ok::<(), Infallible>(())
    });
    match u8::try_from(bytes.len() - 1) {
        Ok(len @ ..=MAX_VALUE_BYTES) => bytes[0] = len,
        _ => bytes = [&[MAX_VALUE_BYTES + 1][..], &Hash::of(&[&bytes]).0].concat(),
    }
    bytes
}

pub(super) fn limit_key(
    definition: &Definition,
    state: StateId,
    per_value: Option<&Data>,
) -> LimitKey {
    LimitKey { state: definition.shared_state(state), per_value: per_value.map(encode_value) }
}

/// Returns the table key of a state's limit within `kind`. No such key is a prefix of another.
pub(super) fn table_key(kind: u8, machine: MachineId, limit: &LimitKey) -> Key {
    // A limit without `per` uses the byte 0xFF, with which no encoded value starts.
    let value = limit.per_value.as_deref().unwrap_or(&[u8::MAX]);
    Key::new(kind).bytes(&machine.to_be_bytes()).text(&limit.state).bytes(value)
}

/// Returns the limits with `per` towards which an instance counts.
pub(super) fn keyed_limits(instance: Indexed<'_>) -> impl Iterator<Item = LimitKey> {
    let Indexed { definition, position, context, .. } = instance;
    definition
        .limits(position.state)
        .filter_map(|(state, _, per)| Some(limit_key(definition, state, Some(&context[per?]))))
}

/// Returns the table keys of the `limit.per` counters that include `instance`.
fn count_keys(machine: MachineId, instance: Option<Indexed<'_>>) -> Vec<Key> {
    let limits = instance.into_iter().flat_map(keyed_limits);
    limits.map(|limit| table_key(kind::OCCUPANCY, machine, &limit)).collect()
}

pub(super) fn update(storage: &mut Storage, change: &Reindexing<'_>) {
    if !change.old.iter().chain(&change.new).any(|instance| instance.definition.has_limits()) {
        return;
    }
    let old = count_keys(change.machine, change.old);
    let new = count_keys(change.machine, change.new);
    for key in old.iter().filter(|key| !new.contains(key)) {
        match count(storage, key) {
            0 => broken_invariant("an instance is not counted towards its limit"),
            1 => storage.delete(key.clone()),
            count => storage.put(key.clone(), to_slice(&(count - 1))),
        }
    }
    for key in new.iter().filter(|key| !old.contains(key)) {
        match count(storage, key) {
            0 => storage.insert(key.clone(), to_slice(&1_u64)),
            count => storage.put(key.clone(), to_slice(&(count + 1))),
        }
    }
}

fn count(storage: &Storage, key: &Key) -> u64 {
    storage.get(key).map_or(0, |count| decode(&count))
}

/// Returns the number of instances, in all versions, that count towards a limit.
pub(super) fn occupants(db: &Database, machine: &Machine, limit: &LimitKey) -> u64 {
    if limit.per_value.is_some() {
        count(&db.storage, &table_key(kind::OCCUPANCY, machine.id(), limit))
    } else {
        db.population(machine).count_in(&limit.state)
    }
}
