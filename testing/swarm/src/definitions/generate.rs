//! Draws the versions of a machine. The first is a random tree of states with random behavior. Each
//! later one is a small edit of the one before, so that migrations have timers to carry over.

use std::collections::BTreeMap;

use quorate_machine::task::{FlowLimits, RateLimit};

use quorate_sim::rng::Rng;

use super::chart::{
    Actions, CANCEL, Chart, Compensate, FINISH, FinalResult, Handler, INVOKED_TASKS, Invoke,
    Invoked, Limit, MAX_REGIONS, Migration, REJECTED, RETAIN, ROOT, Schedule, SendAction, State,
    TASKS, TIMEOUT, TaskSettings, Timer, Transition, is_below, is_within, lineage, parent,
    state_name,
};
use super::data::{Assignment, DECLINED, Field, Guard, MAX_TRIES};
use super::{IDS, MACHINES, regions};
use crate::pick;
use crate::setup::{Feature, Setup};

/// The final state that every version has.
pub(crate) const DONE: &str = "Done";
/// A further final state of the machine that most children belong to.
pub(crate) const FAILED: &str = "Failed";

/// The keys under `on`, each with the chance in thousandths that a leaf has it.
const KEYS: [(&str, u64); 8] = [
    ("start", 600),
    ("next", 600),
    ("retry", 300),
    (FINISH, 300),
    (CANCEL, 250),
    ("log", 100),
    ("log.*", 200),
    ("*", 60),
];

/// The events of messages.
const SENT_EVENTS: [&str; 3] = ["start", "next", FINISH];

/// The names of invocations that a new version may exchange.
const NAME_PAIRS: [[&str; 2]; 4] =
    [INVOKED_TASKS, ["each", "every"], [MACHINES[1], "part"], [SPAWN_NAMES[0], SPAWN_NAMES[1]]];

const SPAWN_NAMES: [&str; 4] = ["notify", "scan", "audit", "relay"];

/// Draws limits for a queue, so small that a few tasks reach them.
pub(crate) fn flow_limits(rng: &mut Rng, has_keys: bool) -> FlowLimits {
    let per_ms = pick(rng, &[200, 600]);
    let mut count = |is_allowed: bool| (is_allowed && rng.chance(200)).then(|| pick(rng, &[1, 2]));
    let rate = RateLimit { max: count(true), per_key: count(has_keys), per_ms };
    FlowLimits {
        max_running: count(true),
        max_running_per_key: count(has_keys),
        rate: rate.max.or(rate.per_key).map(|_| rate),
    }
}

/// Bounds how often one instance can take these transitions.
fn spending(mut transitions: Vec<Transition>) -> Vec<Transition> {
    for transition in &mut transitions {
        transition.actions.assign.push(Assignment::Spend);
    }
    transitions
}

/// Draws the charts of one machine.
pub(super) struct Generator<'a> {
    setup: &'a Setup,
    rng: &'a mut Rng,
    /// The most levels of states in the first version. 1 makes it flat.
    max_depth: u64,
    /// The chance that a state has invocations.
    invokes_per_mille: u64,
    /// The chance that the items of an invocation are children.
    children_per_mille: u64,
    /// The chance that an invocation has a `forEach`, and twice the chance that a state has two.
    fan_outs_per_mille: u64,
    /// The chance that a transition sends messages.
    sends_per_mille: u64,
    /// The chance that a transition appends items. With 0, the machine has no stream.
    appends_per_mille: u64,
    /// The chance that a handler defers its event.
    defers_per_mille: u64,
    /// The chance that a state has a limit.
    limits_per_mille: u64,
    /// The chance that an invocation has an `undo`, where that is allowed.
    undos_per_mille: u64,
    /// The chance that a state has `commit`. With 0, not even the final states have it.
    commits_per_mille: u64,
    /// The chance that a state outside all regions is parallel.
    regions_per_mille: u64,
    /// The chance that a version declares each of the [`SPAWN_NAMES`].
    spawns_per_mille: u64,
    /// The state whose behavior is being drawn.
    source: String,
    /// How many states have been named.
    names: u64,
}

impl<'a> Generator<'a> {
    pub(super) fn new(setup: &'a Setup, machine: &str, rng: &'a mut Rng) -> Generator<'a> {
        // The choices are in ascending order.
        let mut rate = |feature, choices: &[u64]| {
            if setup.focus.contains(&feature) {
                choices[choices.len() - 1]
            } else if setup.has(feature) {
                pick(rng, choices)
            } else {
                0
            }
        };
        let children = if machine == MACHINES[0] { [300, 700] } else { [0, 200] };
        Generator {
            max_depth: rate(Feature::Nesting, &[2, 3, 3]).max(1),
            invokes_per_mille: rate(Feature::Invocations, &[400, 900, 900]),
            children_per_mille: rate(Feature::Children, &children),
            fan_outs_per_mille: rate(Feature::FanOuts, &[300, 600]),
            sends_per_mille: rate(Feature::Messages, &[150, 400]),
            appends_per_mille: rate(Feature::Streams, &[200, 600]),
            defers_per_mille: rate(Feature::Deferral, &[200, 400]),
            limits_per_mille: rate(Feature::StateLimits, &[300, 300, 800]),
            undos_per_mille: rate(Feature::Compensation, &[500, 900]),
            regions_per_mille: rate(Feature::Regions, &[200, 500]),
            spawns_per_mille: rate(Feature::Spawns, &[300, 700]),
            source: String::new(),
            commits_per_mille: pick(rng, &[0, 200]),
            setup,
            rng,
            names: 0,
        }
    }

    /// Returns true with a chance of `per_mille`, if the run has the feature.
    fn uses(&mut self, feature: Feature, per_mille: u64) -> bool {
        self.setup.has(feature) && self.rng.chance(per_mille)
    }
}

/// # The tree of states
impl Generator<'_> {
    pub(super) fn first(&mut self, machine: &'static str) -> Chart {
        let history = self.uses(Feature::HistoryLimit, 500).then(|| self.rng.between(1, 5));
        let has_journal = self.setup.has_ledger;
        let mut chart = Chart { machine, version: 1, history, has_journal, ..Chart::default() };
        chart.has_label = self.rng.chance(250);
        chart.max_stream_items = (self.appends_per_mille > 0).then(|| pick(self.rng, &[2, 12]));
        chart.states.insert(ROOT.to_owned(), State::default());
        chart.states.insert(DONE.to_owned(), State { is_final: true, ..State::default() });
        if machine == MACHINES[1] {
            chart.states.insert(FAILED.to_owned(), State { is_final: true, ..State::default() });
        }
        for _ in 0..self.rng.between(2, 3) {
            self.add_child(&mut chart, ROOT);
        }
        self.draw_behavior(&mut chart, 1_000);
        chart
    }

    pub(super) fn next(&mut self, previous: &Chart) -> Chart {
        let assign = self.rng.chance(400).then(|| self.assignment());
        let migration = Migration { assign, ..Migration::default() };
        let mut chart = Chart { version: previous.version + 1, migration, ..previous.clone() };
        chart.has_label = self.rng.chance(250);
        chart.migration.declares_label = previous.has_label && self.rng.chance(400);
        let path = self.live_state(previous);
        let is_replaceable = previous
            .children(parent(&path))
            .any(|sibling| sibling != path && !previous.states[sibling].is_final);
        match self.rng.below(if self.regions_per_mille > 0 { 10 } else { 6 }) {
            0 => self.rename(&mut chart, &path),
            1 if is_replaceable => {
                chart.states.retain(|other, _| !is_within(other, &path));
                // Without this entry, the instances in the state cannot migrate.
                if previous.region_of(&path) == Some(&path) && self.rng.chance(800) {
                    let inside = previous.paths().filter(|it| is_within(it, &path));
                    let leaves = inside.filter(|it| previous.is_leaf(it));
                    chart.migration.states =
                        leaves.map(|it| (it.into(), parent(&path).into())).collect();
                } else if self.rng.chance(800) {
                    chart.migration.states = vec![(path, self.any_state(&chart))];
                }
            }
            1 | 2 if previous.is_leaf(&path) => self.add_children(&mut chart, &path),
            1 | 2 => chart.states.retain(|other, _| !is_below(other, &path)),
            3 => self.move_invocations(&mut chart, &path),
            4 if self.rng.chance(400) => {
                chart.migration.states = vec![(path, self.any_state(&chart))]
            }
            6.. => {
                // Most instances are in the initial state.
                let path = pick(self.rng, &[&path, previous.initial_leaf(ROOT)]);
                self.edit_regions(&mut chart, previous.parallel_of(path).unwrap_or(path));
            }
            _ => {}
        }
        for invoke in runs(&mut chart) {
            self.edit_invocation(invoke);
        }
        let mut renames = self.rename_invocations(&mut chart);
        if self.rng.chance(250) {
            // Such an event may be deferred, or on its way.
            let event = pick(self.rng, &SENT_EVENTS);
            for state in chart.states.values_mut() {
                state.on.remove(event);
            }
        }
        self.draw_behavior(&mut chart, 200);
        // Sometimes the author forgets to declare a new name.
        renames.retain(|_, new| has_run(&chart, new) && self.rng.chance(650));
        chart.migration.invocations = renames;
        chart
    }

    fn new_path(&mut self, parent: &str) -> String {
        self.names += 1;
        let separator = if parent == ROOT { "" } else { "." };
        format!("{parent}{separator}{}", state_name(self.names))
    }

    fn add_child(&mut self, chart: &mut Chart, parent: &str) {
        let path = self.new_path(parent);
        chart.states.insert(path.clone(), State::default());
        let is_in_region = chart.region_of(&path).is_some();
        let max_depth = self.max_depth + u64::from(is_in_region);
        if !is_in_region && self.rng.chance(self.regions_per_mille) {
            self.make_parallel(chart, &path);
        } else if (lineage(&path).count() as u64) < max_depth
            && self.rng.chance(if is_in_region { 200 } else { 450 })
        {
            self.add_children(chart, &path);
        }
    }

    /// Turns the children of `path` into regions, and adds new ones until there are two or three.
    fn make_parallel(&mut self, chart: &mut Chart, path: &str) {
        chart.states.retain(|other, it| !(it.is_final && parent(other) == path));
        chart.states.insert(path.to_owned(), State { is_parallel: true, ..State::default() });
        let finals_per_mille = pick(self.rng, &[300, 1_000]);
        for _ in chart.children(path).count()..pick(self.rng, &[2, 2, MAX_REGIONS]) {
            self.add_region(chart, path, finals_per_mille);
        }
    }

    fn add_region(&mut self, chart: &mut Chart, parallel: &str, finals_per_mille: u64) {
        let path = self.new_path(parallel);
        chart.states.insert(path.clone(), State::default());
        let len = pick(self.rng, &[0, 1, 1, 2, 2, 2, 2]);
        (0..len).for_each(|_| self.add_child(chart, &path));
        if len > 0 && self.rng.chance(finals_per_mille) {
            chart.states.insert(self.new_path(&path), State { is_final: true, ..State::default() });
        }
    }

    /// Makes a state outside all regions parallel, or adds a region to it, or makes it a leaf or
    /// compound.
    fn edit_regions(&mut self, chart: &mut Chart, path: &str) {
        let len = chart.children(path).count();
        if !chart.states[path].is_parallel {
            let is_nested =
                chart.paths().any(|it| is_within(it, path) && chart.states[it].is_parallel);
            if !is_nested && len <= MAX_REGIONS {
                self.make_parallel(chart, path);
            }
        } else if len < MAX_REGIONS && self.rng.chance(500) {
            self.add_region(chart, path, 500);
        } else {
            if self.rng.chance(750) {
                chart.states.retain(|other, _| !is_below(other, path));
            }
            chart.states.insert(path.to_owned(), State::default());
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
        chart.migration.states = vec![(path.to_owned(), self.new_path(parent(path)))];
        for (path, mut state) in std::mem::take(&mut chart.states) {
            state.for_each_reference(|path| *path = chart.migration.translate(path));
            chart.states.insert(chart.migration.translate(&path), state);
        }
    }

    /// Exchanges the invocations of a state with those of another one, and reverses their order.
    fn move_invocations(&mut self, chart: &mut Chart, path: &str) {
        let paths = [path.to_owned(), self.live_state(chart)];
        let states = paths.clone().map(|it| chart.states[&it].clone());
        // The `onDone` of a leaf needs invocations, and a `compensate` state can have none.
        if states.iter().all(|it| it.on_done.is_empty()) {
            for (path, other) in paths.into_iter().zip(states.into_iter().rev()) {
                let invoke = other.invoke.into_iter().rev().collect();
                chart.states.entry(path).and_modify(|state| state.invoke = invoke);
            }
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

    fn any_state(&mut self, chart: &Chart) -> String {
        pick(self.rng, &chart.paths().collect::<Vec<_>>()).to_owned()
    }

    /// Most transitions in a region stay there, and none leads into another.
    fn target(&mut self, chart: &Chart) -> String {
        let region = chart.region_of(&self.source).filter(|_| self.rng.chance(900));
        let mut targets: Vec<_> = chart.paths().collect();
        targets.retain(|it| {
            region.is_none_or(|region| is_below(it, region)) && !chart.is_beside(it, &self.source)
        });
        self.rng.pick(&targets).map_or_else(|| self.source.clone(), |it| (*it).to_owned())
    }
}

/// # What the states do
impl Generator<'_> {
    /// Draws the behavior of the states that no longer match the tree, and that of each other state
    /// with a chance of `per_mille`.
    fn draw_behavior(&mut self, chart: &mut Chart, per_mille: u64) {
        for (path, mut state) in chart.states.clone() {
            let has_children = chart.children(&path).next().is_some();
            let mut fits = has_children != chart.is_leaf(&path)
                && (state.compensate.is_none() || chart.region_of(&path).is_none());
            state.for_each_reference(|path| fits &= chart.has_state(path));
            let is_new = !state.is_final && state.initial.is_none() && state.on.is_empty();
            if is_new || !fits || self.rng.chance(per_mille) {
                self.source.clone_from(&path);
                let state = self.state(chart, &path);
                chart.states.insert(path, state);
            }
        }
        self.source.clear();
        regions::confine(chart);
        let mut sources = self.live_states(chart);
        sources.retain(|path| {
            !chart.states[path].on.contains_key(CANCEL) && chart.region_of(path).is_none()
        });
        chart.cancel = (!sources.is_empty() && self.rng.chance(600))
            .then(|| (sources, Handler::Take(vec![self.transition(chart, None)])));
        self.draw_queues(chart);
        if chart.has_journal {
            remove_namesakes(chart);
        }
        self.draw_compensation(chart);
        regions::separate(chart, self.rng);
        if !self.setup.has(Feature::Untraceable) {
            keep_keys(chart);
        }
        self.place_spawns(chart);
        let indexed = [Field::Owner, Field::Priority, Field::Account, Field::Tries];
        chart.indexes = indexed.into_iter().filter(|_| self.uses(Feature::Indexes, 700)).collect();
        for name in TASKS {
            if self.rng.chance(per_mille.max(500)) {
                chart.tasks.insert(name, self.task_settings(INVOKED_TASKS.contains(&name)));
            }
        }
    }

    /// Only a task that `is_invoked` has a key and a priority. An undo task has those of its item.
    fn task_settings(&mut self, is_invoked: bool) -> TaskSettings {
        let has_flow_control = self.setup.has(Feature::FlowControl);
        let rng = &mut *self.rng;
        let key = pick(rng, &[None, Some(Field::Owner), Some(Field::Owner), Some(Field::Account)]);
        let key = key.filter(|_| is_invoked);
        let lease_ms = pick(rng, &[150, 500, 1_500, 10_000]);
        TaskSettings {
            attempts: pick(rng, &[1, 2, 4]),
            delay_ms: pick(rng, &[0, 100]),
            max_delay_ms: 300,
            lease_ms,
            timeout_ms: lease_ms + pick(rng, &[0, 50, 2_000]),
            has_priority: is_invoked && rng.chance(400),
            key,
            ordered: has_flow_control && rng.chance(300),
            limits: if has_flow_control {
                flow_limits(rng, key.is_some() || !is_invoked)
            } else {
                FlowLimits::default()
            },
        }
    }

    fn invoke(&mut self, chart: &Chart, fan_outs_per_mille: u64) -> Invoke {
        let work = if self.rng.chance(self.children_per_mille) {
            Invoked::Machine(MACHINES[usize::from(chart.machine == MACHINES[0])])
        } else {
            // Most tasks share one queue, so that they compete.
            Invoked::Task(INVOKED_TASKS[usize::from(self.rng.chance(250))])
        };
        let counts = [Field::Priority, Field::Priority, Field::Trail, Field::Account];
        let for_each = self.rng.chance(fan_outs_per_mille).then(|| pick(self.rng, &counts));
        let fail_fast = for_each.is_none() || self.rng.chance(650);
        let mut on_done =
            if self.rng.chance(900) { self.transitions(chart, None) } else { Vec::new() };
        if let Some(first) = on_done.first_mut().filter(|_| self.rng.chance(500)) {
            if for_each.is_some() {
                first.actions.assign.push(Assignment::CopyCompleted);
            } else {
                first.guard = first.guard.map(|_| Guard::OutputAbove(1));
                first.actions.assign.push(Assignment::CopyOutput);
            }
        }
        let mut on_error = if fail_fast && self.rng.chance(600) {
            self.transitions(chart, None)
        } else {
            Vec::new()
        };
        if let Some(first) = on_error.first_mut().filter(|_| self.rng.chance(400)) {
            first.guard = Some(Guard::Declined);
        }
        let has_children = matches!(work, Invoked::Machine(_));
        // Such a run can end without any worker, so it could loop for ever.
        if has_children || for_each.is_some() {
            on_done = spending(on_done);
            on_error = spending(on_error);
        }
        Invoke {
            name: if for_each.is_some() { "each" } else { work.name() },
            work,
            for_each,
            max_concurrency: for_each.and(pick(self.rng, &[None, None, Some(1), Some(1), Some(2)])),
            fail_fast,
            abandon: has_children && self.rng.chance(200),
            has_undo: self.rng.chance(self.undos_per_mille),
            accumulate: self.rng.chance(800),
            input: if self.rng.chance(100) {
                Field::Account
            } else if self.reads_length() {
                Field::Length
            } else {
                Field::Trail
            },
            on_done,
            on_error,
        }
    }

    /// Makes changes that a run can usually survive.
    fn edit_invocation(&mut self, invoke: &mut Invoke) {
        let rng = &mut *self.rng;
        if rng.chance(500) {
            invoke.input =
                pick(rng, &[Field::Trail, Field::Priority, Field::Tries, Field::Account]);
        }
        invoke.abandon ^= matches!(invoke.work, Invoked::Machine(_)) && rng.chance(200);
        if invoke.for_each.is_some() && rng.chance(400) {
            invoke.max_concurrency = pick(rng, &[None, None, Some(1), Some(2)]);
            invoke.fail_fast ^= invoke.on_error.is_empty();
        }
        invoke.has_undo ^= rng.chance(self.undos_per_mille / 6);
        if let Some(field) = &mut invoke.for_each {
            *field = pick(rng, &[*field, Field::Priority, Field::Trail]);
        }
    }

    /// Returns the new names by the old ones.
    fn rename_invocations(&mut self, chart: &mut Chart) -> BTreeMap<&'static str, &'static str> {
        let pairs = NAME_PAIRS.into_iter().filter(|_| self.rng.chance(400));
        let mut renames: BTreeMap<_, _> =
            pairs.flat_map(|[one, other]| [(one, other), (other, one)]).collect();
        renames.retain(|old, _| has_run(chart, old));
        let rename = |name: &mut &'static str| *name = renames.get(name).copied().unwrap_or(*name);
        runs(chart).for_each(|it| rename(&mut it.name));
        for state in chart.states.values_mut() {
            if let Some(Compensate::Only(first, second)) = &mut state.compensate {
                [first].into_iter().chain(second).for_each(rename);
            }
        }
        renames
    }

    fn invocations(&mut self, chart: &Chart) -> Vec<Invoke> {
        let mut all = vec![self.invoke(chart, self.fan_outs_per_mille)];
        if self.rng.chance(self.fan_outs_per_mille / 2) {
            all.push(self.invoke(chart, self.fan_outs_per_mille));
            all.dedup_by_key(|it| it.name);
            // Otherwise the first to end would almost always leave the state.
            for invoke in all.iter_mut().filter(|_| self.rng.chance(700)) {
                invoke.on_done.clear();
            }
        }
        all
    }

    /// Whether the handler for `key` may ignore its event. `None` stands for [`REJECTED`]. Unless a
    /// run is untraceable, only the `log` events are ignored, and those are neither sent nor deferred.
    fn may_ignore(&self, key: Option<&str>) -> bool {
        self.setup.has(Feature::Untraceable) || key.is_some_and(|it| it.starts_with("log"))
    }

    fn handler(&mut self, chart: &Chart, key: &str) -> Handler {
        if self.may_ignore(Some(key)) && self.rng.chance(60) {
            Handler::Ignore
        } else if !key.ends_with('*')
            && (key != "log" || self.setup.has(Feature::Untraceable))
            && self.rng.chance(self.defers_per_mille)
        {
            Handler::Defer
        } else {
            self.transition_handler(chart, Some(key))
        }
    }

    /// A list of transitions, which may end in `"ignore"`.
    fn transition_handler(&mut self, chart: &Chart, key: Option<&str>) -> Handler {
        let transitions = self.transitions(chart, key);
        if self.may_ignore(key)
            && transitions.iter().all(|it| it.guard.is_some())
            && self.rng.chance(400)
        {
            Handler::TakeOrIgnore(transitions)
        } else {
            Handler::Take(transitions)
        }
    }

    /// One or two messages to the same receiver.
    fn sends(&mut self) -> Vec<SendAction> {
        let rng = &mut *self.rng;
        let machine = MACHINES[usize::from(rng.chance(self.children_per_mille.max(400)))];
        // These include the ids of children.
        let id = pick(rng, if machine == MACHINES[0] { &IDS[..3] } else { &IDS[3..] });
        let len = rng.between(1, 2);
        let send = |_| SendAction {
            machine,
            id,
            event: pick(rng, &SENT_EVENTS),
            creates: rng.chance(300),
        };
        (0..len).map(send).collect()
    }

    fn state(&mut self, chart: &Chart, path: &str) -> State {
        let mut state = State {
            is_final: chart.states[path].is_final,
            is_parallel: chart.states[path].is_parallel && chart.children(path).next().is_some(),
            entry: self.state_actions(),
            exit: self.state_actions(),
            commit: path != ROOT && self.rng.chance(self.commits_per_mille),
            ..State::default()
        };
        if chart.ends(path) && self.uses(Feature::Retention, 900) {
            let schedule = Schedule::Fixed(self.delay_ms());
            state.timers.push(Timer { name: RETAIN, schedule, transitions: Vec::new() });
        }
        if path == FAILED {
            state.result = Some(FinalResult::Error(pick(self.rng, &["error", DECLINED])));
        } else if path == DONE {
            state.result = self.rng.chance(850).then_some(FinalResult::Output(Field::Priority));
        }
        if state.is_final {
            return state;
        }
        let (finals, live): (Vec<&str>, Vec<&str>) =
            chart.children(path).partition(|child| chart.states[*child].is_final);
        state.initial =
            self.rng.pick(&live).filter(|_| !state.is_parallel).map(|child| (*child).to_owned());
        // At the top level, `Chart::cancel` takes the place of that event.
        for (key, per_mille) in KEYS.into_iter().filter(|(key, _)| path != ROOT || *key != CANCEL) {
            // The handlers of a parent apply in many leaves, so it needs fewer.
            if self.rng.chance(if live.is_empty() { per_mille } else { per_mille / 2 }) {
                state.on.insert(key, self.handler(chart, key));
            }
        }
        if self.rng.chance(self.sends_per_mille) {
            let handler = if self.may_ignore(None) && self.rng.chance(300) {
                Handler::Ignore
            } else {
                self.transition_handler(chart, None)
            };
            state.on.insert(REJECTED, handler);
        }
        if live.is_empty()
            && chart.region_of(path).is_none()
            && self.rng.chance(self.invokes_per_mille / 6)
        {
            self.make_compensating(chart, &mut state);
        } else if self.rng.chance(self.invokes_per_mille / if path == ROOT { 6 } else { 1 }) {
            state.invoke = self.invocations(chart);
        }
        let invocations = if live.is_empty() { state.invoke.len() } else { 0 };
        if invocations > 1 || (invocations == 1 && self.rng.chance(100)) {
            state.on_done = spending(self.transitions(chart, None));
        }
        if path == ROOT && self.uses(Feature::EventlessTransitions, 100) {
            let guard = Some(Guard::Equals(Field::Tries, MAX_TRIES));
            let target = Some(DONE.to_owned());
            state.always.push(Transition { target, guard, ..self.transition(chart, None) });
        } else if self.uses(Feature::EventlessTransitions, if live.is_empty() { 250 } else { 30 }) {
            state.always = self.transitions(chart, None);
            // One that changes nothing but the context would rarely come to an end.
            state.always.retain(|it| it.target.as_ref().is_some_and(|to| !is_within(to, path)));
        }
        state.timers = self.timers(chart, path);
        if path == ROOT {
            state.spawns = self.spawns(chart);
        } else {
            if (state.is_parallel || !finals.is_empty()) && self.rng.chance(800) {
                state.on_done = self.transitions(chart, None);
            }
            state.limit = self.limit(chart, path);
        }
        state
    }

    fn limit(&mut self, chart: &Chart, path: &str) -> Option<Limit> {
        // Few instances could be created if many initial states had one. `apply` refuses that for a
        // child, so a team never does it.
        let is_initial = chart.states[parent(path)].initial.as_deref() == Some(path);
        let max_per_mille = if self.setup.team.is_some() { 0 } else { 300 };
        let per_mille = self.limits_per_mille.min(if is_initial { max_per_mille } else { 1_000 });
        self.rng.chance(per_mille).then(|| Limit {
            max: pick(self.rng, &[1, 1, 2]),
            per: pick(self.rng, &[None, Some(Field::Owner), Some(Field::Account)]),
        })
    }

    fn timers(&mut self, chart: &Chart, path: &str) -> Vec<Timer> {
        let mut timers = Vec::new();
        if !self.setup.has(Feature::Timers) {
            return timers;
        }
        if self.rng.chance(250) {
            let (name, delay_ms) = pick(self.rng, &[("400ms", 400), ("800ms", 800)]);
            let transitions = self.transitions(chart, None);
            timers.push(Timer { name, schedule: Schedule::Fixed(delay_ms), transitions });
        }
        if self.rng.chance(200) {
            let mut transitions = self.transitions(chart, None);
            // Otherwise the timer could start again, overdue, without end.
            for transition in &mut transitions {
                transition.actions.assign.push(Assignment::Set(Field::Due, None));
            }
            timers.push(Timer { name: "overdue", schedule: Schedule::Due, transitions });
        }
        if self.rng.chance(200) {
            let transitions = self.transitions(chart, None);
            timers.push(Timer { name: "remind", schedule: self.schedule(), transitions });
        }
        if self.rng.chance(if self.setup.focus.contains(&Feature::Timers) { 400 } else { 100 }) {
            let schedule =
                pick(self.rng, &[Schedule::Every(1_200), Schedule::EveryByPriority(800)]);
            let mut transitions = self.transitions(chart, None);
            // This one fails for some contexts and succeeds for others, while its state stays active.
            if self.rng.chance(400) {
                let actions = self.actions(vec![Assignment::CountTry]);
                transitions = vec![Transition { actions, ..Transition::default() }];
            }
            timers.push(Timer { name: "tick", schedule, transitions });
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
        for transition in timers.iter_mut().flat_map(|timer| &mut timer.transitions) {
            transition
                .actions
                .assign
                .extend(self.rng.chance(200).then_some(Assignment::CopyScheduled));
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
            let guard = Some(self.guard(chart, key));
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
        let guard = self.rng.chance(300).then(|| self.guard(chart, key));
        Transition { target, reenter, guard, actions: self.actions(assign) }
    }

    /// An entry or an exit. One transition has several of them, so few send or append.
    fn state_actions(&mut self) -> Actions {
        let assign = self.assignments(300);
        if self.rng.chance(250) {
            self.actions(assign)
        } else {
            Actions { assign, ..Actions::default() }
        }
    }

    fn actions(&mut self, mut assign: Vec<Assignment>) -> Actions {
        let append =
            if self.rng.chance(self.appends_per_mille) { self.rng.between(1, 2) } else { 0 };
        let mut send = Vec::new();
        if self.rng.chance(self.sends_per_mille) {
            send = self.sends();
            assign.push(Assignment::Spend);
        }
        Actions { assign, append, send, spawn: Vec::new() }
    }

    fn reads_length(&mut self) -> bool {
        self.rng.chance(self.appends_per_mille / 2)
    }

    fn guard(&mut self, chart: &Chart, key: Option<&str>) -> Guard {
        let watched = regions::watched_states(chart, &self.source);
        if let Some(number) = self.rng.pick(&watched).filter(|_| self.rng.chance(400)) {
            return Guard::In(*number);
        }
        match self.rng.below(6) {
            0 | 1 if key == Some(FINISH) => Guard::PayloadAbove(1),
            0 => Guard::Equals(Field::Owner, self.rng.below(2)),
            1 => Guard::Below(Field::Account, 1),
            2 => Guard::Below(Field::Tries, self.rng.between(1, MAX_TRIES)),
            3 => Guard::Below(Field::Priority, 2),
            _ if self.reads_length() => Guard::Below(Field::Length, self.rng.between(1, 8)),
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

/// # Spawned work
impl Generator<'_> {
    fn spawns(&mut self, chart: &Chart) -> Vec<Invoke> {
        let mut spawns = Vec::new();
        for name in SPAWN_NAMES {
            if !self.rng.chance(self.spawns_per_mille) {
                continue;
            }
            let mut spawn = Invoke { name, ..self.invoke(chart, 0) };
            if self.rng.chance(400) {
                (spawn.on_done, spawn.on_error) = (Vec::new(), Vec::new());
                // The ledger could not tell it from an invocation with the same name.
                if !chart.has_journal && self.rng.chance(500) {
                    spawn.name = spawn.work.name();
                }
            }
            spawns.push(spawn);
        }
        spawns
    }

    /// Adds each spawn to random actions, in place of those of the previous version. None is in its own
    /// handlers. If handlers or the ledger need its name to be unique, it is in only one action.
    fn place_spawns(&mut self, chart: &mut Chart) {
        // Spawned work has no `undo`.
        chart.states.values_mut().flat_map(|it| &mut it.spawns).for_each(|it| it.has_undo = false);
        for_each_action(chart, usize::MAX, |actions, _| actions.spawn.clear());
        for position in (0..chart.spawns().len()).rev() {
            let spawn = chart.spawns()[position].clone();
            let mut total = 0;
            for_each_action(chart, position, |_, weight| total += weight);
            for _ in 0..if spawn.has_handlers() || chart.has_journal { 1 } else { 3 } {
                let mut rest = Some(self.rng.below(total));
                for_each_action(chart, position, |actions, weight| {
                    actions
                        .spawn
                        .extend(rest.filter(|it| *it < weight).map(|_| (position, spawn.clone())));
                    rest = rest.and_then(|it| it.checked_sub(weight));
                });
            }
        }
    }
}

/// Visits the actions of all states and transitions, each with its chance to get the spawn at `position`.
/// It leaves out the handlers of that spawn and of the later ones.
fn for_each_action(chart: &mut Chart, position: usize, mut visit: impl FnMut(&mut Actions, u64)) {
    let has_handlers = chart.spawns().get(position).is_some_and(Invoke::has_handlers);
    for (path, state) in &mut chart.states {
        let later = state.spawns.split_off(position.min(state.spawns.len()));
        let ends = state.is_final && parent(path) == ROOT;
        visit(&mut state.entry, if ends && has_handlers { 0 } else { 6 });
        visit(&mut state.exit, 3);
        state.for_each_transition(|it| visit(&mut it.actions, 1));
        state.spawns.extend(later);
    }
}

/// All invocations and spawns.
fn runs(chart: &mut Chart) -> impl Iterator<Item = &mut Invoke> {
    chart.states.values_mut().flat_map(|state| state.invoke.iter_mut().chain(&mut state.spawns))
}

fn has_run(chart: &Chart, name: &str) -> bool {
    chart.invocations().chain(chart.spawns()).any(|it| it.name == name)
}

/// # Limits
impl Generator<'_> {
    /// Leads transitions into limited states through queue states. `check` requires that, or a
    /// fallback, of those without a caller.
    fn draw_queues(&mut self, chart: &mut Chart) {
        for (path, mut state) in chart.states.clone() {
            for transitions in state.unattended_lists() {
                self.protect(chart, &path, transitions);
            }
            for transition in state.on.values_mut().flat_map(Handler::transitions_mut) {
                if chart.entered_limit(&path, transition).is_some() && self.rng.chance(200) {
                    transition.target = Some(self.queue_state(chart, transition));
                }
            }
            chart.states.insert(path, state);
        }
    }

    /// Makes sure that a list which can enter a limit ends with an unguarded transition that cannot.
    fn protect(&mut self, chart: &mut Chart, source: &str, transitions: &mut Vec<Transition>) {
        let is_limited = |it: &Transition| chart.entered_limit(source, it).is_some();
        if let Some(last) = transitions.iter().position(|it| it.guard.is_none() && !is_limited(it))
        {
            // The limit for which a fallback was drawn may be gone.
            return transitions.truncate(last + 1);
        }
        let Some(limited) = transitions.iter().rfind(|it| is_limited(it)).cloned() else { return };
        let target = Some(self.queue_state(chart, &limited));
        if self.rng.chance(600) {
            transitions.pop();
        }
        transitions.push(Transition { target, guard: None, ..limited });
    }

    /// Returns a top-level state whose `always` has the target of `limited`, and adds one if needed.
    fn queue_state(&mut self, chart: &mut Chart, limited: &Transition) -> String {
        let is_queue = |state: &State| {
            let is_plain = state.limit.is_none() && state.initial.is_none() && !state.is_parallel;
            is_plain && state.always.iter().any(|it| it.target == limited.target)
        };
        if let Some(path) = paths_where(chart, is_queue).into_iter().find(|it| parent(it) == ROOT) {
            return path;
        }
        let mut state = State::default();
        let other_pool = self.target(chart);
        let has_other_pool = chart.states[&other_pool].limit.is_some() && self.rng.chance(600);
        for target in
            [limited.target.clone()].into_iter().chain(has_other_pool.then_some(Some(other_pool)))
        {
            let guard = self.rng.chance(250).then(|| self.guard(chart, None));
            let assign = self.assignments(250);
            state.always.push(Transition {
                target,
                reenter: false,
                guard,
                actions: self.actions(assign),
            });
        }
        state.on.insert("next", self.handler(chart, "next"));
        let path = self.new_path(ROOT);
        state.timers = self.timers(chart, &path);
        // Its own timers cannot lead to another queue, or there would be no end of them.
        for transition in state.timers.iter_mut().flat_map(|timer| &mut timer.transitions) {
            if chart.entered_limit(&path, transition).is_some() {
                transition.target = Some(path.clone());
            }
        }
        chart.states.insert(path.clone(), state);
        path
    }
}

/// # Compensation
impl Generator<'_> {
    fn make_compensating(&mut self, chart: &Chart, state: &mut State) {
        let names = chart.names_with_undo();
        state.commit = false;
        state.compensate = Some(match self.rng.pick(&names).filter(|_| self.rng.chance(500)) {
            Some(first) => {
                let second = Some(pick(self.rng, &names)).filter(|second| second != first);
                Compensate::Only(first, second)
            }
            None => Compensate::All,
        });
        state.on_done = spending(self.transitions(chart, None));
        for transition in &mut state.on_done {
            transition.target.get_or_insert_with(|| DONE.to_owned());
        }
    }

    /// Removes each `undo` that is not allowed, and redirects transitions so that the proof usually
    /// holds. Hardly any random chart would pass it otherwise.
    fn draw_compensation(&mut self, chart: &mut Chart) {
        let settles = |state: &State| state.commit || state.compensate.is_some();
        let settling = paths_where(chart, settles);
        for (path, state) in &mut chart.states {
            let is_allowed = path != ROOT && !settling.iter().any(|it| is_within(it, path));
            for invoke in &mut state.invoke {
                invoke.has_undo &= is_allowed && !invoke.abandon;
            }
        }
        let names = chart.names_with_undo();
        for state in chart.states.values_mut() {
            if let Some(Compensate::Only(first, second)) = state.compensate
                && ![first].iter().chain(&second).all(|name| names.contains(name))
            {
                state.compensate = Some(Compensate::All);
            }
        }
        if names.is_empty() {
            return;
        }
        let undoing = self.undoing_state(chart);
        if self.commits_per_mille == 0 {
            let ends: Vec<String> =
                chart.paths().filter(|it| chart.ends(it)).map(Into::into).collect();
            redirect(chart, &undoing, |_, target| ends.iter().any(|end| end == target));
        } else {
            // A path from an unfinished compensation would almost always reach a commit.
            let compensating = paths_where(chart, |state| state.compensate.is_some());
            redirect(chart, &undoing, |source, _| {
                compensating.iter().any(|path| is_within(path, source))
            });
            for path in [DONE, FAILED] {
                chart.states.entry(path.to_owned()).and_modify(|state| state.commit = true);
            }
        }
    }

    /// Returns a state that compensates everything, and adds one if there is none.
    fn undoing_state(&mut self, chart: &mut Chart) -> String {
        let undoes_all = |state: &State| state.compensate == Some(Compensate::All);
        paths_where(chart, undoes_all).pop().unwrap_or_else(|| {
            let mut state = State::default();
            self.make_compensating(chart, &mut state);
            state.compensate = Some(Compensate::All);
            let path = self.new_path(ROOT);
            chart.states.insert(path.clone(), state);
            path
        })
    }
}

/// Removes the timers and invocations whose name an outer state or another region uses too. The feed
/// gives only the name, so the ledger could not tell them apart.
fn remove_namesakes(chart: &mut Chart) {
    for (path, mut state) in chart.states.clone().into_iter().skip(1) {
        // Otherwise the first region would have almost all the work.
        let region = chart.region_of(&path);
        let position = region.and_then(|own| chart.children(parent(own)).position(|it| it == own));
        if let Some(name) = position.and_then(|it| [None, Some("middle"), Some("last")][it]) {
            if let [only] = &mut state.invoke[..] {
                only.name = name;
            }
            if let Some(first) = state.timers.first_mut().filter(|it| it.name != TIMEOUT) {
                first.name = name;
            }
        }
        let beside = || chart.paths().filter(|it| chart.is_beside(it, &path) && **it < *path);
        let outer = || chart.active(&path).skip(1).chain(beside()).map(|it| &chart.states[it]);
        let had_invocations = !state.invoke.is_empty();
        state.timers.retain(|own| outer().flat_map(|it| &it.timers).all(|it| it.name != own.name));
        state.invoke.retain(|own| outer().flat_map(|it| &it.invoke).all(|it| it.name != own.name));
        if had_invocations && state.invoke.is_empty() && chart.is_leaf(&path) {
            state.on_done.clear();
        }
        chart.states.insert(path, state);
    }
}

/// Removes the assignments with which an `always` could change the key of the limit that it waits for.
/// The ledger could not tell in which queue the instance is.
fn keep_keys(chart: &mut Chart) {
    let keys: Vec<Field> = chart.states.values().filter_map(|it| it.limit?.per).collect();
    for state in chart.states.values_mut() {
        let always = state.always.iter_mut().map(|it| &mut it.actions);
        for actions in always.chain([&mut state.entry, &mut state.exit]) {
            actions.assign.retain(|it| it.fields().iter().all(|field| !keys.contains(field)));
        }
    }
}

fn paths_where(chart: &Chart, holds: impl Fn(&State) -> bool) -> Vec<String> {
    chart.states.iter().filter(|(_, state)| holds(state)).map(|(path, _)| path.clone()).collect()
}

/// Gives the transitions that `selects` accepts by their source and target the target `undoing`. It
/// removes such an `always`, which could loop, and leaves the `onDone` of a compensation alone.
fn redirect(chart: &mut Chart, undoing: &str, selects: impl Fn(&str, &str) -> bool) {
    let is_selected = |source: &str, transition: &Transition| {
        transition.target.as_ref().is_some_and(|target| selects(source, target))
    };
    let retarget = |source: &str, transition: &mut Transition| {
        if is_selected(source, transition) {
            transition.target = Some(undoing.to_owned());
        }
    };
    for (path, state) in &mut chart.states {
        state.always.retain(|it| !is_selected(path, it));
        state.triggered_transitions().for_each(|it| retarget(path, it));
        if state.compensate.is_none() {
            state.on_done.iter_mut().for_each(|it| retarget(path, it));
        }
    }
    if let Some((sources, handler)) = &mut chart.cancel {
        for source in sources {
            handler.transitions_mut().iter_mut().for_each(|it| retarget(source, it));
        }
    }
}
