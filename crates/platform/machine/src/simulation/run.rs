//! Runs the steps of a `simulate` request within fixed limits.

use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::simulation::{MAX_SIMULATION_STEPS, Simulate, Simulated, StepRejection};
use quorate_definition::Definition;

use super::Simulation;
use super::play::{MAX_TIMERS_PER_STEP, Played};
use super::step::{DEFAULT_ID, Step};
use crate::error::PAGE_BYTES;
use crate::events::Event;
use crate::instance::Filter;
use crate::storage::record::decode;

/// The maximum number of instances per machine in a result, not counting the main instance.
const MAX_OTHERS: usize = 100;
/// The maximum number of bytes that a simulation may store for instances, tasks and messages. The
/// limit on history records covers only the main instance, so it would not stop a large fan-out.
const MAX_STORED_BYTES: u64 = 8 << 20;
/// The maximum number of history records in a simulation, and also of its wake entries.
const MAX_RECORDS: usize = 5_000;

/// Why a simulation has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SimulationError {
    /// The request has more than [`MAX_SIMULATION_STEPS`] steps.
    #[error("a simulation has at most {MAX_SIMULATION_STEPS} steps")]
    TooManySteps,
    /// A step is invalid. The fields are the step's zero-based index and the error message.
    #[error("step {0}: {1}")]
    InvalidStep(u64, String),
    /// A step asks for a time that the clock cannot reach.
    #[error("the clock cannot go back, or beyond the year 9999")]
    InvalidTime,
    /// One step fired too many timers, probably because timers restart each other in a loop.
    #[error("more than {MAX_TIMERS_PER_STEP} timers fired")]
    TooManyTimers,
    /// The result would be too large.
    #[error(
        "the simulation exceeds {MAX_RECORDS} records or timers, or 4 MiB of data; timers that start each other fire for as long as the clock advances"
    )]
    TooLong,
    /// The caller's deadline has passed.
    #[error("the simulation takes too long")]
    OutOfTime,
}

/// Simulates the steps of a request on `definition`, starting at the Unix time `start_ms`. `others`
/// are the machines that `definition` can invoke or send messages to. `is_out_of_time` is called
/// after each simulated log entry, and aborts the simulation by returning true.
///
/// # Errors
/// See [`SimulationError`].
pub fn simulate(
    definition: &Definition,
    others: &[Arc<Definition>],
    start_ms: u64,
    Simulate { steps }: Simulate,
    is_out_of_time: &dyn Fn() -> bool,
) -> Result<Simulated, SimulationError> {
    if steps.len() > MAX_SIMULATION_STEPS {
        return Err(SimulationError::TooManySteps);
    }
    let steps = (0..).zip(steps).map(|(index, step)| {
        Step::try_from(step).map_err(|reason| SimulationError::InvalidStep(index, reason))
    });
    let steps = steps.collect::<Result<Vec<_>, _>>()?;
    let mut simulation = Simulation::new(definition, start_ms);
    for other in others {
        simulation.define(other);
    }
    let mut run = Run {
        machine: definition.name(),
        position: simulation.registry.db.events.end(),
        recorded_index: simulation.index,
        max_used_bytes: simulation.registry.storage_usage().used_bytes + MAX_STORED_BYTES,
        records: Vec::new(),
        bytes: 0,
        wakes: 0,
        is_out_of_time,
    };
    let mut rejections = Vec::new();
    let creation = Step::implied_creation(&steps).map(|step| (None, step));
    for (index, step) in creation.into_iter().chain((0..).map(Some).zip(steps)) {
        step.machine.as_deref().unwrap_or(definition.name()).clone_into(&mut simulation.machine);
        let played = simulation.play(&step, &mut |simulation, played| {
            run.wakes += usize::from(played.is_none());
            run.record_entries(simulation)
        })?;
        if let Played::Rejected { code, detail } = played {
            rejections.push(StepRejection { step: index, code, detail });
        }
    }
    definition.name().clone_into(&mut simulation.machine);
    let describe = |machine: &str, id: &str| {
        simulation.registry.instance(machine, id).ok().map(|it| simulation.with_all_tasks(it))
    };
    let mut other_instances = Vec::new();
    for machine in others.iter().map(|other| other.name()).chain([definition.name()]) {
        let page = simulation.registry.list(machine, &Filter::default(), MAX_OTHERS, None);
        let rows = page.map(|page| page.instances).unwrap_or_default().into_iter();
        let rows = rows.filter(|row| machine != definition.name() || row.id != DEFAULT_ID);
        other_instances.extend(rows.filter_map(|row| describe(machine, &row.id)));
    }
    Ok(Simulated {
        instance: describe(definition.name(), DEFAULT_ID),
        others: other_instances,
        time_ms: simulation.now_ms,
        records: run.records,
        streams: simulation.streams(DEFAULT_ID, |_| 0),
        rejections,
    })
}

struct Run<'a> {
    machine: &'a str,
    /// The feed position up to which events have been copied to `records`.
    position: LogPosition,
    /// The log index up to which rejections have been copied to `records`.
    recorded_index: u64,
    records: Vec<HistoryRecord>,
    /// The total size of the event data and the contexts in `records`.
    bytes: usize,
    max_used_bytes: u64,
    wakes: usize,
    is_out_of_time: &'a dyn Fn() -> bool,
}

impl Run<'_> {
    /// Copies the history records that were written since the last call. Reading the history only
    /// at the end of the simulation would miss the records that retention has already removed.
    fn record_entries(&mut self, simulation: &Simulation) -> Result<(), SimulationError> {
        let Simulation { registry, index, .. } = simulation;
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
            id: Some(DEFAULT_ID.to_owned()),
            ..EventFilter::default()
        };
        self.position = db.feed().scan(self.position, None, |event| {
            if event.matches(&filter) {
                record(event);
            }
            true
        });
        // Read rejections from the instance's history, because the feed omits them. Skip the
        // incidents that are stored with them, which were already copied from the feed.
        if let Ok(instance) = db.find(machine, DEFAULT_ID) {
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
                    streams.log.items.type = 'int'\n\
                    states.A.on.cancel = 'B'\nstates.B = { compensate = true, onDone = 'A' }";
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
        assert_eq!(events, ["cancel", "(done t)", "(compensated)"]);
        assert_eq!(late["instance"]["context"]["n"], 0);

        let append = json!({ "append": "log", "items": [5], "task": "t" });
        let streamed = run(json!([append, { "fail": "t" }, append])).unwrap();
        let log = &streamed["streams"]["log"];
        assert_eq!(log[0]["item"], 5);
        assert_eq!(log[1]["ended"], "failed");
        assert_eq!(log[2]["attempt"]["number"], 2);

        let failed = run(json!([{ "fail": "t", "code": "no", "permanent": true }])).unwrap();
        assert_eq!(failed["instance"]["tasks"][0]["status"], "failed");
        assert_eq!(failed["instance"]["tasks"][0]["error"]["code"], "no");
        for step in [json!({ "start": "t", "fail": "t" }), json!({ "fail": "t", "output": {} })] {
            assert!(matches!(run(json!([step])), Err(SimulationError::InvalidStep(0, _))));
        }
    }

    #[test]
    #[ignore = "needs a long run"]
    fn a_fan_out_is_bounded() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\ncontext.n.type = 'int'\n\
                    states.A.invoke = { machine = 'lifecycle', forEach = 'ctx.n' }";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |n: u32| {
            let request =
                serde_json::from_value(json!({ "steps": [{ "create": { "n": n } }] })).unwrap();
            let others = [crate::Definition::lifecycle().into()];
            simulate(&definition, &others, 1, request, &|| false).map(|result| result.others.len())
        };
        assert_eq!([run(3), run(100_000)], [Ok(3), Err(SimulationError::TooLong)]);
    }

    #[test]
    #[ignore = "needs a long run"]
    fn records_bytes_and_time_are_bounded() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
                    context.text = { type = 'string', default = '' }\n\
                    states.A.after.1s = 'B'\nstates.B.after.1s = 'A'";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |text_bytes, seconds: u64, is_late: bool| {
            let context = json!({ "text": "x".repeat(text_bytes) });
            let request =
                json!({ "steps": [{ "create": context }, { "skip": format!("{seconds}s") }] });
            simulate(&definition, &[], 1, serde_json::from_value(request).unwrap(), &|| is_late)
                .map(|result| result.records.len())
        };
        assert_eq!(run(0, 4_999, false), Ok(5_000));
        assert_eq!(run(0, 1 << 30, false), Err(SimulationError::TooLong));
        assert_eq!(run(4_000, 1_100, false), Err(SimulationError::TooLong));
        assert_eq!(run(0, 1, true), Err(SimulationError::OutOfTime));
    }
}
