//! Executes a macrostep: one transition, and all transitions that follow from it.
//!
//! This is the algorithm of [SCXML, appendix D], whose names the comments give.
//!
//! A *microstep* takes one transition, or one in each of several regions: it exits states from the
//! leaves upwards, applies the actions of the transitions, and enters states downwards. A *macrostep*
//! is one microstep for an event or a timer, followed by those for `always` and `onDone` until the
//! instance is at rest.
//! Nothing is written here: the result is a [`StateChange`], so a macrostep that fails has no
//! effect.
//!
//! [SCXML, appendix D]: https://www.w3.org/TR/scxml/#AlgorithmforSCXMLInterpretation

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_definition::expr::{Data, Expression};
use quorate_definition::field::{self, Field, RunningSize, check_size};
use quorate_definition::invocation::InvocationId;
use quorate_definition::message::{SendAction, SendValues};
use quorate_definition::meter::ITEMS_PER_UNIT;
use quorate_definition::{
    Actions, Assignments, Configuration, Definition, Schedule, State, StateId, TimerId, Transition,
};
use smallvec::SmallVec;

use super::change::{Appended, Outgoing, Spawned, StateChange};
use super::eval::{EvalContext, scope};
use super::exits::{Exits, is_below};
use super::limit::{AwaitedLimits, Limit, Occupant, admit, entered_limits, is_full};
use super::repeat::{Recurrence, is_unchanged};
use super::running::{RunningTimer, Timers};
use crate::chart::timers;
use crate::cost::{MACROSTEP_BUDGET, TRANSITION_COST, WRITE_COST};
use crate::error::{FieldSource, MAX_DATA_BYTES, MAX_MICROSTEPS, Reason};

/// A proposed event with its validated payload.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) struct EventData<'a> {
    pub(crate) name: &'a str,
    pub(crate) fields: &'a [Field],
    pub(crate) values: &'a [Data],
}

impl EventData<'_> {
    /// Returns the event's values in the order of `fields`, for expressions that several events
    /// share. A field that the payload lacks or types differently is `type`, the event's name.
    pub(crate) fn project(&self, fields: &[Field]) -> Vec<Data> {
        let value = |field: &Field| match field::position(self.fields, &field.name) {
            Some(index) if self.fields[index].kind == field.kind => self.values[index].clone(),
            Some(_) | None => Data::String(self.name.into()),
        };
        fields.iter().map(value).collect()
    }
}

/// Whether a macrostep runs actions and follow-up transitions.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Runs all actions, and takes `always` and `onDone` transitions.
    Full,
    /// Changes only states and timers, for an instance that is forced or imported into a state.
    Forced,
}

/// A macrostep in progress.
#[derive(Clone)]
pub(crate) struct Macrostep<'a> {
    definition: &'a Definition,
    /// The instance before the macrostep.
    eval: &'a EvalContext<'a>,
    /// The leaf and context before the macrostep, for state limits. `None` for a new instance.
    stored: Option<Occupant<'a>>,
    mode: Mode,
    /// The number of `always` and `onDone` transitions that were taken.
    steps: usize,
    /// The effect of the macrostep so far. `change.to` has the current states.
    change: StateChange,
    /// The states whose done events have yet to be handled (`internalQueue` in SCXML).
    done: VecDeque<StateId>,
    /// The number of `assign` tables applied so far, which shows whether the context has changed.
    tables: usize,
    /// The current length of each stream. `None` until the macrostep appends an item.
    streams: Option<Vec<u64>>,
    /// Timers whose expression failed. Each fails the macrostep, unless its state is exited again.
    failed_timers: Vec<(TimerId, Reason)>,
    /// The total cost on the meter above which the macrostep is aborted.
    max_spent: usize,
}

/// A transition that a microstep takes.
#[derive(Copy, Clone)]
struct Enabled<'e> {
    transition: &'e Transition,
    /// The [domain](Definition::domain) of the transition, if it has a target.
    domain: Option<Option<StateId>>,
    /// The event for `entry` actions.
    event: EventData<'e>,
    /// The values of `event` in the transition's own actions.
    values: &'e [Data],
}

impl<'e> Enabled<'e> {
    /// Prepares a transition without an event, as if the state `source` declared it.
    fn new(definition: &Definition, source: Option<StateId>, transition: &'e Transition) -> Self {
        let domain = transition.target.map(|it| definition.domain(source, it, transition.reenter));
        Enabled { transition, domain, event: EventData::default(), values: &[] }
    }

    /// Whether the transition exits or enters `state`, provided that is active before or after it.
    fn spans(&self, definition: &Definition, state: StateId) -> bool {
        self.domain.is_some_and(|domain| is_below(definition, state, domain))
    }
}

/// The result of testing an `always` or `onDone` transition.
enum Verdict {
    Enabled,
    GuardFalse,
    /// The transition would enter a state whose limit has no free slot for the instance.
    Full(Limit),
}

impl<'a> Macrostep<'a> {
    pub(crate) fn new(definition: &'a Definition, eval: &'a EvalContext<'a>, mode: Mode) -> Self {
        let change = StateChange::none(eval.configuration);
        let max_spent = eval.meter.spent().saturating_add(MACROSTEP_BUDGET);
        Macrostep {
            definition,
            eval,
            stored: Some(Occupant { leaf: eval.configuration.state(), context: eval.context }),
            mode,
            steps: 0,
            change,
            done: VecDeque::new(),
            tables: 0,
            streams: None,
            failed_timers: Vec::new(),
            max_spent,
        }
    }

    /// Queues the done event of `state`, for example of a leaf whose invocations have all ended. The
    /// macrostep handles the event after its first microstep.
    pub(crate) fn raise_done(&mut self, state: StateId) {
        self.done.push_back(state);
    }

    /// Runs the macrostep for the `transitions` of an event, in the order of their regions. Each has
    /// the event, and the values that its own actions see as `event`.
    pub(crate) fn propose<'e>(
        mut self,
        transitions: impl IntoIterator<Item = (&'e Transition, EventData<'e>, &'e [Data])>,
    ) -> Result<StateChange, Reason> {
        let definition = self.definition;
        let enabled = transitions.into_iter().map(|(transition, event, values)| {
            let source = definition.effective_source(self.change.to.leaves(), transition);
            Enabled { event, values, ..Enabled::new(definition, source, transition) }
        });
        let enabled: SmallVec<[_; 1]> = enabled.collect();
        self.microstep(&enabled)?;
        self.finish()
    }

    /// Runs the macrostep for a timer's `transition`. Its actions see `values` as `event`.
    pub(crate) fn expire(
        mut self,
        transition: &Transition,
        values: &[Data],
    ) -> Result<StateChange, Reason> {
        let enabled = Enabled::new(self.definition, transition.source, transition);
        self.microstep(&[Enabled { values, ..enabled }])?;
        self.finish()
    }

    /// Takes `always` and `onDone` transitions until none is enabled (`mainEventLoop` in SCXML).
    /// After a migration, or when a slot was freed, this is the whole macrostep.
    pub(crate) fn finish(mut self) -> Result<StateChange, Reason> {
        let mut has_changed = true;
        while self.mode != Mode::Forced && !self.change.is_final(self.definition) {
            let always = if has_changed { self.select_always()? } else { Vec::new() };
            if !always.is_empty() {
                let before = self.progress();
                self.take_eventless(&always)?;
                // As in XState, an `always` that changes nothing is not taken again.
                has_changed = before != self.progress();
            } else if let Some(parent) = self.done.pop_front() {
                has_changed |= self.take_done(parent)?;
            } else {
                break;
            }
        }
        if self.change.is_final(self.definition) {
            self.change.awaited = AwaitedLimits::default();
        } else if self.mode == Mode::Forced {
            self.await_limited_targets();
        }
        if let Some((_, reason)) = self.failed_timers.first() {
            return Err(reason.clone());
        }
        if let Some(context) = &self.change.context {
            check_size(self.definition.context(), context).map_err(invalid_assignment)?;
        }
        self.schedule_repeating_timers()?;
        Ok(self.change)
    }

    /// Returns a fingerprint that changes whenever the inputs of an `always` guard change.
    fn progress(&self) -> (Configuration, usize, usize) {
        (self.change.to.clone(), self.tables, self.change.effects.appends.len())
    }

    /// Starts the repeating timers whose state was entered, or whose schedule has changed. This
    /// runs at the end of the macrostep, because schedules are computed from the final context.
    fn schedule_repeating_timers(&mut self) -> Result<(), Reason> {
        let definition = self.definition;
        if definition.timer_count() == 0 {
            return Ok(());
        }
        for id in definition.timers(&self.change.to) {
            let Schedule::Repeat(repeat) = &definition.timer(id).schedule else { continue };
            let new = Recurrence::of(&self.current(), repeat);
            let was_entered = self.change.started.find(id).is_some();
            if !was_entered && is_unchanged(&Recurrence::of(self.eval, repeat), &new) {
                continue;
            }
            let running = new?.start(id, self.eval.now_ms, self.eval.meter);
            self.change.started.extend([running]);
        }
        Ok(())
    }

    /// Returns the innermost enabled `always` transition of each leaf (`selectEventlessTransitions`
    /// in SCXML). Queues the instance for each full limit that blocks one.
    fn select_always(&mut self) -> Result<Vec<Enabled<'a>>, Reason> {
        self.change.awaited = AwaitedLimits::default();
        let definition = self.definition;
        let mut selected: Vec<Enabled<'a>> = Vec::new();
        for index in 0..self.change.to.leaves().len() {
            let states = definition.enclosing(self.change.to.leaves()[index]);
            for transition in states.flat_map(|state| &state.always[..]) {
                if selected.iter().any(|it| std::ptr::eq(it.transition, transition)) {
                    break;
                }
                let enabled = Enabled::new(definition, transition.source, transition);
                match self.test(enabled)? {
                    Verdict::Enabled => {
                        selected.push(enabled);
                        break;
                    }
                    Verdict::GuardFalse => {}
                    Verdict::Full(limit) => {
                        self.change.awaited.add(limit, self.stays_in(transition))
                    }
                }
            }
        }
        Ok(without_conflicts(definition, self.change.to.leaves(), selected))
    }

    /// Queues a forced or imported instance for a slot in each limited state that its `always`
    /// transitions target. Guards and actions run only later, so they cannot fail the command.
    fn await_limited_targets(&mut self) {
        let definition = self.definition;
        let from = self.occupant();
        let mut awaited = AwaitedLimits::default();
        let always = definition.active(&self.change.to).flat_map(|state| &state.always[..]);
        for target in always.filter_map(|transition| transition.target) {
            let to = Occupant { leaf: definition.initial_leaf(target), ..from };
            let innermost = entered_limits(definition, Some(from), to, self.eval.meter).next();
            innermost.into_iter().for_each(|limit| awaited.add(limit, false));
        }
        self.change.awaited = awaited;
    }

    /// Handles the done event of `parent`, and returns whether a transition was taken. The event is
    /// dropped if `parent` was exited meanwhile, or if one of its regions is no longer final. Fails if
    /// no `onDone` transition is enabled, because the event is never raised again.
    fn take_done(&mut self, parent: StateId) -> Result<bool, Reason> {
        let definition = self.definition;
        let node = definition.node(parent);
        if node.on_done.is_empty()
            || !definition.is_active(&self.change.to, parent)
            || (node.is_parallel && !definition.are_regions_done(&self.change.to))
        {
            return Ok(false);
        }
        let mut first_full = None;
        for transition in &node.on_done {
            let enabled = Enabled::new(definition, transition.source, transition);
            match self.test(enabled)? {
                Verdict::Enabled => return self.take_eventless(&[enabled]).map(|()| true),
                Verdict::GuardFalse => {}
                Verdict::Full(limit) => first_full = first_full.or(Some(limit)),
            }
        }
        Err(match first_full {
            Some(limit) => limit.reached(definition),
            None => Reason::NoDoneTransition { state: definition.state_name(parent).to_owned() },
        })
    }

    /// Tests the guard of an `always` or `onDone` transition, and the state limits that it enters.
    ///
    /// A guard that cannot be evaluated fails the macrostep. SCXML (section 5.9.1) treats it as
    /// false, which could select the wrong transition.
    fn test(&mut self, enabled: Enabled<'_>) -> Result<Verdict, Reason> {
        self.charge(TRANSITION_COST)?;
        if let Some(guard) = &enabled.transition.guard {
            let value = guard.eval(&scope(&self.current(), &[]));
            if value.map_err(|error| Reason::eval_failed(guard, error))? != Data::Bool(true) {
                return Ok(Verdict::GuardFalse);
            }
        }
        if self.steps == MAX_MICROSTEPS {
            return Err(Reason::Unsettled { state: self.change.to.name().to_owned() });
        }
        if !self.definition.has_limits() {
            return Ok(Verdict::Enabled);
        }
        // Limits depend on the context after the actions, so take the transition on a copy. The copy
        // gets no earlier effects, as they can be large.
        self.charge(self.eval.context.len() / ITEMS_PER_UNIT + self.change.awaited.limits.len())?;
        let effects = std::mem::take(&mut self.change.effects);
        let mut trial = self.clone();
        self.change.effects = effects;
        if trial.microstep(&[enabled]).is_err() {
            // The error counts only if the transition is taken, which another region can prevent.
            return Ok(Verdict::Enabled);
        }

        let Macrostep { definition, eval, stored, .. } = *self;
        let ticket = eval.ticket.filter(|_| self.stays_in(enabled.transition));
        let full = entered_limits(definition, Some(self.occupant()), trial.occupant(), eval.meter)
            .find(|limit| is_full(definition, eval, stored, ticket, limit));
        Ok(full.map_or(Verdict::Enabled, Verdict::Full))
    }

    fn take_eventless(&mut self, enabled: &[Enabled<'_>]) -> Result<(), Reason> {
        self.steps += 1;
        self.microstep(enabled)
    }

    /// Whether the state that declares `transition` has been active since the macrostep began.
    fn stays_in(&self, transition: &Transition) -> bool {
        self.change.exits.keeps(self.definition, transition.source)
    }

    fn occupant(&self) -> Occupant<'_> {
        Occupant { leaf: self.change.to.state(), context: self.current().context }
    }

    /// Takes transitions that exit different states together (`microstep` in SCXML).
    fn microstep(&mut self, enabled: &[Enabled<'_>]) -> Result<(), Reason> {
        let definition = self.definition;
        let mut exits = Exits::default();
        let mut next = None;
        for Enabled { transition, domain, .. } in enabled {
            let region = domain.unwrap_or(transition.source).and_then(|it| definition.region(it));
            self.change.moved_regions.extend(region);
            let (Some(target), Some(domain)) = (transition.target, *domain) else { continue };
            // A leaf that stays in itself exits nothing, so another transition may be exiting it.
            if domain == Some(target) && definition.is_leaf(target) {
                continue;
            }
            exits.add(definition, domain);
            self.change.exits.add(definition, domain);
            if region.is_some() {
                let current = next.as_ref().unwrap_or(&self.change.to);
                let leaves = [&[target], current.regions()].concat();
                next = Some(definition.configuration_with(current.state(), &leaves));
            } else {
                next = Some(definition.configuration(target));
            }
        }
        self.exit(&exits)?;
        enabled.iter().try_for_each(|it| self.act(&it.transition.actions, it.values))?;
        next.map_or(Ok(()), |next| self.enter(next, &exits, enabled))
    }

    /// Runs the actions of a transition, an `entry` or an `exit` (`executeContent` in SCXML).
    fn act(&mut self, actions: &Actions, event: &[Data]) -> Result<(), Reason> {
        if self.mode == Mode::Forced || actions.is_empty() {
            return Ok(());
        }
        self.assign(&actions.assign, event)?;
        self.append(&actions.append, event)?;
        self.send(&actions.send, event)?;
        actions.spawn.iter().try_for_each(|id| self.spawn(*id, event))
    }

    fn spawn(&mut self, id: InvocationId, event: &[Data]) -> Result<(), Reason> {
        let EvalContext { configuration, context, streams, .. } = self.current();
        // Charge for the run, the task or the child, and the input, which are all written later.
        self.charge(3 * WRITE_COST + field::size_cost(context) + field::size_cost(event))?;
        let spawned = Spawned {
            id,
            state: configuration.shared_name(),
            context: context.to_vec(),
            event: event.to_vec(),
            streams: streams.to_vec(),
        };
        self.change.effects.spawns.push(spawned);
        Ok(())
    }

    /// Evaluates the items of one `append` action, all with the stream lengths from before it.
    fn append(&mut self, items: &[(usize, Arc<Expression>)], event: &[Data]) -> Result<(), Reason> {
        let streams = self.definition.streams();
        for (index, expression) in items {
            let stream = &streams[*index];
            let value = expression
                .eval(&scope(&self.current(), event))
                .map_err(|error| Reason::eval_failed(expression, error))?;
            let item = stream
                .accept(value, self.eval.meter)
                .map_err(|error| Reason::InvalidField { source: FieldSource::Append, error })?;
            self.charge(WRITE_COST)?;
            self.change.effects.appends.push(Appended { stream: Arc::clone(&stream.name), item });
        }
        for (index, _) in items {
            let lengths = self.streams.get_or_insert_with(|| self.eval.streams.to_vec());
            lengths.resize(streams.len(), 0);
            lengths[*index] = lengths[*index].saturating_add(1);
        }
        Ok(())
    }

    fn send(&mut self, actions: &[SendAction], event: &[Data]) -> Result<(), Reason> {
        for action in actions {
            let SendValues { id, data, create } = action.eval(&scope(&self.current(), event))?;
            if data.iter().chain(&create).any(|json| json.len() > MAX_DATA_BYTES) {
                return Err(Reason::MessageTooLarge { event: action.event.to_string() });
            }
            self.charge(WRITE_COST)?;
            let machine = action.machine.clone();
            self.change.effects.messages.push(Outgoing {
                machine,
                id,
                event: action.event.clone(),
                data,
                create,
            });
        }
        Ok(())
    }

    /// Exits the active states in `exits`, innermost first (`exitStates` in SCXML).
    fn exit(&mut self, exits: &Exits) -> Result<(), Reason> {
        let definition = self.definition;
        for state in self.active_among(exits) {
            self.act(&definition.node(state).exit, &[])?;
        }
        self.change.started.stop_exited(definition, exits);
        self.failed_timers.retain(|(id, _)| self.change.started.find(*id).is_some());
        Ok(())
    }

    /// Returns the active states that `exits` includes, in the order in which they are exited.
    fn active_among(&self, exits: &Exits) -> SmallVec<[StateId; 8]> {
        let states = self.definition.active_states(&self.change.to);
        states.filter(|state| !exits.keeps(self.definition, *state)).collect()
    }

    /// Makes `next` the active states, and enters those in `exits`, outermost first (`enterStates` in
    /// SCXML). Each `entry` sees the event of the `enabled` transition that leads there.
    fn enter(
        &mut self,
        next: Configuration,
        exits: &Exits,
        enabled: &[Enabled<'_>],
    ) -> Result<(), Reason> {
        let definition = self.definition;
        self.change.to = next;
        let entered = self.active_among(exits);
        for &state in entered.iter().rev() {
            let cause = enabled.iter().find(|it| it.spans(definition, state));
            self.enter_state(state, cause.map(|it| it.event).unwrap_or_default())?;
        }
        if !entered.is_empty() && definition.are_regions_done(&self.change.to) {
            self.done.push_back(self.change.to.state());
        }
        Ok(())
    }

    fn enter_state(&mut self, state: StateId, event: EventData<'_>) -> Result<(), Reason> {
        let definition = self.definition;
        let node = definition.node(state);
        self.change.commits |= node.commit;
        if !node.entry.is_empty() {
            self.act(&node.entry, &event.project(&node.entry_event))?;
        }
        match node.parent {
            _ if !node.is_final => {}
            Some(parent) => self.done.push_back(parent),
            // A top-level final state ends the instance (`exitInterpreter` in SCXML).
            None => {
                self.act(&node.exit, &[])?;
                self.act(&definition.root().exit, &[])?;
                self.change.started = Timers::default();
                self.failed_timers.clear();
            }
        }
        self.start_timers(node);
        Ok(())
    }

    fn start_timers(&mut self, state: &State) {
        self.eval.meter.charge(state.timers.len().saturating_sub(1));
        for &id in &state.timers {
            let started = timers::start(self.definition, &self.current(), id);
            let running = started.unwrap_or_else(|reason| {
                self.failed_timers.push((id, reason));
                RunningTimer::off(id, self.eval.now_ms)
            });
            self.change.started.extend([running]);
        }
    }

    /// Applies `assign` tables to the context in order. Each sees the result of the previous one.
    fn assign(&mut self, tables: &[Assignments], event: &[Data]) -> Result<(), Reason> {
        for table in tables {
            let eval = self.current();
            let scope = scope(&eval, event);
            let mut context = eval.context.to_vec();
            // Charge only once for the size check of the context, which ends the macrostep.
            let size_cost = if self.tables == 0 { field::size_cost(&context) } else { 0 };
            self.charge(context.len() / ITEMS_PER_UNIT + size_cost)?;
            let mut assigned = RunningSize::default();
            for (index, value) in table {
                let value = value
                    .eval_optional(&scope)
                    .map_err(|error| Reason::eval_failed(value, error))?;
                let field = &self.definition.context()[*index];
                let value = field.accept(value, eval.meter).map_err(invalid_assignment)?;
                context[*index] = assigned.add(&field.name, value).map_err(invalid_assignment)?;
            }
            self.change.context = Some(context);
            self.tables += 1;
        }
        Ok(())
    }

    /// Returns the instance with the changes that the macrostep has made so far.
    fn current(&self) -> EvalContext<'_> {
        let context = self.change.context.as_deref().unwrap_or(self.eval.context);
        let streams = self.streams.as_deref().unwrap_or(self.eval.streams);
        EvalContext { configuration: &self.change.to, context, streams, ..*self.eval }
    }

    fn charge(&self, cost: usize) -> Result<(), Reason> {
        self.eval.meter.charge(cost);
        if self.eval.meter.spent() > self.max_spent { Err(Reason::OverBudget) } else { Ok(()) }
    }

    /// Starts a new instance by entering the root and all active states (`interpret` in SCXML).
    /// An import ignores state limits, because the instance had a slot at its origin.
    pub(crate) fn start(mut self) -> Result<StateChange, Reason> {
        let definition = self.definition;
        let eval = self.eval;
        self.stored = None;
        self.act(&definition.root().entry, &[])?;
        self.start_timers(definition.root());
        let mut all = Exits::default();
        all.add(definition, None);
        self.enter(eval.configuration.clone(), &all, &[])?;
        let mode = self.mode;
        let change = self.finish()?;
        if mode == Mode::Full {
            let context = change.context.as_deref().unwrap_or(eval.context);
            admit(definition, eval, None, Occupant { leaf: change.to.state(), context })?;
        }
        Ok(change)
    }
}

/// Keeps one of any two transitions that exit the same one of the active `leaves`: the one whose
/// source is inside the other's, or else the first (`removeConflictingTransitions` in SCXML).
fn without_conflicts<'e>(
    definition: &Definition,
    leaves: &[StateId],
    selected: Vec<Enabled<'e>>,
) -> Vec<Enabled<'e>> {
    if selected.len() < 2 {
        return selected;
    }
    let mut kept: Vec<Enabled<'e>> = Vec::new();
    for later in selected {
        let conflicts = |earlier: &Enabled<'_>| {
            leaves.iter().any(|it| earlier.spans(definition, *it) && later.spans(definition, *it))
        };
        let overrides = |earlier: &Enabled<'_>| {
            let source = later.transition.source;
            source.is_some_and(|it| is_below(definition, it, earlier.transition.source))
        };
        if kept.iter().filter(|it| conflicts(it)).all(overrides) {
            kept.retain(|it| !conflicts(it));
            kept.push(later);
        }
    }
    kept
}

/// Forces an instance into the states in `paths`, like a transition with `reenter`, but without
/// actions or further transitions. If they are all in active regions, the other regions stay as they
/// are. Fails if a timer's deadline cannot be computed, or if nothing would take a due `onDone`.
pub(super) fn force_into(
    definition: &Definition,
    eval: &EvalContext<'_>,
    paths: &str,
) -> Result<StateChange, Reason> {
    let from = eval.configuration;
    let unknown = || Reason::UnknownState { to: paths.to_owned() };
    let targets = definition.parse_states(paths).ok_or_else(unknown)?;
    let mut to = definition.common_configuration(&targets).ok_or_else(unknown)?;
    let mut exits = Exits::default();
    for &target in &targets {
        let region = definition.region(target).filter(|it| definition.is_active(from, *it));
        let leaf = from.regions().iter().find(|it| definition.region(**it) == region);
        let domain = definition.domain(Some(*leaf.unwrap_or(&from.state())), target, true);
        exits.add(definition, if region == Some(target) { region } else { domain });
    }
    if to.state() == from.state() {
        let kept = from.regions().iter().filter(|leaf| exits.keeps(definition, **leaf));
        let leaves: Vec<StateId> = kept.chain(to.regions()).copied().collect();
        to = definition.configuration_with(to.state(), &leaves);
    }
    if definition.are_regions_done(&to) && !definition.node(to.state()).on_done.is_empty() {
        return Err(Reason::SkipsOnDone);
    }

    let mut step = Macrostep::new(definition, eval, Mode::Forced);
    // Restart the timers of the root, which were stopped when the instance ended.
    if definition.is_final(from.state()) {
        step.change.to = to.clone();
        step.start_timers(definition.root());
    }
    step.enter(to, &exits, &[])?;
    step.change.exits = exits;
    step.finish()
}

fn invalid_assignment(error: field::FieldError) -> Reason {
    Reason::InvalidField { source: FieldSource::Assignment, error }
}
