//! Continuous backups, and restores to a point in time (ADR 84).
//!
//! An *archive* is a directory or a prefix in a bucket. It holds *bases*, which are the files of a
//! checkpoint, and the committed log that follows them. A restore copies the last base before the
//! wanted moment and the log up to it. The new node then applies that log like any other.
//!
//! | file | contents |
//! |---|---|
//! | `store` | the connection to the object store |
//! | `format` | the names and the contents of the objects |
//! | `listing` | what an archive has, and which moments that covers |
//! | `upload`, `base` | what the leader does: the log; bases, and their expiry |
//! | `restore` | reads an archive back |

mod base;
mod format;
mod listing;
mod restore;
mod store;
mod upload;

use quorate::ClusterId;
use quorate::recovery::RecoveryError;

pub use self::listing::{ArchiveSummary, RestorableRange};
pub use self::restore::{RestorePoint, Restored};
pub use self::store::Archive;
pub(crate) use self::store::Location;
pub(crate) use self::upload::run;
use crate::erased::run_blocking;

/// Why an archive could not be read or written. No message contains credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The URL is not that of a supported object store.
    #[error("invalid backup URL: {0}")]
    InvalidUrl(String),
    /// The object store did not respond, or has refused a request.
    #[error("cannot access the archive: {0}")]
    Store(String),
    /// There is no archive at the URL, or its first base is not complete.
    #[error("there is no complete backup at this location")]
    Empty,
    /// An object does not have the contents that were written.
    #[error("the archive is damaged: {object} {reason}")]
    Damaged {
        /// Its name, relative to the URL.
        object: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Objects are missing. The text says which.
    #[error("the archive is incomplete: {0} missing")]
    Incomplete(String),
    /// The archive, or an object in it, was written by another cluster.
    #[error(
        "{object} in the archive belongs to the cluster {found}, not to {expected}; give each cluster its own backup.url, also a restored one"
    )]
    OtherCluster {
        /// The name of the object.
        object: String,
        /// The cluster that has written it.
        found: ClusterId,
        /// The cluster that it should belong to.
        expected: ClusterId,
    },
    /// The archive has log entries that this cluster lacks, as after all its disks were set back.
    #[error(
        "the archive has a different history than this cluster at index {0}; choose a new backup.url"
    )]
    OtherHistory(u64),
    /// An object is from a release with another format.
    #[error("the archive has format {0}, which this version of Quorate cannot read")]
    OtherFormat(u8),
    /// The archive does not cover the moment that was asked for.
    #[error("the archive cannot restore {wanted}; it covers {covered}")]
    NotCovered {
        /// The moment.
        wanted: RestorePoint,
        /// The ranges that the archive covers, in words.
        covered: String,
    },
    /// The node could not supply its data.
    #[error("cannot read this node's data: {0}")]
    Node(String),
    /// The new data directory could not be written.
    #[error(transparent)]
    Recovery(Box<RecoveryError>),
}

impl ArchiveError {
    fn node(error: impl std::fmt::Display) -> ArchiveError {
        ArchiveError::Node(error.to_string())
    }

    fn damaged(object: &str, reason: &str) -> ArchiveError {
        ArchiveError::Damaged { object: object.to_owned(), reason: reason.to_owned() }
    }
}

type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// Runs work that blocks, or that takes long, on tokio's blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    run_blocking(work).await.map_err(ArchiveError::node)?
}
