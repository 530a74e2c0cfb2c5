//! Maintenance of the storage, and access to the log for continuous backups.

use std::io;

use quorate_raft::entry::Entry;
use quorate_raft::types::Index;
use quorate_replica::error::ProposeError;
use quorate_replica::input::Input;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::LogError;
use tokio::sync::oneshot;

use super::Node;
use crate::error::{CompactError, NodeError};
use crate::runtime::event::{Event, LogPlan, LogRequest};

/// # Storage
impl<S: StateMachine> Node<S> {
    /// Makes all nodes hash their whole state at one log index, and returns that index without
    /// waiting for the hashes.
    ///
    /// Each node reports the result in [`StorageStatus::verification`](crate::status::StorageStatus), and
    /// compares it with those of its peers. A difference is logged and counted, but stops no node. A
    /// node that restarts meanwhile reports an error, and one that installs a snapshot instead of
    /// applying the entry has no result.
    ///
    /// For a state in memory or in a [`Database`](crate::Database), the hash is that of its
    /// [snapshot](StateMachine::snapshot), so call this while all nodes run the same release. A node
    /// whose state is [`OnDisk`](crate::OnDisk) reads all of its files, and repairs any damage that it
    /// finds.
    ///
    /// # Errors
    ///
    /// Same as [`propose`](Self::propose).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn verify(node: quorate::Node<quorate::testing::Counter>) -> Result<(), quorate::BoxError> {
    /// let index = node.verify_storage().await?;
    /// let is_done = |status: &quorate::NodeStatus| {
    ///     let own = status.storage.verification.as_ref().filter(|own| own.index >= index);
    ///     own.is_some_and(|own| {
    ///         own.error.is_some() || status.peers.iter().all(|peer| own.has_compared(peer.node))
    ///     })
    /// };
    /// // A peer that is down, or has no hash, is never compared.
    /// let status = tokio::time::timeout(std::time::Duration::from_secs(60), node.wait(is_done));
    /// println!("{:?}", status.await??.storage.verification);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn verify_storage(&self) -> Result<Index, ProposeError> {
        self.propose_internal(Maintenance::Verify.command()).await.map(Index)
    }

    /// Makes all nodes erase all data that has been deleted or overwritten so far from their
    /// storage and log files. Returns the log index of the request, without waiting for the
    /// compaction.
    ///
    /// A node is finished when its [`StorageStatus::compacted_index`](crate::status::StorageStatus) has
    /// reached that index. A node that is down does the work when it returns, and then needs a
    /// snapshot, because the others no longer have the log.
    ///
    /// # Errors
    ///
    /// Fails with [`CompactError::Unsupported`] unless the state machine is
    /// [`OnDisk`](crate::OnDisk), and otherwise like [`propose`](Self::propose).
    pub async fn compact_storage(&self) -> Result<Index, CompactError> {
        if self.inner.backups.storage.is_none() {
            return Err(CompactError::Unsupported);
        }
        Ok(Index(self.propose_internal(Maintenance::Compact.command()).await?))
    }

    /// Reads committed entries from this node's log, starting at the index `from`: at least one,
    /// and about `max_bytes` of them. The result is empty if `from` has not been applied here yet.
    /// It is `None` if the log no longer has that entry; see [`retain_log`](Self::retain_log).
    ///
    /// Together with [`export`](Self::export) and
    /// [`restore_parts`](crate::recovery::restore_parts), this is enough for a continuous backup.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read, or if the node has stopped.
    #[doc(hidden)]
    pub async fn read_log(&self, from: Index, max_bytes: usize) -> io::Result<Option<Vec<Entry>>> {
        let stopped = || io::Error::other(NodeError::Stopped);
        let (reply, plan) = oneshot::channel();
        let request = LogRequest { from, max_bytes, reply };
        self.inner.inbox.queue.send(Event::ReadLog(request)).await.map_err(|_| stopped())?;
        let plan = match plan.await.map_err(|_| stopped())? {
            LogPlan::NotYet => return Ok(Some(Vec::new())),
            LogPlan::Gone => return Ok(None),
            LogPlan::Read(plan) => plan,
        };
        let disk = self.inner.backups.disk.clone();
        let read = self.inner.executor.spawn_blocking(move || plan.read(&disk)).await;
        match read.map_err(|error| if error.is_cancelled() { stopped() } else { error.into() })? {
            Ok(entries) => Ok(Some(entries)),
            Err(LogError::Compacted { .. }) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Keeps the entries after the index `after` in this node's log, until the next call. `None`
    /// releases the entries, and so does a restart; see
    /// [`Config::retain_log`](crate::Config::retain_log).
    ///
    /// The node discards the entries anyway if they exceed 8 GiB, or if its disk is nearly full.
    #[doc(hidden)]
    pub async fn retain_log(&self, after: Option<Index>) {
        // A node that has stopped removes nothing.
        let _ = self.inner.inbox.queue.send(Event::Input(Input::RetainLog(after))).await;
    }
}
