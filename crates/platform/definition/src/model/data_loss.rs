//! Finds the values of a context that a migration would lose.

use crate::expr::field::compare::ITEMS;
use crate::expr::field::{Field, position};
use crate::expr::{Data, Type};
use crate::foundation::meter::Meter;
use crate::model::definition::{Definition, Migration};

impl Definition {
    /// Returns the path of a value in `context`, which belongs to this version, that neither `new`
    /// nor the `migrate.context` of its `rules` preserves. Defaults do not count. The path has
    /// `[]` for an item or a key, so it reveals no data.
    pub fn lost_value(
        &self,
        context: &[Data],
        new: &Definition,
        rules: &Migration,
        meter: &Meter,
    ) -> Option<String> {
        let declared = &rules.context[..];
        let assigns = !rules.assign.is_empty();
        self.context().iter().zip(context).find_map(|(old, value)| {
            let places = [new.context(), declared].map(|fields| {
                let place = &fields[position(fields, &old.name)?];
                // In place of a value that violates its declaration, `assign` reads the default.
                (!assigns || place.inherit(value.clone(), meter).is_ok()).then_some(place)
            });
            Some(format!("{}{}", old.name, lost_part(old, value, places, meter)?))
        })
    }
}

/// Finds a part of `value` that none of the `places` takes over, and returns its path below `old`.
fn lost_part(
    old: &Field,
    value: &Data,
    places: [Option<&Field>; 2],
    meter: &Meter,
) -> Option<String> {
    meter.charge(1);
    if *value == Data::Null || old.default.as_ref() == Some(value) {
        return None;
    }
    let places = places.map(|place| place.filter(|it| it.kind.continues(&old.kind)));
    if places.iter().all(Option::is_none) {
        return Some(String::new());
    }
    if places.iter().flatten().any(|it| it.kind == Type::Json) {
        return None;
    }
    if let Data::List(items) = value {
        let old = old.item().filter(|it| !it.kind.is_scalar())?;
        let places = places.map(|place| place?.item());
        let path = items.iter().find_map(|item| lost_part(old, item, places, meter))?;
        return Some(format!("{ITEMS}{path}"));
    }
    let Data::Map(entries) = value else { return None };
    entries.iter().find_map(|(key, value)| {
        let places = places.map(|place| entry(place?, key));
        let path = lost_part(entry(old, key)?, value, places, meter)?;
        Some(if old.item().is_some() { format!("{ITEMS}{path}") } else { format!(".{key}{path}") })
    })
}

/// The declaration of the value under `key` in a map or an object.
fn entry<'a>(field: &'a Field, key: &str) -> Option<&'a Field> {
    field.item().or_else(|| field.member(key))
}
