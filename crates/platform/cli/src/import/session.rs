//! Builds and sends the requests of an import: one creation for each instance id, and one proposal
//! for each row. Request ids are derived from the file's content, the machine and the row number,
//! so a retried request is applied only once.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_api::batch::Mutation;
use quorate_api::definition::MachineDefinition;
use quorate_api::header::SessionRequest;
use quorate_api::outcome::{Outcome, Rejection};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::status_codes::Exit;
use quorate_client::{Accepted, Client, ClientError};

use crate::context::propose_each;
use crate::error::CliError;
use crate::import::row::Row;

/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The minimum timeout of a request, so that it has time to connect even if the import's own
/// timeout has almost expired.
const MIN_CALL_TIME: Duration = Duration::from_secs(1);

/// Returns the rejection in `outcome`, if it is transient. The next run then sends its row again.
pub(crate) fn transient_rejection(outcome: Option<&Outcome>) -> Option<&Rejection> {
    let Outcome::Rejected(rejection) = outcome? else { return None };
    rejection.code.is_transient().then_some(rejection)
}

/// State shared by all requests of an import.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) machine: String,
    pub(crate) id: u128,
    pub(crate) watchdog: Watchdog,
}

/// Fails the import when the cluster stops responding.
#[derive(Debug)]
pub(crate) struct Watchdog {
    started: Instant,
    /// The time of the last response, in milliseconds after `started`.
    last_response_ms: AtomicU64,
    timeout: Duration,
    /// Whether any row of this run was applied or may have been. From then on, the import never
    /// reports that nothing happened.
    maybe_applied: AtomicBool,
}

impl Session {
    /// Takes the next request out of `row`: its creation if it `creates`, or else its proposal.
    /// The cluster may drop its stored replies to the first `acknowledged` requests; each row has
    /// two.
    pub(crate) fn request(&self, row: &mut Row, acknowledged: u64) -> Mutation {
        let (line, requests_before) = match row.creates {
            true => (row.take_creation(), 2 * row.number - 2),
            false => (row.take_proposal(), 2 * row.number - 1),
        };
        let id = SessionRequest { session: self.id, sequence: requests_before + 1, acknowledged };
        let machine = self.machine.clone();
        Mutation { machine, request: Some(id.to_string()), ..line }
    }

    /// Sends `lines`, one for each of `rows`, and retries until all have a response. An outcome is
    /// `None` if an earlier import sent the line and its reply has expired.
    pub(crate) async fn send_batch(
        &self,
        rows: &[Row],
        lines: &[Mutation],
    ) -> Result<Vec<Option<Outcome>>, CliError> {
        let mut lines = Cow::Borrowed(lines);
        let mut outcomes = vec![None; lines.len()];
        let mut places: Vec<usize> = (0..lines.len()).collect();
        loop {
            let sent = &*lines;
            let propose = |client: Client| async move {
                let result = propose_each(&client, sent).await;
                let is_refused =
                    |response| failure(response).is_some_and(|it| it.applied() == WasApplied::No);
                let refused = result.as_ref().map_or_else(
                    |error| error.applied() == WasApplied::No,
                    |responses| responses.iter().all(is_refused),
                );
                self.watchdog.maybe_applied.fetch_or(!refused, Ordering::Relaxed);
                result
            };
            let responses = self.send_with_retry(propose).await?;
            let responses = responses.ok_or_else(|| {
                CliError::new(
                    Exit::Error,
                    "unexpected response to a batch: the session has expired",
                )
            })?;
            if responses.iter().any(|response| failure(response).is_none()) {
                self.watchdog.reset();
            }
            let mut again = Vec::new();
            for ((response, line), place) in responses.into_iter().zip(&*lines).zip(places) {
                match response {
                    Ok(accepted) => outcomes[place] = Some(accepted.into()),
                    Err(ClientError::Rejected { rejection, .. }) => {
                        outcomes[place] = Some(Outcome::Rejected(*rejection))
                    }
                    Err(error) => {
                        if self.should_retry(error, Some(rows[place].line))? {
                            again.push((line.clone(), place));
                        }
                    }
                }
            }
            if again.is_empty() {
                return Ok(outcomes);
            }
            let failed_lines;
            (failed_lines, places) = again.into_iter().unzip();
            lines = Cow::Owned(failed_lines);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// The newest definition of a machine.
    pub(crate) async fn definition(&self, machine: &str) -> Result<MachineDefinition, CliError> {
        let requests =
            self.send_with_retry(|client| async move { client.machine(machine).await }).await?;
        self.watchdog.reset();
        requests.ok_or_else(|| {
            CliError::new(
                Exit::Error,
                "unexpected response when reading the definition: the session has expired",
            )
        })
    }

    /// The names of a machine's tasks. They include those of older versions, which a log can
    /// start in existing instances.
    pub(crate) async fn task_names(&self, machine: &str) -> Result<Vec<String>, CliError> {
        let read = |client: Client| async move { client.task_queues(Some(machine)).await };
        let list = self.send_with_retry(read).await?;
        let list = list.ok_or_else(|| {
            CliError::new(Exit::Error, "unexpected response when reading the task queues")
        })?;
        Ok(list.queues.into_iter().map(|queue| queue.task).collect())
    }

    /// Returns the highest commit index of all nodes, or 0 if no node responds. The import uses it
    /// to recognise replies to an earlier import.
    pub(crate) async fn committed(&self) -> u64 {
        let members = self.client.cluster().await.map(|status| status.members).unwrap_or_default();
        members.iter().map(|member| member.commit).max().unwrap_or_default()
    }

    /// Opens the session. If it is open already, nothing changes.
    pub(crate) async fn open(&self) -> Result<(), CliError> {
        let opened = self
            .send_with_retry(|client| async move { client.open_session(self.id).await })
            .await?;
        self.watchdog.reset();
        opened.map(|_| ()).ok_or_else(|| {
            let what = "the session of an earlier import of this file has expired, so it is unknown which rows were applied";
            CliError::new(Exit::Unknown, what).hint("check the instances, and import a file with only the missing rows")
        })
    }

    /// Retries `call` until the cluster replies. Returns `None` if an earlier import sent the same
    /// request and the cluster no longer stores the reply.
    ///
    /// # Errors
    /// Fails if the cluster refuses the call. Also fails if no request of this import has received
    /// a reply for the length of the import's timeout.
    async fn send_with_retry<T, F>(&self, call: impl Fn(Client) -> F) -> Result<Option<T>, CliError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            // A call to a node that hangs must not outlast the timeout of the whole import.
            let call_timeout = self.watchdog.time_left().max(MIN_CALL_TIME);
            let error = match call(self.client.with_timeout(call_timeout)).await {
                Ok(response) => return Ok(Some(response)),
                Err(error) => error,
            };
            if !self.should_retry(error, None)? {
                return Ok(None);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Whether a request must be sent again after `error`. Returns false if the cluster no longer
    /// stores the reply to the request. `line` is the line number in the imported file, used in
    /// error messages.
    fn should_retry(&self, error: ClientError, line: Option<u64>) -> Result<bool, CliError> {
        match &error {
            ClientError::Refused { problem, .. }
                if problem.code == ProblemCode::RequestIdExpired =>
            {
                self.watchdog.reset();
                Ok(false)
            }
            ClientError::NotAccepted { .. } | ClientError::Unknown { .. } => {
                self.watchdog.miss(&error).map(|()| true)
            }
            ClientError::InvalidArgument(_)
            | ClientError::Refused { .. }
            | ClientError::InvalidResponse { .. }
            | _ => {
                let is_forbidden = matches!(&error, ClientError::Refused { problem, .. } if problem.code == ProblemCode::Forbidden);
                let mut failure = CliError::from(error);
                if is_forbidden {
                    failure = failure.hint("an import needs the role operator for its machine, and events need the role proposer");
                }
                Err(match line {
                    Some(line) => failure.context(format_args!("line {line}")),
                    None => failure,
                })
            }
        }
    }
}

/// The error of a line that has no outcome. A rejection is an outcome.
fn failure(result: &Result<Accepted, ClientError>) -> Option<&ClientError> {
    result.as_ref().err().filter(|error| error.rejection().is_none())
}

impl Watchdog {
    pub(crate) fn new(timeout: Duration) -> Watchdog {
        Watchdog {
            started: Instant::now(),
            last_response_ms: AtomicU64::new(0),
            timeout,
            maybe_applied: AtomicBool::new(false),
        }
    }

    /// Returns the time since the last response, if it is at least two seconds.
    pub(crate) fn stalled(&self) -> Option<Duration> {
        Some(self.since_response()).filter(|time| *time >= Duration::from_secs(2))
    }

    fn reset(&self) {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_response_ms.fetch_max(now, Ordering::Relaxed);
    }

    fn miss(&self, error: &ClientError) -> Result<(), CliError> {
        let time = self.since_response();
        if time >= self.timeout {
            let what = format!("no response for {} s: {error}", time.as_secs());
            // Repeating the import is safe in both cases, because it uses the same request ids.
            let unknown = error.applied() == WasApplied::Unknown
                || self.maybe_applied.load(Ordering::Relaxed);
            let exit = if unknown { Exit::Unknown } else { Exit::Unavailable };
            return Err(CliError::new(exit, what));
        }
        Ok(())
    }

    fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.since_response())
    }

    fn since_response(&self) -> Duration {
        let last = Duration::from_millis(self.last_response_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(last)
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::{ClientConfig, Endpoint, RetryPolicy};

    use super::*;

    /// Imports two rows through a server that sends `first` as its first response and `later` from
    /// then on.
    async fn import(
        first: &'static str,
        later: &'static str,
        timeout: Duration,
    ) -> Result<Vec<Option<Outcome>>, CliError> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let is_first = std::sync::Arc::new(AtomicBool::new(true));
        let respond = move || {
            let body = if is_first.swap(false, Ordering::Relaxed) { first } else { later };
            std::future::ready(format!("{body}\n"))
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
        let retry = RetryPolicy::never();
        let client = Client::new(ClientConfig::new(vec![endpoint]).with_retry(retry)).unwrap();
        let session =
            Session { client, machine: "m".to_owned(), id: 1, watchdog: Watchdog::new(timeout) };
        let fields = Mutation { id: "a".to_owned(), ..Mutation::default() };
        let mut row = Row { number: 1, line: 1, creates: true, fields, cells: Vec::new() };
        let lines = vec![session.request(&mut row, 0); 2];
        session.send_batch(&[row.clone(), row], &lines).await
    }

    #[tokio::test]
    async fn only_failed_lines_are_retried() {
        let rejected = r#"{"line":1,"outcome":"rejected","code":"final","detail":"no","revision":7,"version":1}"#;
        let first = r#"{"line":1,"code":"request_id_expired"}
            {"line":2,"code":"overloaded","applied":"no"}"#;
        let outcomes = import(first, rejected, Duration::from_secs(180)).await.unwrap();
        assert_eq!(outcomes, [None, Some(serde_json::from_str(rejected).unwrap())]);
    }

    /// When the leader dies, a line times out or the response ends before it.
    #[tokio::test]
    async fn lines_with_an_unknown_outcome_are_retried() {
        let cut_off = r#"{"line":1,"code":"timed_out","applied":"unknown"}"#;
        let decided = r#"{"line":1,"outcome":"rejected","code":"final","detail":"no"}
            {"line":2,"outcome":"rejected","code":"final","detail":"no"}"#;
        let outcomes = import(cut_off, decided, Duration::from_secs(180)).await.unwrap();
        assert!(matches!(outcomes[..], [Some(_), Some(_)]), "{outcomes:?}");
    }

    #[test]
    fn only_a_transient_rejection_leaves_its_row_for_the_next_run() {
        for (code, is_left) in
            [("machine_suspended", true), ("quota_exceeded", true), ("cost_exceeded", false)]
        {
            let rejected = serde_json::json!({ "outcome": "rejected", "code": code, "detail": "" });
            let outcome = serde_json::from_value(rejected).unwrap();
            assert_eq!(transient_rejection(Some(&outcome)).is_some(), is_left, "{code}");
        }
    }

    /// Regression test: the exit code depended on the last attempt only, and said that nothing had
    /// happened.
    #[tokio::test]
    async fn giving_up_after_a_timeout_is_an_unknown_outcome() {
        let timed_out = r#"{"line":1,"code":"timed_out","applied":"unknown"}
            {"line":2,"code":"not_ready","applied":"no"}"#;
        let refused = r#"{"line":1,"code":"no_leader","applied":"no"}
            {"line":2,"code":"no_leader","applied":"no"}"#;
        let failure = import(timed_out, refused, Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(failure.exit, Exit::Unknown, "{failure:?}");
    }
}
