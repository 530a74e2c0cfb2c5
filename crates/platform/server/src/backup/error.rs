//! The errors of archives.

use std::io;
use std::path::PathBuf;

use quorate::ClusterId;
use quorate::recovery::RecoveryError;

use super::archive::timestamp;
use super::{RestorableRange, RestorePoint};

/// Why an archive could not be read or written. No message contains credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The URL is not that of a supported object store.
    #[error("invalid backup URL: {0}")]
    InvalidUrl(String),
    /// The URL names a bucket, and the program lacks the integration for cloud storage.
    #[error("{}", crate::integration::missing("cloud-storage"))]
    MissingIntegration,
    /// The object store did not respond, or has refused a request.
    #[error("cannot access the archive: {0}")]
    Store(String),
    /// A path does not exist, or is not that of a complete backup file.
    #[error("cannot read {}: {source}", .path.display())]
    File {
        /// The path.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// There is no archive at the URL, or its first base is not complete.
    #[error("there is no complete backup at this location")]
    Empty,
    /// An object is missing, or does not have the contents that were written.
    #[error("the archive is damaged: {object} {reason}")]
    Damaged {
        /// Its name, relative to the URL.
        object: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Two histories have been written to the archive, as a cloned volume does.
    #[error(
        "the archive is forked: {object} has another history than {other}, as if a copy of a node had written to it"
    )]
    Forked {
        /// An object of one history.
        object: String,
        /// An object of the other one, or the running cluster.
        other: String,
    },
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
    /// No history in the archive has this name.
    #[error("the archive has no branch {0}; `quorate backup list` shows its branches")]
    UnknownBranch(String),
    /// A new archive needs an empty location. The text is the name of an object in this one.
    #[error("a new backup needs an empty location, but this one holds {0}")]
    NotEmpty(String),
    /// The cluster has used this location before, but its archive is no longer there.
    #[error(
        "the archive has vanished. If it is on a share, mount that; if it is lost, reinitialize it with `quorate backup init URL`"
    )]
    Vanished,
    /// The object with this name can be read, but the store leaves it out of its listings.
    #[error(
        "the store does not list {0}, although it has it, and a restore relies on listings; try a bucket without versioning"
    )]
    Unlisted(String),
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
    /// A restore or a verification has met damage or a fork, but an earlier moment may be intact.
    #[error("{cause}; {}", describe_reach(.reachable.as_ref()))]
    Broken {
        /// The first fault that was found.
        cause: Box<ArchiveError>,
        /// The newest period that the faults which were found leave intact.
        reachable: Option<RestorableRange>,
        /// Whether that period ends with the newest state of the archive.
        reaches_latest: bool,
    },
    /// The node could not supply its data.
    #[error("cannot read this node's data: {0}")]
    Node(String),
    /// The new data directory could not be written.
    #[error(transparent)]
    Recovery(Box<RecoveryError>),
}

impl ArchiveError {
    pub(super) fn node(error: impl std::fmt::Display) -> ArchiveError {
        ArchiveError::Node(error.to_string())
    }

    pub(super) fn damaged(object: &str, reason: &str) -> ArchiveError {
        ArchiveError::Damaged { object: object.to_owned(), reason: reason.to_owned() }
    }

    pub(super) fn missing(object: &str) -> ArchiveError {
        ArchiveError::damaged(object, "is missing")
    }

    /// Whether one object is unusable, so that the others are still worth trying.
    pub(super) fn is_damage(&self) -> bool {
        matches!(self, ArchiveError::Damaged { .. } | ArchiveError::OtherCluster { .. })
    }
}

fn describe_reach(range: Option<&RestorableRange>) -> String {
    range.map_or("no earlier moment can be restored".to_owned(), |range| {
        format!("a restore can reach {} (index {})", timestamp(range.last_ms), range.last_index)
    })
}
