//! Why a node does not start, and why a running node stopped. Both are for operators: what happened, where, and what
//! to do.

use std::io;
use std::path::PathBuf;

use quorate_raft::types::EntryId;
use quorate_wal::error::LogError;

/// Why a node does not start. Nothing was changed on the disk, unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error("the settings do not fit together: {0}")]
    Config(String),
    /// The node cannot listen on its address for peers.
    #[error("cannot listen for peers on {address}: {source}")]
    Listen {
        /// The address on which the node tried to listen.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data directory cannot be used: it is in use, not writable, belongs to another node or cluster, was written
    /// by a newer binary, or is damaged.
    #[error("cannot use the data directory {}: {source}{}", .directory.display(), advice(.source))]
    Data {
        /// The path of the data directory.
        directory: PathBuf,
        /// Why the directory cannot be used.
        source: LogError,
    },
    /// The operating system did not provide a resource, such as a thread or random bytes.
    #[error("the system refused {what}: {source}")]
    System {
        /// The resource that the node could not get from the operating system.
        what: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Why a node stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NodeError {
    /// The application stopped the node.
    #[error("the node was stopped")]
    Stopped,
    /// The disk failed. Acknowledged writes are safe on the quorum. This node must stop, because after a failed write
    /// the content of its disk is unknown. Repair or replace the disk, then start the node again.
    #[error("the disk failed, so the node stopped: {0}")]
    Disk(String),
    /// A part of the node panicked: a defect in Quorate, or a panic in the state machine's `apply`. A panic in `apply` usually also stops the other
    /// nodes, when they apply the same command.
    #[error("the {part} panicked, so the node stopped: {message}")]
    Panicked {
        /// The name of the thread or task that panicked.
        part: &'static str,
        /// The message of the panic.
        message: String,
    },
    /// A part of the node has tens of thousands of waiting jobs: the machine is too slow for its load.
    #[error(
        "the {part} has too many waiting jobs, so the node stopped: its disk or processor is too slow for the load"
    )]
    Behind {
        /// The name of the thread whose queue is full.
        part: &'static str,
    },
    /// The cluster uses a feature level or a snapshot format that this binary does not understand. The node stopped before
    /// it applied or installed the newer data, so nothing is lost. Start the node with the same binary as the other nodes.
    #[error("the binary of this node is too old, so the node stopped: {0}")]
    TooNew(String),
    /// `StateMachine::restore` returned an error for an intact snapshot from a peer. Start the binary that wrote the snapshot, or correct `restore`.
    #[error("the state machine refused a snapshot, so the node stopped: {0}")]
    Restore(String),
    /// The state of this node differs from that of a quorum after the same entries, and must not be used. The data directory is marked,
    /// so that the node does not start on it again. Either `apply` depends on something that is not replicated (a clock, random numbers, the order
    /// of a hash map, a file), the binaries differ, or the hardware is faulty. Remove the cause, and start the node with an empty directory.
    ///
    /// The nodes compare a hash of all replies after every 64 entries. A difference that no reply shows is not found.
    #[error(
        "the state of this node differs from that of nodes {peers:?}, a quorum, after entry {index}, so the node stopped. Either `apply` \
         depends on something other than the log, the nodes run different binaries, or the hardware is faulty. Remove the cause, then start the \
         node with an empty data directory: it gets its data from the others"
    )]
    Diverged {
        /// The log index at which the states were found to differ. They may have diverged at an earlier entry.
        index: u64,
        /// The nodes whose state differs from the state of this node.
        peers: Vec<u64>,
    },
    /// Another process was started on a copy of this node's data directory, and the other nodes accept that process.
    #[error(
        "another process runs as this node on a copy of its data directory, and node {by} accepts that process, so this one stopped. \
         Keep one of the two directories and delete the other"
    )]
    Superseded {
        /// The node that refused this process.
        by: u64,
    },
    /// The node found its cluster after [`NodeBuilder::start`](crate::NodeBuilder::start) had returned, and then could not complete its start.
    #[error("the node could not complete its start: {0}")]
    Bootstrap(String),
    /// A part of the node ended without a reason. Reported only if no other cause is known.
    #[error("the {part} of the node ended")]
    Ended {
        /// The name of the thread or task that ended.
        part: &'static str,
    },
}

/// Converts a read or write error of the log or a snapshot into the error that stops the node.
#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value.
pub(crate) fn failed(error: LogError) -> NodeError {
    NodeError::Disk(error.to_string())
}

/// Classifies an error that occurred while the state was restored from the snapshot that ends with the entry `last`.
pub(crate) fn not_restored(last: EntryId, error: &io::Error) -> LogError {
    let file = format!("the snapshot up to {last}");
    if error.kind() == io::ErrorKind::Unsupported {
        return LogError::StateUnreadable { file, reason: error.to_string() };
    }
    // An error of the operating system or of the log means that the file could not be read. Any other error means that the content was refused,
    // usually by `StateMachine::restore`.
    if error.raw_os_error().is_some() || error.get_ref().is_some_and(|cause| cause.is::<LogError>()) {
        return LogError::Corrupt { file, offset: 0, reason: format!("the state cannot be read: {error}") };
    }
    let advice = "Start the binary that wrote the snapshot, or correct `StateMachine::restore`";
    LogError::StateUnreadable { file, reason: format!("the state cannot be restored: {error}. {advice}") }
}

/// Why there is no status of a member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StatusError {
    /// There is no connection to the member.
    #[error("not connected: {0}")]
    NotConnected(String),
    /// The member did not answer in time.
    #[error("no answer within {0:?}")]
    TimedOut(std::time::Duration),
    /// The answer does not decode: the member runs another version.
    #[error("its answer does not decode: {0}")]
    Malformed(String),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Advice for a damaged data directory.
fn advice(source: &LogError) -> &'static str {
    if matches!(source, LogError::Corrupt { .. }) {
        ". The extent of the loss is unknown, so the node does not start, and nothing was changed. Run `quorate log inspect`, \
         check the disk, then start this node with an empty data directory: it gets its data from the other members"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::{EntryId, LogError, io, not_restored};

    #[test]
    fn only_a_failed_read_of_a_snapshot_counts_as_damage() {
        let damage =
            LogError::Corrupt { file: "f".to_owned(), offset: 0, reason: "a wrong checksum".to_owned() };
        for (error, is_damage) in [
            (io::Error::new(io::ErrorKind::InvalidData, damage), true),
            (io::Error::from_raw_os_error(5), true),
            (io::Error::new(io::ErrorKind::InvalidData, "missing field"), false),
        ] {
            let classified = not_restored(EntryId::new(1, 1), &error);
            assert_eq!(matches!(classified, LogError::Corrupt { .. }), is_damage, "{error}");
        }
    }
}
