//! The clock of a cluster that was started for tests.

use std::time::{Duration, Instant, SystemTime};

use quorate_api::test_clock::{AdvanceTestClock, TestClockStatus};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// The clock of `quorate dev --test-clock`, or of a `TestCluster` that was built with `test_clock`.
///
/// It is frozen until it is advanced. Leases and the `timeout` of tasks stay on real time.
///
/// # Examples
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// client.create("trial", ()).id("ann").await?;
/// client.test_clock().advance(std::time::Duration::from_secs(14 * 86_400)).await?;
/// assert_eq!(client.get("trial", "ann").await?.state, "Expired");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct TestClock {
    client: Client,
    wait_for_tasks: bool,
    timeout: Duration,
}

/// Why a [`TestClock`] has not reached its target.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdvanceError {
    /// The cluster has no test clock, the target is in the past, or the request has failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The clock has not moved within its [timeout](TestClock::timeout).
    #[error("the test clock is still waiting for {waiting_for}")]
    Stuck {
        /// The work that blocks it, such as a task that no worker leases.
        waiting_for: String,
    },
}

/// Tests.
impl Client {
    /// Returns a handle to the cluster's test clock. Its calls fail if there is no such clock.
    pub fn test_clock(&self) -> TestClock {
        TestClock { client: self.clone(), wait_for_tasks: true, timeout: Duration::from_secs(60) }
    }
}

impl TestClock {
    /// Sets whether the clock stops while a task is running or could start, as it does by default.
    /// Turn that off to test a handler that is slow, or a worker that is missing.
    pub fn wait_for_tasks(self, wait_for_tasks: bool) -> Self {
        TestClock { wait_for_tasks, ..self }
    }

    /// Sets the real-time limit for the work that is due at any one instant. The default is a
    /// minute.
    pub fn timeout(self, timeout: Duration) -> Self {
        TestClock { timeout, ..self }
    }

    /// Returns the time that machines see.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the cluster has no test clock. See also the [common
    /// errors](Client#errors).
    pub async fn now(&self) -> Result<SystemTime, ClientError> {
        Ok(SystemTime::UNIX_EPOCH + self.since_epoch().await?)
    }

    /// Moves the clock forward by `duration`, as [`advance_to`](Self::advance_to) does.
    ///
    /// # Errors
    ///
    /// See [`AdvanceError`].
    pub async fn advance(&self, duration: Duration) -> Result<(), AdvanceError> {
        self.reach(self.since_epoch().await?.saturating_add(duration)).await
    }

    /// Moves the clock forward to `time`, rounded down to milliseconds. Each timer on the way fires at
    /// its own time, and workers finish what is due before the clock moves on and the call returns.
    ///
    /// # Errors
    ///
    /// See [`AdvanceError`].
    pub async fn advance_to(&self, time: SystemTime) -> Result<(), AdvanceError> {
        self.reach(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).await
    }

    async fn since_epoch(&self) -> Result<Duration, ClientError> {
        let operation = Operation::get(&["v1", "test-clock"]);
        let status: TestClockStatus = self.client.call(&operation).await?;
        Ok(Duration::from_millis(status.time_ms))
    }

    async fn reach(&self, since_epoch: Duration) -> Result<(), AdvanceError> {
        let to_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let request = AdvanceTestClock { to_ms, wait_for_tasks: Some(self.wait_for_tasks) };
        let operation =
            Operation::post(&["v1", "test-clock", "advance"]).json(&request)?.idempotent();
        let mut last_ms = None;
        let mut moved = Instant::now();
        loop {
            let status: TestClockStatus = self.client.call(&operation).await?;
            let has_moved = last_ms.replace(status.time_ms) != Some(status.time_ms);
            match status.waiting_for {
                None if status.time_ms >= to_ms => return Ok(()),
                _ if has_moved => moved = Instant::now(),
                Some(waiting_for) if moved.elapsed() >= self.timeout => {
                    return Err(AdvanceError::Stuck { waiting_for });
                }
                _ => {}
            }
        }
    }
}
