//! The last pass of an import proposes the rows: rows with the same id one after the other, rows
//! with different ids concurrently. `Window` limits how far the file is read ahead.
//!
//! ```text
//!  file ──▶ Runner ─┬─ id a: row 1 in flight, rows 4, 9 wait   ─┬─▶ one batch
//!                   ├─ id b: row 2 in flight                   ─┘
//!                   └─ id c: row 3 is ready for the next batch
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::outcome::{Outcome, Rejection, RejectionCode};
use quorate_api::status_codes::Exit;
use quorate_client::MAX_BATCH_LEN;
use tokio::task::JoinSet;

use crate::error::CliError;
use crate::import::FileKind;
use crate::import::earlier::EarlierInstances;
use crate::import::known_ids::KnownIds;
use crate::import::progress::Progress;
use crate::import::rejected::{RejectedFile, RejectedRow};
use crate::import::report::Counts;
use crate::import::row::Row;
use crate::import::session::{Session, transient_rejection};
use crate::import::source::Source;
use crate::import::window::Window;

/// The maximum total [`Row::weight`] of a batch. The client splits it further into requests that
/// proxies handle.
const MAX_BATCH_WEIGHT: usize = 2 << 20;
/// The interval between two updates of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The state of the last pass of an import, which proposes the rows.
pub(crate) struct Runner<'a> {
    session: Arc<Session>,
    /// The commit index at the start of this import. A reply with a log index at or below it is a
    /// stored reply from an earlier import.
    start_index: u64,
    max_inflight: usize,
    counts: &'a mut Counts,
    rejected: &'a mut RejectedFile,
    window: Window<RejectedRow>,
    known: KnownIds,
    pub(crate) earlier: EarlierInstances,
    /// Rows waiting for the previous row of their instance. An id is in the map while one of its
    /// rows is ready or in flight, so the map has at most `max_inflight` entries.
    ///
    /// Invariant: the map has at most `max_inflight` ids.
    queues: HashMap<String, VecDeque<Row>>,
    /// The rows for the next batch: at most one of each id.
    ready: VecDeque<Row>,
    running: JoinSet<Result<CompletedBatch, CliError>>,
    /// The first transient rejection. No batch is started after it.
    pub(crate) stopped_by: Option<Rejection>,
}

/// The rows of a batch and their outcomes, in the same order.
type CompletedBatch = (Vec<Row>, Vec<Option<Outcome>>);

/// Whether the outcome of a creation means that the instance does not exist.
pub(crate) fn is_refused(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(reason) if reason.code != RejectionCode::AlreadyExists)
}

impl<'a> Runner<'a> {
    pub(crate) fn new(
        session: Arc<Session>,
        start_index: u64,
        max_inflight: usize,
        counts: &'a mut Counts,
        rejected: &'a mut RejectedFile,
    ) -> Runner<'a> {
        Runner {
            session,
            start_index,
            max_inflight,
            counts,
            rejected,
            window: Window::new(),
            known: KnownIds::new(),
            earlier: EarlierInstances::default(),
            queues: HashMap::new(),
            ready: VecDeque::new(),
            running: JoinSet::new(),
            stopped_by: None,
        }
    }

    /// Sends all rows of the imported file to the cluster. Succeeds when every row has a reply, or
    /// when the import is [stopped](Self::stopped_by) and no batch is in flight any more.
    ///
    /// # Errors
    /// Returns the first failure immediately, even if other rows are still in flight. A repeated
    /// import sends those rows again.
    pub(crate) async fn run(
        &mut self,
        source: &Source,
        progress: &mut Progress,
    ) -> Result<(), CliError> {
        let mut rows = source.rows()?;
        let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        loop {
            while !self.window.is_full()
                && self.queues.len() < self.max_inflight
                && let Some(row) = rows.next_row()?
            {
                self.admit(row, source.kind);
            }
            if self.stopped_by.is_none() {
                self.start();
            }
            tokio::select! {
                done = self.running.join_next() => {
                    let Some(done) = done else { return Ok(()) };
                    let done = done.map_err(|error| CliError::new(Exit::Error, format!("import task failed: {error}")))?;
                    let (rows, outcomes) = done.map_err(|failure| match failure.exit == Exit::Unavailable && !self.running.is_empty() {
                        // Another batch is still in flight and may be applied.
                        true => CliError { exit: Exit::Unknown, ..failure },
                        false => failure,
                    })?;
                    rows.into_iter().zip(outcomes).try_for_each(|(row, outcome)| self.settle(row, outcome))?;
                }
                _ = tick.tick() => progress.completed(self.counts.rows(), self.session.watchdog.stalled()),
                _ = &mut interrupted => return Err(CliError::new(Exit::Error, "interrupted")),
            }
        }
    }

    /// The number of the last row up to which all rows are complete.
    pub(crate) fn completed(&self) -> u64 {
        self.window.frontier()
    }

    /// Queues a row that was read from the file: for the next batch, or behind the earlier rows
    /// with the same id.
    fn admit(&mut self, mut row: Row, kind: FileKind) {
        self.window.admit(row.weight());
        row.creates = row.is_instance()
            || (matches!(kind, FileKind::Events { create: true, .. })
                && self.known.insert(&row.fields.id));
        match self.queues.get_mut(&row.fields.id) {
            Some(queue) => queue.push_back(row),
            None => {
                self.queues.insert(row.fields.id.clone(), VecDeque::new());
                self.ready.push_back(row);
            }
        }
    }

    /// Sends the ready rows in batches.
    fn start(&mut self) {
        // Limit a batch to half of `max_inflight`, so that the cluster can work on one batch while
        // this process prepares the next. Also limit the number of batches in flight: waiting rows
        // then form a few large batches, which cost less than many small ones.
        let max_len = self.max_inflight.div_ceil(2).min(MAX_BATCH_LEN);
        let acknowledged = self.window.acknowledged();
        while !self.ready.is_empty() && self.running.len() < self.max_inflight.div_ceil(max_len) {
            let mut rows = Vec::new();
            let mut lines = Vec::new();
            let mut bytes = 0;
            while rows.len() < max_len
                && bytes < MAX_BATCH_WEIGHT
                && let Some(mut row) = self.ready.pop_front()
            {
                bytes += row.weight();
                lines.push(self.session.request(&mut row, acknowledged));
                rows.push(row);
            }
            let session = Arc::clone(&self.session);
            self.running.spawn(async move {
                session.send_batch(&rows, &lines).await.map(|outcomes| (rows, outcomes))
            });
        }
    }

    /// Records the outcome of a request for one row of the imported file. Then queues the next
    /// request for the same instance, if there is one.
    fn settle(&mut self, mut row: Row, outcome: Option<Outcome>) -> Result<(), CliError> {
        if let Some(rejection) = transient_rejection(outcome.as_ref()) {
            // The row stays incomplete, so that no later row of its instance overtakes it.
            self.stopped_by.get_or_insert_with(|| rejection.clone());
            return Ok(());
        }
        let queue = self.queues.get_mut(&row.fields.id).expect("each row in flight has a lane");
        if std::mem::take(&mut row.creates) && !outcome.as_ref().is_some_and(is_refused) {
            // A repeated import receives the stored reply `Created` again. Count the instance as
            // new only if it was created after this import began.
            match &outcome {
                Some(Outcome::Created(created)) if created.index > self.start_index => {
                    self.counts.created += 1
                }
                Some(_) | None => {
                    self.counts.existed += 1;
                    // A rejection by this run has just shown that the instance exists.
                    if !matches!(&outcome, Some(Outcome::Rejected(it)) if it.index > Some(self.start_index))
                    {
                        self.earlier.insert(&row.fields.id);
                    }
                }
            }
            if !row.is_instance() {
                self.ready.push_back(row);
                return Ok(());
            }
        }
        match queue.pop_front() {
            Some(next) => self.ready.push_back(next),
            None => drop(self.queues.remove(&row.fields.id)),
        }
        let Row { number, line, cells, .. } = row;
        let is_forgotten = outcome.is_none();
        let reason = self.counts.add(outcome, self.start_index);
        let text = (reason.is_some() || is_forgotten).then_some(RejectedRow {
            number,
            line,
            cells,
            reason,
        });
        self.window.complete(number, text).iter().try_for_each(|row| self.rejected.write(row))
    }
}
