//! Leaves out the fields of a message that only newer versions of its receiver know.

use std::collections::BTreeSet;

use crate::expr::field::compare::{FieldPath, ITEMS};
use crate::expr::field::{Field, position};
use crate::expr::object::Object;
use crate::expr::{Data, Type};
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::model::definition::Definition;

/// The work after which the search through newer versions is given up, for one message.
const SEARCH_BUDGET: usize = 300_000;

/// Gives access to all versions of machines.
pub trait Versions: std::fmt::Debug {
    /// Returns the later versions of the machine of `definition`, newest first.
    fn newer_than(&self, definition: &Definition) -> Box<dyn Iterator<Item = &Definition> + '_>;
}

/// Returns the `data` of a message without the fields that are not `declared`, at any depth.
/// Returns `None` unless each of those is optional, or has a default, in the payload of `event` in
/// one of the `newer` versions.
pub fn without_newer_fields<'a>(
    data: &Object,
    declared: &[Field],
    event: &str,
    newer: impl Iterator<Item = &'a Definition>,
    meter: &Meter,
) -> Option<Object> {
    let mut pruner = Pruner { path: Vec::new(), unknown: BTreeSet::new(), meter };
    let known = data
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), pruner.member(name, value, declared)?)))
        .collect();
    remove_optional(&mut pruner.unknown, event, newer, meter);
    pruner.unknown.is_empty().then_some(known)
}

/// Removes the `paths` that a sender of `event` may omit in one of the `newer` versions.
pub(super) fn remove_optional<'a>(
    paths: &mut BTreeSet<FieldPath>,
    event: &str,
    newer: impl Iterator<Item = &'a Definition>,
    meter: &Meter,
) {
    let max_spent = meter.spent().saturating_add(SEARCH_BUDGET);
    for version in newer {
        meter.charge(FIELD_COST + version.wildcards.len());
        for payload in version.payloads_for(event) {
            if meter.spent() <= max_spent {
                meter.charge(FIELD_COST * paths.len());
                paths.retain(|path| find(payload, path).is_none_or(|it| it.default.is_none()));
            }
        }
        if paths.is_empty() || meter.spent() > max_spent {
            return;
        }
    }
}

fn find<'a>(fields: &'a [Field], path: &[String]) -> Option<&'a Field> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(&fields[position(fields, first)?], |field, name| {
        if name == ITEMS { field.item() } else { field.member(name) }
    })
}

impl Definition {
    /// Returns the payloads that the data of `event` may have to match: its own, or else that of
    /// each wildcard that matches it, because the state decides among those.
    pub(super) fn payloads_for(&self, event: &str) -> Vec<&[Field]> {
        match self.event(event).and_then(|number| self.payload(number)) {
            Some(own) => vec![own],
            None => self.keys_for(event).filter_map(|key| self.payload(key)).collect(),
        }
    }
}

struct Pruner<'a> {
    path: Vec<&'a str>,
    unknown: BTreeSet<FieldPath>,
    meter: &'a Meter,
}

impl<'a> Pruner<'a> {
    fn member(&mut self, name: &'a str, value: &'a Data, declared: &[Field]) -> Option<Data> {
        let Some(index) = position(declared, name) else {
            self.meter.charge(FIELD_COST * (1 + self.path.len()));
            self.unknown.insert(self.path.iter().copied().chain([name]).map(Into::into).collect());
            return None;
        };
        Some(self.value(name, value, &declared[index]))
    }

    fn value(&mut self, name: &'a str, value: &'a Data, declared: &Field) -> Data {
        self.meter.charge(1);
        self.path.push(name);
        let parts = &declared.parts;
        let pruned = match (value, &declared.kind) {
            (Data::List(items), Type::List(_)) => {
                Data::List(items.iter().map(|item| self.value(ITEMS, item, &parts[0])).collect())
            }
            (Data::Map(entries), Type::Map(_)) => {
                let entries = entries
                    .iter()
                    .map(|(key, value)| (key.clone(), self.value(ITEMS, value, &parts[0])));
                Data::Map(entries.collect())
            }
            (Data::Map(members), Type::Object(_)) => {
                let known = members.iter().filter_map(|(key, value)| {
                    Some((key.clone(), self.member(key, value, parts)?))
                });
                Data::Map(known.collect())
            }
            _ => value.clone(),
        };
        self.path.pop();
        pruned
    }
}
