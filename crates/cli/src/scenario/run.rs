//! Plays the steps of a scenario, and checks their expectations.

use std::sync::Arc;

use quorate_api::batch::Mutation;
use quorate_api::history::{HistoryKind, MAX_ORIGINAL_TIME_MS};
use quorate_api::instance::{Instance, Timer};
use quorate_api::outcome::Outcome;
use quorate_machine::simulation::{Caller, Simulation};
use quorate_machine::{Definition, Filter, Kind, is_within_path};
use serde_json::Value;
use toml::Spanned;

use super::file::{Deadline, Delay, Expect, Fault, Scenario, Step, Time};
use super::incidents::{NewIncidents, check_waiting, repair};
use super::tasks::{check_input, check_tasks};
use crate::output::timestamp;

/// The instance of a step that names none.
const DEFAULT_ID: &str = "1";
/// Ends a step in which timers keep starting each other.
const MAX_TIMERS_PER_STEP: usize = 100_000;

/// Runs a scenario in an empty registry, up to its first failure. The first definition is the one
/// under test.
pub(super) fn run(
    definitions: &[Arc<Definition>],
    scenario: &Scenario,
    start_ms: u64,
) -> Result<(), Fault> {
    let mut simulation = Simulation::new(&definitions[0], start_ms);
    for other in &definitions[1..] {
        simulation.define(other);
    }
    for step in &scenario.steps {
        let machine = step.get_ref().machine.as_deref().unwrap_or(definitions[0].name());
        let definition = simulation.registry.definition(machine, None).map_err(|_| {
            Fault::at(step, format!("no file in `with` defines the machine {machine:?}"))
        })?;
        machine.clone_into(&mut simulation.machine);
        let id = step.get_ref().id.as_deref().unwrap_or(DEFAULT_ID);
        play(&mut simulation, &definition, id, step).map_err(|fault| {
            let now = timestamp(simulation.now_ms);
            let hint = match simulation.instance(id) {
                Some(Instance { state, context, .. }) => {
                    format!("at {now}, instance {id} is in {state} with {}", Value::Object(context))
                }
                None => format!("at {now}, instance {id} does not exist"),
            };
            Fault { hint: Some(hint), ..fault }
        })?;
    }
    Ok(())
}

fn play(
    simulation: &mut Simulation,
    definition: &Definition,
    id: &str,
    spanned: &Spanned<Step>,
) -> Result<(), Fault> {
    let step = spanned.get_ref();
    let first_index = simulation.index + 1;
    let mut incidents = NewIncidents::after(simulation);
    let mutation = Mutation {
        id: id.to_owned(),
        context: step.create.as_ref().map(|context| context.0.clone()),
        state: step.start_in.clone(),
        event: step.event.clone(),
        to: step.to.clone(),
        data: step.data.as_ref().map(|data| data.0.clone()),
        ..Mutation::default()
    };
    let caller = Caller { actor: step.actor.clone(), roles: step.roles.clone() };
    let writes = step.create.is_some() || step.event.is_some() || step.to.is_some();
    let mut outcome = writes.then(|| simulation.mutate(mutation, caller));
    let mut worked = None;
    if let Some((task, action)) = step.task_action() {
        advance(simulation, simulation.task_ready_ms(id, task, &action), &mut incidents, spanned)?;
        match simulation.work(id, task, action) {
            Ok(result) => worked = Some(result),
            Err(rejection) => outcome = Some(Outcome::Rejected(*rejection)),
        }
    }
    let repaired = step.remedy().map(|(name, remedy)| repair(simulation, id, name, remedy));

    let until_ms = match (step.skip, step.until) {
        (Some(Delay(delay_ms)), _) => simulation.now_ms.saturating_add(delay_ms),
        (_, Some(Time(time_ms))) => time_ms,
        (None, None) => simulation.now_ms,
    };
    advance(simulation, until_ms, &mut incidents, spanned)?;

    incidents.check(simulation, spanned)?;
    let rejection = match (&outcome, &repaired) {
        (Some(Outcome::Rejected(it)), _) => Some((it.code.as_str(), it.detail.clone())),
        (_, Some(Err(error))) => Some((error.code.as_str(), error.message.clone())),
        // A rejected message or deferred event is also in the history, but one expectation suffices.
        _ if step.expect.expects_incidents() && step.expect.rejected.is_none() => None,
        _ => background_rejection(simulation, id, first_index),
    };
    match (&step.expect.rejected, rejection) {
        (None, None) => {}
        (None, Some((code, detail))) => {
            return Err(Fault::at(spanned, format!("unexpected rejection: {code}: {detail}")));
        }
        (Some(expected), Some((code, _))) if expected.get_ref() == code => {}
        (Some(expected), found) => {
            let found = found.map_or("none".to_owned(), |(code, why)| format!("{code}: {why}"));
            return Err(mismatch(expected, "rejection", expected.get_ref(), found));
        }
    }
    check_input(&step.expect, worked.as_ref())?;
    check_tasks(&step.expect, &simulation.open_tasks(id))?;
    check_waiting(simulation, &step.expect)?;
    let instance = simulation.instance(id);
    equal(
        step.expect.ignored.as_ref(),
        "ignored =",
        &matches!(outcome, Some(Outcome::Ignored(_))),
    )?;
    let is_deferred = matches!(outcome, Some(Outcome::Deferred(_)));
    if is_deferred && step.expect.deferred.is_none() {
        let message = "the event was deferred; if that is intended, add `expect.deferred = true`";
        return Err(Fault::at(spanned, message.to_owned()));
    }
    equal(step.expect.deferred.as_ref(), "deferred =", &is_deferred)?;
    equal(step.expect.exists.as_ref(), "exists =", &instance.is_some())?;
    let Expect { state, revision, context, condition, timers, .. } = &step.expect;
    let reads = state.is_some() || revision.is_some() || condition.is_some() || timers.is_some();
    match instance {
        Some(instance) => check(simulation, definition, &instance, &step.expect),
        None if reads || !context.is_empty() => {
            Err(Fault::at(spanned, "the instance does not exist"))
        }
        None => Ok(()),
    }
}

fn advance(
    simulation: &mut Simulation,
    until_ms: u64,
    incidents: &mut NewIncidents,
    step: &Spanned<Step>,
) -> Result<(), Fault> {
    if !(simulation.now_ms..=MAX_ORIGINAL_TIME_MS).contains(&until_ms) {
        return Err(Fault::at(step, "the clock cannot go back, or beyond the year 9999"));
    }
    for _ in 0..=MAX_TIMERS_PER_STEP {
        incidents.observe(simulation);
        if !simulation.advance(until_ms) {
            return Ok(());
        }
    }
    Err(Fault::at(step, format!("more than {MAX_TIMERS_PER_STEP} timers fired")))
}

/// The first rejection in the history since the entry `first_index`, such as that of an
/// `invoke.stopped` whose guards are all false.
fn background_rejection(
    simulation: &Simulation,
    id: &str,
    first_index: u64,
) -> Option<(&'static str, String)> {
    let mut from = None;
    loop {
        let page = simulation.registry.history(&simulation.machine, id, from, usize::MAX).ok()?;
        for record in page.records.into_iter().filter(|record| record.index >= first_index) {
            if let HistoryKind::Rejected { event, state, code, .. } = record.kind {
                let timer = event.unwrap_or_default();
                let time = timestamp(record.time_ms);
                // The late outcome of a cancelled task is recorded like this too, but is no fault.
                if timer.starts_with("(done ") || timer.starts_with("(error ") {
                    continue;
                }
                return Some((code.as_str(), format!("{timer} failed in {state} at {time}")));
            }
        }
        from = Some(page.next?);
    }
}

fn check(
    simulation: &Simulation,
    definition: &Definition,
    instance: &Instance,
    expect: &Expect,
) -> Result<(), Fault> {
    if let Some(state) = &expect.state
        && !is_within_path(&instance.state, state.get_ref())
    {
        return Err(mismatch(state, "state", state.get_ref(), &instance.state));
    }
    equal(expect.revision.as_ref(), "revision", &instance.revision)?;
    for (name, expected) in &expect.context {
        let Some(field) = definition.context().iter().find(|field| field.name == *name) else {
            return Err(Fault::at(expected, format!("the context has no field `{name}`")));
        };
        // This gives `15m` and `900s`, or `2` and `2.0`, the same form.
        let value = &expected.get_ref().0;
        let value = match value.as_str().filter(|_| field.kind.kind() != Kind::Json) {
            Some(text) => field.parse_text(text),
            None => field.parse_text(&value.to_string()),
        };
        let value = value.map_err(|error| Fault::at(expected, format!("the expected {error}")))?;
        let found = instance.context.get(name);
        if found != Some(&value) {
            let found = found.map_or("no value".to_owned(), Value::to_string);
            return Err(mismatch(expected, &format!("ctx.{name} ="), value, found));
        }
    }
    if let Some(condition) = &expect.condition {
        let text = Some(condition.get_ref().clone());
        let filter = Filter { condition: text, now_ms: simulation.now_ms, ..Filter::default() };
        let found = simulation.registry.list(&simulation.machine, &filter, usize::MAX, None);
        let (found, _) = found.map_err(|error| Fault::at(condition, error.to_string()))?;
        if found.iter().all(|row| row.id != instance.id) {
            return Err(Fault::at(condition, "the condition is not true"));
        }
    }
    let Some(timers) = &expect.timers else { return Ok(()) };
    let describe = |timer: &Timer| format!("{} at {}", path(timer), timestamp(timer.deadline_ms));
    let mut left: Vec<&Timer> = instance.timers.iter().collect();
    for (name, deadline) in timers.get_ref() {
        let Some(place) = left.iter().position(|it| it.name == *name || path(it) == *name) else {
            let running: Vec<_> = instance.timers.iter().map(describe).collect();
            return Err(mismatch(deadline, "timer", name, format!("[{}]", running.join(", "))));
        };
        let found_ms = left.remove(place).deadline_ms;
        let expected_ms = match *deadline.get_ref() {
            Deadline::Any => found_ms,
            Deadline::After(Delay(delay_ms)) => simulation.now_ms.saturating_add(delay_ms),
            Deadline::At(Time(time_ms)) => time_ms,
        };
        if expected_ms != found_ms {
            let what = format!("timer {name} at");
            return Err(mismatch(deadline, &what, timestamp(expected_ms), timestamp(found_ms)));
        }
    }
    left.first().map_or(Ok(()), |it| Err(mismatch(timers, "no other", "timer", describe(it))))
}

/// The name of a timer with that of its state.
fn path(timer: &Timer) -> String {
    timer.state.as_ref().map_or(timer.name.clone(), |state| format!("{state}.{}", timer.name))
}

fn equal<T: PartialEq + ToString>(
    expected: Option<&Spanned<T>>,
    what: &str,
    found: &T,
) -> Result<(), Fault> {
    match expected.filter(|expected| expected.get_ref() != found) {
        Some(item) => Err(mismatch(item, what, item.get_ref().to_string(), found.to_string())),
        None => Ok(()),
    }
}

pub(super) fn mismatch<T>(
    item: &Spanned<T>,
    what: &str,
    expected: impl std::fmt::Display,
    found: impl std::fmt::Display,
) -> Fault {
    Fault::at(item, format!("expected {what} {expected}, found {found}"))
}
