//! The leases of a worker, from the poll that grants them until their reports are answered, and
//! the two loops that keep them up to date.
//!
//! Only the cluster can say that a lease has ended, because it grants all leases their time again
//! after an outage. The local clock only tells how long a lease lasts at least.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_api::task::{Lease, LeaseStatus, LeasedTask, Renewal, RenewalResult, TaskId};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::exchange::{is_temporary, is_unknown_machine};
use super::{MachineRun, WorkerError, back_off, json_bytes};
use crate::http::lock;
use crate::{ClientError, ErrorKind, MAX_BATCH_BYTES};

/// How long progress waits for its renewal, so that frequent updates cost few log entries.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);
/// The wait of a request for cancellations. If the leader is paused, the request has moved on to
/// another node by about the time that a new leader can cancel anything.
const CANCELLATION_WAIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Leases {
    table: Mutex<Table>,
    inserted: Notify,
    next_renewal: Alarm,
    /// Locked during a renewal, so that older progress does not overtake newer progress.
    renewing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    held: HashMap<Lease, Arc<HeldLease>>,
    /// The last response about cancellations. It can name a lease whose poll has yet to return.
    cancelled: HashSet<Lease>,
}

impl Leases {
    /// Starts to keep the lease of a task, from a poll that was first sent at `sent`.
    pub(super) fn insert(&self, task: &LeasedTask, sent: Instant) -> Arc<HeldLease> {
        let length = Duration::from_millis(task.lease_ms);
        let left = Duration::from_millis(task.expires_in_ms);
        // The response may have been delayed, as when this process was paused. The renewal is then
        // due immediately, and the handler does not start before its result.
        let renew_at = sent + length.min(left) / 3;
        let validity = Validity { fresh_until: renew_at, has_ended: false };
        let held = Arc::new(HeldLease {
            lease: task.lease,
            length,
            timeout_at: Instant::now() + Duration::from_millis(task.timeout_ms),
            id: task.id,
            instance: task.instance.clone(),
            cancellation: CancellationToken::new(),
            append_failed: tokio::sync::Mutex::new(false),
            validity: watch::Sender::new(validity),
            unsent_progress: Mutex::new(None),
            next_renewal: self.next_renewal.clone(),
        });
        let mut table = lock(&self.table);
        if table.cancelled.contains(&task.lease) {
            held.cancellation.cancel();
        }
        table.held.insert(task.lease, Arc::clone(&held));
        self.next_renewal.ring_by(renew_at);
        self.inserted.notify_one();
        held
    }

    pub(super) fn remove(&self, lease: Lease) {
        lock(&self.table).held.remove(&lease);
    }

    pub(super) fn count(&self) -> usize {
        lock(&self.table).held.len()
    }

    fn set_cancelled(&self, leases: &[Lease]) {
        let mut table = lock(&self.table);
        table.cancelled = leases.iter().copied().collect();
        for held in leases.iter().filter_map(|lease| table.held.get(lease)) {
            held.cancellation.cancel();
        }
    }
}

/// What a handler and its worker share about one attempt.
#[derive(Debug)]
pub(super) struct HeldLease {
    pub(super) lease: Lease,
    /// How long the lease lasts after a renewal, unless the attempt times out.
    pub(super) length: Duration,
    pub(super) timeout_at: Instant,
    pub(super) id: TaskId,
    pub(super) instance: String,
    pub(super) cancellation: CancellationToken,
    /// Locked during an append. The lock is fair, which keeps the appends in order.
    pub(super) append_failed: tokio::sync::Mutex<bool>,
    validity: watch::Sender<Validity>,
    unsent_progress: Mutex<Option<Value>>,
    next_renewal: Alarm,
}

/// What the last response says about a lease, by the local clock.
#[derive(Clone, Copy, Debug)]
struct Validity {
    /// Until then, a handler may start without a renewal.
    fresh_until: Instant,
    has_ended: bool,
}

impl Validity {
    fn is_fresh(&self) -> bool {
        Instant::now() < self.fresh_until
    }
}

impl HeldLease {
    pub(super) fn set_progress(&self, progress: Value) {
        *lock(&self.unsent_progress) = Some(progress);
        self.next_renewal.ring_by(Instant::now() + PROGRESS_DELAY);
    }

    fn has_unsent_progress(&self) -> bool {
        lock(&self.unsent_progress).is_some()
    }

    /// Processes the result of a renewal that was first sent at `sent_at`.
    fn on_renewal(&self, sent: &Renewal, sent_at: Instant, result: &RenewalResult) {
        lock(&self.unsent_progress).take_if(|newest| sent.progress.as_ref() == Some(newest));
        match result.status {
            LeaseStatus::Held => {}
            LeaseStatus::Cancelled => self.cancellation.cancel(),
            LeaseStatus::Lost => return self.lose(),
            LeaseStatus::Completed => return self.end(),
        }
        let now = Instant::now();
        let left = Duration::from_millis(result.expires_in_ms);
        // The server measured `left` at some time since `sent_at`, which is long ago if this
        // process was paused. The next renewal is then due immediately, and tells whether the lease
        // still holds.
        let renew_at = sent_at + self.length / 3;
        let held_until = sent_at + left;
        let fresh_until = held_until.min(now + self.length / 3);
        self.validity.send_replace(Validity { fresh_until, has_ended: false });
        self.next_renewal.ring_by(renew_at);
    }

    /// Whether the cluster has said that the lease has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.validity.borrow().has_ended
    }

    fn end(&self) {
        self.validity.send_modify(|validity| validity.has_ended = true);
    }

    fn lose(&self) {
        self.end();
        self.cancellation.cancel();
    }

    /// Waits for a recent response about the lease, and returns whether it holds.
    pub(super) async fn confirmed(&self) -> bool {
        let mut validity = self.validity.subscribe();
        let settled = validity.wait_for(|it| it.is_fresh() || it.has_ended).await;
        settled.is_ok_and(|it| !it.has_ended)
    }

    /// Waits until the cluster has said that the lease has ended.
    pub(super) async fn ended(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self.validity.subscribe().wait_for(|it| it.has_ended).await;
    }
}

/// Fires at the earliest time that any caller has requested since it last fired.
#[derive(Clone, Debug, Default)]
struct Alarm(watch::Sender<Option<Instant>>);

impl Alarm {
    fn ring_by(&self, time: Instant) {
        self.0.send_if_modified(|due| {
            let is_earlier = due.is_none_or(|due| time < due);
            if is_earlier {
                *due = Some(time);
            }
            is_earlier
        });
    }

    async fn wait(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let Some(due) = *changes.borrow_and_update() else {
                let _ = changes.changed().await;
                continue;
            };
            if timeout_at(due, changes.changed()).await.is_err() {
                self.0.send_replace(None);
                return;
            }
        }
    }
}

impl MachineRun {
    pub(super) async fn keep_leases(&self) -> Infallible {
        tokio::select! {
            never = self.keep_renewing() => never,
            never = self.watch_cancellations() => never,
        }
    }

    async fn keep_renewing(&self) -> Infallible {
        loop {
            self.leases.next_renewal.wait().await;
            let _renewing = self.leases.renewing.lock().await;
            self.renew_until_answered().await;
        }
    }

    /// Sends the last progress of an attempt now, because its report is about to end the lease.
    pub(super) async fn flush_progress(&self, held: &HeldLease) {
        if held.has_unsent_progress() {
            let _renewing = self.leases.renewing.lock().await;
            // The renewal that had the lock may have sent it.
            if held.has_unsent_progress() {
                self.renew_until_answered().await;
            }
        }
    }

    async fn renew_until_answered(&self) {
        let mut failures = 0;
        while let Err(error) = self.renew_all().await {
            self.worker.warn(WorkerError::Request(error));
            back_off(&mut failures).await;
        }
    }

    /// Renews all leases, in as few requests as their progress allows.
    async fn renew_all(&self) -> Result<(), ClientError> {
        let mut leases: Vec<_> = lock(&self.leases.table).held.values().cloned().collect();
        leases.retain(|held| !held.has_ended());
        let mut rest = leases.as_slice();
        while !rest.is_empty() {
            let renewals = first_renewals(rest);
            let (batch, later) = rest.split_at(renewals.len());
            rest = later;
            let sent_at = Instant::now();
            let results = match self.renew(&renewals).await {
                // The cluster will never renew these leases, as after the revocation of a token.
                Err(error) if !is_temporary(&error) => {
                    batch.iter().for_each(|held| held.lose());
                    if !is_unknown_machine(&error) {
                        self.worker.warn(WorkerError::Request(error));
                    }
                    continue;
                }
                results => results?,
            };
            for ((held, sent), result) in batch.iter().zip(&renewals).zip(results) {
                held.on_renewal(sent, sent_at, &result);
                if let Some(error) = result.error {
                    self.worker
                        .warn(WorkerError::ProgressDropped { id: held.id, message: error.message });
                }
            }
        }
        Ok(())
    }

    /// Progress that the server cannot read is dropped, because it must cost no task its lease.
    async fn renew(&self, renewals: &[Renewal]) -> Result<Vec<RenewalResult>, ClientError> {
        let client = &self.worker.client;
        match client.renew_leases(&self.machine, renewals.to_vec()).await {
            Err(error) if error.kind() == ErrorKind::InvalidArgument => {
                self.worker.warn(WorkerError::Request(error));
                let bare = renewals.iter().map(|it| Renewal { lease: it.lease, progress: None });
                client.renew_leases(&self.machine, bare.collect()).await
            }
            response => response,
        }
    }

    /// Keeps one request for cancellations open while there are leases.
    async fn watch_cancellations(&self) -> Infallible {
        let client = &self.worker.client;
        let mut known = Vec::new();
        let mut failures = 0;
        loop {
            while self.leases.count() == 0 {
                self.leases.inserted.notified().await;
            }
            match client
                .wait_for_cancellations(&self.machine, &self.id, &known, CANCELLATION_WAIT)
                .await
            {
                Ok(leases) => {
                    self.leases.set_cancelled(&leases);
                    known = leases;
                    failures = 0;
                }
                // The next renewal ends the leases, and the next poll warns.
                Err(error) if is_unknown_machine(&error) => back_off(&mut failures).await,
                Err(error) => {
                    self.worker.warn(WorkerError::Request(error));
                    back_off(&mut failures).await;
                }
            }
        }
    }
}

/// The renewals of as many leases as fit into a request. That is always fewer than the server's
/// limit of 10,000, because each takes more than 30 bytes.
fn first_renewals(leases: &[Arc<HeldLease>]) -> Vec<Renewal> {
    let mut renewals = Vec::new();
    let mut bytes = 0;
    for held in leases {
        let renewal = Renewal { lease: held.lease, progress: lock(&held.unsent_progress).clone() };
        bytes += json_bytes(&renewal);
        if bytes > MAX_BATCH_BYTES {
            break;
        }
        renewals.push(renewal);
    }
    renewals
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_renewal_counts_from_its_request() {
        let length = Duration::from_secs(3_600);
        for (delay, is_fresh) in [(length / 2, true), (length, false)] {
            let sent_at = Instant::now() - delay;
            let held = HeldLease {
                lease: Lease { number: 1, serial: 1, epoch: 1 },
                length,
                timeout_at: sent_at + length,
                id: TaskId { number: 1, epoch: 1 },
                instance: "a".to_owned(),
                cancellation: CancellationToken::new(),
                append_failed: tokio::sync::Mutex::new(false),
                validity: watch::Sender::new(Validity { fresh_until: sent_at, has_ended: false }),
                unsent_progress: Mutex::new(None),
                next_renewal: Alarm::default(),
            };
            let renewal = Renewal { lease: held.lease, progress: None };
            let result = json!({ "status": "held", "expires_in_ms": length.as_millis() });
            held.on_renewal(&renewal, sent_at, &from_value(result).unwrap());
            assert_eq!(held.validity.borrow().is_fresh(), is_fresh, "a response after {delay:?}");
            assert_eq!(*held.next_renewal.0.borrow(), Some(sent_at + length / 3));
        }
    }
}
