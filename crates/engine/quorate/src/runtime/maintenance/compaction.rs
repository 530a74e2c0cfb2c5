//! Lends a thread to the compactions of the storage.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use quorate_persist::failure;
use quorate_replica::state_machine::Storage;

use crate::error::NodeError;

/// Without a checkpoint, the thread looks for work this often. That covers installs, repairs, and
/// steps that have failed.
const PAUSE: Duration = Duration::from_secs(2);

pub(crate) struct CompactionWorker {
    pub(in crate::runtime) storage: Arc<dyn Storage>,
    /// Receives a message after each checkpoint.
    pub(in crate::runtime) checkpoints: Receiver<()>,
}

impl CompactionWorker {
    /// Runs until the checkpoint thread has exited.
    pub(crate) fn run(self) -> Result<(), NodeError> {
        // After a restart, compactions would compete with the replay of the log.
        let mut pause = PAUSE;
        let mut was_full = false;
        while self.checkpoints.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
            let result = self.storage.compact_step();
            let is_full = result.as_ref().is_err_and(failure::is_full);
            pause = if matches!(result, Ok(true)) { Duration::ZERO } else { PAUSE };
            match result {
                Err(error) if is_full && !was_full => {
                    tracing::warn!(%error, "there is no space to compact the store");
                }
                // The storage reports damage itself, and the node then repairs it.
                Err(error) if !is_full && error.kind() != ErrorKind::InvalidData => {
                    return Err(NodeError::state(error));
                }
                Ok(_) | Err(_) => {}
            }
            was_full = is_full;
        }
        Ok(())
    }
}
