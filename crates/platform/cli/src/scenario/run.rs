//! Plays the steps of a scenario, and checks their expectations.

use std::sync::Arc;

use quorate_api::history::HistoryKind;
use quorate_api::instance::{Instance, Timer};
use quorate_machine::simulation::{Observer, Played, Simulation};
use quorate_machine::{Definition, Field, Filter, Kind, is_within_path};
use serde_json::Value;
use toml::Spanned;

use super::file::{Deadline, Expect, Fault, Scenario, Step, Time};
use super::incidents::{NewIncidents, check_waiting};
use super::tasks::{check_input, check_tasks};
use crate::output::timestamp;

/// Runs a scenario up to its first failure.
pub(super) fn run(
    definitions: &[Arc<Definition>],
    scenario: &Scenario,
    start_ms: u64,
) -> Result<(), Fault> {
    let mut player = Player::new(definitions, start_ms);
    // Even a step without `expect` must not be rejected, or raise an incident.
    let default = Expect::default();
    for step in &scenario.steps {
        let expect = step.get_ref().expect.as_ref().unwrap_or(&default);
        player.play(step, Some(expect), &mut |_, _| Ok(()))?;
    }
    Ok(())
}

/// Plays steps in a registry that starts without instances.
pub(super) struct Player<'a> {
    /// The first is the one under test.
    definitions: &'a [Arc<Definition>],
    pub(super) simulation: Simulation,
}

impl<'a> Player<'a> {
    pub(super) fn new(definitions: &'a [Arc<Definition>], start_ms: u64) -> Player<'a> {
        let mut simulation = Simulation::new(&definitions[0], start_ms);
        for other in &definitions[1..] {
            simulation.define(other);
        }
        Player { definitions, simulation }
    }

    /// Turns the simulation to the machine of a step, and returns its definition.
    pub(super) fn select(&mut self, step: &Spanned<Step>) -> Result<Arc<Definition>, Fault> {
        let machine = step.get_ref().play.machine.as_deref().unwrap_or(self.definitions[0].name());
        machine.clone_into(&mut self.simulation.machine);
        let definition = self.simulation.registry.definition(machine, None);
        definition.map_err(|_| Fault::at(step, format!("no file defines the machine {machine:?}")))
    }

    /// Plays a step, and then checks `expect`.
    pub(super) fn play(
        &mut self,
        step: &Spanned<Step>,
        expect: Option<&Expect>,
        observe: &mut Observer<'_>,
    ) -> Result<Played, Fault> {
        let definition = self.select(step)?;
        let simulation = &mut self.simulation;
        let first_index = simulation.index + 1;
        let mut incidents = NewIncidents::after(simulation);
        let played = simulation.play(&step.get_ref().play, &mut |simulation, played| {
            incidents.observe(simulation);
            observe(simulation, played)
        });
        let checked =
            played.map_err(|error| Fault::at(step, error.to_string())).and_then(|played| {
                if let Some(expect) = expect {
                    incidents.check(simulation, step, expect)?;
                    check_step(simulation, &definition, step, expect, &played, first_index)?;
                }
                Ok(played)
            });
        let id = &step.get_ref().play.id;
        checked.map_err(|fault| Fault { hint: Some(describe_instance(simulation, id)), ..fault })
    }
}

fn describe_instance(simulation: &Simulation, id: &str) -> String {
    let now = timestamp(simulation.now_ms);
    match simulation.instance(id) {
        Some(Instance { state, context, .. }) => {
            format!("at {now}, instance {id} is in {state} with {}", Value::Object(context))
        }
        None => format!("at {now}, instance {id} does not exist"),
    }
}

/// `first_index` is the first log entry of the step.
fn check_step(
    simulation: &Simulation,
    definition: &Definition,
    spanned: &Spanned<Step>,
    expect: &Expect,
    played: &Played,
    first_index: u64,
) -> Result<(), Fault> {
    let id = &spanned.get_ref().play.id;
    let rejection = if let Played::Rejected { code, detail } = played {
        Some((code.as_str(), detail.clone()))
    } else if expect.expects_incidents() && expect.rejected.is_none() {
        // A rejected message or deferred event is also in the history, but one expectation suffices.
        None
    } else {
        background_rejection(simulation, id, first_index)
    };
    match (&expect.rejected, rejection) {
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
    check_input(expect, played)?;
    check_tasks(expect, &simulation.open_tasks(id))?;
    check_waiting(simulation, expect)?;
    let instance = simulation.instance(id);
    equal(expect.ignored.as_ref(), "ignored =", &matches!(played, Played::Ignored))?;
    let is_deferred = matches!(played, Played::Deferred);
    if is_deferred && expect.deferred.is_none() {
        let message = "the event was deferred; if that is intended, add `expect.deferred = true`";
        return Err(Fault::at(spanned, message.to_owned()));
    }
    equal(expect.deferred.as_ref(), "deferred =", &is_deferred)?;
    equal(expect.exists.as_ref(), "exists =", &instance.is_some())?;
    let Expect { state, revision, context, condition, timers, .. } = expect;
    let reads = state.is_some() || revision.is_some() || condition.is_some() || timers.is_some();
    match instance {
        Some(instance) => check(simulation, definition, &instance, expect),
        None if reads || !context.is_empty() || !expect.streams.is_empty() => {
            Err(Fault::at(spanned, "the instance does not exist"))
        }
        None => Ok(()),
    }
}

/// Checks `expect.streams` against the retained items.
fn check_streams(
    simulation: &Simulation,
    definition: &Definition,
    id: &str,
    expect: &Expect,
) -> Result<(), Fault> {
    for (name, expected) in &expect.streams {
        let Some(stream) = definition.stream(name) else {
            return Err(Fault::at(expected, format!("the machine has no stream `{name}`")));
        };
        let items = expected.get_ref().iter().map(|item| normalize(&stream.items, &item.0));
        let items =
            items.collect::<Result<Value, _>>().map_err(|error| Fault::at(expected, error))?;
        let records = simulation.streams(id, |_| 0).remove(name).unwrap_or_default();
        let found: Value = records.into_iter().filter_map(|record| record.item).collect();
        if found != items {
            return Err(mismatch(expected, &format!("streams.{name} ="), items, found));
        }
    }
    Ok(())
}

/// Gives an expected value the form of a stored one, so that `15m` equals `900s`, and `2` equals
/// `2.0`. The error is a message.
fn normalize(field: &Field, value: &Value) -> Result<Value, String> {
    let value = match value.as_str().filter(|_| field.kind.kind() != Kind::Json) {
        Some(text) => field.parse_text(text),
        None => field.parse_text(&value.to_string()),
    };
    value.map_err(|error| format!("the expected {error}"))
}

/// The first rejection in the history since the entry `first_index`, such as that of a
/// deferred event.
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
    check_streams(simulation, definition, &instance.id, expect)?;
    for (name, expected) in &expect.context {
        let Some(field) = definition.context().iter().find(|field| field.name == *name) else {
            return Err(Fault::at(expected, format!("the context has no field `{name}`")));
        };
        let value =
            normalize(field, &expected.get_ref().0).map_err(|error| Fault::at(expected, error))?;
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
        let found = found.map_err(|error| Fault::at(condition, error.to_string()))?.instances;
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
            Deadline::After(delay_ms) => simulation.now_ms.saturating_add(delay_ms),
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
