//! What the thread that applies commands tells the requests about tasks.
//!
//! The reply to a poll has only leases, because every node keeps replies for retries. Reading the
//! inputs afterwards would cost a busy worker several changes of thread for each job. So a poll
//! subscribes to its request id, and receives its tasks in the moment in which its entry is
//! applied.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate::{Context, RequestId};
use quorate_machine::task::TaskReply;
use quorate_machine::{Registry, Reply, StateObserver, View};
use tokio::sync::oneshot;

use super::EncodedTask;

#[derive(Default)]
pub(crate) struct TaskObserver {
    /// An id has several subscribers if a retry arrives before its first attempt has ended.
    polls: Mutex<HashMap<RequestId, Vec<Subscriber>>>,
}

struct Subscriber {
    machine: String,
    tasks: oneshot::Sender<Vec<EncodedTask>>,
}

/// A poll's interest in the entry with its request id, whichever node proposes it.
pub(super) struct Handoff<'a> {
    observer: &'a TaskObserver,
    request_id: RequestId,
    tasks: oneshot::Receiver<Vec<EncodedTask>>,
}

impl TaskObserver {
    /// Starts to observe `registry`.
    pub(crate) fn observe(registry: &mut Registry) -> Arc<TaskObserver> {
        let observer = Arc::new(TaskObserver::default());
        registry.observe_state(Arc::<TaskObserver>::clone(&observer));
        observer
    }

    pub(super) fn subscribe(&self, request_id: RequestId, machine: &str) -> Handoff<'_> {
        let (sender, receiver) = oneshot::channel();
        let subscriber = Subscriber { machine: machine.to_owned(), tasks: sender };
        self.polls().entry(request_id.clone()).or_default().push(subscriber);
        Handoff { observer: self, request_id, tasks: receiver }
    }

    fn polls(&self) -> MutexGuard<'_, HashMap<RequestId, Vec<Subscriber>>> {
        self.polls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StateObserver for TaskObserver {
    fn applied(&self, view: &View, context: &Context, reply: &Reply) {
        let Reply::Task(TaskReply::Polled { leases, .. }) = reply else { return };
        let subscribers = context.request_id.as_ref().and_then(|id| self.polls().remove(id));
        // Only one subscriber receives the tasks, so that retries cannot multiply the work on this
        // thread. The others see their channel close, as after an error, and read for themselves.
        let Some(Subscriber { machine, tasks }) = subscribers.unwrap_or_default().pop() else {
            return;
        };
        let read = || view.leased_tasks_as(&machine, leases, context.timestamp_ms);
        // This is a query, not part of the command, so even a panic must fail only its request.
        if let Ok(Ok(leased)) = catch_unwind(AssertUnwindSafe(read)) {
            let _ = tasks.send(leased);
        }
    }
}

impl Handoff<'_> {
    pub(super) fn request_id(&self) -> &RequestId {
        &self.request_id
    }

    /// Waits until another attempt of the same request has been applied.
    pub(super) async fn applied(&mut self) {
        let _ = (&mut self.tasks).await;
    }

    /// The tasks as of the timestamp of their entry, if this node has just applied it.
    pub(super) fn into_tasks(mut self) -> Option<Vec<EncodedTask>> {
        self.tasks.try_recv().ok()
    }
}

impl Drop for Handoff<'_> {
    fn drop(&mut self) {
        self.tasks.close();
        let mut polls = self.observer.polls();
        if let Some(subscribers) = polls.get_mut(&self.request_id) {
            subscribers.retain(|subscriber| !subscriber.tasks.is_closed());
            if subscribers.is_empty() {
                polls.remove(&self.request_id);
            }
        }
    }
}
