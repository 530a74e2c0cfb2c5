//! Random nested charts, written either as XState configs or as definitions, so that both
//! directions of the converter are compared too.

use serde_json::{Map, Value, json};

use crate::model::random::Random;

/// What is sent. `jobs` and `other` match no handler but `*`.
pub(super) const EVENTS: [&str; 7] = ["a", "b", "job", "job.done", "job.x.y", "jobs", "other"];
const HANDLED: [&str; 7] = ["a", "b", "job", "job.done", "job.*", "job.x.*", "*"];
const GUARDS: [&str; 4] = ["ctx.n % 2 == 0", "ctx.n % 3 == 0", "ctx.n > ctx.m", "ctx.m < 30"];
/// Guards of `always` are rarely true, so that most chains end.
const RARE_GUARDS: [&str; 3] = ["ctx.n % 5 == 0", "ctx.n % 7 == 1", "ctx.n > 80"];
const COMPUTED_DELAY: &str = "ctx.n % 3 * 100 + 100";
const ROOT: usize = 0;

struct Node {
    /// Every level uses the same names, so that inner states hide outer ones.
    path: Vec<&'static str>,
    children: Vec<usize>,
    is_final: bool,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Trigger {
    Event {
        has_payload: bool,
    },
    Always,
    Timeout,
    /// The `onDone` of a state.
    StateDone,
    Done,
    Error,
    Other,
}

struct Generator<'r> {
    random: &'r mut Random,
    nodes: Vec<Node>,
    is_xstate: bool,
    has_payload: bool,
    tasks: Map<String, Value>,
}

/// Returns a chart. It may have a cycle of unguarded `always` transitions, which is invalid.
pub(super) fn chart(random: &mut Random, is_xstate: bool) -> Value {
    let mut generator =
        Generator { random, nodes: Vec::new(), is_xstate, has_payload: false, tasks: Map::new() };
    generator.add(Vec::new(), false);
    let mut chart = generator.state(ROOT);
    let payload = json!({ "a": { "payload": { "x": { "type": "int" } } } });
    let events = if generator.has_payload { payload } else { json!({}) };
    let tasks = generator.tasks;
    let rest = if is_xstate {
        let delays = json!({ "slow": { "delay": COMPUTED_DELAY } });
        let saved = json!({ "events": events, "delays": delays, "tasks": tasks });
        json!({ "id": "m", "context": { "n": 1, "m": 2 }, "meta": { "quorate": saved } })
    } else {
        let field = |default| json!({ "type": "int", "default": default });
        let context = json!({ "n": field(1), "m": field(2) });
        json!({
            "format": 1, "machine": "m", "version": 1,
            "context": context, "events": events, "tasks": tasks,
        })
    };
    chart.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
    chart
}

impl Generator<'_> {
    fn add(&mut self, path: Vec<&'static str>, is_final: bool) -> usize {
        let index = self.nodes.len();
        let depth = path.len();
        self.nodes.push(Node { path, children: Vec::new(), is_final });
        if depth == 0 || !is_final && depth < 3 && index < 5 && self.random.one_in(2) {
            for name in &["A", "B", "C"][..2 + self.random.index(2)] {
                let is_final = *name != "A" && self.random.one_in(if depth == 0 { 10 } else { 3 });
                let child = self.add([&self.nodes[index].path[..], &[name]].concat(), is_final);
                self.nodes[index].children.push(child);
            }
        }
        index
    }

    fn state(&mut self, index: usize) -> Value {
        let mut state = json!({});
        if self.is_xstate && index != ROOT {
            state["id"] = format!("id{index}").into();
        }
        for key in ["entry", "exit"] {
            if self.random.one_in(3) {
                state[key] = self.assignments(None);
            }
        }
        if self.nodes[index].is_final {
            state["type"] = "final".into();
            return state;
        }
        for event in HANDLED {
            if self.random.one_in(if index == ROOT || event == "*" { 10 } else { 5 }) {
                self.has_payload |= event == "a";
                let all = self.transitions(index, Trigger::Event { has_payload: event == "a" });
                let is_ignored = !self.is_xstate && all == json!([{}]);
                state["on"][event] = if is_ignored { "ignore".into() } else { all };
            }
        }
        self.timers(index, &mut state);
        if index != ROOT && self.random.one_in(4) {
            state["invoke"] = self.invoke(index);
        }
        if self.random.one_in(6) {
            state["always"] = self.transitions(index, Trigger::Always);
        }
        let children = self.nodes[index].children.clone();
        let can_finish = index != ROOT && children.iter().any(|child| self.nodes[*child].is_final);
        if can_finish && !self.random.one_in(4) {
            state["onDone"] = self.transitions(index, Trigger::StateDone);
        }
        for child in &children {
            let name = *self.nodes[*child].path.last().unwrap();
            state["states"][name] = self.state(*child);
            if name == "A" || self.random.one_in(8) {
                state["initial"] = name.into();
            }
        }
        state
    }

    /// The input is constant, because XState computes it on entry and Quorate at rest.
    fn invoke(&mut self, index: usize) -> Value {
        let name = format!("t{index}");
        self.tasks.insert(name.clone(), json!({ "output": { "x": { "type": "int" } } }));
        let mut invoke = if self.is_xstate {
            json!({ "src": name, "input": { "k": index } })
        } else {
            json!({ "task": name, "input": { "k": index.to_string() } })
        };
        if !self.random.one_in(6) {
            invoke["onDone"] = self.transitions(index, Trigger::Done);
        }
        invoke["onError"] = self.transitions(index, Trigger::Error);
        invoke
    }

    fn timers(&mut self, index: usize, state: &mut Value) {
        while self.random.one_in(if index == ROOT { 8 } else { 3 }) {
            let ms = 100 * (1 + self.random.below(5));
            let all = self.transitions(index, Trigger::Other);
            match (self.random.one_in(5), self.is_xstate) {
                (true, true) => state["after"]["slow"] = all,
                (true, false) => {
                    state["after"]["slow"] = json!({ "delay": COMPUTED_DELAY, "transitions": all });
                }
                (false, true) => state["after"][ms.to_string()] = all,
                (false, false) => state["after"][format!("{ms}ms")] = all,
            }
        }
        if !self.is_xstate && index != ROOT && self.random.one_in(6) {
            state["timeout"] = format!("{}ms", 100 * (1 + self.random.below(5))).into();
            state["onTimeout"] = self.transitions(index, Trigger::Timeout);
        }
    }

    /// One or two transitions, of which only the last may lack a guard.
    fn transitions(&mut self, source: usize, trigger: Trigger) -> Value {
        let count = if self.random.one_in(4) { 2 } else { 1 };
        let transition = |position| {
            let is_guarded = match trigger {
                _ if position < count => true,
                Trigger::Always => !self.random.one_in(8),
                // An error that no transition takes would stop XState.
                Trigger::Timeout | Trigger::Error => false,
                // Unlike XState, Quorate refuses a state that is done and cannot go anywhere.
                Trigger::StateDone => false,
                Trigger::Event { .. } | Trigger::Done | Trigger::Other => self.random.one_in(3),
            };
            self.transition(source, trigger, is_guarded)
        };
        (1..=count).map(transition).collect()
    }

    fn transition(&mut self, source: usize, trigger: Trigger, is_guarded: bool) -> Value {
        let mut transition = Map::new();
        let carried = match trigger {
            Trigger::Event { has_payload } => has_payload.then_some("event.x"),
            Trigger::Done => Some("event.output.x"),
            Trigger::Error => Some("int(event.error.code)"),
            Trigger::Always | Trigger::Timeout | Trigger::StateDone | Trigger::Other => None,
        };
        if is_guarded {
            let guard = match carried {
                Some(number) if self.random.one_in(2) => format!("{number} > 4"),
                _ if trigger == Trigger::Always => self.random.pick(&RARE_GUARDS).to_owned(),
                _ => self.random.pick(&GUARDS).to_owned(),
            };
            transition.insert("guard".into(), self.cel(guard.into()));
        }
        if self.random.one_in(2) {
            let key = if self.is_xstate { "actions" } else { "assign" };
            transition.insert(key.into(), self.assignments(carried));
        }
        if trigger != Trigger::Timeout && self.random.one_in(6) {
            return transition.into();
        }
        let target = 1 + self.random.index(self.nodes.len() - 1);
        transition.insert("target".into(), self.target(source, target).into());
        if !self.is_xstate && matches!(trigger, Trigger::Event { .. }) && self.random.one_in(2) {
            let inside = |node: &&Node| is_below(node, &self.nodes[source]) && !node.is_final;
            let inside = self.nodes.iter().filter(inside).filter(|_| self.random.one_in(2));
            let from: Vec<Value> = inside.map(|node| node.path.join(".").into()).collect();
            if !from.is_empty() {
                transition.insert("from".into(), from.into());
            }
        }
        // The root of XState always enters its target again, and with `reenter` also itself.
        let is_root = source == ROOT && !transition.contains_key("from");
        if if is_root { !self.is_xstate } else { self.random.one_in(3) } {
            transition.insert("reenter".into(), true.into());
        }
        transition.into()
    }

    fn target(&mut self, source: usize, target: usize) -> String {
        let from = &self.nodes[source];
        let to = &self.nodes[target];
        let level = from.path.len().saturating_sub(1);
        let is_relative = !self.random.one_in(4);
        if is_relative && is_below(to, from) {
            format!(".{}", to.path[from.path.len()..].join("."))
        } else if is_relative && to.path.len() > level && to.path.starts_with(&from.path[..level]) {
            to.path[level..].join(".")
        } else if !self.is_xstate {
            format!("#{}", to.path.join("."))
        } else if self.random.one_in(2) {
            format!("#m.{}", to.path.join("."))
        } else {
            format!("#id{target}")
        }
    }

    /// Assignments whose result depends on their order, so the context records all that ran.
    /// `carried` reads the number that the event carries, if it has one.
    fn assignments(&mut self, carried: Option<&str>) -> Value {
        let count = if self.random.one_in(4) { 2 } else { 1 };
        let table = |_| {
            let term = carried.map_or_else(|| self.random.below(9).to_string(), str::to_owned);
            let table = if self.random.one_in(4) {
                json!({ "n": format!("(ctx.m + {term}) % 101"), "m": "ctx.n" })
            } else {
                json!({ "n": format!("(ctx.n * 3 + {term}) % 101") })
            };
            self.cel(table)
        };
        (0..count).map(table).collect()
    }

    fn cel(&self, expr: Value) -> Value {
        if self.is_xstate { json!({ "type": "cel", "params": { "expr": expr } }) } else { expr }
    }
}

fn is_below(node: &Node, ancestor: &Node) -> bool {
    node.path.len() > ancestor.path.len() && node.path.starts_with(&ancestor.path)
}
