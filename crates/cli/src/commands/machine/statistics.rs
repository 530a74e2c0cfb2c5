//! `quorate statistics`: shows which way the instances of a machine go, and how long they take.

use std::cmp::Reverse;

use quorate_api::statistics::EdgeStatistics;
use quorate_api::status_codes::Exit;

use crate::context::Context;
use crate::error::CliError;
use crate::output::number;
use crate::output::stderr::warn;

#[derive(clap::Args, Debug)]
pub(crate) struct StatisticsArgs {
    /// The machine name
    machine: String,
}

pub(crate) async fn run(context: &mut Context, args: StatisticsArgs) -> Result<Exit, CliError> {
    let machine = &args.machine;
    let statistics = context.client.statistics(machine).await;
    let mut statistics = statistics.map_err(|error| CliError::from_read(error, machine))?;
    if !context.output.is_table() {
        context.output.value(&statistics)?;
        return Ok(Exit::Ok);
    }
    statistics.edges.sort_by_key(|edge| Reverse(edge.count));
    let row = |edge: EdgeStatistics| {
        let [median, p90] = [edge.median_ms, edge.p90_ms].map(|ms| ms.map(duration));
        let from = edge.from.unwrap_or_else(|| "(create)".to_owned());
        vec![from, edge.to, number(edge.count), median.unwrap_or_default(), p90.unwrap_or_default()]
    };
    let rows = statistics.edges.into_iter().map(row).collect();
    context.output.table(&["FROM", "TO", "COUNT", "MEDIAN", "P90"], rows)?;
    if statistics.dropped > 0 {
        let dropped = number(statistics.dropped);
        warn(&format!("the limit on edges is reached; transitions not counted: {dropped}"));
    }
    Ok(Exit::Ok)
}

/// Formats a duration in its largest unit, with one decimal.
fn duration(ms: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    match units.into_iter().find(|(_, unit_ms)| ms >= *unit_ms) {
        Some((unit, unit_ms)) => format!("{:.1}{unit}", ms as f64 / unit_ms as f64),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn durations_are_shown_in_their_largest_unit() {
        let shown = [0, 999, 1_000, 2_578_000, 636_207_000].map(super::duration);
        assert_eq!(shown, ["0ms", "999ms", "1.0s", "43.0m", "7.4d"]);
    }
}
