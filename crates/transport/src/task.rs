//! Starts all tasks of this crate. Each task has a name, which is in all its log lines, and belongs to a tracker, so
//! that the owner can wait for its end.

use std::future::Future;
use std::net::SocketAddr;

use quorate_core::types::NodeId;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

/// The tasks of this crate.
#[derive(Clone, Copy)]
pub(crate) enum Task {
    /// Connects to one peer and sends to it. Ends when its token is cancelled.
    Link {
        /// The id of the local node.
        node: NodeId,
        /// The peer to which the task connects.
        peer: NodeId,
    },
    /// Accepts connections. Ends when its token is cancelled.
    Accept {
        /// The id of the local node.
        node: NodeId,
    },
    /// Serves one connection that a peer opened. Ends with the connection or when its token is cancelled.
    Inbound {
        /// The address of the peer.
        address: SocketAddr,
    },
}

/// Starts a task.
pub(crate) fn spawn(tasks: &TaskTracker, task: Task, future: impl Future<Output = ()> + Send + 'static) {
    // The spans have the level `error`, so that they appear in the log lines at every log level.
    let span = match task {
        Task::Link { node, peer } => tracing::error_span!("link", %node, %peer),
        Task::Accept { node } => tracing::error_span!("accept", %node),
        // The accept task starts this task, and its span already names the local node.
        Task::Inbound { address } => tracing::error_span!("inbound", %address),
    };
    tasks.spawn(future.instrument(span));
}
