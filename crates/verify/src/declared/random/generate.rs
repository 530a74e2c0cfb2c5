//! Draws the versions of a machine. The first is a random tree of states with random behavior. Each
//! later one is a small edit of the one before, so that migrations have timers to carry over.

use std::sync::Arc;

use quorate_machine::task::{FlowLimits, RateLimit};
use quorate_machine::{Command, Format, parse};
use quorate_sim::rng::Rng;

use super::chart::{
    Chart, FINISH, Invoke, Limit, Migration, RETAIN, ROOT, STOPPED, Schedule, State, TASKS,
    TIMEOUT, TaskSettings, Timer, Transition, is_within, lineage, parent,
};
use super::data::{Assignment, Field, Guard, MAX_TRIES};
use super::pick;

/// The final state that every version has.
const DONE: &str = "Done";

/// The keys under `on`, each with the chance in thousandths that a leaf has it.
const KEYS: [(&str, u64); 7] = [
    ("start", 600),
    ("next", 600),
    ("retry", 300),
    (FINISH, 300),
    ("log", 100),
    ("log.*", 200),
    ("*", 60),
];

/// Parts of the errors that a drawn definition may have. It is then drawn again, which is simpler
/// than avoiding them.
const EXPECTED_ERRORS: [&str; 2] = ["never end", "cannot target a state with a `limit`"];

/// A version, with the command that defines it.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) chart: Arc<Chart>,
    pub(super) define: Command,
}

/// Draws the first `len` versions of `machine`.
///
/// # Panics
/// If the parser refuses a definition for an unexpected reason.
pub(super) fn versions(machine: &'static str, len: usize, rng: &mut Rng) -> Vec<Version> {
    let mut generator = Generator {
        max_depth: pick(rng, &[1, 2, 3, 3]),
        invokes_per_mille: pick(rng, &[0, 400, 900, 900]),
        rng,
        names: 0,
    };
    let mut versions: Vec<Version> = Vec::new();
    while versions.len() < len {
        let chart = match versions.last() {
            None => generator.first(machine),
            Some(previous) => generator.next(&previous.chart),
        };
        let text = chart.to_json().to_string();
        let checked = parse(&text, Format::Json);
        for error in &checked.errors {
            let is_expected = EXPECTED_ERRORS.iter().any(|part| error.message.contains(part));
            assert!(is_expected, "a generated definition is invalid: {error:?} in {text}");
        }
        if let Some(definition) = checked.definition {
            let canonical_json = definition.canonical_json().to_owned();
            let define = Command::Define { canonical_json, hash: definition.hash() };
            versions.push(Version { chart: Arc::new(chart), define });
        }
    }
    versions
}

/// Draws limits for a queue, so small that a few tasks reach them.
pub(super) fn flow_limits(rng: &mut Rng, has_keys: bool) -> FlowLimits {
    let per_ms = pick(rng, &[200, 600]);
    let mut count = |is_allowed: bool| (is_allowed && rng.chance(200)).then(|| pick(rng, &[1, 2]));
    let rate = RateLimit { max: count(true), per_key: count(has_keys), per_ms };
    FlowLimits {
        max_running: count(true),
        max_running_per_key: count(has_keys),
        rate: rate.max.or(rate.per_key).map(|_| rate),
    }
}

struct Generator<'a> {
    rng: &'a mut Rng,
    /// The most levels of states in the first version. 1 makes it flat.
    max_depth: usize,
    /// The chance that a state invokes a task.
    invokes_per_mille: u64,
    /// How many states have been named.
    names: u64,
}

/// # The tree of states
impl Generator<'_> {
    fn first(&mut self, machine: &'static str) -> Chart {
        let history = self.rng.chance(300).then(|| self.rng.between(1, 5));
        let mut chart = Chart { machine, version: 1, history, ..Chart::default() };
        chart.states.insert(ROOT.to_owned(), State::default());
        chart.states.insert(DONE.to_owned(), State { is_final: true, ..State::default() });
        for _ in 0..self.rng.between(2, 3) {
            self.add_child(&mut chart, ROOT);
        }
        self.draw_behavior(&mut chart, 1_000);
        chart
    }

    fn next(&mut self, previous: &Chart) -> Chart {
        let assign = self.rng.chance(400).then(|| self.assignment());
        let migration = Migration { rename: None, assign };
        let mut chart = Chart { version: previous.version + 1, migration, ..previous.clone() };
        let path = self.live_state(previous);
        let is_replaceable = previous
            .children(parent(&path))
            .any(|sibling| sibling != path && !previous.states[sibling].is_final);
        match self.rng.below(4) {
            0 => self.rename(&mut chart, &path),
            1 if is_replaceable => {
                chart.states.retain(|other, _| !is_within(other, &path));
                // Without this entry, the instances in the state cannot migrate.
                if self.rng.chance(800) {
                    chart.migration.rename = Some((path, self.target(&chart)));
                }
            }
            1 | 2 if previous.is_leaf(&path) => self.add_children(&mut chart, &path),
            1 | 2 => chart.states.retain(|other, _| *other == path || !is_within(other, &path)),
            _ => {}
        }
        self.draw_behavior(&mut chart, 200);
        chart
    }

    fn new_path(&mut self, parent: &str) -> String {
        self.names += 1;
        let separator = if parent == ROOT { "" } else { "." };
        format!("{parent}{separator}S{}", self.names)
    }

    fn add_child(&mut self, chart: &mut Chart, parent: &str) {
        let path = self.new_path(parent);
        chart.states.insert(path.clone(), State::default());
        if lineage(&path).count() < self.max_depth && self.rng.chance(450) {
            self.add_children(chart, &path);
        }
    }

    fn add_children(&mut self, chart: &mut Chart, parent: &str) {
        for _ in 0..self.rng.between(1, 2) {
            self.add_child(chart, parent);
        }
        if self.rng.chance(400) {
            chart
                .states
                .insert(self.new_path(parent), State { is_final: true, ..State::default() });
        }
    }

    fn rename(&mut self, chart: &mut Chart, path: &str) {
        chart.migration.rename = Some((path.to_owned(), self.new_path(parent(path))));
        for (path, mut state) in std::mem::take(&mut chart.states) {
            state.references().for_each(|path| *path = chart.migration.translate(path));
            chart.states.insert(chart.migration.translate(&path), state);
        }
    }

    /// A state that is not final.
    fn live_state(&mut self, chart: &Chart) -> String {
        let live: Vec<&str> = chart.paths().filter(|path| !chart.states[*path].is_final).collect();
        pick(self.rng, &live).to_owned()
    }

    /// Some states that are not final, but at least one.
    fn live_states(&mut self, chart: &Chart) -> Vec<String> {
        let mut paths: Vec<String> = (0..3).map(|_| self.live_state(chart)).collect();
        paths.sort();
        paths.dedup();
        paths
    }

    fn target(&mut self, chart: &Chart) -> String {
        pick(self.rng, &chart.paths().collect::<Vec<_>>()).to_owned()
    }
}

/// # What the states do
impl Generator<'_> {
    /// Draws the behavior of the states that no longer fit the tree, and that of each other state
    /// with a chance of `per_mille`.
    fn draw_behavior(&mut self, chart: &mut Chart, per_mille: u64) {
        for (path, mut state) in chart.states.clone() {
            let has_children = chart.children(&path).next().is_some();
            let fits = has_children == state.initial.is_some()
                && state.references().all(|path| chart.has_state(path));
            let is_new = !state.is_final && !has_children && state.on.is_empty();
            if is_new || !fits || self.rng.chance(per_mille) {
                let state = self.state(chart, &path);
                chart.states.insert(path, state);
            }
        }
        chart.cancel = self.rng.chance(600).then(|| {
            let sources = self.live_states(chart);
            (sources, self.transition(chart, None))
        });
        let indexed = [Field::Owner, Field::Priority, Field::Account, Field::Tries];
        chart.indexes = indexed.into_iter().filter(|_| self.rng.chance(600)).collect();
        for name in TASKS {
            if self.rng.chance(per_mille.max(500)) {
                chart.tasks.insert(name, self.task_settings());
            }
        }
    }

    fn task_settings(&mut self) -> TaskSettings {
        let rng = &mut *self.rng;
        let key = pick(rng, &[None, Some(Field::Owner), Some(Field::Owner), Some(Field::Account)]);
        let lease_ms = pick(rng, &[150, 500, 1_500]);
        TaskSettings {
            attempts: pick(rng, &[1, 2, 4]),
            delay_ms: pick(rng, &[0, 100]),
            max_delay_ms: 300,
            lease_ms,
            timeout_ms: lease_ms + pick(rng, &[0, 50, 2_000]),
            has_priority: rng.chance(400),
            key,
            ordered: rng.chance(250),
            limits: flow_limits(rng, key.is_some()),
        }
    }

    fn invoke(&mut self, chart: &Chart) -> Invoke {
        let mut on_done =
            if self.rng.chance(900) { self.transitions(chart, None) } else { Vec::new() };
        if let Some(first) = on_done.first_mut().filter(|_| self.rng.chance(500)) {
            first.guard = first.guard.map(|_| Guard::OutputAbove(1));
            first.assign.push(Assignment::CopyOutput);
        }
        let mut on_error =
            if self.rng.chance(600) { self.transitions(chart, None) } else { Vec::new() };
        if let Some(first) = on_error.first_mut().filter(|_| self.rng.chance(400)) {
            first.guard = Some(Guard::Declined);
        }
        Invoke {
            // Most tasks share one queue, so that they compete.
            task: TASKS[usize::from(self.rng.chance(250))],
            input: if self.rng.chance(100) { Field::Account } else { Field::Trail },
            on_done,
            on_error,
        }
    }

    fn state(&mut self, chart: &Chart, path: &str) -> State {
        let mut state = State {
            is_final: chart.states[path].is_final,
            entry: self.assignments(300),
            exit: self.assignments(300),
            ..State::default()
        };
        if chart.ends(path) && self.rng.chance(800) {
            let schedule = Schedule::Fixed(self.delay_ms());
            state.timers.push(Timer { name: RETAIN, schedule, transitions: Vec::new() });
        }
        if state.is_final {
            return state;
        }
        let (finals, live): (Vec<&str>, Vec<&str>) =
            chart.children(path).partition(|child| chart.states[*child].is_final);
        state.initial = self.rng.pick(&live).map(|child| (*child).to_owned());
        for (key, per_mille) in KEYS {
            // The handlers of a parent apply in many leaves, so it needs fewer.
            if self.rng.chance(if live.is_empty() { per_mille } else { per_mille / 2 }) {
                let is_ignored = self.rng.chance(60);
                let transitions =
                    if is_ignored { Vec::new() } else { self.transitions(chart, Some(key)) };
                state.on.insert(key, transitions);
            }
        }
        if self.rng.chance(if live.is_empty() { 200 } else { 30 }) {
            state.always = self.transitions(chart, None);
            // One that changes nothing but the context would rarely come to an end.
            state.always.retain(|it| it.target.as_ref().is_some_and(|to| !is_within(to, path)));
        }
        state.timers = self.timers(chart, path);
        if path != ROOT {
            if !finals.is_empty() && self.rng.chance(800) {
                state.on_done = self.transitions(chart, None);
            }
            state.limit = self.rng.chance(300).then(|| Limit {
                max: pick(self.rng, &[1, 1, 2]),
                per: pick(self.rng, &[None, Some(Field::Owner), Some(Field::Account)]),
            });
            state.invoke = self.rng.chance(self.invokes_per_mille).then(|| self.invoke(chart));
            if self.rng.chance(self.invokes_per_mille / 4) {
                let mut transition = self.transition(chart, None);
                transition.guard = Some(Guard::Below(Field::Stops, self.rng.between(2, 8)));
                transition.assign.push(Assignment::CountStop);
                state.on.insert(STOPPED, vec![transition]);
            }
        }
        state
    }

    fn timers(&mut self, chart: &Chart, path: &str) -> Vec<Timer> {
        let mut timers = Vec::new();
        if self.rng.chance(250) {
            let (name, delay_ms) = pick(self.rng, &[("400ms", 400), ("800ms", 800)]);
            let transitions = self.transitions(chart, None);
            timers.push(Timer { name, schedule: Schedule::Fixed(delay_ms), transitions });
        }
        if self.rng.chance(200) {
            let mut transitions = self.transitions(chart, None);
            // Otherwise the timer could start again, overdue, without end.
            for transition in &mut transitions {
                transition.assign.push(Assignment::Set(Field::Due, None));
            }
            timers.push(Timer { name: "overdue", schedule: Schedule::Due, transitions });
        }
        if self.rng.chance(200) {
            let transitions = self.transitions(chart, None);
            timers.push(Timer { name: "remind", schedule: self.schedule(), transitions });
        }
        if self.rng.chance(100) {
            let schedule =
                pick(self.rng, &[Schedule::Every(1_200), Schedule::EveryByPriority(800)]);
            timers.push(Timer {
                name: "tick",
                schedule,
                transitions: self.transitions(chart, None),
            });
        }
        if self.rng.chance(200) {
            let transitions = self.transitions(chart, None);
            timers.push(Timer { name: "report", schedule: Schedule::Cron, transitions });
        }
        if path != ROOT && self.rng.chance(350) {
            let mut transitions = self.transitions(chart, None);
            for transition in &mut transitions {
                transition.target.get_or_insert_with(|| DONE.to_owned());
                transition.reenter = false;
            }
            transitions.last_mut().expect("a list is never empty").guard = None;
            timers.push(Timer { name: TIMEOUT, schedule: self.schedule(), transitions });
        }
        timers
    }

    fn schedule(&mut self) -> Schedule {
        match self.rng.below(4) {
            0 => Schedule::Backoff,
            1 => Schedule::ByPriority(400),
            _ => Schedule::Fixed(self.delay_ms()),
        }
    }

    /// There are few different delays, so that timers often expire together.
    fn delay_ms(&mut self) -> u64 {
        400 * self.rng.between(1, 4)
    }

    /// One or two alternative transitions. `key` is their key under `on`, if they are there.
    fn transitions(&mut self, chart: &Chart, key: Option<&str>) -> Vec<Transition> {
        let mut transitions = Vec::new();
        if self.rng.chance(300) {
            let guard = Some(self.guard(key));
            transitions.push(Transition { guard, ..self.transition(chart, key) });
        }
        transitions.push(self.transition(chart, key));
        transitions
    }

    fn transition(&mut self, chart: &Chart, key: Option<&str>) -> Transition {
        let target = self.rng.chance(850).then(|| self.target(chart));
        let mut assign = self.assignments(if target.is_some() { 500 } else { 1_000 });
        if key == Some(FINISH) && self.rng.chance(500) {
            assign.push(Assignment::CopyPayload);
        }
        let reenter = self.rng.chance(300);
        let guard = self.rng.chance(300).then(|| self.guard(key));
        Transition { target, reenter, guard, assign }
    }

    fn guard(&mut self, key: Option<&str>) -> Guard {
        match self.rng.below(6) {
            0 | 1 if key == Some(FINISH) => Guard::PayloadAbove(1),
            0 => Guard::Equals(Field::Owner, self.rng.below(2)),
            1 => Guard::Below(Field::Account, 1),
            2 => Guard::Below(Field::Tries, self.rng.between(1, MAX_TRIES)),
            3 => Guard::Below(Field::Priority, 2),
            _ => Guard::TrailDivides(self.rng.between(2, 3)),
        }
    }

    /// With a chance of `per_mille`, one or two tables of assignments.
    fn assignments(&mut self, per_mille: u64) -> Vec<Assignment> {
        let len = if self.rng.chance(per_mille) { self.rng.between(1, 2) } else { 0 };
        (0..len).map(|_| self.assignment()).collect()
    }

    fn assignment(&mut self) -> Assignment {
        match self.rng.below(14) {
            0 | 1 => Assignment::CountTry,
            2 => Assignment::Set(Field::Tries, Some(0)),
            3 => Assignment::Set(Field::Owner, Some(self.rng.below(2))),
            4 => Assignment::Set(Field::Account, pick(self.rng, &[None, Some(0), Some(1)])),
            5 => Assignment::Swap,
            _ => Assignment::Mark(self.rng.between(1, 9)),
        }
    }
}
