//! The contract between a node and the storage of its state machine. The protocol does not use it. It
//! is here so that a storage engine can implement it without depending on the rest of the node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{EntryId, Index};

/// The storage of a `StateMachine` whose state does not have to fit in memory.
///
/// The Raft log is its write-ahead log: `apply` collects changes in memory, and the node calls
/// [`checkpoint`](Self::checkpoint) from time to time to save them. After a restart, the node
/// applies the entries that follow the last checkpoint again. A peer or a backup that needs the
/// whole state gets the files of a checkpoint, as they are.
///
/// The `Table` of the crate `quorate-store` implements this trait. A state machine that keeps
/// nothing outside its table can return that from `StateMachine::on_disk`.
///
/// `StateMachine::restore` is called only for a snapshot that was taken while the state was still
/// in memory. It must first discard the last checkpoint, so that a crash during it leaves storage
/// that opens as empty.
///
/// # Errors
///
/// - `StorageFull` from a checkpoint, `install` or `clear` pauses the node, which repeats the call
///   later.
/// - `InvalidData` means that the storage is damaged: its bytes are not those that were written.
///   Data that passes its checksums and still makes no sense is a bug, so panic instead.
/// - An error in a read, or in sending a file, fails only that operation.
/// - An error in `apply`, `wake` or a checkpoint stops the node. If it was damage, and the storage
///   [is still damaged](Storage::is_damaged) at the next start, the node waits for a replacement: a
///   snapshot from a peer, or its own log if that is complete. It keeps the storage until then.
///
/// In `apply`, `wake` and reads, pass errors to `storage_failed`.
pub trait OnDisk {
    /// Opens or creates the storage in `directory`, and returns the `last` of its newest
    /// checkpoint, or [`EntryId::ZERO`] if it is empty. `directory` is `state` in the node's data
    /// directory, and may not exist yet. The node calls this before it uses the state. It must not
    /// take longer for a larger state.
    ///
    /// # Errors
    ///
    /// After `InvalidData`, leave the files as they are. Once the node has a replacement, it calls
    /// [`install`](Self::install) or [`clear`](Self::clear), which must discard them. Any other
    /// error keeps the node from starting.
    fn open(&mut self, directory: &Path) -> io::Result<EntryId>;

    /// Discards all state, in memory and on disk.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be written.
    fn clear(&mut self) -> io::Result<()>;

    /// Replaces all state with the files that [`Storage::pin`] has returned on another node, and
    /// returns the `last` of their checkpoint. After a crash, the storage must hold either the old
    /// state or the new one. The files must stay as they are, but may be hard-linked.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read or are invalid, or if the storage cannot be written.
    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId>;

    /// Sets one of the node's own records, or deletes it if `value` is `None`. The next checkpoint
    /// saves the change. The node keeps its idempotency keys here, because rewriting them all for
    /// each checkpoint would be slow.
    fn put_record(&mut self, key: &[u8], value: Option<&[u8]>);

    /// Returns the node's records in key order. It is called directly after `open` and `install`.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be read.
    fn records(&self) -> io::Result<Vec<KeyValue>>;

    /// Returns a few bytes that describe the state. A backup carries them, so that tools can show
    /// what it holds without opening its files.
    fn summary(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Captures the changes that are not saved yet, including those of failed checkpoints. Another
    /// thread calls the result while `apply` continues. `last` names the checkpoint; store it as it
    /// is. Its index is that of the last applied entry. Its term is mixed with the
    /// epoch, so that the node never mistakes storage from elsewhere for its own.
    ///
    /// One checkpoint runs at a time, and never during `install` or `clear`.
    fn checkpoint(&mut self, last: EntryId) -> Checkpoint;

    /// Returns the memory that changes take until a checkpoint has saved them, in bytes. The node
    /// uses it to schedule checkpoints, and stops applying entries while it is too large. It is
    /// called after every entry, and must drop as soon as a [`Checkpoint`] has succeeded.
    fn unsaved_bytes(&self) -> u64;

    /// Returns the handle through which the node's other threads use the storage.
    fn storage(&self) -> Arc<dyn Storage>;
}

/// The operations that the node runs on the saved state, concurrently with `apply`.
pub trait Storage: Send + Sync {
    /// Pins the newest complete checkpoint. This must be cheap. Its files keep their space until the
    /// result is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the storage is not open.
    fn pin(&self) -> io::Result<Arc<dyn Pinned>>;

    /// Returns whether damage has been found in the storage, by any thread. The node then reports
    /// it in its status, avoids leadership, and tries to [repair](Pinned::repair) it.
    ///
    /// The result must stay true across restarts until the damage is gone, because the node never
    /// gives up storage that opens and claims to be intact.
    fn is_damaged(&self) -> bool;

    /// Reads the next part of the storage from the disk, to find damage before the data is needed.
    /// Returns the size of that part in bytes, or `None` at the end; the next call then starts over.
    fn scrub(&self) -> Option<u64>;

    /// Starts to remove all deleted and replaced data from the files, unless that has been done for
    /// `request` already. `request` is the index of the entry that has asked for it.
    fn compact(&self, request: Index);

    /// Does a bounded part of the compactions that are requested or due, and returns false if there
    /// was nothing to do. A thread of the node calls it until then, after each checkpoint and every
    /// few seconds. The default is for storage that needs no such thread.
    ///
    /// # Errors
    ///
    /// After `StorageFull` or `InvalidData`, the node tries again later. Any other error stops it,
    /// and so does a panic.
    fn compact_step(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns the last request for which no file holds such data any more, or 0.
    fn compacted(&self) -> Index;
}

/// A checkpoint whose files exist as long as this value does.
pub trait Pinned: Files + Send + Sync {
    /// Returns the `last` of the checkpoint, or [`EntryId::ZERO`] if the storage is empty.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be read.
    fn last(&self) -> io::Result<EntryId>;

    /// Reads the file at this position in the [list](Files::list), and compares its checksum.
    ///
    /// # Errors
    ///
    /// Fails with `InvalidData` if the file is damaged.
    fn verify(&self, file: usize) -> io::Result<()>;

    /// Returns the first entries with `from <= key < to`, in key order, and stops once they have
    /// `max_bytes`. The result is empty only if the range is. `None` for `to` means no limit.
    ///
    /// The files of two nodes differ, but at the same log index their entries are equal.
    ///
    /// # Errors
    ///
    /// Fails only if not even the first entry can be read.
    fn scan(&self, from: &[u8], to: Option<&[u8]>, max_bytes: usize) -> io::Result<Vec<KeyValue>>;

    /// Replaces the damaged files that the storage still shares with this checkpoint. `peers`
    /// supplies the entries that cannot be read here.
    ///
    /// # Errors
    ///
    /// Fails if `peers` does, or if the storage cannot be written.
    fn repair(&self, peers: &mut PeerScan<'_>) -> io::Result<()>;
}

/// [Scans](Pinned::scan) the range `from..to` on another node, at the same log index.
pub type PeerScan<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<Vec<KeyValue>> + 'a;

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// The immutable files of one checkpoint.
pub trait Files {
    /// Lists the files.
    fn list(&self) -> &[FileInfo];

    /// Fills `buffer` from `offset` in the file at this position in the list.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or is too short.
    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Returns where the file is, if it is on this host, so that it can be linked instead of copied.
    fn path(&self, _file: usize) -> Option<PathBuf> {
        None
    }
}

/// Describes one of the [`Files`] of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileInfo {
    /// A name that only the storage interprets. The node never uses it as a path.
    pub name: String,
    /// The length of the file.
    pub bytes: u64,
    /// The XXH3-128 hash of its contents.
    pub checksum: u128,
}

/// Saves the changes that [`OnDisk::checkpoint`] captured, together with its `last`. After a crash,
/// the storage must hold either all of them or none.
pub type Checkpoint = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Writes the state as it was when `StateMachine::snapshot` was called.
pub type Snapshot = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;
