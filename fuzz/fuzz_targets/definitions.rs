//! Parses a definition as TOML and as JSON. Errors must render, and the canonical form of a valid
//! definition must parse to the same hash.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_machine::{Format, parse};

fuzz_target!(|source: &str| {
    for format in [Format::Toml, Format::Json] {
        let checked = parse(source, format);
        assert_eq!(checked.definition.is_some(), checked.errors.is_empty());
        for diagnostic in checked.errors.iter().chain(&checked.warnings) {
            diagnostic.render("fuzz", source);
        }
        if let Some(definition) = checked.definition {
            let canonical = parse(definition.canonical_json(), Format::Json).definition;
            assert_eq!(canonical.expect("the canonical form is valid").hash(), definition.hash());
        }
    }
});
