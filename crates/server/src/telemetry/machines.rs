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
use quorate_api::task::TaskQueue;
use quorate_machine::{Counted, QueryError, Series, StateUsage, View};

use super::tasks;
use crate::service::now_ms;

/// The newest values of all machines.
#[derive(Debug, Default)]
pub(crate) struct MachineMetrics {
    states: Mutex<Vec<StateUsage>>,
    counters: Mutex<Vec<(Series, u64)>>,
    queues: Mutex<Vec<TaskQueue>>,
    outbox: Mutex<Vec<(String, u64)>>,
}

impl MachineMetrics {
    /// Takes all values from `view`. This may read the disk. If that fails, the series of the
    /// states are absent until it succeeds again, because old values would mislead.
    pub(crate) fn update(&self, view: &View) -> Result<(), QueryError> {
        let counters = view.counters();
        *self.counters.lock().unwrap_or_else(PoisonError::into_inner) = counters;
        *self.outbox.lock().unwrap_or_else(PoisonError::into_inner) = view.outbox_lengths();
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
        let mut outbox = self.outbox.lock().unwrap_or_else(PoisonError::into_inner).clone();
        outbox.retain(|(machine, _)| is_visible(machine));
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Scrape { states, counters, queues, outbox }));
        registry
    }
}

/// The values for one caller. Labels are the names in definitions, which need no escaping.
#[derive(Debug)]
struct Scrape {
    states: Vec<StateUsage>,
    counters: Vec<(Series, u64)>,
    queues: Vec<TaskQueue>,
    outbox: Vec<(String, u64)>,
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

    fn encode_outbox(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Messages that wait for their delivery, by machine; absent if there are none";
        let mut family =
            encoder.encode_descriptor("quorate_outbox_messages", help, None, MetricType::Gauge)?;
        for (machine, len) in &self.outbox {
            let gauge = ConstGauge::new(i64::try_from(*len).unwrap_or(i64::MAX));
            gauge.encode(family.encode_family(&[("machine", machine.as_str())])?)?;
        }
        Ok(())
    }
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
        self.encode_outbox(&mut encoder)?;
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
