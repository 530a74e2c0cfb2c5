//! Executes a macrostep: one transition, and all transitions that follow from it.
//!
//! This is the algorithm of [SCXML, appendix D], whose names the comments give. Without parallel
//! regions, the active states are one leaf and its ancestors, so its sets become paths in the tree.
//!
//! A *microstep* takes one transition: it exits states from the leaf upwards, applies the
//! transition's actions, and enters states downwards. A *macrostep* is one microstep for an
//! event or a timer, followed by those for `always` and `onDone` until the instance is at rest.
//! Nothing is written here: the result is a [`StateChange`], so a macrostep that fails has no
//! effect.
//!
//! [SCXML, appendix D]: https://www.w3.org/TR/scxml/#AlgorithmforSCXMLInterpretation

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_definition::expr::{Data, Expression};
use quorate_definition::field::{self, Field, RunningSize, check_size};
use quorate_definition::message::{SendAction, SendValues};
use quorate_definition::meter::ITEMS_PER_UNIT;
use quorate_definition::{
    Actions, Assignments, Definition, Schedule, State, StateId, TimerId, Transition,
};

use super::change::{Appended, Outgoing, StateChange, is_above};
use super::eval::{EvalContext, scope};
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
    /// The effect of the macrostep so far. `change.to` is the current leaf.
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

/// The result of trying an `always` or `onDone` transition.
enum Attempt {
    Taken,
    GuardFalse,
    /// The transition would enter a state whose limit has no free slot for the instance.
    Full(Limit),
}

impl<'a> Macrostep<'a> {
    pub(crate) fn new(definition: &'a Definition, eval: &'a EvalContext<'a>, mode: Mode) -> Self {
        let change = StateChange::none(eval.state);
        let max_spent = eval.meter.spent().saturating_add(MACROSTEP_BUDGET);
        Macrostep {
            definition,
            eval,
            stored: Some(Occupant { leaf: eval.state, context: eval.context }),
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

    /// Queues the done event of the current leaf, whose invocations have all ended. The macrostep
    /// handles the event after its first transition.
    pub(crate) fn raise_done(&mut self) {
        self.done.push_back(self.change.to);
    }

    /// Runs the macrostep for an event's `transition`. Its actions see `values` as `event`.
    pub(crate) fn propose(
        mut self,
        transition: &Transition,
        event: EventData<'_>,
        values: &[Data],
    ) -> Result<StateChange, Reason> {
        let source = self.definition.effective_source(self.change.to, transition);
        self.microstep(source, transition, event, values)?;
        self.finish()
    }

    /// Runs the macrostep for a timer's `transition`. Its actions see `values` as `event`.
    pub(crate) fn expire(
        mut self,
        transition: &Transition,
        values: &[Data],
    ) -> Result<StateChange, Reason> {
        self.microstep(transition.source, transition, EventData::default(), values)?;
        self.finish()
    }

    /// Takes the `always` and `onDone` transitions that a migration or a freed slot has enabled.
    /// `done` is a state that the migration has completed, whose `onDone` is now due.
    pub(crate) fn resume(mut self, done: Option<StateId>) -> Result<StateChange, Reason> {
        self.done.extend(done);
        self.finish()
    }

    /// Takes `always` and `onDone` transitions until none is enabled (`mainEventLoop` in SCXML).
    fn finish(mut self) -> Result<StateChange, Reason> {
        let mut has_changed = true;
        while self.mode != Mode::Forced && !self.definition.is_final(self.change.to) {
            let before = self.progress();
            if has_changed && self.take_always()? {
                // As in XState, an `always` that changes nothing is not taken again.
                has_changed = before != self.progress();
            } else if let Some(parent) = self.done.pop_front() {
                has_changed |= self.take_done(parent)?;
            } else {
                break;
            }
        }
        if self.definition.is_final(self.change.to) {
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
    fn progress(&self) -> (StateId, usize, usize) {
        (self.change.to, self.tables, self.change.appends.len())
    }

    /// Starts the repeating timers whose state was entered, or whose schedule has changed. This
    /// runs at the end of the macrostep, because schedules are computed from the final context.
    fn schedule_repeating_timers(&mut self) -> Result<(), Reason> {
        let definition = self.definition;
        for id in definition.timers(self.change.to) {
            let Schedule::Repeat(repeat) = &definition.timer(id).schedule else { continue };
            let new = Recurrence::of(definition, &self.current(), repeat);
            let was_entered = self.change.started.find(id).is_some();
            if !was_entered && is_unchanged(&Recurrence::of(definition, self.eval, repeat), &new) {
                continue;
            }
            let running = new?.start(id, self.eval.now_ms, self.eval.meter);
            self.change.started.extend([running]);
        }
        Ok(())
    }

    /// Takes the innermost enabled `always` transition (`selectEventlessTransitions` in SCXML), and
    /// returns whether there was one. Queues the instance for each full limit that blocks one.
    fn take_always(&mut self) -> Result<bool, Reason> {
        self.change.awaited = AwaitedLimits::default();
        let definition = self.definition;
        for transition in definition.active(self.change.to).flat_map(|state| &state.always[..]) {
            match self.attempt(transition)? {
                Attempt::Taken => return Ok(true),
                Attempt::GuardFalse => {}
                Attempt::Full(limit) => self.change.awaited.add(limit, self.stays_in(transition)),
            }
        }
        Ok(false)
    }

    /// Queues a forced or imported instance for a slot in each limited state that its `always`
    /// transitions target. Guards and actions run only later, so they cannot fail the command.
    fn await_limited_targets(&mut self) {
        let definition = self.definition;
        let from = self.occupant();
        let mut awaited = AwaitedLimits::default();
        let always = definition.active(from.leaf).flat_map(|state| &state.always[..]);
        for target in always.filter_map(|transition| transition.target) {
            let to = Occupant { leaf: definition.initial_leaf(target), ..from };
            let innermost = entered_limits(definition, Some(from), to, self.eval.meter).next();
            innermost.into_iter().for_each(|limit| awaited.add(limit, false));
        }
        self.change.awaited = awaited;
    }

    /// Handles the done event of `parent`, and returns whether a transition was taken. The event is
    /// dropped if an `always` transition has exited `parent` meanwhile. Fails if no `onDone`
    /// transition is enabled, because the event is never raised again.
    fn take_done(&mut self, parent: StateId) -> Result<bool, Reason> {
        let definition = self.definition;
        let on_done = &definition.node(parent).on_done;
        if on_done.is_empty() || !definition.is_within(self.change.to, parent) {
            return Ok(false);
        }
        let mut first_full = None;
        for transition in on_done {
            match self.attempt(transition)? {
                Attempt::Taken => return Ok(true),
                Attempt::GuardFalse => {}
                Attempt::Full(limit) => first_full = first_full.or(Some(limit)),
            }
        }
        Err(match first_full {
            Some(limit) => limit.reached(definition),
            None => Reason::NoDoneTransition { state: definition.state_name(parent).to_owned() },
        })
    }

    /// Takes an `always` or `onDone` transition, unless its guard or a state limit disables it.
    ///
    /// A guard that cannot be evaluated fails the macrostep. SCXML (section 5.9.1) treats it as
    /// false, which could select the wrong transition.
    fn attempt(&mut self, transition: &Transition) -> Result<Attempt, Reason> {
        self.charge(TRANSITION_COST)?;
        if let Some(guard) = &transition.guard {
            let value = guard.eval(&scope(self.definition, &self.current(), &[]));
            if value.map_err(|error| Reason::eval_failed(guard, error))? != Data::Bool(true) {
                return Ok(Attempt::GuardFalse);
            }
        }
        if self.steps == MAX_MICROSTEPS {
            let state = self.definition.state_name(self.change.to).to_owned();
            return Err(Reason::Unsettled { state });
        }
        if !self.definition.has_limits() {
            self.microstep(transition.source, transition, EventData::default(), &[])?;
        } else if let Some(limit) = self.microstep_unless_full(transition)? {
            return Ok(Attempt::Full(limit));
        }
        self.steps += 1;
        Ok(Attempt::Taken)
    }

    /// Takes `transition`, or returns the full state limit that it would enter. Limits depend on
    /// the context after the actions, so the transition is taken first, and then rolled back.
    fn microstep_unless_full(&mut self, transition: &Transition) -> Result<Option<Limit>, Reason> {
        let Macrostep { definition, eval, stored, .. } = *self;
        let ticket = eval.ticket.filter(|_| self.stays_in(transition));
        // Keep earlier messages and stream items out of the rollback copy, as they can be large.
        let messages = std::mem::take(&mut self.change.messages);
        let appends = std::mem::take(&mut self.change.appends);
        self.charge(eval.context.len() / ITEMS_PER_UNIT + self.change.awaited.limits.len())?;
        let before = self.clone();

        self.microstep(transition.source, transition, EventData::default(), &[])?;
        let full = entered_limits(definition, Some(before.occupant()), self.occupant(), eval.meter)
            .find(|limit| is_full(definition, eval, stored, ticket, limit));
        if full.is_some() {
            *self = before;
        }
        self.change.messages.splice(..0, messages);
        self.change.appends.splice(..0, appends);
        Ok(full)
    }

    /// Whether the state that declares `transition` has been active since the macrostep began.
    fn stays_in(&self, transition: &Transition) -> bool {
        transition.source.is_none_or(|state| is_above(self.definition, state, self.change.exited))
    }

    fn occupant(&self) -> Occupant<'_> {
        Occupant { leaf: self.change.to, context: self.current().context }
    }

    /// Takes one transition, as if the state `source` declared it (`microstep` in SCXML).
    fn microstep(
        &mut self,
        source: Option<StateId>,
        transition: &Transition,
        event: EventData<'_>,
        values: &[Data],
    ) -> Result<(), Reason> {
        let Some(target) = transition.target else {
            return self.act(&transition.actions, values);
        };
        let domain = self.definition.domain(source, target, transition.reenter);
        self.exit_up_to(domain)?;
        self.act(&transition.actions, values)?;
        self.change.to = self.definition.initial_leaf(target);
        self.enter_down_to(self.change.to, domain, event)
    }

    /// Runs the actions of a transition, an `entry` or an `exit` (`executeContent` in SCXML).
    fn act(&mut self, actions: &Actions, event: &[Data]) -> Result<(), Reason> {
        if self.mode == Mode::Forced || actions.is_empty() {
            return Ok(());
        }
        self.assign(&actions.assign, event)?;
        self.append(&actions.append, event)?;
        self.send(&actions.send, event)
    }

    /// Evaluates the items of one `append` action, all with the stream lengths from before it.
    fn append(&mut self, items: &[(usize, Arc<Expression>)], event: &[Data]) -> Result<(), Reason> {
        let streams = self.definition.streams();
        for (index, expression) in items {
            let stream = &streams[*index];
            let value = expression
                .eval(&scope(self.definition, &self.current(), event))
                .map_err(|error| Reason::eval_failed(expression, error))?;
            let item = stream
                .accept(value, self.eval.meter)
                .map_err(|error| Reason::InvalidField { source: FieldSource::Append, error })?;
            self.charge(WRITE_COST)?;
            self.change.appends.push(Appended { stream: Arc::clone(&stream.name), item });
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
            let SendValues { id, data, create } =
                action.eval(&scope(self.definition, &self.current(), event))?;
            if data.iter().chain(&create).any(|json| json.len() > MAX_DATA_BYTES) {
                return Err(Reason::MessageTooLarge { event: action.event.to_string() });
            }
            self.charge(WRITE_COST)?;
            let machine = action.machine.clone();
            self.change.messages.push(Outgoing {
                machine,
                id,
                event: action.event.clone(),
                data,
                create,
            });
        }
        Ok(())
    }

    /// Exits the active states below `domain`, innermost first (`exitStates` in SCXML).
    fn exit_up_to(&mut self, domain: Option<StateId>) -> Result<(), Reason> {
        let definition = self.definition;
        let mut outermost = None;
        for state in definition.ancestors(self.change.to).take_while(|it| Some(*it) != domain) {
            self.act(&definition.node(state).exit, &[])?;
            outermost = Some(state);
        }
        let Some(outermost) = outermost else { return Ok(()) };
        self.change.started.stop_within(definition, outermost);
        self.failed_timers.retain(|(id, _)| self.change.started.find(*id).is_some());
        // Track the macrostep's outermost exited state, which decides the stored timers to stop.
        let exited = &mut self.change.exited;
        if exited.is_none_or(|earlier| definition.is_within(earlier, outermost)) {
            *exited = Some(outermost);
        }
        Ok(())
    }

    /// Enters the states below `domain` down to `state`, outermost first (`enterStates` in SCXML).
    fn enter_down_to(
        &mut self,
        state: StateId,
        domain: Option<StateId>,
        event: EventData<'_>,
    ) -> Result<(), Reason> {
        if Some(state) == domain {
            return Ok(());
        }
        let definition = self.definition;
        let node = self.definition.node(state);
        if let Some(parent) = node.parent {
            self.enter_down_to(parent, domain, event)?;
        }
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
            let scope = scope(self.definition, &eval, event);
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
        EvalContext { state: self.change.to, context, streams, ..*self.eval }
    }

    fn charge(&self, cost: usize) -> Result<(), Reason> {
        self.eval.meter.charge(cost);
        if self.eval.meter.spent() > self.max_spent { Err(Reason::OverBudget) } else { Ok(()) }
    }

    /// Starts a new instance by entering the root and the states down to `target` (`interpret` in
    /// SCXML). An import ignores state limits, because the instance had a slot at its origin.
    fn start(mut self, target: StateId) -> Result<StateChange, Reason> {
        let definition = self.definition;
        let eval = self.eval;
        self.stored = None;
        self.change.to = definition.initial_leaf(target);
        self.act(&definition.root().entry, &[])?;
        self.start_timers(definition.root());
        self.enter_down_to(self.change.to, None, EventData::default())?;
        let mode = self.mode;
        let change = self.finish()?;
        if mode == Mode::Full {
            let context = change.context.as_deref().unwrap_or(eval.context);
            admit(definition, eval, None, Occupant { leaf: change.to, context })?;
        }
        Ok(change)
    }
}

/// Starts a new instance with the context in `eval`. If `state` is given, the instance starts in
/// that state's initial leaf, and runs no actions and no further transitions.
pub(crate) fn start_instance(
    definition: &Definition,
    eval: &EvalContext<'_>,
    state: Option<StateId>,
) -> Result<StateChange, Reason> {
    let mode = if state.is_some() { Mode::Forced } else { Mode::Full };
    Macrostep::new(definition, eval, mode).start(state.unwrap_or(definition.initial()))
}

/// Forces an instance into the initial leaf of `target`, like a transition with `reenter`, but
/// without actions or further transitions. Fails if a timer's deadline cannot be computed.
pub(super) fn force_into(
    definition: &Definition,
    eval: &EvalContext<'_>,
    target: StateId,
) -> Result<StateChange, Reason> {
    let mut step = Macrostep::new(definition, eval, Mode::Forced);
    // Restart the timers of the root, which were stopped when the instance ended.
    if definition.is_final(eval.state) {
        step.change.to = definition.initial_leaf(target);
        step.start_timers(definition.root());
        step.change.to = eval.state;
    }
    let source = Some(eval.state);
    let target = Some(target);
    let transition = Transition { source, target, reenter: true, ..Transition::default() };
    step.expire(&transition, &[])
}

fn invalid_assignment(error: field::FieldError) -> Reason {
    Reason::InvalidField { source: FieldSource::Assignment, error }
}
