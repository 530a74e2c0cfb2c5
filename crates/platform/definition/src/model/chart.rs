//! The parts of a statechart: a tree of states with their transitions and timers.

use std::fmt;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};

use crate::expr::field::Field;
use crate::expr::{Data, Expression, Type};
use crate::model::invocation::{Compensate, FinalResult, InvocationId};
use crate::model::message::SendAction;

/// The index of a state in its definition, where all states, including parents, are sorted by the
/// bytes of their paths. A parent therefore comes before its descendants.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StateId(pub u16);

/// The index of a timer in its definition. Of the timers that expire together, the one with the
/// lowest index fires first: a parent's before its child's, `after` by key, and then `timeout`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TimerId(pub u16);

/// One table of assignments: pairs of a context field index and the expression for its new value.
/// All of them read the context as it was before the table.
pub type Assignments = Vec<(usize, Arc<Expression>)>;

/// The fields of `event` in the transitions of a timer.
pub(crate) static TIMER_FIELDS: LazyLock<[Field; 1]> =
    LazyLock::new(|| [Field::new("scheduled", Type::Timestamp)]);

/// What a transition, an `entry` or an `exit` does, in the order of these fields. Each part reads
/// the results of those before it. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Actions {
    /// The tables that are applied in turn.
    pub assign: Arc<[Assignments]>,
    /// Pairs of an index into [`Definition::streams`](crate::Definition::streams) and the
    /// expression for an item, sorted by the index.
    pub append: Arc<[(usize, Arc<Expression>)]>,
    /// The messages that are sent.
    pub send: Arc<[SendAction]>,
    /// The tasks and children that are spawned.
    pub spawn: Arc<[InvocationId]>,
}

impl Actions {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        !self.changes_data() && self.send.is_empty() && self.spawn.is_empty()
    }

    /// Whether expressions can see a difference afterwards.
    pub(crate) fn changes_data(&self) -> bool {
        !self.assign.is_empty() || !self.append.is_empty()
    }

    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Arc<Expression>> {
        let stored = self.assign.iter().flatten().chain(self.append.iter());
        let sent = self.send.iter().flat_map(|action| {
            let data = action.create.iter().flatten().chain(&action.data);
            data.map(|(_, value)| value).chain([&action.id])
        });
        stored.map(|(_, value)| value).chain(sent)
    }
}

/// What a state declares. The top level of a definition is a state too: the root.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct State {
    /// The names from the top level down to the state, joined by dots. Empty for the root.
    pub path: Arc<str>,
    /// `None` for a top-level state, and for the root.
    pub parent: Option<StateId>,
    /// In ascending order. Empty for a leaf.
    pub children: Vec<StateId>,
    /// The child that is entered by default. `None` for a leaf, and for a parallel state.
    pub initial: Option<StateId>,
    /// Whether its `type` is `"parallel"`. Its children are then *regions*, which are all active.
    pub is_parallel: bool,
    /// The region that is or contains the state, if there is one.
    pub region: Option<StateId>,
    /// Whether its `type` is `"final"`. Only at the top level does that end the instance.
    pub is_final: bool,
    /// The events and wildcards that the state itself handles, sorted by number. This includes the
    /// transitions that name it in `from`.
    pub handlers: Vec<(u16, Handler)>,
    /// The transitions that need no event.
    pub always: Vec<Transition>,
    /// The transitions that are tried when a final child has been entered, when all regions are in
    /// one, or in a leaf, when all its `invocations` have ended or its compensation has finished.
    pub on_done: Vec<Transition>,
    /// The work that runs while the state is active, as `invoke` lists it. Final states have none.
    pub invocations: Vec<InvocationId>,
    /// What the state undoes. Such a state is a leaf without invocations, and has `on_done`.
    pub compensate: Option<Compensate>,
    /// Whether entering the state empties the undo log.
    pub commit: bool,
    /// The `output` or the `error` of a final state at the top level.
    pub result: Option<FinalResult>,
    /// What happens when the state is entered.
    pub entry: Actions,
    /// The fields of `event` that `entry` was parsed with.
    pub entry_event: Vec<Field>,
    /// What happens when the state is exited.
    pub exit: Actions,
    /// The timers that start when the state is entered, in ascending order.
    pub timers: Vec<TimerId>,
    /// The `description`.
    pub description: Option<Arc<str>>,
    /// The `tags`.
    pub tags: Vec<String>,
    /// The `meta` table, as canonical JSON.
    pub meta: Option<Arc<str>>,
    pub(crate) limit: Option<Limit>,
}

impl State {
    /// Returns the last name of the path.
    pub fn name(&self) -> &str {
        self.path.rsplit_once('.').map_or(&self.path, |(_, name)| name)
    }

    /// Returns the state's own handler for an event or a wildcard.
    pub fn handler(&self, event: u16) -> Option<&Handler> {
        let index = self.handlers.binary_search_by_key(&event, |(event, _)| *event).ok()?;
        Some(&self.handlers[index].1)
    }
}

/// What a state does with an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Handler {
    /// Takes the first permitted transition in this list, which is never empty. If none is
    /// permitted, the next handler is tried.
    Transitions(Vec<Transition>),
    /// A list that ends in `"ignore"`: if all its guards are false, the state ignores the event. No
    /// further handler is tried.
    TransitionsOrIgnore(Vec<Transition>),
    /// The state ignores the event: nothing changes.
    Ignore,
    /// The instance keeps the event, and gets it again after each change of state.
    Defer,
}

impl Handler {
    /// Whether the event is ignored if no transition of this handler is meant for it.
    pub fn ignores_rest(&self) -> bool {
        matches!(self, Handler::Ignore | Handler::TransitionsOrIgnore(_))
    }

    /// Whether the next handler is tried if no guard of this one is true.
    pub(crate) fn falls_through(&self) -> bool {
        matches!(self, Handler::Transitions(_))
    }

    /// Returns the transitions, of which [`Handler::Ignore`] and [`Handler::Defer`] have none.
    pub fn transitions(&self) -> &[Transition] {
        match self {
            Handler::Transitions(all) | Handler::TransitionsOrIgnore(all) => all,
            Handler::Ignore | Handler::Defer => &[],
        }
    }
}

/// A transition: its target state, its conditions and its actions. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Transition {
    /// The state that declares the transition, or that its `from` names. `None` for the root.
    pub source: Option<StateId>,
    /// The state to enter, which may be a parent. Without one, no state is exited or entered.
    pub target: Option<StateId>,
    /// A boolean expression that must be true.
    pub guard: Option<Arc<Expression>>,
    /// What a caller is told if the guard is false.
    pub error: Option<Arc<DeclaredError>>,
    /// What happens after `exit` and before `entry`.
    pub actions: Actions,
    /// The caller needs one of these roles. If the list is empty, no role is needed.
    pub roles: Arc<[String]>,
    /// Whether the source is exited and entered again even if it contains the target. Always true
    /// in `onTimeout`.
    pub reenter: bool,
    /// The `description`.
    pub description: Option<Arc<str>>,
    /// The `meta` table, as canonical JSON.
    pub meta: Option<Arc<str>>,
}

/// The `error` of a final state, or of a transition with a guard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeclaredError {
    /// A name that the application or the parent's guards can compare, such as `limit_exceeded`.
    pub code: Arc<str>,
    /// A string expression. By default, the message names the final state, or is the guard's code.
    pub message: Option<Arc<Expression>>,
}

impl Transition {
    /// Whether the transition has no guard and needs no role.
    pub fn is_unconditional(&self) -> bool {
        self.guard.is_none() && self.roles.is_empty()
    }
}

/// A timer, which starts when its state is entered and stops when the state is exited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timer {
    /// The state that declares the timer. `None` for the root.
    pub state: Option<StateId>,
    /// Which key declares it.
    pub kind: TimerKind,
    /// The key under `after`, or else `timeout` or `retain`. Unique within the state.
    pub name: Arc<str>,
    /// When it expires.
    pub schedule: Schedule,
    /// The transitions that are then tried in order. Empty for [`TimerKind::Retain`]. The only field
    /// of their `event` is the timestamp `scheduled`.
    pub transitions: Vec<Transition>,
}

/// What happens when a timer expires.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum TimerKind {
    /// `after`: a transition is taken if one is possible.
    After,
    /// `timeout`: the last transition has a target and no guard.
    Timeout,
    /// `retain`: the instance is deleted.
    Retain,
}

/// When a timer expires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Schedule {
    /// This many milliseconds after its start.
    Fixed(u64),
    /// After the duration that an expression yields.
    Delay(Arc<Expression>),
    /// At the time that an expression yields.
    At(Arc<Expression>),
    /// Again and again, for as long as its state is active.
    Repeat(Repeat),
}

/// When a repeating timer fires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Repeat {
    /// `every`: at a fixed rate. The period is a duration or a number of milliseconds.
    Every(Setting),
    /// `cron`: at certain times of the calendar.
    Cron {
        /// The text of a [`Cron`](crate::Cron) schedule.
        cron: Setting,
        /// The IANA name of a time zone. `None` stands for UTC.
        zone: Option<Setting>,
    },
}

/// A part of the schedule of a repeating timer. It is displayed as a definition would write it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Setting {
    /// The same for all instances: a string, or a number of milliseconds.
    Literal(Data),
    /// Computed from the context of each instance.
    Computed(Arc<Expression>),
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setting::Literal(Data::String(text)) => f.write_str(text),
            Setting::Literal(value) => value.fmt(f),
            Setting::Computed(expression) => f.write_str(expression.text()),
        }
    }
}

/// A limit on the number of instances that may be in one state at the same time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Limit {
    pub(crate) max: u64,
    /// The index of a context field. If set, `max` applies to each of its values separately.
    pub(crate) per: Option<usize>,
}

/// The root and its descendants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Tree {
    pub(crate) root: State,
    /// Indexed by [`StateId`].
    pub(crate) states: Vec<State>,
}

impl Tree {
    pub(crate) fn get(&self, state: StateId) -> &State {
        &self.states[usize::from(state.0)]
    }

    /// `None` stands for the root.
    pub(crate) fn node(&self, state: Option<StateId>) -> &State {
        state.map_or(&self.root, |state| self.get(state))
    }

    pub(crate) fn node_mut(&mut self, state: Option<StateId>) -> &mut State {
        state.map_or(&mut self.root, |state| &mut self.states[usize::from(state.0)])
    }

    pub(crate) fn ids(&self) -> impl DoubleEndedIterator<Item = StateId> + use<> {
        (0..index_u16(self.states.len())).map(StateId)
    }

    pub(crate) fn paths(&self) -> Vec<Arc<str>> {
        self.states.iter().map(|state| Arc::clone(&state.path)).collect()
    }

    pub(crate) fn find(&self, path: &str) -> Option<StateId> {
        let index = self.states.binary_search_by(|state| (*state.path).cmp(path)).ok()?;
        Some(StateId(index_u16(index)))
    }

    pub(crate) fn ancestors(&self, state: StateId) -> impl Iterator<Item = StateId> + Clone {
        std::iter::successors(Some(state), |state| self.get(*state).parent)
    }

    pub(crate) fn is_within(&self, state: StateId, ancestor: StateId) -> bool {
        self.ancestors(state).any(|state| state == ancestor)
    }

    /// Returns the parallel state that is or contains `state`.
    pub(crate) fn parallel_of(&self, state: StateId) -> Option<StateId> {
        let node = self.get(state);
        node.region.map_or(node.is_parallel.then_some(state), |region| self.get(region).parent)
    }

    /// Returns the regions that can be active together with `state`, and do not contain it.
    pub(crate) fn other_regions(&self, state: StateId) -> impl Iterator<Item = StateId> {
        let regions = self.parallel_of(state).into_iter().flat_map(|it| &self.get(it).children);
        regions.copied().filter(move |region| self.get(state).region != Some(*region))
    }

    pub(crate) fn initial_leaf(&self, mut state: StateId) -> StateId {
        while let Some(child) = self.get(state).initial {
            state = child;
        }
        state
    }

    /// See [`Definition::domain`](crate::Definition::domain).
    pub(crate) fn domain(
        &self,
        source: Option<StateId>,
        target: StateId,
        reenter: bool,
    ) -> Option<StateId> {
        let source = source?;
        if !reenter && self.is_within(target, source) {
            return Some(source);
        }
        self.ancestors(source).skip(1).find(|it| *it != target && self.is_within(target, *it))
    }

    /// The states below `domain` that a transition to `target` enters, each before its parent.
    pub(crate) fn entered(
        &self,
        domain: Option<StateId>,
        target: StateId,
    ) -> impl Iterator<Item = StateId> {
        let end = self.initial_leaf(target);
        let stays_in_region = domain.is_some_and(|it| self.get(it).region.is_some());
        let others = self.other_regions(end).filter(move |_| !stays_in_region);
        let in_others = others.flat_map(|region| {
            self.ancestors(self.initial_leaf(region))
                .take_while(|it| self.get(*it).region.is_some())
        });
        in_others.chain(self.ancestors(end).take_while(move |state| Some(*state) != domain))
    }

    /// The leaves that a transition to `target` enters, or the one in which it stays.
    pub(crate) fn target_leaves(&self, domain: Option<StateId>, target: StateId) -> Vec<StateId> {
        let entered = self.entered(domain, target);
        let leaves: Vec<_> = entered.filter(|it| self.get(*it).children.is_empty()).collect();
        if leaves.is_empty() { vec![target] } else { leaves }
    }

    /// The states that a transition from `source` to `target` enters and that need not be active
    /// before, innermost first. Regions that are entered by default are left out.
    pub(crate) fn newly_entered(
        &self,
        source: Option<StateId>,
        target: StateId,
    ) -> impl Iterator<Item = StateId> {
        let is_new = move |state: &StateId| source.is_none_or(|it| !self.is_within(it, *state));
        self.ancestors(self.initial_leaf(target)).take_while(is_new)
    }

    /// Finds the state that a `target` means where `source` declares it: `#A.B` is a full path,
    /// `.B` starts among the children, and `A.B` at the nearest level that has an `A`.
    pub(crate) fn resolve(&self, source: Option<StateId>, target: &str) -> Option<StateId> {
        let below = |state: Option<StateId>, rest: &str| match state {
            Some(state) => self.find(&format!("{}.{rest}", self.get(state).path)),
            None => self.find(rest),
        };
        if let Some(path) = target.strip_prefix('#') {
            return self.find(path);
        }
        if let Some(rest) = target.strip_prefix('.') {
            return below(source, rest);
        }
        let first = target.split_once('.').map_or(target, |(first, _)| first);
        let outer = source.into_iter().flat_map(|source| self.ancestors(source).skip(1));
        let level = outer.map(Some).find(|level| below(*level, first).is_some());
        below(level.flatten(), target)
    }
}

/// Converts the position of a state, an event or a timer to `u16`.
pub(crate) fn index_u16(index: usize) -> u16 {
    u16::try_from(index).expect("validation bounds states, events and timers below 2^16")
}

/// Adds the field `type`, which holds the name of the event, unless `payload` declares its own.
pub(crate) fn with_type(payload: &[Field]) -> Vec<Field> {
    let mut all = payload.to_vec();
    if let Err(index) = all.binary_search_by(|field| field.name.as_str().cmp("type")) {
        all.insert(index, Field::new("type", Type::String));
    }
    all
}
