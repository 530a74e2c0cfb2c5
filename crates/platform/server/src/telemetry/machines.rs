//! The metrics of declared machines. They are built from lists, so that a deleted machine leaves no
//! series behind.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use quorate_api::incident::BlockedCounts;
use quorate_api::task::TaskQueue;
use quorate_machine::{Counted, QueryError, Series, StateUsage, View};

use super::tasks;
use crate::clock::now_ms;

/// The newest values of all machines.
#[derive(Debug, Default)]
pub(crate) struct MachineMetrics {
    states: Mutex<Vec<StateUsage>>,
    counters: Mutex<Vec<(Series, u64)>>,
    queues: Mutex<Vec<TaskQueue>>,
    jobs: Mutex<Vec<(String, u64)>>,
    blocked: Mutex<Vec<BlockedCounts>>,
}

impl MachineMetrics {
    /// Reads all values from `view`. This may read the disk. If that fails, the series of the
    /// states are absent until it succeeds again, because old values would mislead.
    pub(crate) fn update(&self, view: &View) -> Result<(), QueryError> {
        let counters = view.counters();
        *self.counters.lock().unwrap_or_else(PoisonError::into_inner) = counters;
        *self.jobs.lock().unwrap_or_else(PoisonError::into_inner) = view.queued_jobs();
        *self.blocked.lock().unwrap_or_else(PoisonError::into_inner) = view.blocked_counts();
        let usage = view.state_usage();
        let mut states = self.states.lock().unwrap_or_else(PoisonError::into_inner);
        states.clear();
        *states = usage?;
        Ok(())
    }

    pub(crate) fn set_task_queues(&self, mut queues: Vec<TaskQueue>) {
        queues.truncate(tasks::MAX_QUEUES);
        *self.queues.lock().unwrap_or_else(PoisonError::into_inner) = queues;
    }

    /// Returns a registry with the series of each machine that `is_visible`.
    pub(super) fn registry(&self, is_visible: impl Fn(&str) -> bool) -> Registry {
        let mut states = self.states.lock().unwrap_or_else(PoisonError::into_inner).clone();
        states.retain(|usage| is_visible(&usage.machine));
        let mut counters = self.counters.lock().unwrap_or_else(PoisonError::into_inner).clone();
        counters.retain(|(series, _)| is_visible(&series.machine));
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner).clone();
        queues.retain(|queue| is_visible(&queue.machine));
        let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner).clone();
        jobs.retain(|(machine, _)| is_visible(machine));
        let mut blocked = self.blocked.lock().unwrap_or_else(PoisonError::into_inner).clone();
        blocked.retain(|counts| is_visible(&counts.machine));
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Scrape { states, counters, queues, jobs, blocked }));
        registry
    }
}

/// The values for one caller. Labels are the names in definitions, which need no escaping.
#[derive(Debug)]
struct Scrape {
    states: Vec<StateUsage>,
    counters: Vec<(Series, u64)>,
    queues: Vec<TaskQueue>,
    jobs: Vec<(String, u64)>,
    blocked: Vec<BlockedCounts>,
}

impl Scrape {
    fn encode_states(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let name = "quorate_state_instances";
        let help = "Instances, by machine and state";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for StateUsage { machine, state, instances, .. } in &self.states {
            let labels = [("machine", &**machine), ("state", &**state)];
            let gauge = ConstGauge::new(i64::try_from(*instances).unwrap_or(i64::MAX));
            gauge.encode(family.encode_family(&labels)?)?;
        }
        let mut family = encoder.encode_descriptor(
            "quorate_state_oldest_age",
            "Time since the oldest instance entered its state, by machine and state; absent for empty and final states",
            Some(&Unit::Seconds),
            MetricType::Gauge,
        )?;
        for StateUsage { machine, state, oldest_since_ms, .. } in &self.states {
            let Some(since_ms) = oldest_since_ms else { continue };
            let age = Duration::from_millis(now_ms().saturating_sub(*since_ms));
            let labels = [("machine", &**machine), ("state", &**state)];
            ConstGauge::new(age.as_secs_f64()).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn encode_work(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        encode_counts(
            encoder,
            "quorate_incidents",
            "Work that has failed and needs an operator, by machine; absent if there is none",
            self.blocked.iter().map(|counts| (counts.machine.as_str(), counts.incidents)),
        )?;
        encode_counts(
            encoder,
            "quorate_waiting_work",
            "Work that is blocked by a transient condition, such as the storage quota, by machine; absent if there is none",
            self.blocked.iter().map(|counts| (counts.machine.as_str(), counts.waiting)),
        )?;
        encode_counts(
            encoder,
            "quorate_queued_jobs",
            "Messages and steps of invocations that are queued, by machine; absent if there are none",
            self.jobs.iter().map(|(machine, len)| (machine.as_str(), *len)),
        )
    }
}

/// Encodes a gauge with one series for each machine whose count is not zero.
fn encode_counts<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    counts: impl Iterator<Item = (&'a str, u64)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (machine, count) in counts.filter(|(_, count)| *count > 0) {
        let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
        gauge.encode(family.encode_family(&[("machine", machine)])?)?;
    }
    Ok(())
}

const TRANSITIONS: &str = "quorate_transitions";
const TIMER_FAILURES: &str = "quorate_timer_failures";
const REJECTIONS: &str = "quorate_rejections";

/// Returns the name of the metric and the labels.
fn describe(Series { machine, counted }: &Series) -> (&'static str, Vec<(&str, &str)>) {
    let machine = ("machine", &**machine);
    match counted {
        Counted::Transitions { from, event, to } => {
            (TRANSITIONS, vec![machine, ("from", from), ("event", event), ("to", to)])
        }
        Counted::TimerFailures { state, timer } => {
            (TIMER_FAILURES, vec![machine, ("state", state), ("timer", timer)])
        }
        Counted::Rejections(code) => (REJECTIONS, vec![machine, ("code", code.as_str())]),
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_states(&mut encoder)?;
        self.encode_work(&mut encoder)?;
        tasks::encode(&self.queues, &mut encoder)?;
        for (name, help) in [
            (TRANSITIONS, "Transitions applied, by machine, from, event and to"),
            (
                TIMER_FAILURES,
                "Expired timers of which a transition failed, by machine, state and timer",
            ),
            (REJECTIONS, "Commands that the state machine rejected, by machine and code"),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (series, value) in &self.counters {
                let (metric, labels) = describe(series);
                if metric == name {
                    ConstCounter::new(*value).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}
