//! Random machines and events lead to the same states as in the popular XState library. The test
//! needs Node.js and XState: `npm install --prefix target/xstate xstate@5`.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command as Process, Stdio};

use quorate_api::proposal::Expect;
use quorate_machine::{Command, Format, ProposeCommand, Registry, Reply, Trigger, parse};
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::state_machine::{Context, StateMachine};
use serde_json::{Value, json};

const SEQUENCES: u64 = 10_000;
const STEPS: u64 = 30;
/// The time by which one `wait` step advances the clock. No timeout is shorter than this, so two
/// consecutive timeouts never expire in the same step.
const STEP_MS: u64 = 100;

#[test]
#[ignore = "needs node and XState"]
fn random_machines_and_events_lead_to_the_same_states_as_in_xstate() {
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/xstate/node_modules");
    assert!(
        modules.join("xstate").exists(),
        "XState is missing: npm install --prefix target/xstate xstate@5"
    );
    let mut lines = String::new();
    for seed in 1..=SEQUENCES {
        let mut random = Random::new(seed);
        let (definition, steps) = (definition(&mut random), steps(&mut random));
        let seen = play(&definition, &steps);
        writeln!(lines, "{}", json!({ "definition": definition, "steps": steps, "seen": seen }))
            .unwrap();
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/model/xstate.js");
    let (input, output) = (Stdio::piped(), Stdio::piped());
    let mut node = Process::new("node");
    node.arg(script).env("NODE_PATH", modules).stdin(input).stdout(output);
    let mut node = node.spawn().expect("Node.js runs");
    node.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    let output = node.wait_with_output().unwrap();
    let summary = String::from_utf8_lossy(&output.stdout);
    assert_eq!(summary.trim(), format!("{SEQUENCES} sequences"));
}

/// A small random number generator that gives the same numbers on every platform.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    pub(crate) fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[usize::try_from(self.below(all.len() as u64)).unwrap()]
    }
}

const EVENTS: [&str; 4] = ["a", "b", "c", "d"];

fn definition(random: &mut Random) -> Value {
    let count = 2 + random.below(5);
    let mut states = serde_json::Map::new();
    for state in 0..count {
        if state > 1 && random.below(6) == 0 {
            states.insert(format!("S{state}"), json!({ "type": "final" }));
            continue;
        }
        let mut on = serde_json::Map::new();
        for event in EVENTS {
            if random.below(3) > 0 {
                on.insert(event.to_owned(), alternatives(random, count, true));
            }
        }
        let mut body = json!({ "on": on });
        if random.below(3) == 0 {
            body["timeout"] = format!("{}ms", STEP_MS * (1 + random.below(5))).into();
            body["onTimeout"] = alternatives(random, count, false);
        }
        states.insert(format!("S{state}"), body);
    }
    let payload = json!({ "payload": { "x": { "type": "int" } } });
    let is_used = |event: &&str| states.values().any(|state| !state["on"][*event].is_null());
    let events: serde_json::Map<String, Value> = EVENTS
        .iter()
        .filter(|event| is_used(event))
        .map(|event| ((*event).to_owned(), payload.clone()))
        .collect();
    json!({
        "format": 1, "machine": "m", "version": 1, "initial": "S0", "states": states, "events": events,
        "context": { "n": { "type": "int", "default": 0 } },
    })
}

/// Generates random alternative transitions: up to two with a guard, then at most one without.
/// If `has_event` is true, their expressions may read the event's payload.
fn alternatives(random: &mut Random, states: u64, has_event: bool) -> Value {
    let mut all = Vec::new();
    let guards = random.below(3);
    // A definition is valid only if the last transition of each timeout has no guard.
    let free = !has_event || random.below(3) > 0 || guards == 0;
    for place in 0..guards + u64::from(free) {
        let mut transition = json!({ "target": format!("S{}", random.below(states)) });
        if place < guards {
            let with_event = ["event.x > 4", "ctx.n + event.x != 7 && event.x < 8"];
            let without = ["ctx.n < 5", "ctx.n % 3 == 0", "!(ctx.n > 2) || ctx.n == 9"];
            let guard = if has_event && random.below(2) == 0 {
                random.pick(&with_event)
            } else {
                random.pick(&without)
            };
            transition["guard"] = guard.into();
        }
        if random.below(2) == 0 {
            let value = if has_event { "(ctx.n + event.x) % 50" } else { "(ctx.n * 2 + 1) % 50" };
            transition["assign"] = json!({ "n": value });
        }
        if random.below(4) == 0 {
            transition["reenter"] = true.into();
        }
        all.push(transition);
    }
    all.into()
}

fn steps(random: &mut Random) -> Vec<Value> {
    let step = |_| match random.below(4) {
        0 => json!({ "wait": STEP_MS }),
        _ => json!({ "event": random.pick(&EVENTS), "x": random.below(10) }),
    };
    (0..STEPS).map(step).collect()
}

/// Runs the steps on one instance. Returns its state and its context after each step.
fn play(definition: &Value, steps: &[Value]) -> Vec<String> {
    let checked = parse(&definition.to_string(), Format::Json);
    let definition =
        checked.definition.unwrap_or_else(|| panic!("{definition}\n{:?}", checked.errors));
    let (mut registry, mut index, mut now_ms) = (Registry::new(), 0, 0);
    let mut next = |now_ms| {
        index += 1;
        let entry = EntryId { term: Term(1), index: Index(index) };
        Context::new(entry, now_ms).with_level(1)
    };
    let (canonical_json, hash) = (definition.canonical_json().to_owned(), definition.hash());
    registry.apply(&next(0), Command::Define { canonical_json, hash });
    let (machine, id) = ("m".to_owned(), "1".to_owned());
    registry.apply(&next(0), Command::Create { machine, id, context: None });
    let mut seen = Vec::new();
    for step in steps {
        if let Some(wait_ms) = step["wait"].as_u64() {
            now_ms += wait_ms;
            if registry.wake_at_ms().is_some_and(|at_ms| at_ms <= now_ms) {
                registry.wake(&next(now_ms));
            }
        } else {
            let data = Some(json!({ "x": step["x"] }).to_string());
            let (machine, id) = ("m".to_owned(), "1".to_owned());
            let trigger = Trigger::Event(step["event"].as_str().unwrap().to_owned());
            let proposal = ProposeCommand {
                machine,
                id,
                trigger,
                data,
                expect: Expect::default(),
                roles: None,
                create: None,
            };
            let reply = registry.apply(&next(now_ms), Command::Propose(proposal));
            assert!(matches!(reply, Reply::Committed(_) | Reply::Rejected(_)), "{reply:?}");
        }
        let instance = registry.instance("m", "1").unwrap();
        seen.push(format!("{} {}", instance.state, instance.context["n"]));
    }
    seen
}
