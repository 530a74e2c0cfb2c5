//! Waiting for the recovery, for a condition on the state, and for leadership (ADR 5).

use std::sync::{Arc, Mutex};

use quorate_raft::types::{Index, Term};
use quorate_replica::error::ReadError;
use quorate_replica::state_machine::StateMachine;
use tokio::sync::Semaphore;

use super::Node;
use crate::error::NodeError;
use crate::runtime::event::{Event, ReadRequest, read_result};
use crate::runtime::waiters::waiter;
use crate::status::NodeStatus;

/// # Recovery after a start
impl<S> Node<S> {
    /// Returns whether this node has caught up with its cluster at least once since it started.
    ///
    /// A node starts from its last snapshot, and needs a quorum to learn how much of its log is
    /// committed. Until then, its state may be empty or long out of date. Once this is true, it stays
    /// true, even if the node is cut off. [`ready`](Self::ready) waits for it.
    #[doc(hidden)]
    pub fn has_recovered(&self) -> bool {
        self.inner.recovered.is_cancelled()
    }

    pub(super) async fn until_recovered(&self) -> Result<(), NodeError> {
        let removal = self.wait(|status| status.removed);
        match self.inner.recovered.run_until_cancelled(removal).await {
            None => Ok(()),
            Some(removal) => removal.and(Err(NodeError::Removed)),
        }
    }
}

/// # Background work
impl<S: StateMachine> Node<S> {
    /// Waits until `condition` returns a value for this node's copy of the state, and returns that.
    ///
    /// It is checked as soon as the node [has recovered](Self::ready), and then after each
    /// batch of entries and each snapshot from a peer. So it can miss a short-lived state:
    /// wait for `count >= 5` rather than `count == 5`. It runs on the thread that applies commands
    /// and delays them, so keep it short.
    ///
    /// There is no timeout, and a node that is cut off or removed sees no changes. Drop the future
    /// to stop waiting.
    ///
    /// # Errors
    ///
    /// Fails with [`ReadError::Overloaded`] if 4,096 calls are already waiting or the node's queues
    /// are full, and with [`ReadError::Stopped`] if the node stops. Fails with
    /// [`ReadError::Storage`] if `condition` calls [`storage_failed`](crate::storage_failed), and
    /// with [`ReadError::Removed`] if the node is removed before it has recovered.
    ///
    /// # Panics
    ///
    /// A panic in `condition` is resumed in the caller. The node keeps running.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// # let _pending = node.submit(quorate::Proposal::new(120))?;
    /// let total = node.wait_for(|counter| Some(counter.value()).filter(|total| *total >= 100)).await?;
    /// # assert_eq!(total, 120);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn wait_for<T: Send + 'static>(
        &self,
        condition: impl FnMut(&S) -> Option<T> + Send + 'static,
    ) -> Result<T, ReadError> {
        // An idle applier keeps a cancelled wait. If that owned the closure, a `Node` in it would
        // keep itself running.
        let condition = Arc::new(Mutex::new(condition));
        let weak = Arc::downgrade(&condition);
        let check = move |state: &S, _| weak.upgrade()?.lock().ok()?(state);
        self.wait_with_index(&self.inner.wait_permits, check).await
    }

    pub(super) async fn wait_with_index<T: Send + 'static>(
        &self,
        permits: &Semaphore,
        condition: impl FnMut(&S, Index) -> Option<T> + Send + 'static,
    ) -> Result<T, ReadError> {
        let _permit = permits.try_acquire().map_err(|_| self.read_overloaded())?;
        match self.until_recovered().await {
            Ok(()) => {}
            Err(NodeError::Removed) => return Err(ReadError::Removed),
            Err(_) => return Err(ReadError::Stopped),
        }
        let (waiter, result) = waiter(condition);
        self.enqueue_read(Event::WaitFor(waiter, self.read_permit()?))?;
        read_result(result).await
    }

    /// Runs `task` whenever this node leads, until one run completes, and returns its output.
    ///
    /// `task` receives the term. It starts once the node has applied every entry that earlier
    /// leaders committed, so its local reads see those entries. Its future is dropped when the node
    /// stops leading, and `task` is called again for the next term that the node wins.
    ///
    /// Any output ends the call, even an error that a change of leader has caused. So a
    /// long-running task must retry instead of using `?`. Other nodes do not learn that a run has
    /// completed; record that in the state if the next leader must not repeat it.
    ///
    /// This is not a lock: a deposed leader may not know it yet, so the tasks of two nodes can
    /// overlap. If that would do harm, pass the term to the other system as a fencing token.
    ///
    /// # Errors
    ///
    /// Fails if the node stops first.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// # node.propose(120).await?;
    /// let announce = |_term| async {
    ///     // Returning an error would end the task for good.
    ///     while node.wait_for(|counter| (counter.value() >= 100).then_some(())).await.is_err() {
    ///         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///     }
    ///     println!("the total has reached 100");
    /// };
    /// node.while_leader(announce).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn while_leader<F: Future>(
        &self,
        mut task: impl FnMut(Term) -> F,
    ) -> Result<F::Output, NodeError> {
        loop {
            let term = self.wait(NodeStatus::is_leader).await?.term;
            let is_over = |status: &NodeStatus| !status.is_leader() || status.term != term;
            let lead = async {
                if self.read(|_| ()).await.is_ok() && !self.inspect(is_over) {
                    return Some(task(term).await);
                }
                self.inner.executor.sleep(self.inner.config.heartbeat).await;
                None
            };
            tokio::select! {
                biased;
                () = self.inner.stop.cancelled() => break,
                over = self.wait(is_over) => drop(over?),
                output = lead => if let Some(output) = output {
                    return Ok(output);
                },
            }
        }
        self.stopped().await.and(Err(NodeError::Stopped))
    }

    /// Returns the task that makes the node's first linearizable read. It holds no `Node`, because
    /// that would keep the node running after the application has dropped it.
    pub(crate) fn recover(&self) -> impl Future<Output = ()> + use<S> {
        let inbox = self.inner.inbox.queue.clone();
        let permits = Arc::clone(&self.inner.read_permits);
        let mut published = self.inner.published.clone();
        let recovered = self.inner.recovered.clone();
        let pause = self.inner.config.heartbeat;
        let node = self.id().get();
        async move {
            let mut last_error = None;
            while published.wait_for(|now| now.status.leader.is_some()).await.is_ok() {
                let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
                let (read, result) = ReadRequest::new::<S, ()>(|_, _| (), permit);
                // If the node has stopped, this drops the request, which then fails.
                let _ = inbox.send(Event::Read(read)).await;
                match read_result(result).await {
                    Ok(()) => return recovered.cancel(),
                    Err(ReadError::Stopped) => return,
                    Err(error) if last_error.as_ref() == Some(&error) => {}
                    Err(error) => {
                        tracing::warn!(node, %error, "this node has not caught up yet, and serves no reads");
                        last_error = Some(error);
                    }
                }
                tokio::time::sleep(pause).await;
            }
        }
    }
}
