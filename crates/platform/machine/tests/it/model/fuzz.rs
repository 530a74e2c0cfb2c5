//! Random expressions, payloads, conditions and charts never cause a panic. To run more cases:
//! `QUORATE_TEST_SCALE=2500 cargo test --release -p quorate-machine --test it model::fuzz`.

use std::sync::Arc;

use quorate_api::proposal::Expect;
use quorate_machine::{
    BulkAction, BulkCommand, Command, Definition, Filter, Format, ProposeCommand, Registry,
    Trigger, parse,
};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Context, StateMachine};
use serde_json::{Value, json};

use super::random::Random;

#[test]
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

#[test]
fn random_nested_charts_never_panic_and_come_to_rest() {
    let cases = 60 * u64::from(crate::scale());
    let mut accepted = 0;
    for seed in 1..=cases {
        let random = &mut fastrand::Rng::with_seed(seed);
        if let Some(definition) = chart(random) {
            play_chart(random, &definition);
            accepted += 1;
        }
    }
    assert!(accepted * 3 > cases, "only {accepted} of {cases} definitions were valid");
}

const PATHS: [&str; 9] = ["A", "A.X", "A.X.P", "A.X.Done", "A.Y", "A.Done", "B", "C", "Done"];

/// A chart with the states in [`PATHS`], whose expressions often fail and whose chains and timers
/// often loop.
fn chart(random: &mut fastrand::Rng) -> Option<Arc<Definition>> {
    let mut root = chart_state(random, "");
    root["format"] = 1.into();
    root["machine"] = "m".into();
    root["version"] = 1.into();
    root["context"] = json!({
        "n": { "type": "int", "default": 0, "max": 20 }, "o": { "type": "int", "optional": true },
    });
    let definition = parse(&root.to_string(), Format::Json).definition?;
    let canonical = Definition::from_canonical_json(definition.canonical_json());
    assert_eq!(canonical.as_ref(), Ok(&*definition));
    Some(definition)
}

fn chart_state(random: &mut fastrand::Rng, path: &str) -> Value {
    let mut state = json!({});
    for key in ["entry", "exit"] {
        if random.u8(..4) == 0 {
            state[key] = json!({ "n": chart_number(random) });
        }
    }
    if path.ends_with("Done") {
        state["type"] = "final".into();
        return state;
    }
    let name = |child: &'static str| {
        let (parent, name) = child.rsplit_once('.').unwrap_or(("", child));
        (parent == path).then_some((child, name))
    };
    for (child, name) in PATHS.into_iter().filter_map(name) {
        state["states"][name] = chart_state(random, child);
        if state["initial"].is_null() || random.u8(..8) == 0 {
            state["initial"] = name.into();
        }
    }
    for event in ["a", "a.b", "a.*", "*"] {
        match random.u8(..8) {
            0 => state["on"][event] = "ignore".into(),
            1..4 => state["on"][event] = chart_transitions(random),
            4 if path.is_empty() => {
                state["on"][event] = json!({ "from": ["A.X", "B"], "target": "A" })
            }
            _ => {}
        }
    }
    if random.u8(..4) == 0 {
        state["always"] = json!([chart_transition(random, true)]);
    }
    if random.u8(..3) == 0 {
        state["after"][random.u8(..20).to_string()] = chart_transitions(random);
    }
    if random.u8(..4) == 0 {
        let key = if random.bool() { "at" } else { "delay" };
        let when = format!("({})", chart_number(random));
        state["after"]["t"] = json!({ key: when, "transitions": chart_transitions(random) });
    }
    if path.is_empty() {
        return state;
    }
    if state["states"].is_object() && random.bool() {
        state["onDone"] = chart_transitions(random);
    }
    if random.u8(..4) == 0 {
        let last = json!({ "target": "#B", "assign": { "n": chart_number(random) } });
        let first = json!({ "target": "#C", "guard": "ctx.n > 2" });
        state["timeout"] = "9ms".into();
        state["onTimeout"] = json!([first, last]);
    }
    if path != "B" && random.u8(..6) == 0 {
        state["limit"] = json!({ "max": 1, "per": "ctx.n" });
    }
    state
}

fn chart_transitions(random: &mut fastrand::Rng) -> Value {
    let is_guarded = random.bool();
    json!([chart_transition(random, true), chart_transition(random, is_guarded)])
}

fn chart_transition(random: &mut fastrand::Rng, is_guarded: bool) -> Value {
    let mut transition = json!({ "reenter": random.bool() });
    if random.u8(..4) > 0 {
        transition["target"] = format!("#{}", random.choice(PATHS).unwrap()).into();
    }
    if is_guarded {
        transition["guard"] = format!("{} < {}", chart_number(random), random.u8(..4)).into();
    }
    if random.bool() {
        transition["assign"] = json!([{ "n": chart_number(random) }, { "o": "ctx.n" }]);
    }
    transition
}

fn chart_number(random: &mut fastrand::Rng) -> &'static str {
    random
        .choice(["0", "ctx.n", "ctx.n + 1", "ctx.n + 7", "ctx.o", "9 / ctx.n", "now % 5"])
        .unwrap()
}

/// Sends random commands to two instances, and checks them after each one.
fn play_chart(random: &mut fastrand::Rng, definition: &Definition) {
    let mut registry = Registry::new();
    let mut now_ms = 0;
    registry.apply(&Context::new(EntryId::new(1, 1), 0), Command::force_define(definition));
    for index in 2..20 {
        now_ms += random.u64(..6);
        let context = Context::new(EntryId::new(1, index), now_ms).with_level(1);
        let id = random.choice(["1", "2"]).unwrap();
        let state = random.choice(PATHS).unwrap();
        let before = registry.instance("m", id).map_or(0, |instance| instance.revision);
        let event = random.choice(["a", "a.b", "a.c", "z"]).unwrap();
        let proposal =
            |trigger: &str| crate::support::propose(&format!("m/{id} {trigger} create={{}}"));
        match random.u8(..8) {
            0 => drop(registry.apply(&context, proposal(&format!(">{state}")))),
            1 => drop(registry.apply(&context, proposal(&format!("!{state}")))),
            3 => {
                registry.wake(&context);
                let instance = registry.instance("m", id).ok();
                assert!(instance.and_then(|it| it.deadline_ms).is_none_or(|at_ms| at_ms > now_ms));
            }
            _ => drop(registry.apply(&context, proposal(event))),
        }
        let Ok(instance) = registry.instance("m", id) else { continue };
        let leaf = definition.state(&instance.state).unwrap();
        assert!(definition.is_leaf(leaf));
        // A loop of timers is cut off after 100, and then only the running ones still fire.
        assert!(instance.revision - before <= 100 + 32 + 2);
        let mut running: Vec<_> =
            instance.timers.iter().map(|it| (it.state.as_deref(), &*it.name)).collect();
        for timer in definition.timers(leaf).map(|timer| definition.timer(timer)) {
            let key = (timer.state.map(|state| definition.state_name(state)), &*timer.name);
            let position = running.iter().position(|it| *it == key);
            let is_blocked = !(instance.incidents.is_empty() && instance.waiting.is_empty());
            assert!(
                position.is_some() || key.1 != "timeout" || is_blocked,
                "a timeout is never spent"
            );
            position.map(|position| running.remove(position));
        }
        assert_eq!(running, [], "only active states have timers, and each runs once");
    }
}
