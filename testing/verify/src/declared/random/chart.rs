//! A definition as plain data, from which both its JSON and the model's behavior follow.
//!
//! The model never sees a parsed [`Definition`](quorate_machine::Definition), so a mistake in the
//! parser shows as a difference too. States are named by their full paths.

use std::collections::{BTreeMap, BTreeSet};

use quorate_machine::Hash;
use quorate_machine::task::FlowLimits;
use serde_json::{Map, Value, json};

use super::data::{Assignment, Context, Field, Guard, MAX_TRIES, child_id_text};
use super::zones;

/// The path of the top level, which contains all states.
pub(super) const ROOT: &str = "";
/// The one event that has a payload: the integer `value`.
pub(super) const FINISH: &str = "finish";
/// The one event whose transition lists its source states in `from`.
pub(super) const CANCEL: &str = "cancel";
/// The event that reports a rejected message to its sender.
pub(super) const REJECTED: &str = "send.rejected";
/// The name of the one stream. Its items are integers.
pub(super) const STREAM: &str = "notes";
/// The tasks that states invoke. Input and output of each are the integer `value`.
pub(super) const INVOKED_TASKS: [&str; 2] = ["charge", "ship"];
/// The undo task of all tasks, and that of all children.
const UNDO_TASKS: [&str; 2] = ["refund", "recall"];
pub(super) const TASKS: [&str; 4] =
    [INVOKED_TASKS[0], INVOKED_TASKS[1], UNDO_TASKS[0], UNDO_TASKS[1]];

/// One version of a machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Chart {
    pub(super) machine: &'static str,
    pub(super) version: u64,
    /// All states by path, including [`ROOT`].
    pub(super) states: BTreeMap<String, State>,
    /// The source states and the transition of [`CANCEL`].
    pub(super) cancel: Option<(Vec<String>, Handler)>,
    pub(super) indexes: Vec<Field>,
    /// The settings of all [`TASKS`], even of those that no state uses.
    pub(super) tasks: BTreeMap<&'static str, TaskSettings>,
    pub(super) history: Option<u64>,
    /// The retention of [`STREAM`], if the machine has it. It is the same in all versions.
    pub(super) max_stream_items: Option<usize>,
    /// Whether the context also has the field `label`, which is always set and never read.
    pub(super) has_label: bool,
    pub(super) migration: Migration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// `None` for a leaf.
    pub(super) initial: Option<String>,
    pub(super) is_final: bool,
    pub(super) entry: Actions,
    pub(super) exit: Actions,
    /// The handler of each event or wildcard.
    pub(super) on: BTreeMap<&'static str, Handler>,
    pub(super) always: Vec<Transition>,
    pub(super) on_done: Vec<Transition>,
    pub(super) timers: Vec<Timer>,
    pub(super) limit: Option<Limit>,
    pub(super) invoke: Vec<Invoke>,
    pub(super) result: Option<FinalResult>,
    pub(super) commit: bool,
    pub(super) compensate: Option<Compensate>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Compensate {
    All,
    /// A list with the names of one or two invocations.
    Only(&'static str, Option<&'static str>),
}

#[derive(Clone, Debug)]
pub(super) enum Handler {
    Take(Vec<Transition>),
    /// A list of transitions that ends with `"ignore"`.
    TakeOrIgnore(Vec<Transition>),
    Ignore,
    Defer,
}

impl Handler {
    pub(super) fn transitions(&self) -> Option<&[Transition]> {
        match self {
            Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => Some(transitions),
            Handler::Ignore | Handler::Defer => None,
        }
    }

    pub(super) fn transitions_mut(&mut self) -> &mut [Transition] {
        match self {
            Handler::Take(transitions) | Handler::TakeOrIgnore(transitions) => transitions,
            Handler::Ignore | Handler::Defer => &mut [],
        }
    }
}

/// What a child reports from a final state.
#[derive(Copy, Clone, Debug)]
pub(super) enum FinalResult {
    /// The output's `value` is this field.
    Output(Field),
    Error(&'static str),
}

/// A `send`. The payload of [`FINISH`] is the sender's priority.
#[derive(Copy, Clone, Debug)]
pub(super) struct SendAction {
    pub(super) machine: &'static str,
    pub(super) id: &'static str,
    pub(super) event: &'static str,
    pub(super) creates: bool,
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
pub(super) struct Transition {
    pub(super) target: Option<String>,
    pub(super) reenter: bool,
    pub(super) guard: Option<Guard>,
    pub(super) actions: Actions,
}

/// What a transition, an entry or an exit does, in this order.
#[derive(Clone, Debug, Default)]
pub(super) struct Actions {
    pub(super) assign: Vec<Assignment>,
    /// The number of items.
    pub(super) append: u64,
    pub(super) send: Vec<SendAction>,
}

impl Actions {
    fn assignment_tables(&self) -> Vec<Value> {
        self.assign.iter().map(|it| it.to_json()).collect()
    }

    /// A table with `append` and `send`, or null if there are neither.
    fn effects_table(&self) -> Value {
        let mut json = Value::Null;
        if self.append > 0 {
            json["append"][STREAM] = (0..self.append).map(Context::item_text).collect();
        }
        if !self.send.is_empty() {
            json["send"] = self.send.iter().map(|it| it.to_json()).collect();
        }
        json
    }
}

#[derive(Clone, Debug)]
pub(super) struct Timer {
    /// [`TIMEOUT`], [`RETAIN`], or the key under `after`.
    pub(super) name: &'static str,
    pub(super) schedule: Schedule,
    pub(super) transitions: Vec<Transition>,
}

pub(super) const TIMEOUT: &str = "timeout";
pub(super) const RETAIN: &str = "retain";

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Schedule {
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
pub(super) struct Limit {
    pub(super) max: usize,
    pub(super) per: Option<Field>,
}

#[derive(Clone, Debug)]
pub(super) struct Invoke {
    pub(super) name: &'static str,
    pub(super) work: Invoked,
    /// The field that gives the number of items. It fails to evaluate if the field is not set.
    pub(super) for_each: Option<Field>,
    pub(super) max_concurrency: Option<usize>,
    pub(super) fail_fast: bool,
    pub(super) abandon: bool,
    pub(super) has_undo: bool,
    pub(super) accumulate: bool,
    /// The input is the sum of this field, the item and 1, and fails to evaluate if the field is not
    /// set. The id of a child follows from it.
    pub(super) input: Field,
    pub(super) on_done: Vec<Transition>,
    pub(super) on_error: Vec<Transition>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum Invoked {
    Task(&'static str),
    Machine(&'static str),
}

impl Invoked {
    pub(super) fn name(self) -> &'static str {
        let (Invoked::Task(name) | Invoked::Machine(name)) = self;
        name
    }
}

impl Invoke {
    pub(super) fn undo_task(&self) -> Option<&'static str> {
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
pub(super) struct TaskSettings {
    pub(super) attempts: u32,
    pub(super) delay_ms: u64,
    pub(super) max_delay_ms: u64,
    pub(super) lease_ms: u64,
    pub(super) timeout_ms: u64,
    /// Whether [`Field::Priority`] is its priority.
    pub(super) has_priority: bool,
    pub(super) key: Option<Field>,
    pub(super) ordered: bool,
    pub(super) limits: FlowLimits,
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
pub(super) struct Migration {
    /// Whether `migrate.context` has the field `label`.
    pub(super) declares_label: bool,
    /// An old path and its new one.
    pub(super) rename: Option<(String, String)>,
    /// The new names of invocations, by their old ones.
    pub(super) invocations: BTreeMap<&'static str, &'static str>,
    pub(super) assign: Option<Assignment>,
}

/// The parent of a state other than the root.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('.').map_or(ROOT, |(parent, _)| parent)
}

/// A state and its ancestors, innermost first, without the root.
pub(super) fn lineage(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(parent(path))).take_while(|path| *path != ROOT)
}

/// Whether `path` is `ancestor` or one of its descendants.
pub(super) fn is_within(path: &str, ancestor: &str) -> bool {
    ancestor == ROOT
        || path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn last_name(path: &str) -> &str {
    path.rsplit_once('.').map_or(path, |(_, name)| name)
}

impl Chart {
    /// The paths of all states but the root.
    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.states.keys().skip(1).map(String::as_str)
    }

    pub(super) fn has_state(&self, path: &str) -> bool {
        self.states.contains_key(path)
    }

    pub(super) fn children<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        self.paths().filter(move |child| parent(child) == path)
    }

    pub(super) fn is_leaf(&self, path: &str) -> bool {
        self.states[path].initial.is_none()
    }

    /// Whether an instance in this state has ended.
    pub(super) fn ends(&self, path: &str) -> bool {
        self.states[path].is_final && parent(path) == ROOT
    }

    pub(super) fn initial_leaf<'a>(&'a self, path: &'a str) -> &'a str {
        self.states[path].initial.as_ref().map_or(path, |child| self.initial_leaf(child))
    }

    /// The states whose transitions and timers apply in `leaf`, innermost first.
    pub(super) fn active<'a>(&self, leaf: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
        lineage(leaf).chain((!self.ends(leaf)).then_some(ROOT))
    }

    /// The handlers that `event` tries in `leaf`, in order, each with the state that declares it.
    pub(super) fn handlers<'a>(
        &'a self,
        leaf: &'a str,
        event: &str,
    ) -> Vec<(&'a str, &'a Handler)> {
        let mut handlers = Vec::new();
        for path in self.active(leaf) {
            if let Some((sources, handler)) = &self.cancel
                && event == CANCEL
                && sources.iter().any(|source| source == path)
            {
                handlers.push((path, handler));
            }
            let on = &self.states[path].on;
            let found = keys_of(event).filter_map(|key| on.get(key));
            handlers.extend(found.map(|handler| (path, handler)));
        }
        handlers
    }

    /// Whether any state has a handler that matches `event`.
    pub(super) fn knows(&self, event: &str) -> bool {
        keys_of(event).any(|key| self.has_key(key))
    }

    pub(super) fn has_key(&self, key: &str) -> bool {
        (key == CANCEL && self.cancel.is_some())
            || self.states.values().any(|state| state.on.contains_key(key))
    }

    pub(super) fn invocations(&self) -> impl Iterator<Item = &Invoke> {
        self.states.values().flat_map(|state| &state.invoke)
    }

    pub(super) fn names_with_undo(&self) -> Vec<&'static str> {
        let names = self.invocations().filter(|it| it.has_undo).map(|it| it.name);
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(super) fn has_invocation(&self, name: &str) -> bool {
        self.invocations().any(|it| it.name == name)
    }

    /// All transitions, each with its source.
    pub(super) fn transitions(&self) -> impl Iterator<Item = (&str, &Transition)> {
        self.states.iter().flat_map(move |(path, state)| {
            let cancel = self
                .cancel
                .iter()
                .filter(|(sources, _)| sources.contains(path))
                .map(|(_, handler)| handler);
            let of_events =
                state.on.values().chain(cancel).filter_map(Handler::transitions).flatten();
            let of_timers = state.timers.iter().flat_map(|timer| &timer.transitions);
            let of_runs = state.invoke.iter().flat_map(|it| it.on_done.iter().chain(&it.on_error));
            let all = of_events
                .chain(of_timers)
                .chain(of_runs)
                .chain(&state.always)
                .chain(&state.on_done);
            all.map(|transition| (path.as_str(), transition))
        })
    }

    /// The tasks that an invocation runs, or names as its `undo`.
    pub(super) fn used_tasks(&self) -> impl Iterator<Item = (&&'static str, &TaskSettings)> {
        self.tasks.iter().filter(|(name, _)| {
            self.invocations()
                .any(|it| it.work == Invoked::Task(name) || it.undo_task() == Some(name))
        })
    }

    /// The definition, as a user would write it.
    pub(super) fn to_json(&self) -> Value {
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
        json["indexes"] = self.indexes.iter().map(|field| field.reference()).collect();
        if self.has_key(FINISH) {
            json["events"][FINISH]["payload"]["value"] = json!({ "type": "int" });
        }
        if let Some((sources, Handler::Take(transitions))) = &self.cancel {
            json["on"][CANCEL] = transitions[0].to_json(ROOT);
            json["on"][CANCEL]["from"] = json!(sources);
        }
        for (name, settings) in self.used_tasks() {
            json["tasks"][name] = settings.to_json(name);
        }
        if let Some(max) = self.max_stream_items {
            json["streams"][STREAM] = json!({ "items": "int", "retention": { "maxItems": max } });
        }
        if let Some(history) = self.history {
            json["history"] = json!(history);
        }
        if let Some((old, new)) = &self.migration.rename {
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
pub(super) fn keys_of(event: &str) -> impl Iterator<Item = &str> {
    let is_log = is_within(event, "log");
    [Some(event), is_log.then_some("log.*"), (event != REJECTED).then_some("*")]
        .into_iter()
        .flatten()
}

impl State {
    /// Whether it compensates the invocation with this name. `None` stands for an invocation of an
    /// earlier version whose name another one has taken.
    pub(super) fn compensates(&self, name: Option<&str>) -> bool {
        self.compensate.is_some_and(|it| match it {
            Compensate::All => true,
            Compensate::Only(first, second) => {
                name.is_some_and(|it| it == first || Some(it) == second)
            }
        })
    }

    /// The transitions of its events, timers and invocations.
    pub(super) fn triggered_transitions(&mut self) -> impl Iterator<Item = &mut Transition> {
        let of_events = self.on.values_mut().flat_map(Handler::transitions_mut);
        let of_timers = self.timers.iter_mut().flat_map(|timer| &mut timer.transitions);
        let of_runs =
            self.invoke.iter_mut().flat_map(|it| it.on_done.iter_mut().chain(&mut it.on_error));
        of_events.chain(of_timers).chain(of_runs)
    }

    /// Visits the path of the initial child and those of all targets.
    pub(super) fn for_each_reference(&mut self, mut visit: impl FnMut(&mut String)) {
        self.triggered_transitions().flat_map(|it| &mut it.target).for_each(&mut visit);
        let eventless = self.always.iter_mut().chain(&mut self.on_done);
        eventless.flat_map(|it| &mut it.target).chain(&mut self.initial).for_each(visit);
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
    pub(super) fn repeats(self) -> bool {
        matches!(self, Schedule::Every(_) | Schedule::EveryByPriority(_) | Schedule::Cron)
    }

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

    /// When a timer of the instance `id` expires if it starts at `start_ms`. `None`: never.
    pub(super) fn deadline_ms(self, id: &str, context: &Context, start_ms: u64) -> Option<u64> {
        let delay_ms = match self {
            Schedule::Fixed(delay_ms) | Schedule::Every(delay_ms) => delay_ms,
            Schedule::ByPriority(step_ms) | Schedule::EveryByPriority(step_ms) => {
                (context[Field::Priority]? + 1) * step_ms
            }
            Schedule::Backoff => {
                let tries = context[Field::Tries]?;
                let ceiling_ms = (600_u64 << tries).min(2_000);
                let attempt = (tries + 1).to_be_bytes();
                let hash = Hash::of(&[&start_ms.to_be_bytes(), &attempt, id.as_bytes()]);
                let jitters = (ceiling_ms / 2 + 1).cast_signed();
                ceiling_ms - i64::from_be_bytes(hash.first()).rem_euclid(jitters).unsigned_abs()
            }
            Schedule::Due => return context[Field::Due],
            Schedule::Cron => return zones::next_minute_ms(context, start_ms),
        };
        Some(start_ms + delay_ms)
    }
}

impl Migration {
    /// Translates the name of an invocation of the previous version. `None` if another takes it.
    pub(super) fn translate_name(&self, name: &'static str) -> Option<&'static str> {
        let is_free = self.invocations.values().all(|new| *new != name);
        self.invocations.get(name).copied().or(is_free.then_some(name))
    }

    /// Translates a path of the previous version.
    pub(super) fn translate(&self, path: &str) -> String {
        match &self.rename {
            Some((old, new)) if is_within(path, old) => format!("{new}{}", &path[old.len()..]),
            Some(_) | None => path.to_owned(),
        }
    }
}
