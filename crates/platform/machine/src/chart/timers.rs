//! Decides when a timer expires and what it then does, without changing anything.

use quorate_definition::expr::{Data, Timestamp};
use quorate_definition::{
    Configuration, Definition, MAX_TIMEOUT_MS, Schedule, Timer, TimerId, TimerKind,
};

use super::change::StateChange;
use super::eval::{EvalContext, scope};
use super::fire::check_capacity;
use super::macrostep::{Macrostep, Mode};
use super::repeat::{Recurrence, is_unchanged};
use super::running::{RunningTimer, Timers};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Hazard, Reason};

/// Starts a timer at `eval.now_ms`. An `after` timer whose expression is null never expires.
pub(crate) fn start(
    definition: &Definition,
    eval: &EvalContext<'_>,
    id: TimerId,
) -> Result<RunningTimer, Reason> {
    let Timer { kind, schedule, .. } = definition.timer(id);
    let now_ms = eval.now_ms;
    let running = |at_ms| Ok(RunningTimer::new(id, now_ms, at_ms));
    let expression = match schedule {
        Schedule::Fixed(delay_ms) => return running(now_ms.saturating_add(*delay_ms)),
        Schedule::Delay(expression) | Schedule::At(expression) => expression,
        // A repeating timer receives its deadline at the end of the macrostep.
        Schedule::Repeat(_) => return running(RunningTimer::NEVER),
    };
    let scope = scope(eval, &[]);
    let is_after = *kind == TimerKind::After;
    let value = if is_after { expression.eval_optional(&scope) } else { expression.eval(&scope) };
    let value = value.map_err(|error| Reason::eval_failed(expression, error))?;
    if value == Data::Null {
        return running(RunningTimer::NEVER);
    }
    if matches!(schedule, Schedule::At(_)) {
        // Keep a deadline in the past unchanged, so that overdue timers fire in deadline order.
        let at_ms = u64::try_from(value.as_instant_ms()).unwrap_or(0);
        return running(at_ms.min(now_ms.saturating_add(MAX_TIMEOUT_MS)));
    }
    let value_ms = u64::try_from(value.as_delay_ms()).unwrap_or(0);
    running(now_ms.saturating_add(value_ms.clamp(u64::from(!is_after), MAX_TIMEOUT_MS)))
}

/// The effect of firing an expired timer.
pub(crate) struct Expiry {
    /// The change that the timer's transition makes, or `None` if all its guards are false.
    pub(crate) result: Result<Option<StateChange>, Reason>,
    /// The next occurrence of a repeating timer, unless the transition stops or restarts it.
    pub(crate) next: Option<RunningTimer>,
}

/// Decides the effect of a timer whose deadline has passed.
pub(crate) fn expire(definition: &Definition, eval: &EvalContext<'_>, due: RunningTimer) -> Expiry {
    let timer = definition.timer(due.id);
    let Schedule::Repeat(repeat) = &timer.schedule else {
        return Expiry { result: take_transition(definition, eval, due), next: None };
    };
    let recurrence = match Recurrence::of(eval, repeat) {
        Ok(recurrence) => recurrence,
        Err(reason) => {
            let next = Some(RunningTimer::off(due.id, eval.now_ms));
            return Expiry { result: Err(reason), next };
        }
    };
    // Recompute the deadline, which may come from older time zone rules. If the new rules make it
    // later, firing now would run the same local time twice.
    let current = recurrence.start(due.id, due.started_ms, eval.meter);
    if current.at_ms > eval.now_ms {
        return Expiry { result: Ok(None), next: Some(current) };
    }
    let next = Some(recurrence.restart(due, eval.now_ms, eval.meter));
    Expiry { result: take_transition(definition, eval, due), next }
}

/// Decides the effect of retrying a timer whose transition failed. A repeating timer fires even if
/// its schedule has changed since, and keeps the next occurrence that it has in `running`.
pub(crate) fn retry(
    definition: &Definition,
    eval: &EvalContext<'_>,
    due: RunningTimer,
    running: &Timers,
) -> Expiry {
    let timer = definition.timer(due.id);
    // If the schedule is invalid, the timer may never have been due, so do not fire it unchecked.
    if let Schedule::Repeat(repeat) = &timer.schedule
        && Recurrence::of(eval, repeat).is_err()
    {
        return expire(definition, eval, due);
    }
    Expiry { result: take_transition(definition, eval, due), next: running.find(due.id) }
}

/// Takes the first transition of a timer whose guard is true and whose target is not full.
fn take_transition(
    definition: &Definition,
    eval: &EvalContext<'_>,
    due: RunningTimer,
) -> Result<Option<StateChange>, Reason> {
    let event = &[Data::Timestamp(Timestamp::from_ms(due.scheduled_ms()))];
    let scope = scope(eval, event);
    let mut full_state = None;
    let max_spent = eval.meter.spent().saturating_add(MACROSTEP_BUDGET);
    for transition in &definition.timer(due.id).transitions {
        if let Some(guard) = &transition.guard {
            let value = guard.eval(&scope).map_err(|error| Reason::eval_failed(guard, error))?;
            if value != Data::Bool(true) {
                continue;
            }
        }
        if eval.meter.spent() > max_spent {
            return Err(Reason::OverBudget);
        }
        let change = Macrostep::new(definition, eval, Mode::Full).expire(transition, event)?;
        match check_capacity(definition, eval, &change) {
            Ok(()) => return Ok(Some(change)),
            Err(reason) => full_state = full_state.or(Some(reason)),
        }
    }
    full_state.map_or(Ok(None), Err)
}

/// The state, context and timers of an instance before a migration.
pub(crate) struct Migrating<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) configuration: &'a Configuration,
    pub(crate) context: &'a [Data],
    pub(crate) timers: &'a Timers,
    /// When the instance's `retain` period began. Only meaningful if its state is final.
    pub(crate) ended_ms: u64,
}

impl<'a> Migrating<'a> {
    /// Finds the old version's timer that corresponds to the timer `id` of `new`: it has the same
    /// name, in the matching state. `to` has the new states; `rename` maps old state paths to new.
    pub(crate) fn predecessor(
        &self,
        new: &Definition,
        to: &Configuration,
        id: TimerId,
        rename: impl Fn(&'a str) -> String,
    ) -> Option<TimerId> {
        let corresponds = |before: &Timer, after: &Timer| {
            before.name == after.name
                && match (before.state, after.state) {
                    (Some(from), Some(to)) => {
                        let from = self.definition.state_name(from);
                        let to = new.state_name(to);
                        from == to || rename(from) == to
                    }
                    (from, to) => from == to,
                }
        };
        // A timer of the leaf also survives a migration to a leaf with another path, if that has a
        // timer of the same name. A timer of that name in the same state as before takes precedence.
        let moves_with_leaf = |before: &Timer, after: &Timer| {
            before.name == after.name
                && (before.state, after.state)
                    == (Some(self.configuration.state()), Some(to.state()))
                && !new.timers(to).any(|other| corresponds(before, new.timer(other)))
        };
        let find = |is_match: &dyn Fn(&Timer, &Timer) -> bool| {
            let mut timers = self.definition.timers(self.configuration);
            timers.find(|it| is_match(self.definition.timer(*it), new.timer(id)))
        };
        find(&corresponds).or_else(|| find(&moves_with_leaf))
    }
}

/// The timers of an instance after a migration.
#[derive(Default)]
pub(crate) struct MigratedTimers {
    pub(crate) timers: Timers,
    /// The number of timers that the migration has added, or whose deadline it has changed.
    pub(crate) changed: u64,
    /// Reasons to refuse the migration: timers that would fire immediately, or a second time.
    pub(crate) hazards: Vec<Hazard>,
}

/// Returns the timers of an instance that migrates to `eval.configuration` in the version `new`.
/// Fails if a deadline cannot be computed.
///
/// A timer that has a [`predecessor`](Migrating::predecessor) keeps its deadline, or stays fired.
/// If its expression has changed, the deadline is recomputed from the old start time. New timers
/// start now, and so does a repeating timer whose schedule has changed.
pub(crate) fn migrate(
    old: &Migrating<'_>,
    new: &Definition,
    eval: &EvalContext<'_>,
    predecessor: impl Fn(TimerId) -> Option<TimerId>,
) -> Result<MigratedTimers, Reason> {
    eval.meter
        .charge(new.timers(eval.configuration).count().saturating_sub(1) * old.timers.len().max(1));
    let mut migrated = MigratedTimers::default();
    let mut lost: Vec<_> = old.definition.timers(old.configuration).collect();
    let mut added = None;
    for id in new.timers(eval.configuration) {
        let previous = predecessor(id);
        lost.retain(|it| Some(*it) != previous);
        added = added.or(previous.is_none().then_some(id));
        let running = previous.and_then(|previous| old.timers.find(previous));
        if running.is_none() && previous.is_some() && !repeats(new.timer(id)) {
            continue;
        }
        let timer = carry_over(old, running, new, id, eval)?;
        if timer.at_ms != running.map_or(RunningTimer::NEVER, |it| it.at_ms) {
            migrated.changed += 1;
            if timer.at_ms <= eval.now_ms {
                migrated
                    .hazards
                    .push(Hazard::TimerOverdue { timer: new.timer(id).name.to_string() });
            }
        }
        migrated.timers.extend([timer.not_before(eval.now_ms)]);
    }
    let fired = lost.into_iter().find(|id| old.timers.find(*id).is_none());
    migrated.hazards.extend(fired.zip(added).map(|(fired, added)| Hazard::TimerRepeated {
        old: old.definition.timer(fired).name.to_string(),
        new: new.timer(added).name.to_string(),
    }));
    Ok(migrated)
}

/// Returns the timers of an instance that is imported into `eval.configuration`. Top-level timers count
/// from the instance's creation, state timers from `entered_ms`, and repeating timers from now.
pub(crate) fn import(
    definition: &Definition,
    eval: &EvalContext<'_>,
    entered_ms: u64,
    allow_overdue: bool,
) -> Result<Timers, Reason> {
    let mut timers = Timers::default();
    for id in definition.timers(eval.configuration) {
        let timer = definition.timer(id);
        let running = if let Schedule::Repeat(repeat) = &timer.schedule {
            Recurrence::of(eval, repeat)?.start(id, eval.now_ms, eval.meter)
        } else {
            let now_ms = if timer.state.is_some() { entered_ms } else { eval.created_ms };
            start(definition, &EvalContext { now_ms, ..*eval }, id)?
        };
        if running.at_ms < eval.now_ms && !allow_overdue {
            return Err(Reason::TimerOverdue { timer: timer.name.to_string() });
        }
        timers.extend([running.not_before(eval.now_ms)]);
    }
    Ok(timers)
}

fn repeats(timer: &Timer) -> bool {
    matches!(timer.schedule, Schedule::Repeat(_))
}

/// Computes the timer `id` of version `new` in a migration. `running` is its old counterpart.
fn carry_over(
    old: &Migrating<'_>,
    running: Option<RunningTimer>,
    new: &Definition,
    id: TimerId,
    eval: &EvalContext<'_>,
) -> Result<RunningTimer, Reason> {
    let timer = new.timer(id);
    let previous = running.map(|it| &old.definition.timer(it.id).schedule);
    let is_kept = match (previous, &timer.schedule) {
        (Some(Schedule::Fixed(a)), Schedule::Fixed(b)) => a == b,
        (Some(Schedule::Delay(a)), Schedule::Delay(b))
        | (Some(Schedule::At(a)), Schedule::At(b)) => a.has_tokens_of(b),
        (Some(Schedule::Repeat(a)), Schedule::Repeat(b)) => {
            let before =
                EvalContext { configuration: old.configuration, context: old.context, ..*eval };
            is_unchanged(&Recurrence::of(&before, a), &Recurrence::of(eval, b))
        }
        _ => false,
    };
    if let Some(running) = running.filter(|_| is_kept) {
        return Ok(RunningTimer { id, ..running });
    }
    if let Schedule::Repeat(repeat) = &timer.schedule {
        return Ok(Recurrence::of(eval, repeat)?.start(id, eval.now_ms, eval.meter));
    }
    let has_started = |it: &RunningTimer| {
        it.at_ms != RunningTimer::NEVER && !repeats(old.definition.timer(it.id))
    };
    let now_ms =
        if timer.kind == TimerKind::Retain && old.definition.is_final(old.configuration.state()) {
            old.ended_ms
        } else {
            running.filter(has_started).map_or(eval.now_ms, |it| it.started_ms)
        };
    start(new, &EvalContext { now_ms, ..*eval }, id)
}

/// The pseudo-event name of a timer, for metrics and failure records. No real event can have this
/// name.
pub(crate) fn label(timer: &Timer) -> String {
    match timer.kind {
        TimerKind::After => format!("(after {})", timer.name),
        TimerKind::Timeout | TimerKind::Retain => format!("({})", timer.name),
    }
}
