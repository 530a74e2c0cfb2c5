//! A definition as plain data, which the generator can edit and write as JSON. States are named by
//! their full paths.

use std::collections::{BTreeMap, BTreeSet};

use quorate_machine::task::FlowLimits;
use serde_json::{Map, Value, json};

use super::data::{
    Assignment, Context, Field, Guard, MAX_TRIES, child_id_text, payload_declaration,
};
use super::zones;

/// The path of the top level, which contains all states.
pub(crate) const ROOT: &str = "";
/// The one event that has a payload: the integer `value`.
pub(crate) const FINISH: &str = "finish";
/// The event that cancels a child. Its top-level transition lists its source states in `from`.
pub(crate) const CANCEL: &str = "cancel";
/// The event that reports a rejected message to its sender.
pub(crate) const REJECTED: &str = "send.rejected";
/// The events of messages, and the others that most charts know.
pub(crate) const EVENTS: [&str; 5] = ["start", "next", FINISH, "retry", CANCEL];
/// The name of the one stream. Its items are like the payload of [`FINISH`].
pub(crate) const STREAM: &str = "notes";
/// The tasks that states invoke. Input and output of each are the integer `value`.
pub(crate) const INVOKED_TASKS: [&str; 2] = ["charge", "ship"];
/// The undo task of all tasks, and that of all children.
pub(crate) const UNDO_TASKS: [&str; 2] = ["refund", "recall"];
pub(crate) const TASKS: [&str; 4] =
    [INVOKED_TASKS[0], INVOKED_TASKS[1], UNDO_TASKS[0], UNDO_TASKS[1]];

/// The most regions of a parallel state.
pub(crate) const MAX_REGIONS: usize = 3;

/// One version of a machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chart {
    pub(crate) machine: &'static str,
    pub(crate) version: u64,
    /// All states by path, including [`ROOT`].
    pub(crate) states: BTreeMap<String, State>,
    /// The source states and the transition of [`CANCEL`].
    pub(crate) cancel: Option<(Vec<String>, Handler)>,
    pub(crate) indexes: Vec<Field>,
    /// The settings of all [`TASKS`], even of those that no state uses.
    pub(crate) tasks: BTreeMap<&'static str, TaskSettings>,
    pub(crate) history: Option<u64>,
    /// The retention of [`STREAM`], if the machine has it. It is the same in all versions.
    pub(crate) max_stream_items: Option<usize>,
    /// Whether the context also has the field `label`, which is always set and never read.
    pub(crate) has_label: bool,
    /// Whether each entry also assigns the [journal](super::journal).
    pub(crate) has_journal: bool,
    pub(crate) migration: Migration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// `None` for a leaf, and for a parallel state.
    pub(crate) initial: Option<String>,
    pub(crate) is_parallel: bool,
    pub(crate) is_final: bool,
    pub(crate) entry: Actions,
    pub(crate) exit: Actions,
    /// The handler of each event or wildcard.
    pub(crate) on: BTreeMap<&'static str, Handler>,
    pub(crate) always: Vec<Transition>,
    pub(crate) on_done: Vec<Transition>,
    pub(crate) timers: Vec<Timer>,
    pub(crate) limit: Option<Limit>,
    pub(crate) invoke: Vec<Invoke>,
    /// At the top level, the work that actions spawn. Its handlers are top-level transitions.
    pub(crate) spawns: Vec<Invoke>,
    pub(crate) result: Option<FinalResult>,
    pub(crate) commit: bool,
    pub(crate) compensate: Option<Compensate>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Compensate {
    All,
    /// A list with the names of one or two invocations.
    Only(&'static str, Option<&'static str>),
}

#[derive(Clone, Debug)]
pub(crate) enum Handler {
    Take(Vec<Transition>),
    /// A list of transitions that ends with `"ignore"`.
    TakeOrIgnore(Vec<Transition>),
    Ignore,
    Defer,
}

impl Handler {
    pub(crate) fn transitions(&self) -> Option<&[Transition]> {
        match self {
            Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => Some(transitions),
            Handler::Ignore | Handler::Defer => None,
        }
    }

    pub(crate) fn transitions_mut(&mut self) -> &mut [Transition] {
        match self {
            Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => transitions,
            Handler::Ignore | Handler::Defer => &mut [],
        }
    }
}

/// What a child reports from a final state.
#[derive(Copy, Clone, Debug)]
pub(crate) enum FinalResult {
    /// The output's `value` is this field.
    Output(Field),
    Error(&'static str),
}

/// A `send`. The payload of [`FINISH`] is the sender's priority.
#[derive(Copy, Clone, Debug)]
pub(crate) struct SendAction {
    pub(crate) machine: &'static str,
    pub(crate) id: &'static str,
    pub(crate) event: &'static str,
    pub(crate) creates: bool,
}

impl SendAction {
    fn to_json(self) -> Value {
        let id = format!("'{}'", self.id);
        let mut json = json!({ "machine": self.machine, "id": id, "event": self.event });
        if self.event == FINISH {
            json["data"]["value"] = json!(Field::Priority.reference());
        }
        if self.creates {
            json["create"] = Context::inherited_json();
        }
        json
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Transition {
    pub(crate) target: Option<String>,
    pub(crate) reenter: bool,
    pub(crate) guard: Option<Guard>,
    pub(crate) actions: Actions,
}

/// What a transition, an entry or an exit does, in this order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Actions {
    pub(crate) assign: Vec<Assignment>,
    /// The number of items.
    pub(crate) append: u64,
    pub(crate) send: Vec<SendAction>,
    /// Copies of some [`State::spawns`], each with its position there.
    pub(crate) spawn: Vec<(usize, Invoke)>,
}

impl Actions {
    fn assignment_tables(&self) -> Vec<Value> {
        self.assign.iter().map(|it| it.to_json()).collect()
    }

    /// A table with `append`, `send` and `spawn`, or null if there are none.
    fn effects_table(&self) -> Value {
        let mut json = Value::Null;
        if self.append > 0 {
            json["append"][STREAM] = (0..self.append).map(Context::item_text).collect();
        }
        if !self.send.is_empty() {
            json["send"] = self.send.iter().map(|it| it.to_json()).collect();
        }
        if !self.spawn.is_empty() {
            json["spawn"] = self.spawn.iter().map(|(_, it)| it.to_json(ROOT)).collect();
        }
        json
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Timer {
    /// [`TIMEOUT`], [`RETAIN`], or the key under `after`.
    pub(crate) name: &'static str,
    pub(crate) schedule: Schedule,
    pub(crate) transitions: Vec<Transition>,
}

pub(crate) const TIMEOUT: &str = "timeout";
pub(crate) const RETAIN: &str = "retain";

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Schedule {
    /// After this many milliseconds.
    Fixed(u64),
    /// After this many milliseconds, and as many again for each point of priority.
    ByPriority(u64),
    /// After an exponential backoff by the number of tries.
    Backoff,
    /// At the time in [`Field::Due`].
    Due,
    /// Repeats with this period in milliseconds.
    Every(u64),
    /// Repeats with the period of `ByPriority`.
    EveryByPriority(u64),
    /// Repeats at the start of each minute in one of the [`zones`].
    Cron,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Limit {
    pub(crate) max: usize,
    pub(crate) per: Option<Field>,
}

#[derive(Clone, Debug)]
pub(crate) struct Invoke {
    pub(crate) name: &'static str,
    pub(crate) work: Invoked,
    /// The field that gives the number of items. It fails to evaluate if the field is not set.
    pub(crate) for_each: Option<Field>,
    pub(crate) max_concurrency: Option<usize>,
    pub(crate) fail_fast: bool,
    pub(crate) abandon: bool,
    pub(crate) has_undo: bool,
    pub(crate) accumulate: bool,
    /// The input is the sum of this field, the item and 1, and fails to evaluate if the field is not
    /// set. The id of a child follows from it.
    pub(crate) input: Field,
    pub(crate) on_done: Vec<Transition>,
    pub(crate) on_error: Vec<Transition>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Invoked {
    Task(&'static str),
    Machine(&'static str),
}

impl Invoked {
    pub(crate) fn name(self) -> &'static str {
        let (Invoked::Task(name) | Invoked::Machine(name)) = self;
        name
    }
}

impl Invoke {
    pub(crate) fn transitions(&self) -> impl Iterator<Item = &Transition> {
        self.on_done.iter().chain(&self.on_error)
    }

    pub(crate) fn has_handlers(&self) -> bool {
        self.transitions().next().is_some()
    }

    pub(crate) fn undo_task(&self) -> Option<&'static str> {
        self.has_undo.then(|| UNDO_TASKS[usize::from(matches!(self.work, Invoked::Machine(_)))])
    }

    fn to_json(&self, state: &str) -> Value {
        let item = if self.for_each.is_some() { " + item" } else { "" };
        let input = format!("{} + 1{item}", self.input.reference());
        let mut json = match self.work {
            Invoked::Task(task) => json!({ "task": task, "input": { "value": input } }),
            Invoked::Machine(machine) => json!({
                "machine": machine,
                "id": child_id_text(&input),
                "input": Context::inherited_json(),
                "output": { "value": { "type": "int" } },
                "abandon": self.abandon,
            }),
        };
        if self.name != self.work.name() {
            json["name"] = json!(self.name);
        }
        if let Some(field) = self.for_each {
            json["failFast"] = json!(self.fail_fast);
            json["forEach"] = json!(format!("{} % {}", field.reference(), MAX_TRIES + 1));
        }
        if let Some(task) = self.undo_task() {
            json["undo"] = json!(task);
            json["accumulate"] = json!(self.accumulate);
        }
        if let Some(max) = self.max_concurrency {
            json["maxConcurrency"] = json!(max);
        }
        for (key, transitions) in [("onDone", &self.on_done), ("onError", &self.on_error)] {
            if !transitions.is_empty() {
                json[key] = transitions.iter().map(|it| it.to_json(state)).collect();
            }
        }
        json
    }
}

#[derive(Copy, Clone, Debug)]
pub(crate) struct TaskSettings {
    pub(crate) attempts: u32,
    pub(crate) delay_ms: u64,
    pub(crate) max_delay_ms: u64,
    pub(crate) lease_ms: u64,
    pub(crate) timeout_ms: u64,
    /// Whether [`Field::Priority`] is its priority.
    pub(crate) has_priority: bool,
    pub(crate) key: Option<Field>,
    pub(crate) ordered: bool,
    pub(crate) limits: FlowLimits,
}

impl TaskSettings {
    fn to_json(self, name: &str) -> Value {
        let duration = |ms: u64| json!(format!("{ms}ms"));
        let mut json = json!({
            "retry": {
                "attempts": self.attempts,
                "delay": duration(self.delay_ms),
                "maxDelay": duration(self.max_delay_ms),
            },
            "lease": duration(self.lease_ms),
            "timeout": duration(self.timeout_ms),
            "ordered": self.ordered,
        });
        if INVOKED_TASKS.contains(&name) {
            json["output"] = json!({ "value": { "type": "int" } });
        }
        if self.has_priority {
            json["priority"] = json!(Field::Priority.reference());
        }
        if let Some(key) = self.key {
            json["key"] = json!(key.reference());
        }
        let FlowLimits { max_running, max_running_per_key, rate } = self.limits;
        for (table, key, count) in [
            ("concurrency", "max", max_running),
            ("concurrency", "perKey", max_running_per_key),
            ("rate", "max", rate.and_then(|rate| rate.max)),
            ("rate", "perKey", rate.and_then(|rate| rate.per_key)),
        ] {
            if let Some(count) = count {
                json[table][key] = json!(count);
            }
        }
        if let Some(rate) = rate {
            json["rate"]["per"] = duration(rate.per_ms);
        }
        json
    }
}

/// How the instances of the previous version migrate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Migration {
    /// Whether `migrate.context` has the field `label`.
    pub(crate) declares_label: bool,
    /// Old paths, each with its new one.
    pub(crate) states: Vec<(String, String)>,
    /// The new names of invocations, by their old ones.
    pub(crate) invocations: BTreeMap<&'static str, &'static str>,
    pub(crate) assign: Option<Assignment>,
}

/// The parent of a state other than the root.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('.').map_or(ROOT, |(parent, _)| parent)
}

/// A state and its ancestors, innermost first, without the root.
pub(crate) fn lineage(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(parent(path))).take_while(|path| *path != ROOT)
}

/// Whether `path` is `ancestor` or one of its descendants.
pub(crate) fn is_within(path: &str, ancestor: &str) -> bool {
    ancestor == ROOT
        || path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Whether `path` is a descendant of `ancestor`.
pub(crate) fn is_below(path: &str, ancestor: &str) -> bool {
    path != ancestor && is_within(path, ancestor)
}

/// The innermost state that a transition neither exits nor enters.
pub(crate) fn kept_state<'a>(source: &'a str, target: &str, reenter: bool) -> &'a str {
    if !reenter && is_within(target, source) {
        return source;
    }
    lineage(source).skip(1).find(|path| is_below(target, path)).unwrap_or(ROOT)
}

/// The last name of a drawn state. No two states of a chart have the same number.
pub(crate) fn state_name(number: u64) -> String {
    format!("S{number}")
}

pub(crate) fn last_name(path: &str) -> &str {
    path.rsplit_once('.').map_or(path, |(_, name)| name)
}

impl Chart {
    /// The paths of all states but the root.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.states.keys().skip(1).map(String::as_str)
    }

    pub(crate) fn has_state(&self, path: &str) -> bool {
        self.states.contains_key(path)
    }

    pub(crate) fn children<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        self.paths().filter(move |child| parent(child) == path)
    }

    pub(crate) fn is_leaf(&self, path: &str) -> bool {
        self.states[path].initial.is_none() && !self.states[path].is_parallel
    }

    /// Whether an instance in this state has ended.
    pub(crate) fn ends(&self, path: &str) -> bool {
        self.states[path].is_final && parent(path) == ROOT
    }

    /// Follows `initial` down to a leaf or a parallel state.
    pub(crate) fn initial_leaf<'a>(&'a self, path: &'a str) -> &'a str {
        self.states[path].initial.as_ref().map_or(path, |child| self.initial_leaf(child))
    }

    /// The parallel state that is or contains `path`.
    pub(crate) fn parallel_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        lineage(path).find(|it| self.states[*it].is_parallel)
    }

    /// The region that is or contains `path`.
    pub(crate) fn region_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        lineage(path).find(|it| self.states[parent(it)].is_parallel)
    }

    /// Whether `path` can be active together with `other`, but outside the region of that.
    pub(crate) fn is_beside(&self, path: &str, other: &str) -> bool {
        let regions = self.region_of(path).zip(self.region_of(other));
        regions.is_some_and(|(own, other)| own != other && parent(own) == parent(other))
    }

    /// Whether `source` is in a region, and its `transition` exits that.
    pub(crate) fn leaves_region(&self, source: &str, transition: &Transition) -> bool {
        let kept = transition.target.as_ref().map(|it| kept_state(source, it, transition.reenter));
        self.region_of(source).is_some() && kept.is_some_and(|it| self.region_of(it).is_none())
    }

    /// The innermost state with a limit that `transition` enters, and that does not contain `source`.
    pub(crate) fn entered_limit<'a>(
        &'a self,
        source: &str,
        transition: &'a Transition,
    ) -> Option<&'a str> {
        let leaf = self.initial_leaf(transition.target.as_ref()?);
        lineage(leaf).find(|path| self.states[*path].limit.is_some() && !is_within(source, path))
    }

    /// The states whose transitions and timers apply in `leaf`, innermost first.
    pub(crate) fn active<'a>(&self, leaf: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        lineage(leaf).chain((!self.ends(leaf)).then_some(ROOT))
    }

    pub(crate) fn has_key(&self, key: &str) -> bool {
        (key == CANCEL && self.cancel.is_some())
            || self.states.values().any(|state| state.on.contains_key(key))
    }

    pub(crate) fn invocations(&self) -> impl Iterator<Item = &Invoke> {
        self.states.values().flat_map(|state| &state.invoke)
    }

    pub(crate) fn spawns(&self) -> &[Invoke] {
        &self.states[ROOT].spawns
    }

    pub(crate) fn names_with_undo(&self) -> Vec<&'static str> {
        let names = self.invocations().filter(|it| it.has_undo).map(|it| it.name);
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The tasks that an invocation runs, or names as its `undo`.
    pub(crate) fn used_tasks(&self) -> impl Iterator<Item = (&&'static str, &TaskSettings)> {
        self.tasks.iter().filter(|(name, _)| {
            (self.invocations().chain(self.spawns()))
                .any(|it| it.work == Invoked::Task(name) || it.undo_task() == Some(name))
        })
    }

    /// The definition, as a user would write it.
    pub(crate) fn to_json(&self) -> Value {
        let mut json = self.state_json(ROOT);
        json["format"] = json!(1);
        json["machine"] = json!(self.machine);
        json["version"] = json!(self.version);
        json["context"] = Context::declaration();
        if self.has_label {
            json["context"]["label"] = json!({ "type": "string", "defaultExpr": "id" });
        }
        if self.migration.declares_label {
            json["migrate"]["context"]["label"] = json!({ "type": "string" });
        }
        json["indexes"] = self.indexes.iter().map(|field| index_on(*field)).collect();
        if self.has_key(FINISH) {
            json["events"][FINISH]["payload"] = payload_declaration();
        }
        if let Some((sources, Handler::Take(transitions))) = &self.cancel {
            json["on"][CANCEL] = transitions[0].to_json(ROOT);
            json["on"][CANCEL]["from"] = json!(sources);
        }
        for (name, settings) in self.used_tasks() {
            json["tasks"][name] = settings.to_json(name);
        }
        if let Some(max) = self.max_stream_items {
            json["streams"][STREAM] = json!({
                "items": { "type": "object", "fields": payload_declaration() },
                "retention": { "maxItems": max },
            });
        }
        if let Some(history) = self.history {
            json["history"] = json!(history);
        }
        for (old, new) in &self.migration.states {
            json["migrate"]["states"][old] = json!(new);
        }
        for (old, new) in &self.migration.invocations {
            json["migrate"]["invocations"][old] = json!(new);
        }
        if let Some(assignment) = self.migration.assign {
            json["migrate"]["assign"] = assignment.to_json();
        }
        if let Some(migrate) = json.get_mut("migrate") {
            migrate["from"] = json!(self.version - 1);
        }
        json
    }

    fn state_json(&self, path: &str) -> Value {
        let state = &self.states[path];
        let list = |all: &[Transition]| all.iter().map(|it| it.to_json(path)).collect::<Value>();
        let mut json = Value::Object(Map::new());
        if state.is_final {
            json["type"] = json!("final");
        } else if state.is_parallel {
            json["type"] = json!("parallel");
        }
        if let Some(initial) = &state.initial {
            json["initial"] = json!(last_name(initial));
        }
        for child in self.children(path) {
            json["states"][last_name(child)] = self.state_json(child);
        }
        for (key, actions) in [("entry", &state.entry), ("exit", &state.exit)] {
            let mut tables = actions.assignment_tables();
            tables.extend(Some(actions.effects_table()).filter(Value::is_object));
            if !tables.is_empty() {
                json[key] = tables.into();
            }
        }
        for (key, handler) in &state.on {
            json["on"][key] = match handler {
                Handler::Take(transitions) => list(transitions),
                Handler::TakeOrIgnore(transitions) => {
                    transitions.iter().map(|it| it.to_json(path)).chain([json!("ignore")]).collect()
                }
                Handler::Ignore => json!("ignore"),
                Handler::Defer => json!("defer"),
            };
        }
        for (key, transitions) in [("always", &state.always), ("onDone", &state.on_done)] {
            if !transitions.is_empty() {
                json[key] = list(transitions);
            }
        }
        for Timer { name, schedule, transitions } in &state.timers {
            match *name {
                RETAIN => json[RETAIN] = json!(schedule.text()),
                TIMEOUT => {
                    json[TIMEOUT] = json!(schedule.text());
                    json["onTimeout"] = list(transitions);
                }
                _ if *name == schedule.text() => json["after"][name] = list(transitions),
                _ => {
                    let key = match schedule {
                        Schedule::Due => "at",
                        Schedule::Cron => "cron",
                        Schedule::Every(_) | Schedule::EveryByPriority(_) => "every",
                        Schedule::Fixed(_) | Schedule::ByPriority(_) | Schedule::Backoff => "delay",
                    };
                    json["after"][name] =
                        json!({ key: schedule.text(), "transitions": list(transitions) });
                    if *schedule == Schedule::Cron {
                        json["after"][name]["zone"] = json!(zones::expression());
                    }
                }
            }
        }
        if let Some(Limit { max, per }) = state.limit {
            json["limit"]["max"] = json!(max);
            if let Some(per) = per {
                json["limit"]["per"] = json!(per.reference());
            }
        }
        match &state.invoke[..] {
            [] => {}
            [only] => json["invoke"] = only.to_json(path),
            all => json["invoke"] = all.iter().map(|it| it.to_json(path)).collect(),
        }
        if state.commit {
            json["commit"] = json!(true);
        }
        match state.compensate {
            Some(Compensate::All) => json["compensate"] = json!(true),
            Some(Compensate::Only(first, second)) => {
                json["compensate"] = [first].into_iter().chain(second).collect();
            }
            None => {}
        }
        match state.result {
            Some(FinalResult::Output(field)) => json["output"]["value"] = json!(field.reference()),
            Some(FinalResult::Error(code)) => json["error"] = json!(code),
            None => {}
        }
        json
    }
}

/// The keys under `on` that match an event, in the order in which a state tries them.
pub(crate) fn keys_of(event: &str) -> impl Iterator<Item = &str> {
    let is_log = is_within(event, "log");
    [Some(event), is_log.then_some("log.*"), (event != REJECTED).then_some("*")]
        .into_iter()
        .flatten()
}

impl State {
    /// The transitions of its events, timers and invocations.
    pub(crate) fn triggered_transitions(&mut self) -> impl Iterator<Item = &mut Transition> {
        let of_events = self.on.values_mut().flat_map(Handler::transitions_mut);
        let of_timers = self.timers.iter_mut().flat_map(|timer| &mut timer.transitions);
        let runs = self.invoke.iter_mut().chain(&mut self.spawns);
        let of_runs = runs.flat_map(|it| it.on_done.iter_mut().chain(&mut it.on_error));
        of_events.chain(of_timers).chain(of_runs)
    }

    pub(crate) fn for_each_transition(&mut self, mut visit: impl FnMut(&mut Transition)) {
        self.triggered_transitions().for_each(&mut visit);
        self.always.iter_mut().chain(&mut self.on_done).for_each(visit);
    }

    /// Its lists of transitions that have no caller whom a full state could reject.
    pub(crate) fn unattended_lists(&mut self) -> impl Iterator<Item = &mut Vec<Transition>> {
        let of_rejections = self.on.get_mut(REJECTED).and_then(|handler| match handler {
            Handler::Take(transitions) => Some(transitions),
            // With a fallback, `"ignore"` would be unreachable.
            Handler::TakeOrIgnore(_) | Handler::Ignore | Handler::Defer => None,
        });
        let of_timers = self.timers.iter_mut().map(|timer| &mut timer.transitions);
        let runs = self.invoke.iter_mut().chain(&mut self.spawns);
        let of_runs = runs.flat_map(|it| [&mut it.on_done, &mut it.on_error]);
        of_timers.chain(of_runs).chain(of_rejections).chain([&mut self.on_done])
    }

    /// Visits the path of the initial child and those of all targets.
    pub(crate) fn for_each_reference(&mut self, mut visit: impl FnMut(&mut String)) {
        self.for_each_transition(|it| it.target.iter_mut().for_each(&mut visit));
        self.initial.iter_mut().for_each(visit);
    }
}

impl Transition {
    /// Writes the target in the shortest form that `source` can use.
    fn to_json(&self, source: &str) -> Value {
        let mut json = self.actions.effects_table();
        if let Some(target) = &self.target {
            json["target"] = json!(if parent(target) == parent(source) {
                last_name(target).to_owned()
            } else if parent(target) == source {
                format!(".{}", last_name(target))
            } else {
                format!("#{target}")
            });
            json["reenter"] = json!(self.reenter);
        }
        if let Some(guard) = self.guard {
            json["guard"] = json!(guard.text());
        }
        if !self.actions.assign.is_empty() {
            json["assign"] = self.actions.assignment_tables().into();
        }
        json
    }
}

impl Schedule {
    fn text(self) -> String {
        match self {
            Schedule::Fixed(delay_ms) | Schedule::Every(delay_ms) => format!("{delay_ms}ms"),
            Schedule::ByPriority(step_ms) | Schedule::EveryByPriority(step_ms) => {
                format!("(ctx.priority + 1) * {step_ms}")
            }
            Schedule::Backoff => "backoff(ctx.tries + 1, '600ms', '2s')".to_owned(),
            Schedule::Due => Field::Due.reference(),
            Schedule::Cron => "* * * * *".to_owned(),
        }
    }
}

impl Migration {
    /// Translates a path of the previous version.
    pub(crate) fn translate(&self, path: &str) -> String {
        let found = self.states.iter().find(|(old, _)| is_within(path, old));
        found.map_or_else(|| path.to_owned(), |(old, new)| format!("{new}{}", &path[old.len()..]))
    }
}

/// Returns the index that `field` stands for. Each field has another shape.
fn index_on(field: Field) -> Value {
    #[expect(clippy::wildcard_enum_match_arm, reason = "any field can have an index of its own")]
    match field {
        Field::Priority => json!([field.reference(), "state", "entered"]),
        Field::Account => json!([field.reference(), "created"]),
        Field::Tries => json!(["state", field.reference()]),
        _ => json!(field.reference()),
    }
}
