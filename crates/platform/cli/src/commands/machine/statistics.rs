//! `quorate statistics`: shows which transitions the instances of a machine make, and how long they
//! take.

use std::cmp::Reverse;

use quorate_api::statistics::EdgeStatistics;
use quorate_api::status_codes::Exit;
use quorate_api::task::TaskQueue;

use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::warn;
use crate::output::{elapsed, number};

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
        let [median, p90] = [edge.median_ms, edge.p90_ms].map(|ms| ms.map(elapsed));
        let from = edge.from.unwrap_or_else(|| "(create)".to_owned());
        vec![from, edge.to, number(edge.count), median.unwrap_or_default(), p90.unwrap_or_default()]
    };
    let rows = statistics.edges.into_iter().map(row).collect();
    context.output.table(&["FROM", "TO", "COUNT", "MEDIAN", "P90"], rows)?;
    let queues = context.client.task_queues(Some(machine)).await?.queues;
    if !queues.is_empty() {
        let head = [
            "TASK",
            "ATTEMPTS",
            "COMPLETED",
            "FAILED",
            "WAIT MEDIAN",
            "WAIT P90",
            "RUN MEDIAN",
            "RUN P90",
        ];
        context.output.line("")?;
        context.output.table(&head, queues.into_iter().map(task_row).collect())?;
    }
    if statistics.dropped > 0 {
        let dropped = number(statistics.dropped);
        warn(&format!("the limit on edges is reached; transitions not counted: {dropped}"));
    }
    Ok(Exit::Ok)
}

fn task_row(queue: TaskQueue) -> Vec<String> {
    let mut row = vec![queue.task];
    row.extend([queue.started, queue.completed, queue.failed_attempts].map(number));
    let durations =
        [queue.wait.median_ms, queue.wait.p90_ms, queue.run.median_ms, queue.run.p90_ms];
    row.extend(durations.map(|ms| ms.map(elapsed).unwrap_or_default()));
    row
}
