//! The JSON reader that `apply` uses, compared with serde_json.

use std::sync::{Arc, LazyLock};

use proptest::prelude::*;
use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::object::{check_object, parse_object};
use quorate_definition::{Definition, Format, field, parse};
use serde_json::{Map, Value};

const SAMPLE: &str = r#" {"a": [1, -20, 3], "b": "x\u0041\ud83e\udd80\n", "c": {"d": [true, null, 2.5e-3]}, "e": false, "a\"": ["é", ""]} "#;
const NOISE: &str = "\"\\{}[]:,.-+eE019 \n\tutfn\u{0}🦀";

fn nested(levels: usize) -> String {
    format!("{{\"a\":{}{}}}", "[".repeat(levels - 1), "]".repeat(levels - 1))
}

#[test]
fn accepts_less_depth_than_serde_json() {
    for (levels, is_valid) in [(100, true), (101, false), (30_000, false)] {
        let text = nested(levels);
        assert_eq!(check_object(&text).is_ok(), is_valid);
        assert_eq!(parse_object(&text, &Meter::default()).is_ok(), is_valid);
        assert_eq!(serde_json::from_str::<Value>(&text).is_ok(), levels < 128);
    }
}

#[test]
fn only_64_bit_integers_are_converted_before_the_type_is_known() {
    let text = |json: &str| Data::Json(json.into());
    for (json, expected) in [
        ("-9223372036854775808", Data::Int(i64::MIN)),
        ("-0", Data::Int(0)),
        ("null", Data::Null),
        ("[]", Data::List([].into())),
        ("9223372036854775808", text("9223372036854775808")),
        ("1.0", text("1.0")),
        ("1e2", text("1e2")),
        (
            r#"{"b": 1, "a": 2, "b": 3}"#,
            Data::Map([("a".into(), Data::Int(2)), ("b".into(), Data::Int(3))].into()),
        ),
        ("[1, true, null]", Data::List([Data::Int(1), Data::Bool(true), Data::Null].into())),
    ] {
        let object = parse_object(&format!("{{\"a\": {json}}}"), &Meter::default()).unwrap();
        assert_eq!(object["a"], expected, "{json}");
    }
}

static CONTEXT: LazyLock<Arc<Definition>> = LazyLock::new(|| {
    let source = r#"{"format": 1, "machine": "m", "version": 1, "initial": "A", "states": {"A": {}},
        "context": {"a": {"type": "int"}, "b": {"type": "int"}, "c": {"type": "int"}}}"#;
    parse(source, Format::Json).definition.unwrap()
});

fn data() -> impl Strategy<Value = Data> {
    let text =
        prop::collection::vec(prop_oneof![(0..0x80u8).prop_map(char::from), any::<char>()], 0..6)
            .prop_map(|letters| Data::String(String::from_iter(letters).into()));
    prop_oneof![
        Just(Data::Null),
        any::<bool>().prop_map(Data::Bool),
        any::<i64>().prop_map(Data::Int),
        text.clone(),
        prop::collection::vec(text, 0..3).prop_map(|items| Data::List(items.into())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    #[ignore = "needs a long run"]
    fn a_context_is_written_as_serde_json_writes_it(values in prop::collection::vec(data(), 3)) {
        let fields = CONTEXT.context();
        let mut text = b"kept".to_vec();
        field::write_json(fields, &values, &mut text);
        let expected = serde_json::to_string(&field::to_json(fields, &values)).unwrap();
        prop_assert_eq!(String::from_utf8(text).unwrap(), format!("kept{expected}"));
    }

    #[test]
    fn agrees_with_serde_json(edits in prop::collection::vec(any::<(prop::sample::Index, prop::sample::Index, bool)>(), 0..3)) {
        let mut text: Vec<char> = SAMPLE.chars().collect();
        let noise: Vec<char> = NOISE.chars().collect();
        for (at, replacement, insert) in edits {
            let at = at.index(text.len());
            text.splice(at..at + usize::from(!insert), [*replacement.get(&noise)]);
        }
        let text = String::from_iter(text);
        let ours = parse_object(&text, &Meter::default());
        let theirs = serde_json::from_str::<Map<String, Value>>(&text);
        prop_assert_eq!(check_object(&text).err(), ours.clone().err());
        prop_assert_eq!(ours.is_ok(), theirs.is_ok(), "{}", text);
        if let (Ok(ours), Ok(theirs)) = (ours, theirs) {
            prop_assert_eq!(ours.len(), theirs.len());
            // serde_json reads `-0` as a float.
            for (key, value) in ours.into_iter().filter(|_| !text.contains("-0")) {
                prop_assert!(value.to_json() == theirs[&key], "{}", text);
            }
        }
    }
}
