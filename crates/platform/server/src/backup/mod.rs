//! Continuous backups, backup files, and restores to a point in time (ADR 21).
//!
//! An *archive* is a directory, a prefix in a bucket, or a file. It holds *bases*, which are the files of a
//! checkpoint, and the committed log that follows them. A restore copies a base before the wanted
//! moment and the log up to it. The new node then applies that log like any other.
//!
//! | module | contents |
//! |---|---|
//! | `archive` | the objects, and which moments they cover |
//! | `upload` | what the leader does to keep an archive restorable |
//! | `file` | an archive with one base, packed into a file |
//! | `node` | runs the upload while this node leads, and serves backup files |
//! | `restore`, `verify` | read an archive back, without a cluster |

mod archive;
mod error;
mod file;
mod node;
mod restore;
#[cfg(test)]
mod tests;
mod upload;
mod verify;

pub use self::archive::{Archive, ArchiveSummary, RestorableRange};
pub use self::error::ArchiveError;
pub(crate) use self::node::{BackupFile, ContinuousBackup};
pub use self::restore::{RestorePoint, Restored};
pub use self::verify::BaseSummary;
use crate::erased::run_blocking;

type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// Runs work that blocks, or that takes long, on tokio's blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    run_blocking(work).await.map_err(ArchiveError::node)?
}
