//! A validated, immutable machine definition.
//!
//! States and events are identified by their index in the order of their names. A version never
//! changes, so the indexes are the same on every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::expr::field::Field;
use crate::expr::{CompileError, Data, Expression, IndexPart};
use crate::foundation::hash::Hash;
use crate::foundation::limits::MAX_WILDCARDS;
use crate::foundation::meter::{ITEMS_PER_UNIT, Meter};
use crate::foundation::names::{is_built_in_event, is_wildcard, matches_wildcard};
use crate::model::chart::{
    Assignments, Handler, State, StateId, Timer, TimerId, Transition, Tree, index_u16,
};
use crate::model::configuration::Configuration;
use crate::model::invocation::{Invocation, InvocationId};
use crate::model::stream::Stream;
use crate::model::task::Task;

/// The maximum number of `migrate` tables in a definition.
pub(crate) const MAX_MIGRATIONS: usize = 32;

/// A `migrate` table: how instances of an older version move to this one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Migration {
    /// The version to which these rules apply.
    pub from: u64,
    /// Maps old state names to new ones. Other states keep their names.
    pub states: BTreeMap<String, String>,
    /// Maps old names of invocations to new ones, which are distinct.
    pub invocations: BTreeMap<String, String>,
    /// The fields of the older version that `migrate.context` declares.
    pub(crate) context: Vec<Field>,
    /// The fields that `assign` can read: those in `migrate.context`, plus the context of the new
    /// version.
    pub readable: Vec<Field>,
    /// Pairs of a context field index and the expression for its new value.
    pub assign: Assignments,
}

/// One version of a state machine: its states, events, transitions and fields.
///
/// Methods that take a [`StateId`] or an event index panic if it does not belong to this
/// definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    pub(crate) name: Arc<str>,
    pub(crate) version: u64,
    pub(crate) hash: Hash,
    pub(crate) canonical_json: Arc<str>,
    pub(crate) history_limit: Option<u64>,
    pub(crate) tree: Tree,
    pub(crate) uses_time_zones: bool,
    pub(crate) has_limits: bool,
    pub(crate) footprint: u64,
    /// Indexed by [`TimerId`].
    pub(crate) timers: Vec<Timer>,
    /// The names of the events and the wildcards, sorted by their bytes.
    pub(crate) events: Vec<Arc<str>>,
    /// The numbers of the wildcards, longest first, each with the fields that its handlers read.
    pub(crate) wildcards: Vec<(u16, Vec<Field>)>,
    /// The declared context fields, which hold the data of each instance, sorted by name.
    pub(crate) context: Vec<Field>,
    pub(crate) indexes: Vec<Vec<IndexPart>>,
    /// Sorted by name.
    pub(crate) streams: Vec<Stream>,
    /// Sorted by name.
    pub(crate) tasks: Vec<Arc<Task>>,
    /// Indexed by [`InvocationId`]. The spawns come first.
    pub(crate) invocations: Vec<Invocation>,
    pub(crate) send_roles: Vec<String>,
    /// Sorted.
    pub(crate) reached_machines: Vec<Arc<str>>,
    /// The declared payload fields of each event, by event number.
    pub(crate) payloads: BTreeMap<u16, Vec<Field>>,
    /// Sorted by `from`.
    pub(crate) migrations: Vec<Migration>,
}

impl Definition {
    /// Returns the context fields, sorted by name.
    pub fn context(&self) -> &[Field] {
        &self.context
    }

    /// Returns the payload fields of an event, or `None` if it declares no payload.
    pub fn payload(&self, event: u16) -> Option<&[Field]> {
        self.payloads.get(&event).map(Vec::as_slice)
    }

    /// Returns the fields of `event` with which the handlers of a wildcard were parsed: its payload
    /// and `type`. `None` if `event` is not a wildcard.
    pub fn wildcard_fields(&self, event: u16) -> Option<&[Field]> {
        self.wildcards.iter().find(|(number, _)| *number == event).map(|(_, fields)| &fields[..])
    }

    /// Returns the `limit.max` of `state`, if it has one, and the value of its `limit.per` field in
    /// `context`.
    pub fn limit(&self, state: StateId, context: &[Data]) -> Option<(u64, Option<Data>)> {
        let limit = self.get(state).limit.as_ref()?;
        Some((limit.max, limit.per.map(|field| context[field].clone())))
    }

    /// Returns the `limit.max` of `state`, if it has one, and the index of its `limit.per` field.
    pub fn declared_limit(&self, state: StateId) -> Option<(u64, Option<usize>)> {
        self.get(state).limit.as_ref().map(|limit| (limit.max, limit.per))
    }

    /// Returns the [`ancestors`](Self::ancestors) of `state` that have a `limit`, each with its
    /// [`declared_limit`](Self::declared_limit).
    #[inline]
    pub fn limits(&self, state: StateId) -> impl Iterator<Item = (StateId, u64, Option<usize>)> {
        // Every transition asks several times, and most machines have no limit.
        let states = self.ancestors(state).take_while(|_| self.has_limits);
        states.filter_map(|state| self.declared_limit(state).map(|(max, per)| (state, max, per)))
    }

    /// Returns the parts of each of the `indexes`. The order of the indexes in the source is lost.
    pub fn indexes(&self) -> &[Vec<IndexPart>] {
        &self.indexes
    }

    /// Returns all tasks, sorted by name. Each is invoked, or is the `undo` of an invocation.
    pub fn tasks(&self) -> &[Arc<Task>] {
        &self.tasks
    }

    /// Looks up a task by its name.
    pub fn task(&self, name: &str) -> Option<&Arc<Task>> {
        let index = self.tasks.binary_search_by(|task| (*task.name).cmp(name)).ok()?;
        Some(&self.tasks[index])
    }

    /// Returns all invocations, including the spawned ones, in the order of their ids.
    pub fn invocations(&self) -> &[Invocation] {
        &self.invocations
    }

    /// Returns the declaration of an invocation.
    pub fn invocation(&self, id: InvocationId) -> &Invocation {
        &self.invocations[usize::from(id.0)]
    }

    /// Returns the invocations that a `spawn` declares.
    pub fn spawns(&self) -> impl Iterator<Item = (InvocationId, &Invocation)> {
        (0..).map(InvocationId).zip(&self.invocations).take_while(|(_, it)| it.is_spawned)
    }

    /// Returns the invocations of `state`. The root also has the spawns, because their handlers are
    /// top-level transitions.
    pub(crate) fn invocations_of(&self, state: &State) -> impl Iterator<Item = InvocationId> {
        let spawns = self.spawns().take_while(|_| state.path.is_empty()).map(|(id, _)| id);
        state.invocations.iter().copied().chain(spawns)
    }

    /// Returns the invocations of all [active](Self::active) states, from the top level inwards.
    pub fn active_invocations(&self, configuration: &Configuration) -> Vec<InvocationId> {
        let all = self.active(configuration).flat_map(|state| &state.invocations);
        let mut ids: Vec<InvocationId> = all.copied().collect();
        ids.sort_unstable();
        ids
    }

    /// Whether any state has a `limit`.
    pub fn has_limits(&self) -> bool {
        self.has_limits
    }

    /// An upper bound for the memory that this compiled definition takes, in bytes. It follows a fixed
    /// formula, so it is the same on every platform.
    ///
    /// ```
    /// let lifecycle = quorate_definition::Definition::lifecycle();
    /// assert!(lifecycle.footprint() > lifecycle.canonical_json().len() as u64);
    /// ```
    pub fn footprint(&self) -> u64 {
        self.footprint
    }

    /// The rules for each older version whose instances can migrate directly to this one, sorted by
    /// `from`. Without a `migrate` table, these are empty rules for the preceding number.
    pub fn migrations(&self) -> &[Migration] {
        &self.migrations
    }

    /// Returns the declaration of a timer.
    pub fn timer(&self, timer: TimerId) -> &Timer {
        &self.timers[usize::from(timer.0)]
    }

    /// Whether a timer or an expression has a time zone, so that instances need the rules.
    pub fn uses_time_zones(&self) -> bool {
        self.uses_time_zones
    }

    /// Returns the number of timers.
    pub fn timer_count(&self) -> usize {
        self.timers.len()
    }

    /// Returns the timers of all [active](Self::active) states, innermost first.
    pub fn timers(&self, configuration: &Configuration) -> impl Iterator<Item = TimerId> {
        self.active(configuration).flat_map(|state| state.timers.iter().copied())
    }

    /// The machine's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the machine without copying it.
    pub fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// Returns the version, which is at least 1.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The SHA-256 of the canonical JSON.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// The canonical form (RFC 8785). It is replicated, and the hash is computed from it.
    pub fn canonical_json(&self) -> &str {
        &self.canonical_json
    }

    /// The description of the machine, if there is one.
    pub fn description(&self) -> Option<&str> {
        self.tree.root.description.as_deref()
    }

    /// Returns how many of its latest transitions an instance keeps in its history (at least 1), or
    /// `None` if it keeps all.
    pub fn history_limit(&self) -> Option<u64> {
        self.history_limit
    }

    /// The top-level state that new instances enter. It may be a parent.
    pub fn initial(&self) -> StateId {
        self.tree.root.initial.expect("validation requires `initial`")
    }

    /// The number of states, including parents.
    pub fn state_count(&self) -> usize {
        self.tree.states.len()
    }

    /// All states, including parents, in byte order of their paths.
    pub fn states(&self) -> impl Iterator<Item = StateId> + use<> {
        self.tree.ids()
    }

    /// Looks up a state by its full path. Returns `None` if the definition has no such state.
    pub fn state(&self, path: &str) -> Option<StateId> {
        self.tree.find(path)
    }

    /// Parses a `where` filter: a boolean expression over the context and the states of this version.
    /// The one value of its [`Scope::event`](crate::expr::Scope::event) is the timestamp `entered`.
    /// Charges `meter` for unusual work; the caller pays for the rest by the length of `text`.
    ///
    /// # Errors
    /// As [`Expression::parse`], and if the type is not boolean or a function takes a time zone,
    /// whatever `meter` has left.
    pub fn parse_filter(&self, text: &str, meter: &Meter) -> Result<Expression, CompileError> {
        let states = if text.contains("stateIn") { self.tree.paths() } else { Vec::new() };
        meter.charge(states.len() / ITEMS_PER_UNIT);
        Expression::parse_filter(text, &self.context, &states, meter)
    }

    /// Returns what the top level declares for all states.
    pub fn root(&self) -> &State {
        &self.tree.root
    }

    /// Returns what a state declares.
    pub fn node(&self, state: StateId) -> &State {
        self.get(state)
    }

    /// Returns the parent of a state, or `None` at the top level.
    pub fn parent(&self, state: StateId) -> Option<StateId> {
        self.get(state).parent
    }

    /// Returns the state itself, and then its ancestors up to the top level.
    pub fn ancestors(&self, state: StateId) -> impl Iterator<Item = StateId> + Clone {
        self.tree.ancestors(state)
    }

    /// Returns the states whose transitions and timers apply: the
    /// [active states](Self::active_states), and then the root unless the instance has ended.
    pub fn active(&self, configuration: &Configuration) -> impl Iterator<Item = &State> + Clone {
        let in_regions = configuration.regions().iter().rev().flat_map(|it| self.in_region(*it));
        in_regions.map(|state| self.get(state)).chain(self.enclosing(configuration.state()))
    }

    /// Returns `state` and its ancestors, and then the root unless `state` ends the instance.
    pub fn enclosing(&self, state: StateId) -> impl Iterator<Item = &State> + Clone {
        let root = (!self.is_final(state)).then_some(&self.tree.root);
        self.ancestors(state).map(|state| self.get(state)).chain(root)
    }

    /// Returns the children of a state in ascending order.
    pub fn children(&self, state: StateId) -> &[StateId] {
        &self.get(state).children
    }

    /// Returns whether a state has no children.
    pub fn is_leaf(&self, state: StateId) -> bool {
        self.children(state).is_empty()
    }

    /// Returns whether `state` is `ancestor` or one of its descendants.
    pub fn is_within(&self, state: StateId, ancestor: StateId) -> bool {
        self.tree.is_within(state, ancestor)
    }

    /// Follows `initial` from a state down to a leaf or a parallel state.
    pub fn initial_leaf(&self, state: StateId) -> StateId {
        self.tree.initial_leaf(state)
    }

    /// Returns the innermost state that a transition neither exits nor enters, or `None` for the
    /// root. All active states below it are exited (`getTransitionDomain` in appendix D of SCXML).
    ///
    /// That is the source itself if it contains the target and `reenter` is false. Otherwise it is
    /// the nearest state above both.
    pub fn domain(
        &self,
        source: Option<StateId>,
        target: StateId,
        reenter: bool,
    ) -> Option<StateId> {
        self.tree.domain(source, target, reenter)
    }

    /// Returns the state from which the transition for an event is taken in these `leaves`. Unlike in
    /// SCXML, a top-level transition does not exit its target if that is active.
    pub fn effective_source(&self, leaves: &[StateId], transition: &Transition) -> Option<StateId> {
        let is_kept = |target: &StateId| {
            !transition.reenter && leaves.iter().any(|leaf| self.is_within(*leaf, *target))
        };
        transition.source.or_else(|| transition.target.filter(is_kept))
    }

    /// Returns whether an `always` or `onDone` transition may follow a transition that ends in
    /// `configuration`.
    pub fn may_continue(&self, configuration: &Configuration) -> bool {
        let has_on_done = !self.get(configuration.state()).on_done.is_empty();
        configuration.leaves().iter().any(|leaf| !self.raised_on_done(*leaf).is_empty())
            || (has_on_done && self.are_regions_done(configuration))
            || self.active(configuration).any(|state| !state.always.is_empty())
    }

    /// The full path of a state.
    ///
    /// # Panics
    /// If the state does not belong to this definition.
    pub fn state_name(&self, state: StateId) -> &str {
        &self.get(state).path
    }

    /// Returns the path of a state without copying it.
    pub fn shared_state(&self, state: StateId) -> Arc<str> {
        Arc::clone(&self.get(state).path)
    }

    /// Whether the state ends an instance: it is final, and at the top level.
    ///
    /// # Panics
    /// If the state does not belong to this definition.
    pub fn is_final(&self, state: StateId) -> bool {
        let state = self.get(state);
        state.is_final && state.parent.is_none()
    }

    /// The names of all events and wildcards, including ignored ones, sorted by their bytes.
    pub fn events(&self) -> impl Iterator<Item = &str> {
        self.events.iter().map(AsRef::as_ref)
    }

    /// Returns the handlers of the [enclosing](Self::enclosing) states, innermost first, each with
    /// the number of its event or wildcard. The handler of an inner state may hide the handler of an
    /// ancestor.
    pub fn handlers(&self, state: StateId) -> impl Iterator<Item = (u16, &Handler)> {
        self.enclosing(state).flat_map(|state| &state.handlers).map(|(event, it)| (*event, it))
    }

    /// Returns the handlers that an event meets in `state`, in the order in which they are tried:
    /// the one for its name, the wildcards from the longest to `*`, and then those of the parent.
    ///
    /// ```
    /// # use quorate_definition::{Format, parse};
    /// let source = r#"
    ///     format = 1
    ///     machine = "billing"
    ///     version = 1
    ///     initial = "Open"
    ///     on."invoice.paid" = "Open"
    ///     states.Open.on = { "*" = "ignore", "invoice.*" = "Open" }
    /// "#;
    /// let billing = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
    /// let keys = billing.matching(billing.initial(), "invoice.paid");
    /// assert!(keys.map(|(key, _)| billing.event_name(key)).eq(["invoice.*", "*", "invoice.paid"]));
    /// # Ok::<(), &str>(())
    /// ```
    pub fn matching<'a>(
        &'a self,
        state: StateId,
        event: &str,
    ) -> impl Iterator<Item = (u16, &'a Handler)> + Clone + use<'a> {
        self.matching_in(self.enclosing(state), event)
    }

    /// Like [`matching`](Self::matching), but only with the handlers in the region of `leaf`.
    pub fn matching_in_region<'a>(
        &'a self,
        leaf: StateId,
        event: &str,
    ) -> impl Iterator<Item = (u16, &'a Handler)> + Clone + use<'a> {
        self.matching_in(self.in_region(leaf).map(|state| self.get(state)), event)
    }

    fn matching_in<'a, I: Iterator<Item = &'a State> + Clone>(
        &'a self,
        mut active: I,
        event: &str,
    ) -> impl Iterator<Item = (u16, &'a Handler)> + Clone + use<'a, I> {
        let named = self.event(event);
        let wildcards = self.wildcards_of(event);
        let mut current = None::<&State>;
        // The wildcards that the current state has yet to be asked for.
        let mut left = 0_u64;
        std::iter::from_fn(move || {
            loop {
                let key = if left == 0 {
                    current = Some(active.next()?);
                    left = wildcards;
                    named
                } else {
                    let index = left.trailing_zeros() as usize;
                    left &= left - 1;
                    Some(self.wildcards[index].0)
                };
                if let Some(found) = key.and_then(|key| Some((key, current?.handler(key)?))) {
                    return Some(found);
                }
            }
        })
    }

    /// Returns the transitions that `event` can take: those of the [matching](Self::matching)
    /// handlers, up to the first one that ignores or defers the event. The regions come first.
    pub fn transitions(&self, configuration: &Configuration, event: &str) -> Vec<&Transition> {
        /// Returns whether the event can pass all `handlers`.
        fn collect<'a>(
            mut handlers: impl Iterator<Item = (u16, &'a Handler)>,
            all: &mut Vec<&'a Transition>,
        ) -> bool {
            handlers.all(|(_, handler)| {
                all.extend(handler.transitions());
                handler.falls_through()
            })
        }
        let mut all = Vec::new();
        let mut passes_regions = true;
        if self.always_defers(configuration, event) {
            return all;
        }
        for leaf in configuration.regions() {
            passes_regions &= collect(self.matching_in_region(*leaf, event), &mut all);
        }
        if passes_regions {
            collect(self.matching(configuration.state(), event), &mut all);
        }
        all
    }

    /// Returns whether `configuration` defers `event` without evaluating a guard.
    pub fn always_defers(&self, configuration: &Configuration, event: &str) -> bool {
        self.first_handlers(configuration, event).any(|handler| *handler == Handler::Defer)
    }

    /// Returns the handler that each region tries first for `event`. If no region has one, returns
    /// the first handler outside the regions.
    fn first_handlers(
        &self,
        configuration: &Configuration,
        event: &str,
    ) -> impl Iterator<Item = &Handler> + Clone {
        let regions = configuration.regions().iter();
        let inner: Vec<_> =
            regions.filter_map(|it| self.matching_in_region(*it, event).next()).collect();
        let outer = inner.is_empty().then(|| self.matching(configuration.state(), event).next());
        inner.into_iter().chain(outer.flatten()).map(|(_, handler)| handler)
    }

    /// Returns the events and wildcards that have a transition in `configuration`, sorted by name.
    /// Guards and roles are not considered. Built-in events are left out, because callers cannot
    /// propose them.
    pub fn allowed(&self, configuration: &Configuration) -> impl Iterator<Item = &str> {
        let mut handlers: Vec<_> = self.active(configuration).flat_map(|it| &it.handlers).collect();
        // The sort is stable, so the innermost handler of each event remains.
        handlers.sort_by_key(|(event, _)| *event);
        handlers.dedup_by_key(|(event, _)| *event);
        handlers.into_iter().filter_map(move |(event, handler)| {
            let name = self.event_name(*event);
            let is_allowed = if self.wildcards.is_empty() && configuration.regions().is_empty() {
                !handler.transitions().is_empty()
            } else {
                let mut first = self.first_handlers(configuration, name);
                first.clone().any(|it| !it.transitions().is_empty())
                    && first.all(|it| *it != Handler::Defer)
            };
            (is_allowed && !is_built_in_event(name)).then_some(name)
        })
    }

    /// Returns whether callers can propose this event: the definition names it or has a wildcard
    /// that matches it, and it is not built in.
    pub fn knows_event(&self, name: &str) -> bool {
        !is_wildcard(name)
            && !is_built_in_event(name)
            && (self.event(name).is_some() || self.wildcards_of(name) != 0)
    }

    /// Returns the number of `event` if the definition names it, and then those of the wildcards that
    /// match it, longest first.
    pub fn keys_for(&self, event: &str) -> impl Iterator<Item = u16> + use<'_> {
        let matching = self.wildcards_of(event);
        let all = self.wildcards.iter().enumerate();
        let wildcards = all.filter(move |(index, _)| matching & (1 << index) != 0);
        self.event(event).into_iter().chain(wildcards.map(|(_, (number, _))| *number))
    }

    /// The wildcards that match an event, as a set of bits that index `wildcards`.
    fn wildcards_of(&self, event: &str) -> u64 {
        const _: () = assert!(MAX_WILDCARDS <= u64::BITS as usize);
        let all = self.wildcards.iter().map(|(number, _)| self.event_name(*number)).enumerate();
        let matching = all.filter(|(_, it)| *it != event && matches_wildcard(event, it));
        matching.fold(0, |set, (index, _)| set | (1 << index))
    }

    /// Returns the index of the event or the wildcard called `name`.
    pub fn event(&self, name: &str) -> Option<u16> {
        self.events.binary_search_by(|event| (**event).cmp(name)).ok().map(index_u16)
    }

    /// The name of an event.
    pub fn event_name(&self, event: u16) -> &str {
        &self.events[usize::from(event)]
    }

    /// The number of events.
    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    fn get(&self, state: StateId) -> &State {
        self.tree.get(state)
    }

    /// Returns all transitions that `state` itself declares.
    pub fn transitions_of<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Transition> {
        let handlers = state.handlers.iter().flat_map(|(_, handler)| handler.transitions());
        let timers = state.timers.iter().flat_map(|timer| &self.timer(*timer).transitions);
        let invocations =
            self.invocations_of(state).flat_map(|id| self.invocation(id).transitions());
        handlers.chain(timers).chain(invocations).chain(&state.always).chain(&state.on_done)
    }

    /// Returns the transitions of all states for `event`, including those of wildcards.
    pub fn transitions_anywhere(&self, event: &str) -> impl Iterator<Item = &Transition> {
        let keys: Vec<u16> = self.keys_for(event).collect();
        let states = self.tree.states.iter().chain([self.root()]);
        let handlers = states.flat_map(move |state| {
            keys.iter().filter_map(|key| state.handler(*key)).collect::<Vec<_>>()
        });
        handlers.flat_map(|handler| handler.transitions())
    }
}
