//! The appends of one attempt.
//!
//! Readers trust the items of a completed attempt to be whole and in order. So an attempt sends one
//! append at a time, and its report says whether one has failed.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use quorate_api::outcome::RejectionCode;
use quorate_api::problem::WasApplied;
use quorate_api::stream::Appended;
use quorate_api::task::Lease;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::back_off;
use super::leases::HeldLease;
use crate::http::lock;
use crate::operations::draft::random_key;
use crate::request::Append;
use crate::{ClientError, ErrorKind};

/// The attempts that have appended. It is global, because a handler may complete its task through
/// another client than that of its worker, whose role need not allow transactions.
static APPENDING: LazyLock<Mutex<HashMap<Lease, Weak<HeldLease>>>> = LazyLock::new(Mutex::default);

/// Waits for the appends that a handler in this process has begun with `lease`, and returns whether
/// one has failed.
pub(crate) async fn settle_appends(lease: Lease) -> bool {
    let held = lock(&APPENDING).get(&lease).and_then(Weak::upgrade);
    let Some(held) = held else { return false };
    *held.append_failed.lock().await
}

impl Drop for HeldLease {
    fn drop(&mut self) {
        lock(&APPENDING).remove(&self.lease);
    }
}

impl HeldLease {
    pub(super) async fn append(
        self: Arc<Self>,
        request: Append,
    ) -> Result<Option<Appended>, ClientError> {
        let mut has_failed = self.lock_appends().await;
        // The flag stays set if the handler drops this future.
        let had_failed = std::mem::replace(&mut *has_failed, true);
        let error = match self.send_append(request.lease(self.lease)).await {
            Ok(appended) => {
                *has_failed = had_failed;
                return Ok(Some(appended));
            }
            Err(error) => error,
        };
        if error.kind() == ErrorKind::LeaseLost {
            // This rejection can overtake the notice of the cancellation.
            self.cancellation.cancel();
        }
        // A cancelled handler may still succeed, and an error would turn that into a failure.
        if self.cancellation.is_cancelled() && !self.has_ended() { Ok(None) } else { Err(error) }
    }

    /// Waits for the earlier appends, and returns the flag that says whether one has failed.
    pub(super) async fn lock_appends(self: &Arc<Self>) -> MutexGuard<'_, bool> {
        lock(&APPENDING).insert(self.lease, Arc::downgrade(self));
        self.append_failed.lock().await
    }

    /// Retries after transient errors, because the lease outlasts an outage too.
    async fn send_append(&self, request: Append) -> Result<Appended, ClientError> {
        let key = random_key();
        let mut in_doubt_since: Option<Instant> = None;
        let mut failures = 0;
        loop {
            let sent = Instant::now();
            let age = in_doubt_since.map_or(Duration::ZERO, |since| sent - since);
            let error = match request.clone().key(&key).age(age).await {
                Ok(appended) => return Ok(appended),
                Err(error) => error,
            };
            // Waiting for the quota could make the attempt time out.
            let code = error.rejection().map(|rejection| rejection.code);
            let is_transient = code
                .is_some_and(|it| it.is_transient() && it != RejectionCode::QuotaExceeded)
                || matches!(error, ClientError::NotAccepted { .. } | ClientError::Unknown { .. });
            if !is_transient {
                return Err(error);
            }
            if error.applied() != WasApplied::No {
                in_doubt_since.get_or_insert(sent);
            }
            if self.cancellation.is_cancelled() || request.draft.client.has_stopped() {
                return Err(error);
            }
            back_off(&mut failures).await;
        }
    }
}
