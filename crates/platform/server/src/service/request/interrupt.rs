//! Ends requests that wait or stream once they may no longer be served, and says why.
//!
//! Such a request registers an [`Interrupt`], which fires when
//!
//! - the server shuts down (`stopping`),
//! - the caller is revoked, its roles change or its credential expires (`unauthenticated`),
//! - the node is removed from the cluster (`removed`), or
//! - no leader has confirmed the node's state for [`MAX_UNCONFIRMED`] (`no_leader`).
//!
//! One task monitors all requests, so the checks do not depend on the client reading. It reads the
//! principals linearizably, which also proves that the node keeps up with a leader. A node that
//! does not could miss a revocation, so one deadline covers both cases.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use quorate::ReadError;
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_machine::Principals;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::auth::Caller;
use crate::error::{ApiError, Result};
use crate::net::quota::Permit;
use crate::service::{RequestContext, Service};

/// How long requests outlive the last confirmation by a leader. An ordinary election is much
/// shorter.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(5);
/// How often the monitor looks for new requests, and retries a failed confirmation.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often a confirmation is renewed while nothing changes. Each takes a round of heartbeats.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// A slower confirmation is restarted, so that a lost one does not use up [`MAX_UNCONFIRMED`].
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the deadline is checked while a confirmation is outstanding.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// Tells one request when it must end. The request is registered until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    caller: Option<Arc<Caller>>,
    since: Instant,
    /// Whether the caller's roles were compared with a table that was read after `since`.
    is_checked: AtomicBool,
    /// A child of the shutdown token. Cancellation without a `reason` means shutdown.
    fired: CancellationToken,
    reason: OnceLock<ApiError>,
    _permit: Permit,
}

/// The registered requests of a server.
#[derive(Debug, Default)]
pub(in crate::service) struct Interrupts(Mutex<Vec<Weak<Registration>>>);

impl Service {
    /// Registers a request that is about to wait or stream. Fails with `overloaded` if the client
    /// already has its share of such requests.
    pub(crate) fn register_interrupt(&self, context: &RequestContext) -> Result<Interrupt> {
        let permit = self.shares.waiting_requests.acquire(context.client.clone(), 1).ok_or_else(|| {
            ApiError::new(
                ProblemCode::Overloaded,
                "too many waiting or streaming requests",
                "close some watches, batches or waiting polls, or raise limits.max_waiting_requests",
            )
        })?;
        let registration = Arc::new(Registration {
            caller: context.caller.clone(),
            since: Instant::now(),
            is_checked: AtomicBool::new(false),
            fired: self.supervisor.stopping.child_token(),
            reason: OnceLock::new(),
            _permit: permit,
        });
        self.interrupts
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(Arc::downgrade(&registration));
        Ok(Interrupt(registration))
    }
}

impl Interrupt {
    /// Fails with the reason if the request must end.
    pub(in crate::service) fn check(&self) -> Result<()> {
        if self.0.fired.is_cancelled() { Err(self.reason()) } else { Ok(()) }
    }

    /// Waits until the request must end, and returns the reason.
    pub(crate) async fn wait(&self) -> ApiError {
        self.0.fired.cancelled().await;
        self.reason()
    }

    /// Runs `future` until the request must end. After that, `future` is not polled again.
    pub(crate) async fn guard<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        tokio::select! {
            biased;
            reason = self.wait() => Err(reason),
            output = future => Ok(output),
        }
    }

    /// Ends the request. The first reason wins.
    pub(crate) fn fire(&self, reason: ApiError) {
        if !self.0.fired.is_cancelled() {
            let _ = self.0.reason.set(reason);
            self.0.fired.cancel();
        }
    }

    /// Whether the caller's roles have yet to be compared with a confirmed table.
    fn needs_check(&self) -> bool {
        self.0.caller.is_some() && !self.0.is_checked.load(Ordering::Relaxed)
    }

    fn reason(&self) -> ApiError {
        self.0.reason.get().cloned().unwrap_or_else(ApiError::stopping)
    }
}

impl Interrupts {
    /// The requests that are registered and not yet interrupted.
    fn active(&self) -> Vec<Interrupt> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|request| {
            request.upgrade().is_some_and(|request| !request.fired.is_cancelled())
        });
        all.iter().filter_map(Weak::upgrade).map(Interrupt).collect()
    }
}

/// Fires the interrupts. Leaves the node alone while no request is registered.
pub(in crate::service) async fn monitor(
    service: Service,
    mut principals: watch::Receiver<Principals>,
) {
    let mut confirmed = Instant::now();
    let mut known = Principals::default();
    loop {
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            Ok(()) = principals.changed() => {}
        }
        let is_due = confirmed.elapsed() >= CONFIRM_INTERVAL
            || *principals.borrow() != known
            || service.node.inspect(|status| status.removed);
        if !service.interrupts.active().iter().any(|request| is_due || request.needs_check()) {
            continue;
        }
        let started = Instant::now();
        let read = tokio::select! {
            read = timeout(CONFIRM_TIMEOUT, service.node.read(|registry| registry.principals())) => read,
            never = keep_expiring(&service, confirmed) => match never {},
        };
        // A read proves only that the state was current when the read started.
        if let Ok(Ok(table)) = read {
            check_callers(&service, &table, &known, started);
            confirmed = started;
            known = table;
        }
        expire(&service, confirmed);
    }
}

async fn keep_expiring(service: &Service, confirmed: Instant) -> Infallible {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        expire(service, confirmed);
    }
}

/// Interrupts the requests that this node can no longer serve. `confirmed` is the last time at
/// which its state was known to be current.
fn expire(service: &Service, confirmed: Instant) {
    for request in service.interrupts.active() {
        if let Some(caller) = &request.0.caller
            && let Err(error) = service.auth.check_validity(caller)
        {
            request.fire(error);
        }
    }
    let is_removed = service.node.inspect(|status| status.removed);
    if !is_removed && confirmed.elapsed() < MAX_UNCONFIRMED {
        return;
    }
    for request in service.interrupts.active() {
        if is_removed {
            request.fire(ReadError::Removed.into());
        } else if request.0.since.elapsed() >= MAX_UNCONFIRMED {
            let error = ApiError::new(
                ProblemCode::NoLeader,
                format!("this node has not been in sync with a leader for {MAX_UNCONFIRMED:?}"),
                "try another node; `GET /v1/cluster` shows which nodes are reachable",
            );
            request.fire(error.with_hint_code(HintCode::ClusterStatus));
        }
    }
}

/// Interrupts the requests whose callers have different roles in `table`, which was current at
/// `as_of`.
fn check_callers(service: &Service, table: &Principals, previous: &Principals, as_of: Instant) {
    let has_changed = table != previous;
    // The table may lack the principal of a newer request.
    for request in
        service.interrupts.active().into_iter().filter(|request| request.0.since <= as_of)
    {
        let was_checked = request.0.is_checked.swap(true, Ordering::Relaxed);
        if (has_changed || !was_checked)
            && let Some(caller) = &request.0.caller
            && let Err(error) = service.auth.check_unchanged(table, caller)
        {
            request.fire(error);
        }
    }
}
