//! Compares the state limits of two versions of a machine.
//!
//! Instances of different versions share the slots and the queue of a limit only if its state has
//! the same path in both, and its `per` is the same field.

use std::collections::BTreeMap;

use super::incompatibility::{Contact, Effect, Incompatibility};
use crate::foundation::meter::{ITEMS_PER_UNIT, Meter};
use crate::model::definition::Definition;

/// Finds the limits of `old` that `new` changes.
///
/// A limit that seems to have moved to another state or field [fails](Effect::Fails), because the
/// new limit would not count the instances that hold the old slots. Any other change
/// [may fail](Effect::MayFail), because it does not reach an instance until that is migrated.
pub fn changed_limits(old: &Definition, new: &Definition, meter: &Meter) -> Vec<Incompatibility> {
    meter.charge((old.state_count() + new.state_count()) / ITEMS_PER_UNIT);
    let [old, new] = [old, new].map(limits);
    let added = new.keys().find(|limit| !old.contains_key(limit));
    let changed = old.iter().filter(|(limit, max)| new.get(limit) != Some(max));
    let describe = |(limit, max): (&(&str, Option<&str>), &u64)| {
        let (state, _) = limit;
        let (effect, message, hint) = match added.filter(|_| !new.contains_key(limit)) {
            Some((other, _)) => (
                Effect::Fails,
                format!("the new limit of {other:?} would not count the instances in {state:?}"),
                "keep the state's name and its `per` until they have finished, or use `--force` if \
                 the limit may be exceeded meanwhile",
            ),
            None => (
                Effect::MayFail,
                format!("old instances keep the limit of {max} for {state:?}, also in its queue"),
                "migrate them after this deployment, or they may wait while slots are free",
            ),
        };
        let path = format!("states.{}.limit", state.replace('.', ".states."));
        Incompatibility { effect, ..Incompatibility::new(&path, Contact::Migration, message, hint) }
    };
    changed.map(describe).collect()
}

/// Returns the `max` of each limit, by the path of its state and the name of its `per` field.
fn limits(definition: &Definition) -> BTreeMap<(&str, Option<&str>), u64> {
    let limit = |state| {
        let (max, per) = definition.declared_limit(state)?;
        let per = per.map(|field| &*definition.context()[field].name);
        Some(((definition.state_name(state), per), max))
    };
    definition.states().filter_map(limit).collect()
}
