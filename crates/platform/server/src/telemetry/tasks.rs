//! The metrics of task queues.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_api::task::{TaskQueue, TaskStatus};

use crate::clock::now_ms;

/// Only this many queues have series, because each has about 15.
pub(super) const MAX_QUEUES: usize = 1_000;

/// A metric with one series for each queue.
struct Metric {
    name: &'static str,
    help: &'static str,
    value: fn(&TaskQueue) -> f64,
}

const GAUGES: [Metric; 3] = [
    Metric {
        name: "quorate_task_queue_paused",
        help: "1 while a queue is paused, by machine and task",
        value: |queue| f64::from(queue.paused),
    },
    Metric {
        name: "quorate_task_oldest_ready_age_seconds",
        help: "Time for which the oldest ready task has waited, by machine and task; 0 if none is ready",
        value: |queue| seconds(queue.oldest_ready_ms.map_or(0, |at| now_ms().saturating_sub(at))),
    },
    Metric {
        name: "quorate_task_workers",
        help: "Workers that this node has heard from recently, by machine and task",
        value: |queue| queue.workers as f64,
    },
];

const COUNTERS: [Metric; 6] = [
    Metric {
        name: "quorate_task_attempts_started",
        help: "Attempts that have started, by machine and task",
        value: |queue| queue.started as f64,
    },
    Metric {
        name: "quorate_task_attempts_ended",
        help: "Attempts that have ended, by machine and task",
        value: |queue| queue.run.count as f64,
    },
    Metric {
        name: "quorate_task_attempts_failed",
        help: "Attempts that have failed or lost their lease, by machine and task",
        value: |queue| queue.failed_attempts as f64,
    },
    Metric {
        name: "quorate_tasks_completed",
        help: "Tasks that have completed, by machine and task",
        value: |queue| queue.completed as f64,
    },
    Metric {
        name: "quorate_task_wait_seconds",
        help: "Time for which tasks were ready before their attempts started, by machine and task",
        value: |queue| seconds(queue.wait.total_ms),
    },
    Metric {
        name: "quorate_task_run_seconds",
        help: "Time for which the attempts that have ended ran, by machine and task",
        value: |queue| seconds(queue.run.total_ms),
    },
];

fn seconds(millis: u64) -> f64 {
    Duration::from_millis(millis).as_secs_f64()
}

fn labels(queue: &TaskQueue) -> [(&str, &str); 2] {
    [("machine", &queue.machine), ("task", &queue.task)]
}

pub(super) fn encode(queues: &[TaskQueue], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Open tasks, by machine, task and status";
    let mut family = encoder.encode_descriptor("quorate_tasks", help, None, MetricType::Gauge)?;
    for queue in queues {
        let [machine, task] = labels(queue);
        for status in TaskStatus::ALL {
            let labels = [machine, task, ("status", status.as_str())];
            ConstGauge::new(queue.counts.get(status) as f64)
                .encode(family.encode_family(&labels)?)?;
        }
    }

    for Metric { name, help, value } in GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for queue in queues {
            ConstGauge::new(value(queue)).encode(family.encode_family(&labels(queue))?)?;
        }
    }
    for Metric { name, help, value } in COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for queue in queues {
            ConstCounter::new(value(queue)).encode(family.encode_family(&labels(queue))?)?;
        }
    }
    Ok(())
}
