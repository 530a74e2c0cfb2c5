//! The contract between a node and the storage of its state machine. The protocol does not use it. It
//! is here so that a storage engine can implement it without depending on the rest of the node.

use std::io;
use std::path::Path;

use super::EntryId;

/// The storage of a `StateMachine` whose state does not have to fit in memory.
///
/// The Raft log is its write-ahead log: `apply` collects changes in memory, and the node calls
/// [`checkpoint`](Self::checkpoint) from time to time to save them. After a restart, the node
/// applies the entries that follow the last checkpoint again. It calls `StateMachine::snapshot`
/// only when a peer or a backup needs the whole state.
///
/// `StateMachine::restore` must first discard the last checkpoint, so that a crash during it
/// leaves storage that opens as empty. The node takes a checkpoint afterwards. The result of
/// `snapshot` may run for minutes, during checkpoints and even during a `restore`, and must still
/// write the state as it was captured.
///
/// # Errors
///
/// - `StorageFull` from a checkpoint, `restore` or `clear` pauses the node, which repeats the call
///   later.
/// - `InvalidData` means that the storage is damaged: its bytes are not those that were written.
///   Data that passes its checksums and still makes no sense is a bug, so panic instead.
/// - An error in a read or in writing a snapshot fails only that operation.
/// - An error in `apply`, `wake` or a checkpoint stops the node. If it was damage, and the storage
///   [is still damaged](Self::is_damaged) at the next start, the node waits for a replacement: a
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
    /// `StateMachine::restore` or [`clear`](Self::clear), which must discard them. Any other
    /// error keeps the node from starting.
    fn open(&mut self, directory: &Path) -> io::Result<EntryId>;

    /// Discards all state, in memory and on disk.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be written.
    fn clear(&mut self) -> io::Result<()>;

    /// Captures the changes that are not saved yet, including those of failed checkpoints. Another
    /// thread calls the result while `apply` continues. `last` names the checkpoint; store it as it
    /// is. Its index is that of the last applied entry. Its term is mixed with the
    /// epoch, so that the node never mistakes storage from elsewhere for its own.
    ///
    /// One checkpoint runs at a time, and never during `restore` or `clear`.
    fn checkpoint(&mut self, last: EntryId) -> Checkpoint;

    /// Returns the memory that changes take until a checkpoint has saved them, in bytes. The node
    /// uses it to schedule checkpoints, and stops applying entries while it is too large. It is
    /// called after every entry, and must drop as soon as a [`Checkpoint`] has succeeded.
    fn unsaved_bytes(&self) -> u64;

    /// Returns whether damage has been found in the storage, by any thread. The node then reports
    /// it in its status, and avoids leadership. It asks after each batch and each read.
    ///
    /// The result must stay true across restarts until the damage is gone, because the node never
    /// gives up storage that opens and claims to be intact.
    fn is_damaged(&self) -> bool;
}

/// Saves the changes that [`OnDisk::checkpoint`] captured, together with its `last`. After a crash,
/// the storage must hold either all of them or none.
pub type Checkpoint = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Writes the state as it was when `StateMachine::snapshot` was called.
pub type Snapshot = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;
