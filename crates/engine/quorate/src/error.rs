//! The error types of less common calls, and those nested in other errors. The errors for starting,
//! proposing and reading are at the crate root.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use quorate_persist::failure::state_error;
use quorate_persist::{Failure, Transient};
pub use quorate_raft::membership::AdminRefusal;
use quorate_raft::types::{ClusterId, Index, NodeId};
pub use quorate_raft::types::{InvalidClusterId, InvalidNodeId};
pub use quorate_replica::apply::{ParseSkippedEntryError, SkippedEntry, UndecodableCommand};
pub use quorate_replica::error::{CommandError, ReplyError};
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::state_machine::DecodeError;
use quorate_transport::LinkStatus;
pub use quorate_wal::error::LogError;

/// A setting is out of range or contradicts another one.
///
/// Returned by [`Config::validate`](crate::Config::validate), which has an example.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    setting: &'static str,
    message: String,
}

impl ConfigError {
    pub(crate) fn new(setting: &'static str, message: impl fmt::Display) -> ConfigError {
        ConfigError { setting, message: message.to_string() }
    }

    /// Returns the name of the offending [`Config`](crate::Config) field or
    /// [`NodeBuilder`](crate::NodeBuilder) method.
    pub fn setting(&self) -> &'static str {
        self.setting
    }
}

/// A node failed to start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] ConfigError),
    /// The peer address could not be bound.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The address that the node tried to bind.
        address: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The data directory is locked, read-only or damaged, belongs to another node or cluster, or
    /// has another format version than this binary.
    #[error("cannot use the data directory {}: {source}{}", .directory.display(), start_hint(.source))]
    Data {
        /// The path of the data directory.
        directory: PathBuf,
        /// The underlying error.
        source: LogError,
    },
    /// The cluster, or the only listed peer that responds, has refused to admit this node.
    #[error("cannot join the cluster: {reason}")]
    JoinRefused {
        /// The address of the peer that refused, its reason, and what to do.
        reason: String,
    },
    /// A call to the operating system failed.
    #[error("cannot {operation}: {source}")]
    System {
        /// What the node tried to do, such as `"spawn a thread"`.
        operation: &'static str,
        /// The underlying error.
        source: io::Error,
    },
}

impl StartError {
    /// Returns a closure for `map_err` that builds [`StartError::System`].
    pub(crate) fn system(operation: &'static str) -> impl FnOnce(io::Error) -> StartError {
        move |source| StartError::System { operation, source }
    }
}

/// The reason why a node stopped. Returned by [`Node::stopped`](crate::Node::stopped).
///
/// Every handle to the node gets the same error, so underlying errors are reference counted.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The application stopped the node while this call was waiting for it. The methods that stop a
    /// node, and [`Node::stopped`](crate::Node::stopped), return `Ok(())` instead.
    #[error("the node was stopped")]
    Stopped,
    /// The node was removed from its cluster, so [`Node::ready`](crate::Node::ready) cannot succeed.
    /// The node runs until the application stops it.
    #[error("this node was removed from the cluster: stop it, and join with a new data directory")]
    Removed,
    /// Reading or writing the data directory failed, so its contents can no longer be trusted.
    /// Acknowledged writes are safe on the quorum. Repair or replace the disk, then restart the
    /// node.
    #[error("the node stopped because the disk failed: {}{}", .0, storage_hint(.0))]
    Storage(#[source] Arc<LogError>),
    /// A thread panicked, either in your state machine or because of a bug in Quorate. A panic in
    /// `apply` usually stops the other nodes too, when they reach the same command.
    #[error("the node stopped because the {component} thread panicked: {message}")]
    Panicked {
        /// The name of the thread, such as `"applier"`.
        component: &'static str,
        /// The panic message.
        message: String,
        /// The entry to pass to [`NodeBuilder::skip_entry`](crate::NodeBuilder::skip_entry), as a
        /// string. `None` if skipping an entry cannot avoid the panic.
        skip: Option<Box<crate::error::SkippedEntry>>,
    },
    /// A worker thread fell tens of thousands of jobs behind.
    #[error(
        "the node stopped because the {component} queue is full: the disk or CPU is too slow for the load"
    )]
    QueueFull {
        /// The name of the thread that fell behind.
        component: &'static str,
    },
    /// The cluster uses a feature level or snapshot format that this binary does not support.
    /// Nothing is lost: restart the node with the same binary as its peers.
    #[error("the node stopped because its binary is too old: {0}")]
    BinaryTooOld(#[source] Arc<dyn Error + Send + Sync>),
    /// A committed command does not decode, usually because this release has changed its type. The
    /// log still has it, so the release that wrote it can start on the same data directory.
    #[error("the node stopped because {0}")]
    Undecodable(#[source] UndecodableCommand),
    /// [`StateMachine::restore`](crate::StateMachine::restore) failed on an intact snapshot from a
    /// peer. Run the binary that wrote the snapshot, or fix `restore`.
    #[error("the node stopped because the state machine rejected a snapshot: {0}")]
    Restore(#[source] Arc<LogError>),
    /// This node's [digest](crate::StateMachine::digest) differs from that of a quorum. After a
    /// restart it serves no requests, unless replaying its log yields the quorum's digest.
    #[error(
        "the node stopped because its state differs from that of a quorum after entry {index}. Either `apply` is not \
         deterministic, the nodes run different releases, or the hardware is faulty. Fix the cause or roll the release back, and \
         restart the node. If it does not recover, move its data directory aside, so that it fetches the state from its peers. \
         If they were the ones at fault, keep that directory: it may have the only correct state"
    )]
    Diverged {
        /// The index at which the difference was detected. It may have arisen earlier.
        index: Index,
        /// The nodes that disagree with this one. It is empty if they did so before a restart.
        peers: Vec<NodeId>,
    },
    /// Another process was started on a copy of this node's data directory, and the peers accepted
    /// it.
    #[error(
        "the node stopped because another process is running on a copy of its data directory, and node {} has accepted that \
         process. Keep one of the two directories and delete the other",
        .by.get()
    )]
    Superseded {
        /// The peer that rejected this process.
        by: NodeId,
    },
    /// The node found its cluster after [`NodeBuilder::start`](crate::NodeBuilder::start) had
    /// returned, and then was refused by it, or failed to create its log or its threads.
    #[error("the node could not finish starting: {0}")]
    Bootstrap(#[source] Arc<StartError>),
    /// A thread exited without an error. Reported only when no other cause is known.
    #[error("the node stopped because the {component} thread exited unexpectedly")]
    Exited {
        /// The name of the thread.
        component: &'static str,
    },
}

impl NodeError {
    pub(crate) fn storage(error: LogError) -> NodeError {
        NodeError::Storage(Arc::new(error))
    }

    /// An error of the state machine's storage.
    pub(crate) fn state(error: io::Error) -> NodeError {
        NodeError::storage(state_error(error))
    }

    /// Returns a transient failure, or else why the node must stop.
    pub(crate) fn unless_transient(failure: Failure) -> Result<Transient, NodeError> {
        match failure {
            Failure::Transient(transient) => Ok(transient),
            Failure::Fatal(error @ LogError::StateUnreadable { .. }) => {
                Err(NodeError::Restore(Arc::new(error)))
            }
            Failure::Fatal(error) => Err(NodeError::storage(error)),
            Failure::BinaryTooOld(error) => Err(NodeError::BinaryTooOld(error.into())),
        }
    }

    pub(crate) fn binary_too_old(error: impl Error + Send + Sync + 'static) -> NodeError {
        NodeError::BinaryTooOld(Arc::new(error))
    }

    pub(crate) fn bootstrap(error: StartError) -> NodeError {
        NodeError::Bootstrap(Arc::new(error))
    }
}

/// Why [`Node::init_cluster`](crate::Node::init_cluster) formed no cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// The node already belongs to a cluster, or has found one while it probed its peers.
    #[error("the cluster is already initialized, with the id {cluster}")]
    AlreadyInitialized {
        /// The id of the existing cluster.
        cluster: ClusterId,
    },
    /// The node's token is that of a [restored or recovered](crate::recovery) cluster. So the node
    /// has lost its disk, and must wait for the other members, or be restored again.
    #[error("the token of this node belongs to a cluster that was restored or recovered")]
    Recovered,
    /// The node stopped before it had a cluster. The other initial members may have formed one.
    #[error("the node has stopped")]
    Stopped,
}

/// Why the connection to a peer failed or ended. It may have been reported by another node, so it
/// has a message but no source.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[error("{message}")]
pub struct ConnectionError {
    pub(crate) message: String,
    pub(crate) rejected: bool,
}

impl ConnectionError {
    /// Returns the last error of a link, if it has one.
    pub(crate) fn of(link: &LinkStatus) -> Option<ConnectionError> {
        Some(ConnectionError { message: link.last_error.clone()?, rejected: link.rejected })
    }

    /// Whether the peer was reached, but one side rejected the other's identity or certificate.
    /// Unlike a network failure, this usually needs an operator.
    pub fn is_rejection(&self) -> bool {
        self.rejected
    }
}

/// The status of a member is unavailable. See
/// [`Node::cluster_status`](crate::Node::cluster_status).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
#[non_exhaustive]
pub enum StatusError {
    /// This node has no connection to the member.
    #[error("not connected: {}", .last_error.as_ref().map_or("connecting", |error| &error.message))]
    NotConnected {
        /// Why the last connection attempt failed, as in
        /// [`PeerStatus::last_error`](crate::status::PeerStatus::last_error).
        last_error: Option<ConnectionError>,
    },
    /// The member did not respond within the timeout.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The response could not be decoded.
    #[error("invalid response: {0}")]
    Decode(#[source] DecodeError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// The value for [`Node::set_metadata`](crate::Node::set_metadata) is too long.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the metadata has {bytes} bytes, and the limit is {}", crate::internal::MAX_METADATA_BYTES)]
#[doc(hidden)]
pub struct MetadataTooLarge {
    /// The size of the value.
    pub bytes: usize,
}

/// [`Node::compact_storage`](crate::Node::compact_storage) failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompactError {
    /// The state machine is not [`OnDisk`](crate::OnDisk). Nothing was proposed or erased.
    #[error(
        "this state machine has no storage that the node can compact: to erase data on request, keep the state in a `Table`"
    )]
    Unsupported,
    /// The proposal of the compaction failed. Repeating it is safe.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// [`Node::snapshot`](crate::Node::snapshot) or [`Node::backup`](crate::Node::backup) failed. A later
/// attempt may succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The state machine is not [`OnDisk`](crate::OnDisk), so it has no files to export.
    #[error("only a state in a `Table` (`OnDisk`) has files to export: use `Node::backup` instead")]
    #[doc(hidden)]
    NoFiles,
    /// Another backup is being read from this node.
    #[error("another backup is in progress on this node: retry later or use another node")]
    InProgress,
    /// The read that determines which writes to include failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The node could not write a snapshot or a checkpoint. Its log has the reason.
    #[error(
        "this node could not write a snapshot: check its log and its free disk space, or use another node"
    )]
    SnapshotFailed,
    /// The node's store or database is damaged, so the node cannot read all of its state. It
    /// keeps running.
    #[error("this node cannot take a backup because its storage is damaged: use another node")]
    StorageDamaged,
    /// The latest snapshot is unreadable. The node is replacing it.
    #[error(
        "cannot read the latest snapshot of this node ({0}): a new one is being taken, so retry"
    )]
    Unreadable(#[source] io::Error),
}

fn start_hint(error: &LogError) -> &'static str {
    if matches!(error, LogError::Corrupt { .. } | LogError::StateDamaged { .. }) {
        ". The extent of the damage is unknown, so nothing was changed. Run `quorate log inspect` and check the disk, then \
         start this node with an empty data directory to fetch the data from its peers"
    } else {
        ""
    }
}

/// A restart scans the whole log, so it also finds any further damage.
fn storage_hint(error: &LogError) -> &'static str {
    if matches!(error, LogError::Corrupt { .. } | LogError::StateDamaged { .. }) {
        "; restart the node to fetch the lost data from its peers"
    } else {
        ""
    }
}
