//! [`Database`], the trait for a state machine that keeps its state in a database of its own.

use std::io;
use std::path::Path;

/// An embedded database, such as SQLite, that holds the state of a [`StateMachine`]. Return it from
/// [`StateMachine::database`].
///
/// `apply` writes into an open transaction, and never commits it. From time to time, the node calls
/// [`commit`](Self::commit) with a *record* that says how far it has applied its log. After a
/// restart, [`open`](Self::open) returns that record, and the node applies the later commands again.
/// So a crash loses nothing, and repeats nothing.
///
/// Peers and backups get the state as a stream:
///
/// - [`StateMachine::snapshot`] is called only when the whole state is needed, and only while
///   nothing is uncommitted. Begin a read transaction there, and write from it. Leave out the record.
/// - [`StateMachine::restore`] is called only directly after `open` has created a new database. It
///   need not be atomic, because a database without a record is never used after a restart.
///
/// # Errors
///
/// In `apply`, `wake` and reads, pass the failures of the database to [`storage_failed`]. Use the kind
/// `InvalidData` if its files are damaged, and `StorageFull` if the disk is full.
///
/// # Examples
///
/// The smallest database is a file that each commit replaces. `examples/sqlite` in the repository
/// has a real one.
///
/// ```
/// # mod quorate { pub use quorate_replica::state_machine::*; }
/// use std::fs::{self, File};
/// use std::io::{self, ErrorKind};
/// use std::path::{Path, PathBuf};
///
/// use quorate::Database;
///
/// #[derive(Default)]
/// struct Counter {
///     directory: PathBuf,
///     value: u64,
/// }
///
/// impl Database for Counter {
///     fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>> {
///         *self = Counter { directory: directory.to_owned(), value: 0 };
///         let bytes = match fs::read(directory.join("counter")) {
///             Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
///             bytes => bytes?,
///         };
///         let (value, record) = bytes.split_first_chunk().ok_or(ErrorKind::InvalidData)?;
///         self.value = u64::from_le_bytes(*value);
///         Ok(Some(record.to_vec()))
///     }
///
///     fn commit(&mut self, record: &[u8]) -> io::Result<()> {
///         let next = self.directory.join("next");
///         fs::write(&next, [&self.value.to_le_bytes(), record].concat())?;
///         File::open(&next)?.sync_all()?;
///         fs::rename(next, self.directory.join("counter"))?;
///         File::open(&self.directory)?.sync_all()
///     }
/// }
///
/// # let directory = tempfile::tempdir()?;
/// let mut counter = Counter::default();
/// assert_eq!(counter.open(directory.path())?, None);
/// counter.value += 5;
/// counter.commit(b"first")?;
/// counter.value += 1;
///
/// // A restart finds the last commit.
/// assert_eq!(counter.open(directory.path())?, Some(b"first".to_vec()));
/// assert_eq!(counter.value, 5);
/// # Ok::<(), io::Error>(())
/// ```
///
/// [`StateMachine`]: crate::state_machine::StateMachine
/// [`StateMachine::database`]: crate::state_machine::StateMachine::database
/// [`StateMachine::snapshot`]: crate::state_machine::StateMachine::snapshot
/// [`StateMachine::restore`]: crate::state_machine::StateMachine::restore
/// [`storage_failed`]: crate::state_machine::storage_failed
pub trait Database {
    /// Opens the database in `directory`, or creates it if that is empty. Returns the record of the
    /// last [`commit`](Self::commit), or `None` if there has been none.
    ///
    /// Keep all files in `directory`. To discard the state, the node calls this again with a new
    /// directory, and then deletes the old one. So replace the connection, and reset any state that
    /// you keep in memory.
    ///
    /// # Errors
    ///
    /// After `InvalidData`, the node starts without its state, and replaces that from its log or a
    /// peer. Any other error keeps it from starting.
    fn open(&mut self, directory: &Path) -> io::Result<Option<Vec<u8>>>;

    /// Commits all changes since the last commit in one transaction with `record`, a few bytes that
    /// replace the previous record.
    ///
    /// The transaction must be durable when this returns, because the node may then delete those
    /// commands from its log.
    ///
    /// # Errors
    ///
    /// Any error stops the node, since the database may have rolled the transaction back. The next
    /// start resumes from whichever record `open` finds.
    fn commit(&mut self, record: &[u8]) -> io::Result<()>;

    /// Looks for damage in the whole database. If the node has met `InvalidData`, it calls this
    /// at its next start, after `open`.
    ///
    /// The default finds nothing, so the node never gives up a database that opens.
    ///
    /// # Errors
    ///
    /// As for `open`.
    fn check_integrity(&mut self) -> io::Result<()> {
        Ok(())
    }
}
