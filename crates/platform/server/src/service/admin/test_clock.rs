//! Starts, reads and advances the test clock (ADR 26). No request can start it.

use std::time::{Duration, UNIX_EPOCH};

use quorate_api::access::Role;
use quorate_api::history::MAX_TIME_MS;
use quorate_api::test_clock::{AdvanceTestClock, TestClockStatus};
use quorate_machine::{ClockCommand, Command, PendingWork, Registry, Reply, TableOutcome};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::{ApiError, Result};
use crate::service::{Consistency, Read, RequestContext, Service};

/// How long one request advances the clock. The caller then learns what blocks it, and decides
/// whether to continue.
const MAX_ADVANCE_TIME: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

struct Reading {
    time_ms: u64,
    pending: Option<PendingWork>,
}

impl From<Reading> for TestClockStatus {
    fn from(Reading { time_ms, pending }: Reading) -> TestClockStatus {
        TestClockStatus { time_ms, waiting_for: pending.map(|work| work.to_string()) }
    }
}

impl Service {
    pub(crate) async fn get_test_clock(
        &self,
        context: &RequestContext,
    ) -> Result<Read<TestClockStatus>> {
        self.authorize(context, Role::Reader)?;
        Ok(self.read_test_clock(context, true).await?.map(TestClockStatus::from))
    }

    pub(crate) async fn advance_test_clock(
        &self,
        context: &RequestContext,
        AdvanceTestClock { to_ms, wait_for_tasks }: AdvanceTestClock,
    ) -> Result<TestClockStatus> {
        self.authorize(context, Role::Operator)?;
        // With a request id, every step would receive the cached reply of the first.
        let mut context = context.clone();
        context.write.request_id = None;
        context.write.age = None;
        context.consistency = Consistency::Linearizable;

        let waits_for_tasks = wait_for_tasks.unwrap_or(true);
        let mut clock = self.read_test_clock(&context, waits_for_tasks).await?.value;
        check_target(clock.time_ms, to_ms)?;
        let patience = context.timeout.map_or(Duration::MAX, |timeout| timeout / 2);
        let deadline = Instant::now() + patience.min(MAX_ADVANCE_TIME);
        while clock.time_ms < to_ms || clock.pending.is_some() {
            if let Some(task @ PendingWork::Task { .. }) = clock.pending {
                let has_changed = move |registry: &Registry| {
                    (registry.pending_work(true).as_ref() != Some(&task)).then_some(())
                };
                timeout_at(deadline, self.node.wait_for(has_changed)).await.unwrap_or(Ok(()))?;
            } else {
                let step = ClockCommand::Step { until_ms: to_ms, waits_for_tasks };
                self.execute_admin(&context, Command::Clock(step)).await?;
            }
            clock = self.read_test_clock(&context, waits_for_tasks).await?.value;
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(clock.into())
    }

    async fn read_test_clock(
        &self,
        context: &RequestContext,
        waits_for_tasks: bool,
    ) -> Result<Read<Reading>> {
        let query = move |registry: &Registry, _| {
            let read =
                |time_ms| Reading { time_ms, pending: registry.pending_work(waits_for_tasks) };
            Ok(registry.test_time_ms().map(read))
        };
        self.read(context, query).await?.try_map(|reading| {
            reading.ok_or_else(|| {
                ApiError::refused(
                    "this cluster has no test clock",
                    "start a new one with `quorate dev --test-clock`, or with the clock option of a test fixture",
                )
            })
        })
    }
}

fn check_target(now_ms: u64, to_ms: u64) -> Result<()> {
    if to_ms > MAX_TIME_MS {
        let detail = "the test clock cannot move beyond the year 9999";
        return Err(ApiError::invalid_argument(detail, "to_ms is a Unix time in milliseconds"));
    }
    if to_ms < now_ms {
        let date = |ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
        return Err(ApiError::invalid_argument(
            format!("the test clock cannot move back from {} to {}", date(now_ms), date(to_ms)),
            "choose a later time, or start the clock earlier",
        ));
    }
    Ok(())
}

/// Starts the test clock at `start_ms`, if that is set. Stops the node if its data has the other kind
/// of clock: in production, a test clock from a backup or a copied directory would stop all timers.
pub(in crate::service) async fn enforce_mode(service: Service, start_ms: Option<u64>) {
    if let Some(time_ms) = start_ms {
        if start(&service, time_ms).await {
            return;
        }
        tracing::error!("cannot start a test clock in a cluster that has machines or instances");
    } else {
        while service.node.wait_for(|registry| registry.test_time_ms()).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        tracing::error!(
            "this data has a test clock, so only `quorate dev --test-clock` can use it"
        );
    }
    // A failure of the node has already been logged.
    let _ = service.node.shutdown_now().await;
}

/// Returns whether the cluster has a test clock, once it has a leader.
async fn start(service: &Service, time_ms: u64) -> bool {
    loop {
        let command = Command::Clock(ClockCommand::Start { time_ms });
        if let Ok(Reply::Table(changed)) = service.node.propose(command).await {
            return changed.outcome == TableOutcome::Done;
        }
        sleep(RETRY_PAUSE).await;
    }
}
