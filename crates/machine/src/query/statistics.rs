//! The statistics of a machine. The query does not depend on the number of instances.

use quorate_api::statistics::{EdgeStatistics, StateStatistics, Statistics};
use quorate_definition::meter::Meter;

use super::metrics::{AGE_BUDGET, states_in_use};
use super::{QueryError, reading};
use crate::store::View;
use crate::store::statistics::Edge;

impl View {
    /// Returns the instances in each state, and the counts and durations of the transitions.
    /// `now_ms` is returned as `time_ms`.
    ///
    /// Reads one instance for each state that has some and is not final.
    ///
    /// ```
    /// let statistics = quorate_machine::Registry::new().statistics("lifecycle", 0)?;
    /// assert_eq!((statistics.states.len(), statistics.edges.len()), (3, 0));
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the machine does not exist, or the store fails.
    pub fn statistics(&self, machine: &str, now_ms: u64) -> Result<Statistics, QueryError> {
        let (found, meter) = (self.machine(machine)?, Meter::new(AGE_BUDGET));
        let states = states_in_use(found).into_iter().map(|(state, (instances, slots))| {
            let (oldest_since_ms, oldest_version) = self.oldest(found, &slots, &meter).unzip();
            StateStatistics { state: state.to_string(), instances, oldest_since_ms, oldest_version }
        });
        let counted = found.statistics.as_deref();
        Ok(Statistics {
            machine: machine.to_owned(),
            time_ms: now_ms,
            since_ms: counted.map(|it| it.since_ms),
            position: self.feed_end(),
            states: reading(|| Ok(states.collect()))?,
            edges: counted.iter().flat_map(|it| &it.edges).map(|edge| describe(edge)).collect(),
            dropped: counted.map_or(0, |it| it.dropped),
        })
    }
}

fn describe(Edge { from, to, triggers, durations_ms }: &Edge) -> EdgeStatistics {
    EdgeStatistics {
        from: from.as_deref().map(str::to_owned),
        to: to.to_string(),
        count: triggers.iter().fold(0, |sum, (_, count)| count.saturating_add(sum)),
        triggers: triggers.iter().map(|(name, count)| (name.to_string(), *count)).collect(),
        median_ms: durations_ms.percentile(50),
        p90_ms: durations_ms.percentile(90),
    }
}
