//! The recent elections, the metrics of the last hour, and the findings of `quorate doctor`
//! (ADR 23).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate::NodeStatus;
use quorate::status::Latency;
use quorate_api::diagnosis::{self, Finding};
use quorate_api::monitoring::{
    ClusterFinding, Election, ElectionList, FindingList, MetricsSample, RecentMetrics,
};
use quorate_api::problem::ProblemCode;
use quorate_machine::Activity;
use serde_json::json;
use tokio::time::{MissedTickBehavior, timeout};

use super::cluster::{api_id, status_timeout};
use crate::clock::now_ms;
use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

const INTERVAL_MS: u64 = 2_000;
const MAX_SAMPLE_AGE_MS: u64 = 3_600_000;
/// A slower read leaves it too uncertain which instant its counters belong to.
const MAX_READ_TIME: Duration = Duration::from_millis(500);
/// After a longer interval the process was paused, and an average would hide what happened.
const MAX_RATE_INTERVAL: Duration = Duration::from_millis(2 * INTERVAL_MS);

/// The samples of the last hour, oldest first.
#[derive(Default)]
pub(in crate::service) struct Samples(Mutex<VecDeque<MetricsSample>>);

/// The counters of this node at an instant at which it was up to date.
#[derive(Copy, Clone)]
struct Reading {
    at: Instant,
    activity: Activity,
    used_bytes: u64,
}

impl Service {
    /// Lists the elections that any responding member knows of, newest first.
    pub(crate) async fn list_elections(
        &self,
        context: &RequestContext,
        wait: Option<Duration>,
    ) -> Result<ElectionList> {
        self.authorize_diagnosis(context)?;
        let wait = status_timeout(wait);
        let start = Instant::now();
        // A node that has just started is still connecting to the peers that have the list.
        let is_informed =
            |status: &NodeStatus| status.elections.first().is_some_and(|it| it.term >= status.term);
        let _ = timeout(wait / 2, self.node.wait(is_informed)).await;
        let reports = self.node.cluster_status(wait.saturating_sub(start.elapsed())).await;
        let statuses: Vec<_> = reports.iter().filter_map(|it| it.status.as_ref().ok()).collect();
        let known = statuses.iter().flat_map(|status| &status.elections);
        let by_term: BTreeMap<_, _> = known.map(|election| (election.term, election)).collect();
        if by_term.is_empty() && statuses.len() == 1 && reports.len() > 1 {
            return Err(ApiError::new(
                ProblemCode::NotReady,
                "this node has no election history yet, because it reaches no other member",
                "start the other nodes, or try a node that has been running longer",
            ));
        }
        let newest = by_term.into_values().rev().take(quorate::status::MAX_ELECTIONS);
        let elections = newest.map(|it| Election {
            term: it.term.0,
            leader: api_id(it.leader),
            time_ms: it.time_ms,
        });
        Ok(ElectionList { elections: elections.collect() })
    }

    /// Returns this node's samples, or those after the Unix time `after_ms`.
    pub(crate) fn get_recent_metrics(
        &self,
        context: &RequestContext,
        after_ms: Option<u64>,
    ) -> Result<RecentMetrics> {
        self.authorize_diagnosis(context)?;
        let samples = self.samples.after(after_ms.unwrap_or(0));
        Ok(RecentMetrics { node: api_id(self.node.id()), interval_ms: INTERVAL_MS, samples })
    }

    /// Diagnoses the cluster from the status that this node collects.
    pub(crate) async fn list_findings(
        &self,
        context: &RequestContext,
        wait: Option<Duration>,
    ) -> Result<FindingList> {
        let status = self.get_cluster(context, wait).await?;
        let convert = |Finding { code, node, detail, action }| ClusterFinding {
            severity: code.severity(),
            code: json!(code).as_str().unwrap_or_default().to_owned(),
            node,
            message: detail,
            hint: Some(action),
        };
        let mut findings: Vec<_> =
            diagnosis::findings(&[status]).into_iter().map(convert).collect();
        findings.sort_by_key(|finding| finding.severity);
        Ok(FindingList { findings })
    }

    /// A linearizable read proves that the counters include all that the cluster has committed, so
    /// the difference of two readings has no replayed entries. `None` if the read fails or is slow.
    async fn read_counters(&self) -> Option<Reading> {
        let start = Instant::now();
        let read = self.node.read(|registry| Reading {
            at: Instant::now(),
            activity: registry.activity(),
            used_bytes: registry.storage_usage().used_bytes,
        });
        let reading = timeout(MAX_READ_TIME, read).await.ok()?.ok()?;
        // After a pause, the result may be ready before the timeout is noticed.
        (reading.at - start <= MAX_READ_TIME).then_some(reading)
    }
}

/// Takes a sample at the end of each interval.
pub(in crate::service) async fn sample(service: Service) {
    let mut ticks = tokio::time::interval(Duration::from_millis(INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    let mut last_reading = None;
    let mut last_metrics = service.node.metrics();
    loop {
        ticks.tick().await;
        let lag = service.node.inspect(|status| {
            status.leader.map(|_| status.commit_index.0.saturating_sub(status.applied_index.0))
        });
        let reading = service.read_counters().await;
        let metrics = service.node.metrics();
        let rates = last_reading.zip(reading).and_then(|(start, end)| rates(start, end));
        let commit = Latency::of(&metrics.commit.since(&last_metrics.commit));
        let fsync = Latency::of(&metrics.fsync.since(&last_metrics.fsync));
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        service.samples.push(MetricsSample {
            time_ms: now_ms(),
            transitions_per_s: rates.map(|[transitions, _]| transitions),
            rejections_per_s: rates.map(|[_, rejections]| rejections),
            commit_p50_us: commit.map(|latency| micros(latency.p50)),
            commit_p99_us: commit.map(|latency| micros(latency.p99)),
            fsync_p99_us: fsync.map(|latency| micros(latency.p99)),
            lag,
            used_bytes: reading.map(|reading| reading.used_bytes),
        });
        last_reading = reading;
        last_metrics = metrics;
    }
}

/// The transitions and the rejections per second, to two decimal places.
fn rates(start: Reading, end: Reading) -> Option<[f64; 2]> {
    let elapsed = end.at - start.at;
    let applied = end.activity.since(start.activity)?;
    let rate = |count: u64| (100.0 * count as f64 / elapsed.as_secs_f64()).round() / 100.0;
    (MAX_READ_TIME..=MAX_RATE_INTERVAL)
        .contains(&elapsed)
        .then(|| [applied.transitions, applied.rejections].map(rate))
}

impl Samples {
    fn push(&self, sample: MetricsSample) {
        let mut samples = self.lock();
        // The wall clock was set back.
        while samples.back().is_some_and(|last| last.time_ms >= sample.time_ms) {
            samples.pop_back();
        }
        while samples.front().is_some_and(|it| sample.time_ms - it.time_ms >= MAX_SAMPLE_AGE_MS)
            || samples.len() as u64 >= MAX_SAMPLE_AGE_MS / INTERVAL_MS
        {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    fn after(&self, after_ms: u64) -> Vec<MetricsSample> {
        let samples = self.lock();
        samples.range(samples.partition_point(|it| it.time_ms <= after_ms)..).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<MetricsSample>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use quorate::{Context, EntryId, StateMachine};
    use quorate_machine::{Command, Registry};

    use super::{Duration, Instant, Reading, Samples, rates};

    #[test]
    fn samples_are_bounded_by_number_and_age_and_stay_in_order() {
        let samples = Samples::default();
        let push = |time_ms: u64| {
            samples.push(serde_json::from_value(serde_json::json!({ "time_ms": time_ms })).unwrap())
        };
        let after = |ms| samples.after(ms).iter().map(|it| it.time_ms).collect::<Vec<_>>();
        (1..=2_000).for_each(push);
        assert_eq!((after(0).len(), after(1_998)), (1_800, vec![1_999, 2_000]));
        push(3_601_999);
        assert_eq!(after(0), [2_000, 3_601_999]);
        push(5_000);
        assert_eq!(after(0), [2_000, 5_000]);
    }

    #[test]
    fn there_is_no_rate_across_a_pause_or_a_snapshot() {
        let mut registry = Registry::new();
        let now = Instant::now();
        let read = |registry: &Registry, seconds| Reading {
            at: now + Duration::from_secs(seconds),
            activity: registry.activity(),
            used_bytes: 0,
        };
        let start = read(&registry, 0);
        for (index, id) in (1..).zip(["a", "b", "c", "c"]) {
            let create =
                Command::Create { machine: "lifecycle".into(), id: id.into(), context: None };
            registry.apply(&Context::new(EntryId::new(1, index), 1_000), create);
        }
        assert_eq!(rates(start, read(&registry, 2)), Some([1.5, 0.5]));
        assert_eq!(rates(start, read(&registry, 10)), None);
        let mut snapshot = Vec::new();
        registry.snapshot(1)(&mut snapshot).unwrap();
        registry.restore(&mut &snapshot[..]).unwrap();
        assert_eq!(rates(start, read(&registry, 2)), None);
    }
}
