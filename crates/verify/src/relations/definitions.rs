//! The machines of a run. Their states and events are fixed, so that the checks can follow them.
//! What they invoke, and how, is drawn from the seed.
//!
//! - `top` goes to `Working` again and again, where it invokes `middle`, `leaf` or tasks.
//! - `middle` invokes `leaf` or tasks once, and ends.
//! - `leaf` ends on an event or a timer. It can compensate, or reject its cancellation.
//! - `talker` sends messages to `listener`, which can defer or reject them.
//! - `echo` answers each message to itself with two more, for a while.

use quorate_machine::{Command, Format, parse};
use quorate_sim::rng::Rng;
use serde_json::{Value, json};

pub(super) const TOP: &str = "top";
pub(super) const MIDDLE: &str = "middle";
pub(super) const LEAF: &str = "leaf";
pub(super) const TALKER: &str = "talker";
pub(super) const LISTENER: &str = "listener";
pub(super) const ECHO: &str = "echo";
pub(super) const MACHINES: [&str; 6] = [TOP, MIDDLE, LEAF, TALKER, LISTENER, ECHO];
pub(super) const TASK: &str = "work";

#[derive(Debug)]
pub(super) struct Definitions {
    /// The commands that define the first version of each machine.
    pub(super) initial: Vec<Command>,
    /// The command that defines the second version of `top`.
    pub(super) second_top: Command,
    /// The invocations of each version of `top`, and those of `middle`.
    top: [Vec<Invocation>; 2],
    middle: Vec<Invocation>,
}

#[derive(Debug)]
pub(super) struct Invocation {
    /// A machine, or [`TASK`].
    pub(super) work: &'static str,
    /// With this, there is one item for each of `ctx.n`.
    pub(super) for_each: bool,
    pub(super) max_concurrency: Option<u64>,
    fail_fast: bool,
    pub(super) abandon: bool,
    /// Whether the ids of the children are the same for all parents, and so often taken.
    has_fixed_ids: bool,
    has_on_error: bool,
}

impl Invocation {
    /// Draws one or two invocations of different work.
    fn draw_some(rng: &mut Rng, choices: &[&'static str]) -> Vec<Invocation> {
        let first = usize::try_from(rng.below(choices.len() as u64)).expect("it is an index");
        let count = if rng.chance(300) { 2 } else { 1 };
        let works = choices.iter().cycle().skip(first).take(count);
        works.map(|work| Invocation::draw(rng, work)).collect()
    }

    fn draw(rng: &mut Rng, work: &'static str) -> Invocation {
        let for_each = rng.chance(750);
        let is_child = work != TASK;
        Invocation {
            work,
            for_each,
            max_concurrency: (for_each && rng.chance(500)).then(|| 1 + rng.below(3)),
            fail_fast: !for_each || rng.chance(700),
            abandon: is_child && rng.chance(150),
            has_fixed_ids: is_child && rng.chance(100),
            has_on_error: rng.chance(850),
        }
    }

    fn to_json(&self, on_error: &str) -> Value {
        let index = if self.for_each { "index" } else { "0" };
        let keys = [
            (if self.work == TASK { "task" } else { "machine" }, Some(json!(self.work))),
            ("input", (self.work == TASK).then(|| json!({ "index": index }))),
            ("forEach", self.for_each.then(|| json!("ctx.n"))),
            ("maxConcurrency", self.max_concurrency.map(Value::from)),
            ("failFast", (!self.fail_fast).then_some(json!(false))),
            ("abandon", self.abandon.then_some(json!(true))),
            ("id", self.has_fixed_ids.then(|| json!(index))),
            ("onError", self.has_on_error.then(|| json!(on_error))),
        ];
        keys.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

impl Definitions {
    pub(super) fn draw(rng: &mut Rng) -> Definitions {
        let top = [(); 2].map(|()| Invocation::draw_some(rng, &[LEAF, MIDDLE, TASK]));
        let middle = Invocation::draw_some(rng, &[LEAF, TASK]);
        Definitions {
            initial: vec![
                define(TOP, 1, top_chart(&top[0])),
                define(MIDDLE, 1, middle_chart(&middle)),
                define(LEAF, 1, leaf_chart(rng)),
                define(TALKER, 1, talker_chart(rng)),
                define(LISTENER, 1, listener_chart()),
                define(ECHO, 1, echo_chart()),
            ],
            second_top: define(TOP, 2, top_chart(&top[1])),
            top,
            middle,
        }
    }

    /// The invocations of the state `Working` in a version of `top` or `middle`.
    pub(super) fn invocations(&self, machine: &str, version: u64) -> &[Invocation] {
        if machine == TOP { &self.top[usize::from(version > 1)] } else { &self.middle }
    }
}

fn define(machine: &str, version: u64, mut chart: Value) -> Command {
    chart["format"] = json!(1);
    chart["machine"] = json!(machine);
    chart["version"] = json!(version);
    let checked = parse(&chart.to_string(), Format::Json);
    let definition = checked.definition.unwrap_or_else(|| panic!("{chart}: {:?}", checked.errors));
    Command::Define { canonical_json: definition.canonical_json().into(), hash: definition.hash() }
}

/// Adds the invocations to the state `Working` of a chart.
fn with_invocations(mut chart: Value, invocations: &[Invocation], on_error: &str) -> Value {
    chart["states"]["Working"]["invoke"] =
        invocations.iter().map(|it| it.to_json(on_error)).collect();
    if invocations.iter().any(|it| it.work == TASK) {
        chart["tasks"][TASK] =
            json!({ "lease": "1s", "retry": { "attempts": 2, "delay": "50ms" } });
    }
    chart
}

fn top_chart(invocations: &[Invocation]) -> Value {
    let chart = json!({
        "initial": "Idle",
        "context": { "n": { "type": "int", "default": 0 } },
        "events": { "go": { "payload": { "n": { "type": "int" } } } },
        "states": {
            "Idle": { "on": { "go": { "target": "Working", "assign": { "n": "event.n" } } } },
            "Working": { "onDone": "Idle", "on": { "cancel": "Stopping" } },
            "Stopping": { "on": { "invoke.stopped": "Idle" } },
        },
    });
    with_invocations(chart, invocations, "Idle")
}

fn middle_chart(invocations: &[Invocation]) -> Value {
    let chart = json!({
        "initial": "Working",
        "context": { "n": { "type": "int", "default": 2 } },
        "states": {
            "Working": { "onDone": "Done", "on": { "cancel": "Stopping" } },
            "Stopping": { "on": { "invoke.stopped": "Failed", "cancel": "ignore" } },
            "Done": { "type": "final" },
            "Failed": { "type": "final", "error": "failed", "retain": "300ms" },
        },
    });
    with_invocations(chart, invocations, "Failed")
}

fn leaf_chart(rng: &mut Rng) -> Value {
    let mut chart = json!({
        "initial": "Working",
        "states": {
            "Working": { "on": { "finish": "Done", "fail": "Failed", "stick": "Stuck", "cancel": "Undoing" } },
            "Stuck": { "on": { "finish": "Done" } },
            "Undoing": { "on": { "cancel": "ignore" }, "after": { "80ms": "Failed" } },
            "Done": { "type": "final" },
            "Failed": { "type": "final", "error": "failed" },
        },
    });
    if rng.chance(600) {
        chart["states"]["Working"]["after"][format!("{}ms", 1 + rng.below(600))] = json!("Done");
    }
    if rng.chance(500) {
        chart["states"]["Done"]["retain"] = json!("100ms");
    }
    chart
}

fn talker_chart(rng: &mut Rng) -> Value {
    let send = json!({ "machine": LISTENER, "id": "event.to", "event": "hear", "create": rng.chance(700) });
    json!({
        "initial": "Talking",
        "context": { "to": { "type": "string", "default": "" } },
        "events": { "tell": { "payload": { "to": { "type": "string" } } } },
        "states": { "Talking": { "on": {
            "tell": { "assign": { "to": "event.to" }, "send": send },
            "send.rejected": { "assign": { "to": "event.id" } },
        } } },
    })
}

fn listener_chart() -> Value {
    json!({
        "initial": "Open",
        "context": { "heard": { "type": "int", "default": 0 } },
        "states": {
            "Open": { "on": { "hear": { "assign": { "heard": "ctx.heard + 1" } }, "turn": "Busy" } },
            "Busy": { "on": { "hear": "defer", "turn": "Open", "close": "Closed" } },
            "Closed": { "type": "final", "retain": "200ms" },
        },
    })
}

fn echo_chart() -> Value {
    let send = json!({ "machine": ECHO, "id": "id", "event": "hop", "data": { "left": "event.left - 1" } });
    json!({
        "initial": "Echoing",
        "events": { "hop": { "payload": { "left": { "type": "int" } } } },
        "states": { "Echoing": { "on": { "hop": { "guard": "event.left > 0", "send": [send, send] } } } },
    })
}
