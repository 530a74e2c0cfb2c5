//! Random expressions, payloads and conditions never cause a panic. To run more cases:
//! `QUORATE_TEST_SCALE=2500 cargo test --release -p quorate-machine --test it model::fuzz --
//! --include-ignored`.

use quorate_api::proposal::Expect;
use quorate_machine::{
    BulkAction, BulkCommand, Command, Filter, Format, ProposeCommand, Registry, Trigger, parse,
};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Context, StateMachine};
use serde_json::{Value, json};

use super::random::Random;

#[test]
#[ignore = "needs a long run"]
fn random_expressions_and_payloads_never_panic() {
    let cases = 400 * u64::from(crate::scale());
    let mut accepted = 0;
    for seed in 1..=cases {
        accepted += u64::from(play(&mut Random::new(seed)));
    }
    assert!(accepted * 3 > cases, "only {accepted} of {cases} definitions were valid");
}

/// Defines a machine with random expressions and sends it random data. Returns whether the
/// definition was valid.
fn play(random: &mut Random) -> bool {
    let guard = expression(random, "bool", 4);
    let amount = expression(random, "int", 4);
    let name = expression(random, "string", 3);
    let mut text = json!({
        "format": 1, "machine": "m", "version": 1, "initial": "A",
        "context": {
            "n": { "type": "int", "default": 3 }, "t": { "type": "string", "default": "abc" },
            "l": { "type": "list", "items": "int", "default": [1, 2] }, "o": { "type": "int", "optional": true },
        },
        "events": { "go": { "payload": { "x": { "type": "int" }, "s": { "type": "string", "default": "" } } } },
        "states": {
            "A": {
                "on": { "go": [{ "target": "B", "guard": guard, "assign": { "n": amount, "t": name } }, { "target": "A" }] },
                "limit": { "max": 3, "per": "ctx.n" },
            },
            "B": { "timeout": "ctx.n", "onTimeout": [{ "target": "A", "guard": "ctx.n > 4" }, { "target": "B" }], "on": { "go": "A" } },
        },
    })
    .to_string();
    if random.below(5) == 0 {
        // Corrupt the text of the definition at a random position.
        let places: Vec<usize> = text.char_indices().map(|(at, _)| at).collect();
        let at = places[usize::try_from(random.below(places.len() as u64)).unwrap()];
        text.insert_str(at, random.pick(&["\"", "}", "[", "(", "\\", "é", "0", " && ", "."]));
    }
    let Some(definition) = parse(&text, Format::Json).definition else { return false };
    let mut registry = Registry::new();
    let mut index = 0;
    let mut apply = |registry: &mut Registry, command| {
        index += 1;
        let entry = EntryId { term: Term(1), index: Index(index) };
        let timestamp_ms = index * 7;
        registry.apply(&Context::new(entry, timestamp_ms).with_level(1), command)
    };
    apply(&mut registry, Command::force_define(&definition));
    for id in ["1", "2", "3", "4"] {
        let machine = definition.name().to_owned();
        let id = id.to_owned();
        let context =
            Some(json!({ "n": number(random), "l": vec![number(random); 3] }).to_string());
        apply(&mut registry, Command::Create { machine: machine.clone(), id: id.clone(), context });
        let trigger = Trigger::Event("go".to_owned());
        let data = Some(json!({ "x": any_value(random), "s": name }).to_string());
        let expect = Expect::default();
        apply(
            &mut registry,
            Command::Propose(ProposeCommand {
                machine,
                id,
                trigger,
                data,
                expect,
                roles: None,
                create: None,
            }),
        );
    }
    let machine = definition.name().to_owned();
    let condition = Some(expression(random, "bool", 4));
    let filter = Filter { condition: condition.clone(), ..Filter::default() };
    let _ = registry.list(&machine, &filter, 10, None);
    let data = Some(json!({ "x": 1 }).to_string());
    let action = BulkAction::Propose { trigger: Trigger::Event("go".into()), data, roles: None };
    let bulk = BulkCommand { machine, condition, action, ..crate::apply::bulk::propose("go") };
    apply(&mut registry, Command::Bulk(bulk));
    true
}

fn number(random: &mut Random) -> i64 {
    [0, 1, -1, 7, i64::MAX, i64::MIN][usize::try_from(random.below(6)).unwrap()]
}

fn any_value(random: &mut Random) -> Value {
    match random.below(8) {
        0 => Value::Null,
        1 => json!(1.5),
        2 => json!("text"),
        3 => json!({ "a": [1] }),
        4 => json!([1, "two"]),
        _ => number(random).into(),
    }
}

/// A random expression of the type `kind`. Most results are valid.
fn expression(random: &mut Random, kind: &str, depth: u32) -> String {
    let leaf = match kind {
        "int" => random.pick(&[
            "0",
            "7",
            "-1",
            "9223372036854775807",
            "ctx.n",
            "now",
            "ctx.o",
            "ctx.l[1]",
        ]),
        "bool" => random.pick(&["true", "false", "has(ctx.o)", "ctx.n == null", "7 in ctx.l"]),
        "string" => random.pick(&["'a'", "\"\"", "ctx.t", "id", "state", "actor", "'é🦀'"]),
        _ => random.pick(&["ctx.l", "[]", "[1, 2, 3]"]),
    };
    if depth == 0 || random.below(4) == 0 {
        return leaf.to_owned();
    }
    let mut part = |kind| expression(random, kind, depth - 1);
    let (int, other, bool, text, list) =
        (part("int"), part("int"), part("bool"), part("string"), part("list"));
    match (kind, random.below(6)) {
        ("int", 0) => format!("size({text})"),
        ("int", 1) => format!("{list}[{int}]"),
        ("int", 2) => format!("({bool} ? {int} : {other})"),
        ("int", 3) => format!("backoff({int}, {other}, {})", random.pick(&["'1h'", "ctx.n"])),
        ("int", _) => format!("({int} {} {other})", random.pick(&["+", "-", "*", "/", "%"])),
        ("bool", 0) => format!("!{bool}"),
        ("bool", 1) => format!("{int} in {list}"),
        ("bool", 2) => {
            format!("{text}.{}({text})", random.pick(&["contains", "startsWith", "endsWith"]))
        }
        ("bool", 3) => format!("({bool} {} {bool})", random.pick(&["&&", "||", "==", "!="])),
        ("bool", _) => {
            format!("({int} {} {other})", random.pick(&["<", "<=", ">", ">=", "==", "!="]))
        }
        ("string", _) => format!("({text} + {text})"),
        _ => format!("({list} + [{int}])"),
    }
}
