//! `take`, as a series of long polls.

use std::time::{Duration, Instant};

use quorate_api::problem::WasApplied;
use quorate_api::take::{Take, TakeOutcome};

use crate::client::{Client, decode};
use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::Raw;
use crate::operations::options::WriteOptions;

/// The first and the longest poll of `take`. Each poll is twice as long as the one before: a busy
/// worker notices a paused node quickly, and an idle one costs the cluster next to nothing.
const FIRST_POLL: Duration = Duration::from_millis(800);
const MAX_POLL: Duration = Duration::from_secs(20);

/// Job queues.
impl Raw<'_> {
    /// Proposes an event to the first `take.max` instances in a state that can take it, waiting up
    /// to `wait` for one. A retry with the same request id gets the same instances.
    ///
    /// A worker must pass an instance's `lease` as `expect.lease` in every later proposal,
    /// including heartbeats. Otherwise it may change a job that has been handed to another worker.
    pub async fn take(
        self,
        machine: &str,
        take: &Take,
        wait: Duration,
        options: &WriteOptions,
    ) -> Result<TakeOutcome, ClientError> {
        let (started, mut unknown) = (Instant::now(), false);
        let mut poller = Poller::new(machine, take, &self.0.with_key(options))?;
        loop {
            let left = wait.saturating_sub(started.elapsed());
            let outcome = poller.poll(self.0, left, &mut unknown).await?;
            if left.is_zero() || !matches!(outcome, TakeOutcome::None { .. }) {
                return Ok(outcome);
            }
        }
    }
}

/// The polls of one `take`, which share a request id.
pub(crate) struct Poller {
    base: Operation,
    after: Option<u64>,
    longest: Duration,
    /// When the current poll was first sent, if it has had no outcome yet.
    sent: Option<Instant>,
    /// Whether an attempt may have taken instances without a response.
    pub(crate) is_in_doubt: bool,
}

impl Poller {
    pub(crate) fn new(
        machine: &str,
        take: &Take,
        options: &WriteOptions,
    ) -> Result<Poller, ClientError> {
        let base = Operation::post(&["v1", "machines", machine, "take"]).json(take)?;
        let base = base.options(options)?;
        Ok(Poller { base, after: None, longest: FIRST_POLL, sent: None, is_in_doubt: false })
    }

    /// Whether the last poll has failed or was cancelled. The next one then repeats it.
    pub(crate) fn is_open(&self) -> bool {
        self.sent.is_some()
    }

    /// Waits for at most `wait`. `unknown` carries the commit status from poll to poll.
    pub(crate) async fn poll(
        &mut self,
        client: &Client,
        wait: Duration,
        unknown: &mut bool,
    ) -> Result<TakeOutcome, ClientError> {
        let wait = wait.min(std::mem::replace(&mut self.longest, FIRST_POLL));
        let text = (!wait.is_zero()).then(|| format!("{}ms", wait.as_millis().max(1)));
        let since = self.sent.map_or(Duration::ZERO, |sent| sent.elapsed());
        let poll = self.base.clone().query("wait", text).query("after", self.after);
        let poll = Operation { wait, age: poll.age.map(|age| age + since), ..poll };
        self.sent.get_or_insert_with(Instant::now);
        let mut attempts = client.begin_call();
        attempts.unknown = *unknown;
        attempts.extend_deadline(wait);
        let response = client.send_with_retry(&poll, &mut attempts).await;
        let outcome = response.and_then(|response| decode(&poll, &response));
        *unknown = attempts.unknown;
        self.is_in_doubt |=
            *unknown || outcome.as_ref().is_err_and(|error| error.applied() != WasApplied::No);
        if let Ok(TakeOutcome::None { after }) = outcome {
            (self.after, self.sent, self.longest) =
                (Some(after), None, (wait * 2).clamp(FIRST_POLL, MAX_POLL));
            self.base.age = self.base.age.and(Some(Duration::ZERO));
        }
        outcome
    }
}
