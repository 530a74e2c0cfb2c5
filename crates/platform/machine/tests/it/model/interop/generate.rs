//! Random charts with nested states or regions, written either as XState configs or as definitions,
//! so that both directions of the converter are compared too.

use serde_json::{Map, Value, json};

use crate::model::random::Random;

/// What is sent. `jobs` and `other` match no handler but `*`.
pub(super) const EVENTS: [&str; 7] = ["a", "b", "job", "job.done", "job.x.y", "jobs", "other"];
const HANDLED: [&str; 7] = ["a", "b", "job", "job.done", "job.*", "job.x.*", "*"];
const GUARDS: [&str; 4] = ["ctx.n % 2 == 0", "ctx.n % 3 == 0", "ctx.n > ctx.m", "ctx.m < 30"];
/// Guards of `always` are rarely true, so that most chains end.
const RARE_GUARDS: [&str; 3] = ["ctx.n % 5 == 0", "ctx.n % 7 == 1", "ctx.n > 80"];
const COMPUTED_DELAY: &str = "ctx.n % 3 * 100 + 100";
/// The fields that the regions assign, one for each, because an event must have only one writer.
const REGION_FIELDS: [&str; 3] = ["p", "q", "r"];
/// The event with which a region can leave its parallel state.
const LEAVING_EVENT: &str = "b";
const NAMES: [&str; 3] = ["A", "B", "C"];
const ROOT: usize = 0;

struct Node {
    /// Every level uses the same names, so that inner states hide outer ones.
    path: Vec<&'static str>,
    children: Vec<usize>,
    is_final: bool,
    is_parallel: bool,
    /// The region that is or contains the state.
    region: Option<usize>,
}

#[derive(Copy, Clone, PartialEq, Eq)]
enum Trigger {
    Event(&'static str),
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
    /// The path of the parallel state, if there is one.
    parallel: Option<&'static [&'static str]>,
    /// Whether every region has a final child.
    can_finish: bool,
    /// The only region that handles [`LEAVING_EVENT`]. If `None`, all do, and none leaves with it.
    leaving_region: Option<usize>,
}

/// Returns a chart. It may be invalid, because it has a cycle of unguarded `always` transitions or,
/// rarely, regions that interfere.
pub(super) fn chart(random: &mut Random, is_xstate: bool, has_regions: bool) -> Value {
    // Only in XState can the machine itself be parallel.
    let places: [&[&str]; 5] = [&["A"], &["A"], &["A", "A"], &["B"], &[]];
    let parallel = has_regions.then(|| places[random.index(4 + usize::from(is_xstate))]);
    let mut generator = Generator {
        can_finish: random.one_in(3),
        random,
        nodes: Vec::new(),
        is_xstate,
        has_payload: false,
        tasks: Map::new(),
        parallel,
        leaving_region: None,
    };
    generator.add(Vec::new(), false, None);
    let mut chart = generator.state(ROOT);
    let payload = json!({ "a": { "payload": { "x": { "type": "int" } } } });
    let events = if generator.has_payload { payload } else { json!({}) };
    let tasks = generator.tasks;
    let context = [("n", 1), ("m", 2), ("p", 3), ("q", 4), ("r", 6)].into_iter();
    let rest = if is_xstate {
        let delays = json!({ "slow": { "delay": COMPUTED_DELAY } });
        let saved = json!({ "events": events, "delays": delays, "tasks": tasks });
        json!({ "id": "m", "context": Value::from_iter(context), "meta": { "quorate": saved } })
    } else {
        let field = |default| json!({ "type": "int", "default": default });
        let context = Value::from_iter(context.map(|(name, default)| (name, field(default))));
        json!({
            "format": 1, "machine": "m", "version": 1,
            "context": context, "events": events, "tasks": tasks,
        })
    };
    chart.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
    chart
}

impl Generator<'_> {
    fn add(&mut self, path: Vec<&'static str>, is_final: bool, region: Option<usize>) -> usize {
        let index = self.nodes.len();
        let depth = path.len();
        let is_parallel = self.parallel == Some(&path);
        let is_required = depth == 0 || self.parallel.is_some_and(|it| it.starts_with(&path));
        let is_final = is_final && !is_required;
        let is_region = region == Some(index);
        self.nodes.push(Node { path, children: Vec::new(), is_final, is_parallel, region });
        let is_parent = match self.parallel {
            _ if is_required => true,
            _ if is_final => false,
            Some(_) if is_region => self.can_finish || !self.random.one_in(6),
            Some(_) => depth < 4 && self.random.one_in(10),
            None => depth < 3 && index < 5 && self.random.one_in(2),
        };
        if !is_parent {
            return index;
        }
        for name in &NAMES[..2 + self.random.index(2)] {
            let is_final = match *name {
                "B" if is_region && self.can_finish => true,
                _ if is_parallel || *name == "A" => false,
                _ if is_region => self.random.one_in(6),
                _ => self.random.one_in(if depth == 0 { 10 } else { 3 }),
            };
            let region = if is_parallel { Some(self.nodes.len()) } else { region };
            if is_parallel && self.random.one_in(3) {
                self.leaving_region = region;
            }
            let child = self.add([&self.nodes[index].path[..], &[name]].concat(), is_final, region);
            self.nodes[index].children.push(child);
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
                state[key] = self.assignments(index, None);
            }
        }
        if self.nodes[index].is_final {
            state["type"] = "final".into();
            return state;
        }
        let Node { is_parallel, region, .. } = self.nodes[index];
        let is_bystander = region.zip(self.leaving_region).is_some_and(|(own, it)| own != it);
        for event in HANDLED {
            if is_bystander && [LEAVING_EVENT, "*"].contains(&event) {
                continue;
            }
            let rarity = if region.is_some_and(|it| it != index) { 3 } else { 5 };
            if self.random.one_in(if index == ROOT || event == "*" { 10 } else { rarity }) {
                self.has_payload |= event == "a";
                let all = self.transitions(index, Trigger::Event(event));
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
        let has_final_child = children.iter().any(|child| self.nodes[*child].is_final);
        let has_on_done = match self.can_finish {
            true if is_parallel => true,
            // Most regions stay final, so that their parallel state can finish.
            true if region == Some(index) => self.random.one_in(6),
            _ => has_final_child && !self.random.one_in(4),
        };
        if index != ROOT && has_on_done {
            state["onDone"] = self.transitions(index, Trigger::StateDone);
        }
        for child in &children {
            let name = *self.nodes[*child].path.last().unwrap();
            state["states"][name] = self.state(*child);
            if is_parallel {
                state["type"] = "parallel".into();
            } else if name == "A" || self.random.one_in(8) {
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
            // The common name must not become a common id in XState.
            json!({ "task": name, "name": "work", "input": { "k": index.to_string() } })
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
        // A timeout exits its state, which a region cannot do alone.
        let is_region = self.nodes[index].region == Some(index);
        if !self.is_xstate && index != ROOT && !is_region && self.random.one_in(6) {
            state["timeout"] = format!("{}ms", 100 * (1 + self.random.below(5))).into();
            state["onTimeout"] = self.transitions(index, Trigger::Timeout);
        }
    }

    /// One or two transitions, of which only the last may lack a guard.
    fn transitions(&mut self, source: usize, trigger: Trigger) -> Value {
        let count = if self.random.one_in(4) { 2 } else { 1 };
        let is_parent = !self.nodes[source].children.is_empty();
        let transition = |position| {
            let is_guarded = match trigger {
                _ if position < count => true,
                // Without a guard, the `always` of a region or a parallel state would seldom end.
                Trigger::Always if self.parallel.is_some() && is_parent => true,
                Trigger::Always => !self.random.one_in(8),
                // An error that no transition takes would stop XState.
                Trigger::Timeout | Trigger::Error => false,
                // Unlike XState, Quorate refuses a state that is done and cannot go anywhere.
                Trigger::StateDone => false,
                Trigger::Event(_) | Trigger::Done | Trigger::Other => self.random.one_in(3),
            };
            self.transition(source, trigger, is_guarded)
        };
        (1..=count).map(transition).collect()
    }

    fn transition(&mut self, source: usize, trigger: Trigger, is_guarded: bool) -> Value {
        let mut transition = Map::new();
        let carried = match trigger {
            Trigger::Event(event) => (event == "a").then_some("event.x"),
            Trigger::Done => Some("event.output.x"),
            Trigger::Error => Some("int(event.error.code)"),
            Trigger::Always | Trigger::Timeout | Trigger::StateDone | Trigger::Other => None,
        };
        if is_guarded {
            transition.insert("guard".into(), self.guard(source, trigger, carried));
        }
        let assigns = self.random.one_in(2);
        if assigns {
            let key = if self.is_xstate { "actions" } else { "assign" };
            transition.insert(key.into(), self.assignments(source, carried));
        }
        if trigger != Trigger::Timeout && self.random.one_in(6) {
            return transition.into();
        }
        let target = self.pick_target(source, trigger);
        let (own, entered) = (self.nodes[source].region, self.nodes[target].region);
        transition.insert("target".into(), self.target(source, target).into());
        if !self.is_xstate && matches!(trigger, Trigger::Event(_)) && self.random.one_in(2) {
            let inside = |node: &&Node| is_below(node, &self.nodes[source]) && !node.is_final;
            let is_safe = |node: &&Node| node.region == own || node.region == entered && !assigns;
            let inside = self.nodes.iter().filter(inside).filter(is_safe);
            let inside = inside.filter(|_| self.random.one_in(2));
            let from: Vec<Value> = inside.map(|node| node.path.join(".").into()).collect();
            if !from.is_empty() {
                transition.insert("from".into(), from.into());
            }
        }
        // The root of XState always enters its target again, and with `reenter` also itself.
        let is_root = source == ROOT && !transition.contains_key("from");
        if if is_root { !self.is_xstate } else { own != Some(source) && self.random.one_in(3) } {
            transition.insert("reenter".into(), true.into());
        }
        transition.into()
    }

    fn guard(&mut self, source: usize, trigger: Trigger, carried: Option<&str>) -> Value {
        let mut guard = match carried {
            Some(number) if self.random.one_in(2) => format!("{number} > 4"),
            _ if trigger == Trigger::Always => self.random.pick(&RARE_GUARDS).to_owned(),
            _ => self.random.pick(&GUARDS).to_owned(),
        };
        if self.parallel.is_none() {
            return self.cel(guard.into());
        }
        // An `always` mostly reads a field that its own actions change, so that its chain ends.
        let field = match trigger == Trigger::Always && !self.random.one_in(6) {
            true => self.region_field(source).unwrap_or("n"),
            false => self.random.pick(&REGION_FIELDS),
        };
        guard = guard.replace("ctx.n", &format!("ctx.{field}"));
        let state = 1 + self.random.index(self.nodes.len() - 1);
        let path = self.nodes[state].path.clone();
        // The state around the regions of a parallel machine makes short paths ambiguous.
        let is_exact = self.parallel != Some(&[]);
        match self.random.below(6) {
            0 if is_exact => guard = format!("stateIn('{}') && {guard}", path.join(".")),
            1 if self.is_xstate && trigger != Trigger::Always => {
                let nest = |inner: Value, name: &&str| json!({ *name: inner });
                let value = match self.random.below(3) {
                    0 => format!("#id{state}").into(),
                    1 => path.join(".").into(),
                    _ => path.iter().rev().skip(1).fold(json!(path.last()), nest),
                };
                return json!({ "type": "stateIn", "params": { "stateValue": value } });
            }
            1 if is_exact && trigger != Trigger::Always => {
                guard = format!("!stateIn('{}')", path.join("."));
            }
            _ => {}
        }
        self.cel(guard.into())
    }

    /// Picks any state for a source outside the regions. A source in a region stays inside it, or
    /// leaves the parallel state.
    fn pick_target(&mut self, source: usize, trigger: Trigger) -> usize {
        let own = self.nodes[source].region;
        let leaves = self.parallel != Some(&[])
            && match trigger {
                Trigger::Event(event) => event == LEAVING_EVENT && own == self.leaving_region,
                Trigger::Always => self.random.one_in(3),
                Trigger::Timeout
                | Trigger::StateDone
                | Trigger::Done
                | Trigger::Error
                | Trigger::Other => self.random.one_in(8),
            };
        let is_allowed = |target: &usize| match (own, self.nodes[*target].region) {
            (None, _) => true,
            (_, region) if leaves => region.is_none(),
            (_, region) => region == own && (own != Some(*target) || *target == source),
        };
        let allowed: Vec<usize> = (1..self.nodes.len()).filter(is_allowed).collect();
        allowed[self.random.index(allowed.len())]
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
    fn assignments(&mut self, state: usize, carried: Option<&str>) -> Value {
        let own = self.region_field(state);
        let count = if self.random.one_in(4) { 2 } else { 1 };
        let table = |_| {
            let term = carried.map_or_else(|| self.random.below(9).to_string(), str::to_owned);
            let sum = format!("ctx.n * 3 + ctx.p * 5 + ctx.q * 7 + ctx.r * 11 + {term}");
            let table = if let Some(field) = own {
                json!({ field: format!("({sum}) % 101") })
            } else if self.random.one_in(4) {
                json!({ "n": format!("(ctx.m + {term}) % 101"), "m": "ctx.n" })
            } else {
                json!({ "n": format!("({sum}) % 101") })
            };
            self.cel(table)
        };
        (0..count).map(table).collect()
    }

    fn region_field(&self, state: usize) -> Option<&'static str> {
        let name = self.nodes[self.nodes[state].region?].path.last()?;
        NAMES.iter().position(|it| it == name).map(|it| REGION_FIELDS[it])
    }

    fn cel(&self, expr: Value) -> Value {
        if self.is_xstate { json!({ "type": "cel", "params": { "expr": expr } }) } else { expr }
    }
}

fn is_below(node: &Node, ancestor: &Node) -> bool {
    node.path.len() > ancestor.path.len() && node.path.starts_with(&ancestor.path)
}
