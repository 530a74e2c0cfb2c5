//! The log of openraft, stored with the `raft-log` crate of the same authors.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::{EntryOf, LogIdOf, PayloadOf, VoteOf};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, RaftLogReader};
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{RwLock, oneshot};

use crate::Types;

/// Stores a value with postcard, after its length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stored<T>(T);

impl<T: Serialize> Encode for Stored<T> {
    fn encode<W: io::Write>(&self, out: W) -> io::Result<usize> {
        postcard::to_stdvec(&self.0).map_err(io::Error::other)?.encode(out)
    }
}

impl<T: DeserializeOwned> Decode for Stored<T> {
    fn decode<R: io::Read>(source: R) -> io::Result<Self> {
        postcard::from_bytes(&Vec::<u8>::decode(source)?).map(Stored).map_err(io::Error::other)
    }
}

/// Receives the result of a sync.
struct OnSync(Box<dyn FnOnce(io::Result<()>) + Send>);

impl raft_log::Callback for OnSync {
    fn send(self, result: io::Result<()>) {
        (self.0)(result);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = Stored<LogIdOf<Types>>;
    type LogPayload = Stored<PayloadOf<Types>>;
    type Vote = Stored<VoteOf<Types>>;
    type Callback = OnSync;
    type UserData = Stored<()>;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index
    }

    fn payload_size(payload: &Self::LogPayload) -> u64 {
        if let EntryPayload::Normal(command) = &payload.0 { command.0.len() as u64 } else { 0 }
    }
}

#[derive(Clone)]
pub(crate) struct Log(Arc<RwLock<RaftLog<LogTypes>>>);

impl Log {
    /// Opens a log that waits `sync_wait` for more entries before each sync.
    pub(crate) fn open(dir: &Path, sync_wait: Duration) -> io::Result<Log> {
        std::fs::create_dir_all(dir)?;
        let mut config = raft_log::Config::new(dir.display());
        config.wal.flush_batch_wait = Some(sync_wait);
        Ok(Log(Arc::new(RwLock::new(RaftLog::open(Arc::new(config))?))))
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let to_entry = |(Stored(log_id), Stored(payload))| EntryOf::<Types> { log_id, payload };
        self.0.read().await.read(start, end).map(|stored| stored.map(to_entry)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.read().await.log_state().vote().map(|vote| vote.0))
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.0.read().await;
        Ok(LogState {
            last_purged_log_id: log.log_state().purged().map(|id| id.0),
            last_log_id: log.log_state().last().map(|id| id.0),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        let mut log = self.0.write().await;
        log.save_vote(Stored(*vote))?;
        log.flush(true, Some(OnSync(Box::new(|result| drop(sender.send(result))))))?;
        synced.await.map_err(io::Error::other)?
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let mut log = self.0.write().await;
        log.append(entries.into_iter().map(|entry| (Stored(entry.log_id), Stored(entry.payload))))?;
        log.flush(true, Some(OnSync(Box::new(|result| flushed.io_completed(result)))))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.write().await.truncate(last.map_or(0, |id| id.index + 1)).map(drop)
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        self.0.write().await.purge(Stored(through)).map(drop)
    }
}
