//! Ends requests that wait or stream when they may no longer be served, and tells them why.
//!
//! Such a request registers an [`Interrupt`]. It fires when
//!
//! - the server shuts down (`stopping`),
//! - the caller is revoked or its roles change (`unauthenticated`),
//! - the node is removed from the cluster (`removed`), or
//! - no leader has confirmed the node's state for [`MAX_UNCONFIRMED`] (`no_leader`).
//!
//! One task watches for all requests, so the check does not depend on the client reading. It reads the principals linearizably, which also shows
//! that the node has a leader and keeps up with it. A node that cannot do so might miss a revocation, so one deadline covers both.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use quorate::ReadError;
use quorate_api::problem::{Problem, ProblemCode};
use quorate_machine::{Principals, Registry};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::access;
use crate::app::{App, WeakApp};
use crate::call::Call;
use crate::caller::Caller;
use crate::problem::Failure;
use crate::quota::Permit;

/// Tells one request when it must end. The request stays registered until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    caller: Option<Arc<Caller>>,
    since: Instant,
    /// Whether the caller's roles were compared with a table of principals that was read after `since`.
    is_checked: AtomicBool,
    /// A child of the server's shutdown token. If it is cancelled and `reason` is empty, the server is stopping.
    fired: CancellationToken,
    reason: OnceLock<Problem>,
    _permit: Permit,
}

/// The registered requests of a server.
#[derive(Debug, Default)]
pub(crate) struct Interrupts(Mutex<Vec<Weak<Registration>>>);

impl Interrupt {
    /// Registers a request that is about to wait or stream. Fails with `overloaded` if its client already has its share of such requests.
    pub(crate) fn register(app: &App, call: &Call) -> Result<Interrupt, Failure> {
        let permit = app.waiting_requests.acquire(call.client(), 1).ok_or_else(|| {
            Failure::new(
                ProblemCode::Overloaded,
                "too many waiting or streaming requests",
                "close some watches, batches or waiting takes, or raise limits.max_waiting_requests",
            )
        })?;
        let registration = Arc::new(Registration {
            caller: call.caller.clone(),
            since: Instant::now(),
            is_checked: AtomicBool::new(false),
            fired: app.stopping.child_token(),
            reason: OnceLock::new(),
            _permit: permit,
        });
        app.interrupts.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&registration));
        Ok(Interrupt(registration))
    }

    /// Fails with the reason if the request must end.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.0.fired.is_cancelled() { Err(self.reason()) } else { Ok(()) }
    }

    /// Waits until the request must end, and returns the reason.
    pub(crate) async fn wait(&self) -> Failure {
        self.0.fired.cancelled().await;
        self.reason()
    }

    /// Runs `work` until the request must end. From then on, `work` is not polled again.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            reason = self.wait() => Err(reason),
            done = work => Ok(done),
        }
    }

    /// Ends the request. The first reason wins.
    pub(crate) fn fire(&self, reason: Problem) {
        if !self.0.fired.is_cancelled() {
            let _ = self.0.reason.set(reason);
            self.0.fired.cancel();
        }
    }

    fn reason(&self) -> Failure {
        self.0.reason.get().cloned().map_or_else(Failure::stopping, Failure::from)
    }
}

impl Interrupts {
    /// The requests that are registered and not yet interrupted.
    fn active(&self) -> Vec<Interrupt> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|request| request.upgrade().is_some_and(|request| !request.fired.is_cancelled()));
        all.iter().filter_map(Weak::upgrade).map(Interrupt).collect()
    }
}

/// The task that fires the interrupts. It leaves the node alone while no request is registered.
pub(crate) async fn monitor(app: WeakApp) {
    let (mut confirmed, mut known) = (Instant::now(), Principals::default());
    loop {
        sleep(CONFIRM_INTERVAL).await;
        let Some(app) = app.upgrade() else { return };
        if app.interrupts.active().is_empty() {
            continue;
        }
        let started = Instant::now();
        let read = tokio::select! {
            read = timeout(CONFIRM_TIMEOUT, app.node.read(Registry::principals)) => read,
            never = keep_expiring(&app, confirmed) => match never {},
        };
        // A read proves only that the state was current when the read started.
        if let Ok(Ok(table)) = read {
            check_callers(&app, &table, table != known, started);
            (confirmed, known) = (started, table);
        }
        expire(&app, confirmed);
    }
}

async fn keep_expiring(app: &App, confirmed: Instant) -> std::convert::Infallible {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        expire(app, confirmed);
    }
}

/// Interrupts the requests that this node can no longer serve. `confirmed` is the last time at which its state was known to be current.
fn expire(app: &App, confirmed: Instant) {
    let is_removed = app.node.inspect(|status| status.removed);
    if !is_removed && confirmed.elapsed() < MAX_UNCONFIRMED {
        return;
    }
    for request in app.interrupts.active() {
        if is_removed {
            request.fire(Failure::read(&ReadError::Removed).into_problem());
        } else if request.0.since.elapsed() >= MAX_UNCONFIRMED {
            request.fire(Problem::new(
                ProblemCode::NoLeader,
                format!("this node has had no leader, or has not caught up with it, for {MAX_UNCONFIRMED:?}"),
                "try another node; `GET /v1/cluster` shows which nodes are reachable",
            ));
        }
    }
}

/// Interrupts the requests whose callers do not have the same roles in `table`, which was current at `as_of`.
fn check_callers(app: &App, table: &Principals, has_changed: bool, as_of: Instant) {
    // The table may lack the principal of a newer request.
    for request in app.interrupts.active().into_iter().filter(|request| request.0.since <= as_of) {
        let was_checked = request.0.is_checked.swap(true, Ordering::Relaxed);
        if (has_changed || !was_checked)
            && let Some(caller) = &request.0.caller
            && let Err(failure) = access::check_unchanged(app, table, caller)
        {
            request.fire(failure.into_problem());
        }
    }
}

/// How long requests outlive the last confirmation by a leader. An ordinary election takes much less.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(5);
/// The pause between two confirmations, and so the usual delay of a revocation.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);
/// A confirmation that takes longer is started again, so that a lost one does not use up [`MAX_UNCONFIRMED`].
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the deadline is checked while a confirmation is outstanding.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
