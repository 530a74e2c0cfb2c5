//! Runs the steps of a `simulate` request within fixed limits.

use quorate_api::batch::Mutation;
use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryRecord, MAX_ORIGINAL_TIME_MS};
use quorate_api::outcome::Outcome;
use quorate_api::simulation::{
    MAX_SIMULATION_STEPS, Simulate, Simulated, SimulationStep, StepRejection,
};
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, MAX_ID_BYTES};

use super::{Caller, Simulation};
use crate::query::PAGE_BYTES;
use crate::store::decode;
use crate::store::event::Event;

const ID: &str = "simulated";
/// The most records in a result, and likewise the most stops of the clock at a timer.
const MAX_RECORDS: usize = 5_000;

/// Why a simulation has no result.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SimulationError {
    /// The request has more than [`MAX_SIMULATION_STEPS`] steps.
    #[error("a simulation has at most {MAX_SIMULATION_STEPS} steps")]
    TooManySteps,
    /// The step with this index is neither a proposal nor an advance of the clock.
    #[error(
        "step {0} needs either `event`, with optional `data` and an `actor` of at most {MAX_ID_BYTES} bytes, or only `advance_ms`"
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
/// `is_out_of_time` is called after each simulated log entry, of which the work is bounded.
///
/// # Errors
/// See [`SimulationError`].
pub fn simulate(
    definition: &Definition,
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
    let simulation = Simulation::new(definition, start_ms);
    let mut run = Run {
        position: simulation.registry.head.feed.end,
        simulation,
        records: Vec::new(),
        rejections: Vec::new(),
        bytes: 0,
        wakes: 0,
        is_out_of_time,
    };
    run.mutate(None, Mutation { context, ..Mutation::default() }, None)?;
    let steps = if run.rejections.is_empty() { steps } else { Vec::new() };
    for (index, SimulationStep { event, data, actor, advance_ms }) in (0..).zip(steps) {
        match advance_ms.map(|ms| run.simulation.now_ms.saturating_add(ms)) {
            Some(until_ms @ ..=MAX_ORIGINAL_TIME_MS) => run.advance(until_ms)?,
            Some(_) => return Err(SimulationError::EndOfTime(index)),
            None => {
                run.mutate(Some(index), Mutation { event, data, ..Mutation::default() }, actor)?;
            }
        }
    }
    let Run { simulation, records, rejections, .. } = run;
    Ok(Simulated {
        instance: simulation.instance(ID),
        time_ms: simulation.now_ms,
        records,
        rejections,
    })
}

fn is_valid(SimulationStep { event, data, actor, advance_ms }: &SimulationStep) -> bool {
    match advance_ms {
        Some(_) => event.is_none() && data.is_none() && actor.is_none(),
        None => event.is_some() && actor.as_ref().is_none_or(|it| it.len() <= MAX_ID_BYTES),
    }
}

struct Run<'a> {
    simulation: Simulation,
    /// The feed has been copied to `records` up to here.
    position: LogPosition,
    records: Vec<HistoryRecord>,
    rejections: Vec<StepRejection>,
    /// The size of the data and the contexts in `records`.
    bytes: usize,
    wakes: usize,
    is_out_of_time: &'a dyn Fn() -> bool,
}

impl Run<'_> {
    fn mutate(
        &mut self,
        step: Option<u64>,
        mutation: Mutation,
        actor: Option<String>,
    ) -> Result<(), SimulationError> {
        let (mutation, index) = (Mutation { id: ID.to_owned(), ..mutation }, self.simulation.index);
        let outcome = self.simulation.mutate(mutation, Caller { actor, roles: None });
        if let Outcome::Rejected(it) = outcome {
            self.rejections.push(StepRejection { step, code: it.code, detail: it.detail });
        }
        // A malformed proposal gets no entry.
        if self.simulation.index > index {
            self.record_entry()?;
        }
        // A cluster would at once fire the timers that have no delay.
        self.advance(self.simulation.now_ms)
    }

    fn advance(&mut self, until_ms: u64) -> Result<(), SimulationError> {
        while self.simulation.advance(until_ms) {
            self.wakes += 1;
            self.record_entry()?;
        }
        Ok(())
    }

    /// Copies the records of the last entry. The history at the end would not do, because retention
    /// shortens or deletes it.
    fn record_entry(&mut self) -> Result<(), SimulationError> {
        let Simulation { registry, machine, index, .. } = &self.simulation;
        let first = self.records.len();
        let mut record = |event: &Event<'_>| {
            self.bytes += event.payload_bytes();
            let record = event.to_record().try_map_data(|text| serde_json::from_str(&text));
            self.records.push(record.expect("the data was a JSON object"));
        };
        let filter = EventFilter { id: Some(ID.to_owned()), ..EventFilter::default() };
        self.position = registry.scan(self.position, None, |event| {
            if event.matches(&filter) {
                record(event);
            }
            true
        });
        // Rejections are not in the feed.
        let machine = registry.machine(machine).ok();
        if let Some(loaded) = machine.and_then(|it| registry.load(it, ID, &Meter::default())) {
            for bytes in registry.rejections(&loaded.instance.history) {
                let event: Event<'_> = decode(&bytes);
                if event.index == *index {
                    record(&event);
                }
            }
        }
        self.records[first..]
            .sort_by_key(|it| (it.revision, matches!(it.kind, HistoryKind::Rejected { .. })));
        if self.records.len().max(self.wakes) > MAX_RECORDS || self.bytes > PAGE_BYTES {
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
    fn records_bytes_and_time_are_bounded() {
        let text = "format = 1\nmachine = 'm'\nversion = 1\ninitial = 'A'\n\
                    context.text = { type = 'string', default = '' }\n\
                    states.A.after.1s = 'B'\nstates.B.after.1s = 'A'";
        let definition = parse(text, Format::Toml).definition.unwrap();
        let run = |text_bytes, seconds: u64, is_late: bool| {
            let context = json!({ "text": "x".repeat(text_bytes) });
            let request =
                json!({ "context": context, "steps": [{ "advance_ms": seconds * 1_000 }] });
            simulate(&definition, 1, serde_json::from_value(request).unwrap(), &|| is_late)
                .map(|result| result.records.len())
        };
        assert_eq!(run(0, 4_999, false), Ok(5_000));
        assert_eq!(run(0, 1 << 30, false), Err(SimulationError::TooLong));
        assert_eq!(run(4_000, 1_100, false), Err(SimulationError::TooLong));
        assert_eq!(run(0, 1, true), Err(SimulationError::OutOfTime));
    }
}
