//! The phase in which a node with an empty data directory finds or forms its cluster (ADR 4).
//!
//! The log cannot be created yet, because its checksums include the cluster id. The event loop
//! already runs on an empty replica, so the node reports its status, and proposals wait for a
//! leader as they do during an election.

use std::sync::Arc;

use quorate_persist::state;
use quorate_raft::bootstrap::{Bootstrap, ClusterRecord};
use quorate_raft::raft::Raft;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{NodeRecord, Owner};
use tokio_util::task::AbortOnDropHandle;

use super::event::Event;
use super::shared_loop::SharedLoop;
use super::start::Assembled;
use super::storage::{Storage, open_log};
use super::supervisor::Supervisor;
use super::workers::WorkerContext;
use super::workers::applier::{ApplierJob, serve_read};
use crate::error::{NodeError, StartError};

impl<S: StateMachine> Assembled<S> {
    /// Waits until the cluster is known, creates the log, and starts the node.
    pub(super) async fn bootstrap(mut self) -> Result<Supervisor, NodeError> {
        let node = self.shutdown.node;
        tracing::info!(
            node = node.get(),
            "the data directory is empty: waiting for the cluster. A new one forms once all listed peers run and one is told to initialize it"
        );
        let cluster = self.find_cluster().await?;
        let Storage::Empty(dir, record) = self.storage else {
            unreachable!("only an empty node bootstraps")
        };
        if !self.has_listed_ids && cluster.is_founder(node, record.incarnation) {
            let saved = self.event_loop.addresses.save_initial(&self.data_dir);
            saved
                .map_err(StartError::system("save the addresses of the members"))
                .map_err(NodeError::bootstrap)?;
        }
        let owner = Owner { cluster: cluster.id, node };
        let max_level = self.workers.dir.options.max_level;
        let (log, stored, identity) = record
            .bootstrap(&dir, &cluster)
            .and_then(|()| {
                open_log(
                    dir,
                    owner,
                    record.incarnation,
                    &self.event_loop.config,
                    max_level,
                    self.state,
                )
            })
            .map_err(|source| {
                NodeError::bootstrap(StartError::Data { directory: self.data_dir.clone(), source })
            })?;
        tracing::info!(node = node.get(), cluster = %cluster.id, founder = !stored.hard_state.rolled_back, "bootstrapped");

        self.storage = Storage::Open(Box::new(log));
        self.workers.dir.options.cluster = cluster.id;
        self.event_loop.identities.attach(identity, stored.hard_state.rolled_back);
        self.event_loop.replica.on_bootstrapped(Raft::new(self.raft_config.clone(), stored));
        self.event_loop.bootstrap.with(Bootstrap::on_persisted);
        let membership = self.event_loop.replica.raft().membership();
        self.event_loop.update_links(&membership);
        self.spawn().map_err(NodeError::bootstrap)
    }

    /// Runs the event loop, and serves stale reads, until the bootstrap protocol decides on a
    /// cluster. If that has formed without this node, the node joins it.
    async fn find_cluster(&mut self) -> Result<ClusterRecord, NodeError> {
        let Storage::Empty(_, NodeRecord { incarnation, .. }) = self.storage else {
            unreachable!("only an empty node bootstraps")
        };
        let bootstrap = Arc::clone(&self.event_loop.bootstrap);
        let stale_reads = async {
            while let Some(job) = self.workers.queues.applier.recv().await {
                if let ApplierJob::ReadStale(read) = job {
                    serve_read(&mut self.applier, read, 0);
                } else if let ApplierJob::Restore { last } = job {
                    // The disk was full when the node cleared its state at the start.
                    let WorkerContext { dir, state_dir, inbox, .. } = &self.workers;
                    let inputs =
                        match state::restore(&mut self.applier, dir, state_dir, last, || false) {
                            Ok(input) => vec![input],
                            Err(failure) => NodeError::unless_transient(failure)?.inputs,
                        };
                    for input in inputs {
                        let _ = inbox.queue.send(Event::Input(input)).await;
                    }
                }
            }
            Err(NodeError::Stopped)
        };
        let node = self.shutdown.node;
        let decided = async {
            let record = bootstrap.decision().await;
            // A founder is a member. With ids from the order of a list, only the incarnation proves
            // that this is the same node. A cluster without founders has called this node.
            let is_member = record.founders.is_empty()
                || record.is_founder(node, incarnation)
                || self.has_listed_ids && record.founders.contains_key(&node);
            is_member.then_some(record)
        };
        let join = async || {
            let (seeds, request) = (self.seeds.clone(), self.join_request.clone());
            // The runtime of the event loop has no sockets.
            let joined = AbortOnDropHandle::new(self.links.spawn(seeds.join_once_formed(request)));
            let (_, record) = joined.await.expect("the runtime outlives the bootstrap")?;
            bootstrap.with(|state| state.on_admitted(record));
            Ok(bootstrap.decision().await)
        };
        let admitted = async {
            if self.has_listed_ids {
                return if let Some(record) = decided.await { Ok(record) } else { join().await };
            }
            // The members reject the probes if their ids are no longer their positions in the list.
            tokio::select! {
                Some(record) = decided => Ok(record),
                joined = join() => joined.map_err(suggest_restart),
            }
        };
        let event_loop = SharedLoop::new(&mut self.event_loop);
        tokio::select! {
            record = admitted => record.map_err(NodeError::bootstrap),
            result = event_loop.run() => result.and(Err(NodeError::Stopped)),
            result = stale_reads => result,
        }
    }
}

/// Extends the refusal of a node that has derived its id from its position in the list.
fn suggest_restart(mut error: StartError) -> StartError {
    if let StartError::JoinRefused { reason } = &mut error {
        reason.push_str(". No member was reachable at the start of this node: start it again");
    }
    error
}
