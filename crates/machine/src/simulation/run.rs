//! Runs the steps of a `simulate` request within fixed limits.

use std::sync::Arc;

use quorate_api::batch::Mutation;
use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryRecord, MAX_ORIGINAL_TIME_MS};
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::simulation::{
    MAX_SIMULATION_STEPS, Simulate, Simulated, SimulationStep, StepRejection,
};
use quorate_definition::{Definition, MAX_ID_BYTES};

use super::worker::{Failure, TaskAction};
use super::{Caller, Simulation};
use crate::error::PAGE_BYTES;
use crate::events::Event;
use crate::instance::Filter;
use crate::storage::record::decode;

const ID: &str = "simulated";
/// The most instances of one machine in a result, beside the simulated one.
const MAX_OTHERS: usize = 100;
/// The most that all instances, tasks and messages together may come to take, in bytes. Only the
/// simulated instance has records, so their limits would not stop a large fan-out.
const MAX_STORED_BYTES: u64 = 8 << 20;
/// The most records in a result, and likewise the most stops of the clock at a timer.
const MAX_RECORDS: usize = 5_000;

/// Why a simulation has no result.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SimulationError {
    /// The request has more than [`MAX_SIMULATION_STEPS`] steps.
    #[error("a simulation has at most {MAX_SIMULATION_STEPS} steps")]
    TooManySteps,
    /// The step with this index has no action, several, or keys that do not belong to its action.
    #[error(
        "step {0} needs exactly one of `event` (with optional `data`, and an `actor` of at most {MAX_ID_BYTES} bytes), `advance_ms`, `start`, `complete` (with optional `output`) and `fail` (with optional `code`, `message` and `permanent`)"
    )]
    InvalidStep(u64),
    /// The step with this index advances the clock too far.
    #[error("step {0} advances the clock beyond the year 9999")]
    EndOfTime(u64),
    /// The result would be too large.
    #[error(
        "the simulation exceeds {MAX_RECORDS} records or timers, or 4 MiB of data; timers that start each other fire for as long as the clock advances"
    )]
    TooLong,
    /// The caller's time is up.
    #[error("the simulation takes too long")]
    OutOfTime,
}

/// Creates an instance of `definition` at `start_ms` (Unix time), and runs the steps of `request`.
/// `others` are the machines that it can reach.
/// `is_out_of_time` is called after each simulated log entry, of which the work is bounded.
///
/// # Errors
/// See [`SimulationError`].
pub fn simulate(
    definition: &Definition,
    others: &[Arc<Definition>],
    start_ms: u64,
    Simulate { context, steps }: Simulate,
    is_out_of_time: &dyn Fn() -> bool,
) -> Result<Simulated, SimulationError> {
    if steps.len() > MAX_SIMULATION_STEPS {
        return Err(SimulationError::TooManySteps);
    }
    if let Some((index, _)) = (0..).zip(&steps).find(|(_, step)| !is_valid(step)) {
        return Err(SimulationError::InvalidStep(index));
    }
    let mut simulation = Simulation::new(definition, start_ms);
    for other in others {
        simulation.define(other);
    }
    let mut run = Run {
        machine: definition.name(),
        position: simulation.registry.db.events.end(),
        recorded_index: simulation.index,
        max_used_bytes: simulation.registry.storage_usage().used_bytes + MAX_STORED_BYTES,
        simulation,
        records: Vec::new(),
        rejections: Vec::new(),
        bytes: 0,
        wakes: 0,
        is_out_of_time,
    };
    run.mutate(None, Mutation { id: ID.to_owned(), context, ..Mutation::default() }, None)?;
    let steps = if run.rejections.is_empty() { steps } else { Vec::new() };
    for (index, step) in (0..).zip(steps) {
        run.step(index, step)?;
    }
    let Run { simulation, records, rejections, .. } = run;
    let describe = |machine: &str, id: &str| {
        simulation.registry.instance(machine, id).ok().map(|it| simulation.with_all_tasks(it))
    };
    let mut other_instances = Vec::new();
    for machine in others.iter().map(|other| other.name()).chain([definition.name()]) {
        let page = simulation.registry.list(machine, &Filter::default(), MAX_OTHERS, None);
        let rows = page.map(|(rows, _)| rows).unwrap_or_default().into_iter();
        let rows = rows.filter(|row| machine != definition.name() || row.id != ID);
        other_instances.extend(rows.filter_map(|row| describe(machine, &row.id)));
    }
    Ok(Simulated {
        instance: describe(definition.name(), ID),
        others: other_instances,
        time_ms: simulation.now_ms,
        records,
        rejections,
    })
}

fn is_valid(step: &SimulationStep) -> bool {
    let named = [&step.event, &step.start, &step.complete, &step.fail];
    let actions = named.into_iter().flatten().count() + usize::from(step.advance_ms.is_some());
    let has_error = step.code.is_some() || step.message.is_some() || step.permanent.is_some();
    actions == 1
        && (step.event.is_some() || (step.data.is_none() && step.actor.is_none()))
        && (step.complete.is_some() || step.output.is_none())
        && (step.fail.is_some() || !has_error)
        && step.actor.as_ref().is_none_or(|actor| actor.len() <= MAX_ID_BYTES)
}

struct Run<'a> {
    /// The machine of the simulated instance.
    machine: &'a str,
    simulation: Simulation,
    /// The feed has been copied to `records` up to here.
    position: LogPosition,
    /// The same for rejections, as the index of a log entry.
    recorded_index: u64,
    records: Vec<HistoryRecord>,
    rejections: Vec<StepRejection>,
    /// The size of the data and the contexts in `records`.
    bytes: usize,
    max_used_bytes: u64,
    wakes: usize,
    is_out_of_time: &'a dyn Fn() -> bool,
}

impl Run<'_> {
    fn step(&mut self, index: u64, step: SimulationStep) -> Result<(), SimulationError> {
        self.simulation.machine = step.machine.unwrap_or_else(|| self.machine.to_owned());
        let id = step.id.unwrap_or_else(|| ID.to_owned());
        if let Some(advance_ms) = step.advance_ms {
            self.wait(index, self.simulation.now_ms.saturating_add(advance_ms))
        } else if let Some(task) = &step.start {
            self.work(index, &id, task, TaskAction::Start)
        } else if let Some(task) = &step.complete {
            self.work(index, &id, task, TaskAction::Complete(step.output))
        } else if let Some(task) = &step.fail {
            let permanent = step.permanent.unwrap_or(false);
            let failure = Failure { code: step.code, message: step.message, permanent };
            self.work(index, &id, task, TaskAction::Fail(failure))
        } else {
            let proposal =
                Mutation { id, event: step.event, data: step.data, ..Mutation::default() };
            self.mutate(Some(index), proposal, step.actor)
        }
    }

    fn wait(&mut self, step: u64, until_ms: u64) -> Result<(), SimulationError> {
        if until_ms > MAX_ORIGINAL_TIME_MS {
            return Err(SimulationError::EndOfTime(step));
        }
        self.advance(until_ms)
    }

    fn work(
        &mut self,
        step: u64,
        id: &str,
        task: &str,
        action: TaskAction,
    ) -> Result<(), SimulationError> {
        self.wait(step, self.simulation.task_ready_ms(id, task, &action))?;
        if let Err(rejection) = self.simulation.work(id, task, action) {
            self.reject(Some(step), *rejection);
        }
        self.settle()
    }

    fn mutate(
        &mut self,
        step: Option<u64>,
        mutation: Mutation,
        actor: Option<String>,
    ) -> Result<(), SimulationError> {
        let outcome = self.simulation.mutate(mutation, Caller { actor, roles: None });
        if let Outcome::Rejected(rejection) = outcome {
            self.reject(step, rejection);
        }
        self.settle()
    }

    fn reject(&mut self, step: Option<u64>, Rejection { code, detail, .. }: Rejection) {
        self.rejections.push(StepRejection { step, code, detail });
    }

    /// Records what a step has done, and what follows from it without any time passing.
    fn settle(&mut self) -> Result<(), SimulationError> {
        self.record_entries()?;
        // A cluster would at once fire the timers that have no delay.
        self.advance(self.simulation.now_ms)
    }

    fn advance(&mut self, until_ms: u64) -> Result<(), SimulationError> {
        while self.simulation.advance(until_ms) {
            self.wakes += 1;
            self.record_entries()?;
        }
        Ok(())
    }

    /// Copies the records of the entries since the last call. The history at the end would not do,
    /// because retention shortens or deletes it.
    fn record_entries(&mut self) -> Result<(), SimulationError> {
        let Simulation { registry, index, .. } = &self.simulation;
        let machine = self.machine;
        let db = &registry.db;
        let first = self.records.len();
        let mut record = |event: &Event<'_>| {
            self.bytes += event.payload_bytes();
            let record = event
                .to_record(event.read_base(&db.storage).as_deref())
                .try_map_data(|text| serde_json::from_str(&text));
            self.records.push(record.expect("the data was a JSON object"));
        };
        let filter = EventFilter {
            machine: Some(machine.to_owned()),
            id: Some(ID.to_owned()),
            ..EventFilter::default()
        };
        self.position = db.feed().scan(self.position, None, |event| {
            if event.matches(&filter) {
                record(event);
            }
            true
        });
        // Rejections are not in the feed. Incidents are stored with them, but are in the feed too.
        if let Ok(instance) = db.find(machine, ID) {
            for bytes in instance.record.history.rejections(&db.storage) {
                let event: Event<'_> = decode(&bytes);
                if !event.is_incident() && event.index > self.recorded_index {
                    record(&event);
                }
            }
        }
        self.recorded_index = *index;
        self.records[first..]
            .sort_by_key(|it| (it.revision, matches!(it.kind, HistoryKind::Rejected { .. })));
        let is_full =
            self.bytes > PAGE_BYTES || registry.storage_usage().used_bytes > self.max_used_bytes;
        if self.records.len().max(self.wakes) > MAX_RECORDS || is_full {
            return Err(SimulationError::TooLong);
        }
        if (self.is_out_of_time)() { Err(SimulationError::OutOfTime) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{SimulationError, simulate};
    use crate::{Format, parse};

    #[test]
    fn steps_start_fail_and_complete_tasks() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
                    context.n = { type = 'int', default = 0 }\n\
                    tasks.t = { output.n.type = 'int', retry.delay = '1h' }\n\
                    states.A.invoke = { task = 't', onDone.assign.n = 'event.output.n' }\n\
                    states.A.on.cancel = 'B'\nstates.B.on.'invoke.stopped' = 'A'";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |steps| {
            let request = serde_json::from_value(json!({ "steps": steps })).unwrap();
            simulate(&definition, &[], 1, request, &|| false).map(|result| json!(result))
        };
        let complete = json!({ "complete": "t", "output": { "n": 7 } });

        let retried = run(json!([{ "fail": "t" }, complete, complete])).unwrap();
        assert!(retried["time_ms"].as_u64() > Some(1_800_000), "{retried}");
        assert_eq!(retried["instance"]["context"]["n"], 7);
        assert_eq!(retried["rejections"][0]["step"], 2);
        assert_eq!(retried["rejections"][0]["code"], "task_not_found");

        let late = run(json!([{ "start": "t" }, { "event": "cancel" }, complete])).unwrap();
        let records = late["records"].as_array().unwrap();
        let events: Vec<_> = records.iter().filter_map(|it| it["event"].as_str()).collect();
        assert_eq!(events, ["cancel", "(done t)", "invoke.stopped"]);
        assert_eq!(late["instance"]["context"]["n"], 0);

        let failed = run(json!([{ "fail": "t", "code": "no", "permanent": true }])).unwrap();
        assert_eq!(failed["instance"]["tasks"][0]["status"], "failed");
        assert_eq!(failed["instance"]["tasks"][0]["error"]["code"], "no");
        for step in [json!({ "start": "t", "fail": "t" }), json!({ "fail": "t", "output": {} })] {
            assert_eq!(run(json!([step])), Err(SimulationError::InvalidStep(0)));
        }
    }

    #[test]
    fn a_fan_out_is_bounded() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\ncontext.n.type = 'int'\n\
                    states.A.invoke = { machine = 'lifecycle', forEach = 'ctx.n' }";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |n: u32| {
            let request = serde_json::from_value(json!({ "context": { "n": n } })).unwrap();
            let others = [crate::Definition::lifecycle().into()];
            simulate(&definition, &others, 1, request, &|| false).map(|result| result.others.len())
        };
        assert_eq!([run(3), run(100_000)], [Ok(3), Err(SimulationError::TooLong)]);
    }

    #[test]
    fn records_bytes_and_time_are_bounded() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
                    context.text = { type = 'string', default = '' }\n\
                    states.A.after.1s = 'B'\nstates.B.after.1s = 'A'";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |text_bytes, seconds: u64, is_late: bool| {
            let context = json!({ "text": "x".repeat(text_bytes) });
            let request =
                json!({ "context": context, "steps": [{ "advance_ms": seconds * 1_000 }] });
            simulate(&definition, &[], 1, serde_json::from_value(request).unwrap(), &|| is_late)
                .map(|result| result.records.len())
        };
        assert_eq!(run(0, 4_999, false), Ok(5_000));
        assert_eq!(run(0, 1 << 30, false), Err(SimulationError::TooLong));
        assert_eq!(run(4_000, 1_100, false), Err(SimulationError::TooLong));
        assert_eq!(run(0, 1, true), Err(SimulationError::OutOfTime));
    }
}
