//! Turns the names in a definition into identifiers.

use std::collections::BTreeSet;

use heck::{ToSnakeCase, ToUpperCamelCase};

/// The ASCII letters and digits of `name` in `UpperCamelCase`. It may be empty, or start with a
/// digit.
pub(super) fn camel(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii(), " ").to_upper_camel_case()
}

/// As [`camel`], with `noun` in front unless it starts with a letter.
pub(super) fn camel_identifier(name: &str, noun: &str) -> String {
    with_letter_first(camel(name), noun)
}

/// The name of a field in `snake_case`.
pub(super) fn snake_identifier(field: &str) -> String {
    with_letter_first(field.to_snake_case(), "field_")
}

fn with_letter_first(name: String, prefix: &str) -> String {
    if name.starts_with(char::is_alphabetic) { name } else { format!("{prefix}{name}") }
}

/// The identifiers that are in use in one scope.
#[derive(Default)]
pub(super) struct Scope(BTreeSet<String>);

impl Scope {
    pub(super) fn reserving(names: &[&str]) -> Scope {
        Scope(names.iter().map(|name| (*name).to_owned()).collect())
    }

    /// Reserves `name`, or if that is in use the first that is free of `name2`, `name3` and so on.
    pub(super) fn claim(&mut self, name: &str) -> String {
        let mut candidate = name.to_owned();
        let mut number = 1;
        while !self.0.insert(candidate.clone()) {
            number += 1;
            candidate = format!("{name}{number}");
        }
        candidate
    }
}
