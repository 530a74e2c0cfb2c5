//! Disaster recovery: create a new cluster from a backup, or from the nodes that survived the loss
//! of a quorum.
//!
//! - [`restore`] creates a cluster from a file written by [`Node::backup`](crate::Node::backup).
//! - [`Survey`] inspects the data directories of the surviving nodes, and [`Survey::recover`]
//!   creates a cluster from the best one. Raft cannot safely repair a lost quorum (thesis, section
//!   4.3), so acknowledged writes may be lost and an operator has to decide. See
//!   `docs/guides/lost-quorum.md`.
//!
//! Either way, the new cluster has a single member and a new id, so nodes of the old cluster can
//! never connect to it. Start that member, then grow the cluster with
//! [`Node::add_member`](crate::Node::add_member). If that first member loses its disk later, it
//! recognizes the [token](Recovered::token), and waits for the others instead of forming an empty
//! cluster.
//!
//! The functions in this module block.

mod checks;
mod new_cluster;
mod restore;
mod survey;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorate_raft::types::{ClusterId, EntryId, NodeId};
#[doc(hidden)]
pub use quorate_wal::BackupContents;
use quorate_wal::LogError;
pub use quorate_wal::Tombstone;

pub use self::checks::{DataLoss, RecoveryRefusal};
pub use self::restore::{RestoreOptions, restore, restore_parts};
pub use self::survey::{Damage, NodeData, Survey, Survivor};

/// Marks the token of a cluster that this module has created.
pub(crate) const RECOVERED_TOKEN_PREFIX: &str = "recovered-";

/// The cluster that [`restore`] or [`Survey::recover`] has created.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Recovered {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The token to pass to [`NodeBuilder::cluster_token`](crate::NodeBuilder::cluster_token).
    pub token: String,
    /// The id of the only member.
    pub node: NodeId,
    /// The last entry of the new log, which holds the new membership. `None` if this call only
    /// completed an earlier, interrupted recovery.
    pub last: Option<EntryId>,
    /// The new data directory.
    pub directory: PathBuf,
    /// How far the log time of the old cluster was ahead of this host's clock; zero if it was not.
    /// The new cluster inherits this error, unless [`RestoreOptions::reset_time`] was set.
    pub time_ahead: Duration,
}

/// No new cluster was created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The surviving directories did not pass [`Survey::check`], or belong to another cluster.
    #[error(transparent)]
    Refused(#[from] RecoveryRefusal),
    /// The path for the new data directory cannot be used.
    #[error("{} {reason}", .directory.display())]
    InvalidDestination {
        /// The offending path.
        directory: PathBuf,
        /// What is wrong with it, and what to do.
        reason: &'static str,
    },
    /// The backup is damaged, incomplete, or too old or too new for this binary.
    #[error(transparent)]
    Backup(LogError),
    /// [`RestoreOptions::reset_time`] was set for a restore that replays entries.
    #[error(
        "log time cannot be set back while entries are replayed: restore to a moment before the clocks went wrong"
    )]
    TimeOfEntries,
    /// A command that the restore adds to the log does not decode again, and would stop the new cluster.
    #[error("a command for the new cluster cannot be decoded: {0}")]
    InvalidCommand(#[source] crate::DecodeError),
    /// A data directory could not be read or written.
    #[error("cannot use the data directory {}: {source}", .directory.display())]
    Data {
        /// The path of the directory.
        directory: PathBuf,
        /// The underlying error.
        source: LogError,
    },
    /// A call to the operating system failed.
    #[error("cannot {operation} {}: {source}", .directory.display())]
    System {
        /// What was attempted, such as `"remove"`.
        operation: &'static str,
        /// The directory that it was attempted on.
        directory: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}
