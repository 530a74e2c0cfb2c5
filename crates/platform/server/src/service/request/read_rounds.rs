//! Lets concurrent linearizable reads share one view of the state.
//!
//! Each read through the node costs a message to its event loop, one to the thread that applies
//! commands, and a view. The requests that arrive while one such *round* is under way therefore
//! wait, and share the next. A request never joins a round that has begun, because that could miss
//! a write that was acknowledged before the request arrived (Raft thesis, section 6.4).

use std::sync::Arc;
use std::time::Duration;

use quorate::{Node, ReadError};
use quorate_machine::{Registry, View};
use tokio::sync::{mpsc, oneshot};

use crate::supervisor::Supervisor;

/// After this time, the next round begins even if the previous one has not ended. So a distant or
/// missing leader does not make a request wait twice.
const MAX_WAIT: Duration = Duration::from_millis(2);

type Waiter = oneshot::Sender<Result<Arc<Views>, ReadError>>;

/// One state, in two forms.
pub(in crate::service) struct Views {
    pub(in crate::service) complete: View,
    /// See [`View::nonblocking`].
    pub(in crate::service) nonblocking: View,
}

impl Views {
    pub(in crate::service) fn new(view: View) -> Arc<Views> {
        Arc::new(Views { nonblocking: view.nonblocking(), complete: view })
    }
}

/// A handle to the task that starts the rounds. The limit on requests bounds its queue.
pub(in crate::service) struct ReadRounds(mpsc::UnboundedSender<Waiter>);

impl ReadRounds {
    /// Starts the task, which ends when the handle is dropped. It outlives the other tasks, because
    /// open requests may finish during a shutdown.
    pub(in crate::service) fn start(node: Node<Registry>, supervisor: &Supervisor) -> ReadRounds {
        let (sender, mut queue) = mpsc::unbounded_channel();
        supervisor.spawn_through_shutdown("read rounds", async move {
            while let Some(first) = queue.recv().await {
                // Let the other requests that have already arrived be parsed, so that they join.
                tokio::task::yield_now().await;
                let mut waiters = vec![first];
                waiters.extend(std::iter::from_fn(|| queue.try_recv().ok()));
                let round = tokio::spawn(run_round(node.clone(), waiters));
                let _ = tokio::time::timeout(MAX_WAIT, round).await;
            }
        });
        ReadRounds(sender)
    }

    /// Returns a state that has every write which any node has acknowledged before this call.
    pub(in crate::service) async fn views(&self) -> Result<Arc<Views>, ReadError> {
        let (waiter, result) = oneshot::channel();
        self.0.send(waiter).map_err(|_| ReadError::Stopped)?;
        result.await.map_err(|_| ReadError::Stopped)?
    }
}

async fn run_round(node: Node<Registry>, waiters: Vec<Waiter>) {
    let result = node.read(Registry::view).await.map(Views::new);
    for waiter in waiters {
        // The request may have timed out.
        let _ = waiter.send(result.clone());
    }
}
