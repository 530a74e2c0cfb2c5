//! Waiting until an instance reaches a state.

use std::time::{Duration, Instant};

use quorate_api::feed::Start;
use quorate_api::wait::WaitOutcome;

use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::Raw;

/// The longest request. Short ones stay within the request timeout and notice a dead node quickly.
const MAX_REQUEST_WAIT: Duration = Duration::from_millis(800);
/// The shortest wait that a node accepts.
const MIN_REQUEST_WAIT: Duration = Duration::from_millis(1);

/// What [`Raw::wait`] waits for. By default it waits for any final state, without a time limit.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct WaitQuery {
    /// The states that end the wait, with their descendants. If there are none, any final state does.
    pub states: Vec<String>,
    /// How long to wait.
    pub max_wait: Option<Duration>,
    /// A point in the past from which changes count too, such as the position of a list.
    pub from: Option<Start>,
}

impl WaitQuery {
    /// Adds one of the [`states`](Self::states).
    #[must_use]
    pub fn with_state(mut self, state: impl Into<String>) -> WaitQuery {
        self.states.push(state.into());
        self
    }

    /// Sets [`max_wait`](Self::max_wait).
    #[must_use]
    pub fn with_max_wait(mut self, max_wait: Duration) -> WaitQuery {
        self.max_wait = Some(max_wait);
        self
    }
}

/// Waiting.
impl Raw<'_> {
    /// Waits until an instance reaches a state, and returns its context at that time. A state that
    /// it only passes through counts too, even during a failover.
    pub async fn wait(
        self,
        machine: &str,
        id: &str,
        query: &WaitQuery,
    ) -> Result<WaitOutcome, ClientError> {
        let states = (!query.states.is_empty()).then(|| query.states.join(","));
        let base = Operation::get(&["v1", "machines", machine, "instances", id, "wait"])
            .query("state", states);
        // The first request only fetches a position: until then, a retry could miss a change.
        let (started, mut wait, mut from) = (Instant::now(), MIN_REQUEST_WAIT, query.from);
        loop {
            let text = format!("{}ms", wait.as_millis());
            let request = base.clone().query("wait", Some(text)).query("from", from);
            let outcome = self.0.call(&Operation { wait, ..request }).await?;
            let WaitOutcome::TimedOut { position } = outcome else { return Ok(outcome) };
            let left = query.max_wait.unwrap_or(Duration::MAX).saturating_sub(started.elapsed());
            if left.is_zero() {
                return Ok(outcome);
            }
            (wait, from) = (left.clamp(MIN_REQUEST_WAIT, MAX_REQUEST_WAIT), Some(position.into()));
        }
    }
}
