//! The JSON reader that `apply` uses, compared with serde_json.

use proptest::prelude::*;
use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::object::{check_object, parse_object};
use serde_json::{Map, Value};

const SAMPLE: &str = r#" {"a": [1, -20, 3], "b": "x\u0041\ud83e\udd80\n", "c": {"d": [true, null, 2.5e-3]}, "e": false, "a\"": ["é", ""]} "#;
const NOISE: &str = "\"\\{}[]:,.-+eE019 \n\tutfn\u{0}🦀";

fn nested(levels: usize) -> String {
    format!("{{\"a\":{}{}}}", "[".repeat(levels - 1), "]".repeat(levels - 1))
}

#[test]
fn accepts_the_same_depth_as_serde_json() {
    for (levels, is_valid) in [(127, true), (128, false), (30_000, false)] {
        let text = nested(levels);
        assert_eq!(check_object(&text).is_ok(), is_valid);
        assert_eq!(parse_object(&text, &Meter::default()).is_ok(), is_valid);
        assert_eq!(serde_json::from_str::<Value>(&text).is_ok(), is_valid);
    }
}

#[test]
fn reads_only_values_that_a_field_can_hold() {
    for (json, expected) in [
        ("-9223372036854775808", Some(Data::Int(i64::MIN))),
        ("-0", Some(Data::Int(0))),
        ("null", Some(Data::Null)),
        ("[]", Data::list(Vec::new())),
        ("9223372036854775808", None),
        ("1.0", None),
        ("1e2", None),
        ("{}", None),
        ("[1, true]", None),
        ("[[1]]", None),
        ("[null]", None),
    ] {
        let object = parse_object(&format!("{{\"a\": {json}}}"), &Meter::default()).unwrap();
        assert_eq!(object["a"], expected, "{json}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    fn agrees_with_serde_json(edits in prop::collection::vec(any::<(prop::sample::Index, prop::sample::Index, bool)>(), 0..3)) {
        let (mut text, noise): (Vec<char>, Vec<char>) = (SAMPLE.chars().collect(), NOISE.chars().collect());
        for (at, replacement, insert) in edits {
            let at = at.index(text.len());
            text.splice(at..at + usize::from(!insert), [*replacement.get(&noise)]);
        }
        let text = String::from_iter(text);
        let (ours, theirs) = (parse_object(&text, &Meter::default()), serde_json::from_str::<Map<String, Value>>(&text));
        prop_assert_eq!(check_object(&text).err(), ours.clone().err());
        prop_assert_eq!(ours.is_ok(), theirs.is_ok(), "{}", text);
        if let (Ok(ours), Ok(theirs)) = (ours, theirs) {
            prop_assert_eq!(ours.len(), theirs.len());
            // serde_json reads `-0` as a float.
            for (key, value) in ours.into_iter().filter(|_| !text.contains("-0")) {
                prop_assert!(value.is_none_or(|value| value.to_json() == theirs[&key]), "{}", text);
            }
        }
    }
}
