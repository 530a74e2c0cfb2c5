//! The time between the start of a node on an empty data directory and the moment at which it knows its cluster (ADR 37).
//!
//! The log cannot be created yet, because its checksums include the cluster id. The main loop already runs, on an empty replica: it reports the
//! status, and proposals wait for a leader as they do during an election.

use std::time::Duration;

use quorate_raft::bootstrap::ClusterRecord;
use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_transport::SharedBootstrap;
use tokio::sync::mpsc;

use crate::error::NodeError;
use crate::runtime::event_loop::Loop;
use crate::runtime::workers::log::{ApplierJob, serve_read};

/// How long a node waits before it forms a new cluster. If this node once founded a cluster that has grown since, the members that joined are
/// dialling its address, and must get the chance to say so. The delay exceeds their longest pause between two attempts.
const FORMING_DELAY: Duration = Duration::from_millis(1_200);

/// Runs `main_loop` until the bootstrap protocol has decided on a cluster.
///
/// # Errors
/// If the node is stopped first.
pub(crate) async fn find_cluster<S: StateMachine>(
    bootstrap: &SharedBootstrap,
    main_loop: &mut Loop,
    applier: &Applier<S>,
    jobs: &mut mpsc::Receiver<ApplierJob>,
) -> Result<ClusterRecord, NodeError> {
    let decision = async {
        if let Ok(record) = tokio::time::timeout(FORMING_DELAY, bootstrap.decision()).await {
            return record;
        }
        bootstrap.with(|state| state.allow_forming());
        bootstrap.decision().await
    };
    let stale_reads = async {
        while let Some(ApplierJob::Read { read, time_ms }) = jobs.recv().await {
            serve_read(applier, read, time_ms);
        }
    };
    tokio::select! {
        record = decision => Ok(record),
        end = main_loop.run() => Err(end.err().unwrap_or(NodeError::Stopped)),
        () = stale_reads => unreachable!("a replica without a log only asks for reads"),
    }
}
