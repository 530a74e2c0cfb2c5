//! Linearizable and stale reads.

use std::sync::Arc;
use std::time::Duration;

use quorate_raft::types::{EntryId, Index};
use quorate_replica::apply::Applier;
use quorate_replica::error::ReadError;
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::StateMachine;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Node;
use crate::runtime::event::{AppliedPosition, Event, ReadRequest, read_result};
use crate::runtime::workers::applier::MAX_APPLIER_QUEUE_LEN;

/// Reads share the applier's queue with committed entries, so they may only fill half of it.
pub(crate) const MAX_CONCURRENT_READS: usize = MAX_APPLIER_QUEUE_LEN / 2;

/// The result of [`Node::read_stale`] or [`Node::read_at_least`], with indications of its age.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Stale<T> {
    /// The value that the closure returned.
    pub value: T,
    /// The last entry that this node had applied, or [`EntryId::ZERO`].
    pub applied: EntryId,
    /// The timestamp of that entry, in milliseconds since the Unix epoch. An idle cluster appends
    /// no entries, so an old timestamp does not imply old data.
    pub timestamp_ms: u64,
    /// The time since this node last heard from the leader (on the leader, from a quorum), or
    /// `None` if it knows no leader.
    ///
    /// This only estimates the age of the data: entries committed before that contact may not have
    /// arrived yet.
    pub last_contact: Option<Duration>,
}

/// # Reads
impl<S: StateMachine> Node<S> {
    /// Reads the state linearizably: `f` sees every proposal that completed, on any node, before
    /// this call.
    ///
    /// `f` runs on the thread that applies commands and delays them, so keep it short.
    ///
    /// # Errors
    ///
    /// Fails if no leader confirms the read within
    /// [`Config::read_timeout`](crate::Config::read_timeout), or the node is overloaded or stopped.
    /// Fails with [`ReadError::Storage`] if `f` calls [`storage_failed`](crate::storage_failed).
    /// Retrying is always safe.
    ///
    /// # Panics
    ///
    /// A panic in `f` is resumed in the caller. The node keeps running.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(1, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// node.propose(4).await?;
    /// let is_even = node.read(|counter| counter.value() % 2 == 0).await?;
    /// assert!(is_even);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read<T: Send + 'static>(
        &self,
        f: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        self.read_with_position(|state, _| f(state)).await
    }

    /// Like [`read`](Self::read), but also passes the timestamp that the leader would give to a new
    /// entry, in milliseconds since the Unix epoch.
    ///
    /// This time advances while the cluster is idle, so `f` can tell whether a deadline has passed
    /// even if its timer has not fired yet. It is never earlier than the timestamp of an applied
    /// entry, but after a leader change it may be earlier than in a previous read.
    ///
    /// # Errors
    ///
    /// Same as [`read`](Self::read).
    #[doc(hidden)]
    pub async fn read_with_time<T: Send + 'static>(
        &self,
        f: impl FnOnce(&S, u64) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        self.read_with_position(|state, position| f(state, position.timestamp_ms)).await
    }

    /// Reads this node's copy of the state without contacting any other node. This works without a
    /// leader or a network, but may miss recent writes.
    ///
    /// # Errors
    ///
    /// Fails with [`ReadError::Recovering`] until the node [has recovered](Self::ready), so
    /// that its reads never go back in time, even across a restart. The error is
    /// [`ReadError::DiskFull`] or [`ReadError::Removed`] if that keeps it from recovering. Also fails
    /// if the node is overloaded or stopped.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let node = cluster.node(cluster.leader().await);
    /// node.propose(5).await?;
    /// # node.read(|_| ()).await?;
    /// cluster.isolate(node.id());
    ///
    /// let stale = node.read_stale(Counter::value).await?;
    /// assert_eq!(stale.value, 5);
    /// println!("as of entry {}, last contact {:?} ago", stale.applied, stale.last_contact);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read_stale<T: Send + 'static>(
        &self,
        f: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<Stale<T>, ReadError> {
        // The applier is asked either way, because a lost state is the more useful error.
        let f = self.has_recovered().then_some(f);
        let Stale { value, applied, timestamp_ms, last_contact } =
            self.peek(|state| f.map(|f| f(state))).await?;
        let value = value.ok_or_else(|| self.why_not_recovered())?;
        Ok(Stale { value, applied, timestamp_ms, last_contact })
    }

    /// Like [`read_stale`](Self::read_stale), but also works before the node has recovered. Use it
    /// for diagnostics, or to rescue data from a node that has restarted without a quorum.
    ///
    /// The state may be the initial one, or that of an old snapshot with data that has since been
    /// deleted. [`Stale::applied`] is the last entry that it includes.
    ///
    /// # Errors
    ///
    /// Fails if the node is overloaded or stopped, or has lost its state.
    pub async fn peek<T: Send + 'static>(
        &self,
        f: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<Stale<T>, ReadError> {
        let read = move |applier: &mut Applier<S>, position| (f(applier.state()), position);
        let (mut request, result) = ReadRequest::new(read, self.read_permit()?);
        request.is_inline = self.reads_inline;
        let (sender, last_contact) = oneshot::channel();
        self.enqueue_read(Event::ReadStale(request, sender))?;
        let last_contact = last_contact.await.map_err(|_| ReadError::Stopped)?;
        let (value, AppliedPosition { applied, timestamp_ms }) = read_result(result).await?;
        Ok(Stale { value, applied, timestamp_ms, last_contact })
    }

    /// Like [`read_stale`](Self::read_stale), but first waits until this node has recovered and has
    /// applied the entry at `index`.
    ///
    /// With [`Proposed::index`](crate::Proposed::index), a client reads its own writes on any node.
    /// With the index of [`Stale::applied`], it never sees an older state than it saw on another
    /// node (Raft thesis, section 6.4.1).
    ///
    /// An index belongs to one cluster. A [restore](crate::recovery) creates a new one, in which it
    /// may name another entry. So keep the [`cluster_id`](Self::cluster_id) with an index that you
    /// hand out, and compare it when the index comes back.
    ///
    /// # Errors
    ///
    /// Fails with [`ReadError::Behind`] or [`ReadError::Recovering`] after
    /// [`Config::read_timeout`](crate::Config::read_timeout), and otherwise like
    /// [`wait_for`](Self::wait_for).
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::testing::{Counter, TestCluster};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = TestCluster::start(3, Counter::default).await?;
    /// # let nodes = cluster.nodes();
    /// # use quorate::Proposal;
    /// let index = nodes[0].propose_with(Proposal::new(5)).await?.index;
    /// assert_eq!(nodes[2].read_at_least(index, Counter::value).await?.value, 5);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read_at_least<T: Send + 'static>(
        &self,
        index: Index,
        f: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<Stale<T>, ReadError> {
        let read = async {
            if !self.has_recovered() || self.inspect(|status| status.applied_index) < index {
                let permits = &self.inner.index_wait_permits;
                self.wait_with_index(permits, move |_, applied| (applied >= index).then_some(()))
                    .await?;
            }
            self.peek(f).await
        };
        match self.inner.executor.timeout(self.inner.config.read_timeout, read).await {
            Some(result) => result,
            None if self.has_recovered() => Err(ReadError::Behind { index }),
            None => Err(self.why_not_recovered()),
        }
    }

    fn why_not_recovered(&self) -> ReadError {
        match self.inspect(|status| (status.removed, status.disk_full)) {
            (true, _) => ReadError::Removed,
            (false, true) => ReadError::DiskFull,
            (false, false) => ReadError::Recovering,
        }
    }

    /// Returns whether a proposal with this request id has been applied, so that proposing it again
    /// would only return its reply. The answer is linearizable, and costs no log entry.
    ///
    /// `false` does not prove that the proposal has failed: it may still be in flight, or its reply
    /// may have been evicted.
    ///
    /// # Errors
    ///
    /// Same as [`read`](Self::read).
    #[doc(hidden)]
    pub async fn has_reply(&self, request_id: RequestId) -> Result<bool, ReadError> {
        self.read_applier(move |applier, _| applier.has_reply(&request_id)).await
    }

    /// Returns a handle whose reads skip the thread that applies commands while that is idle. Their
    /// closures then run within a turn of the event loop, so they must neither block nor take more
    /// than microseconds.
    #[doc(hidden)]
    #[must_use]
    pub fn with_inline_reads(&self) -> Node<S> {
        Node { reads_inline: true, ..self.clone() }
    }

    pub(super) async fn read_with_position<T: Send + 'static>(
        &self,
        f: impl FnOnce(&S, AppliedPosition) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        self.read_applier(|applier, position| f(applier.state(), position)).await
    }

    async fn read_applier<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut Applier<S>, AppliedPosition) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let (mut request, result) = ReadRequest::new(f, self.read_permit()?);
        request.is_inline = self.reads_inline;
        self.enqueue_read(Event::Read(request))?;
        let value = read_result(result).await?;
        self.inner.recovered.cancel();
        Ok(value)
    }

    pub(super) fn read_permit(&self) -> Result<OwnedSemaphorePermit, ReadError> {
        Arc::clone(&self.inner.read_permits).try_acquire_owned().map_err(|_| self.read_overloaded())
    }

    pub(super) fn enqueue_read(&self, event: Event) -> Result<(), ReadError> {
        self.inner.inbox.try_send(event).map_err(|error| match error {
            TrySendError::Full(()) => self.read_overloaded(),
            TrySendError::Closed(()) => ReadError::Stopped,
        })
    }

    pub(super) fn read_overloaded(&self) -> ReadError {
        self.inner.counters.overloaded.inc();
        ReadError::Overloaded
    }
}
