//! The phase in which a node with data of an earlier level waits for a [full-stop
//! upgrade](quorate_raft::upgrade) (ADR 12).
//!
//! The event loop already runs on an empty replica, so the node reports its status and answers the
//! inquiries of its peers. It has no links, and writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quorate_raft::baseline::Baseline;
use quorate_raft::bootstrap::Bootstrap;
use quorate_raft::raft::Raft;
use quorate_raft::types::{ClusterId, NodeId};
use quorate_raft::upgrade::{Standing, Upgrade, Wait};
use quorate_replica::error::ReadError;
use quorate_replica::state_machine::StateMachine;
use quorate_transport::{InquiryReply, Question};
use quorate_wal::Owner;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::shared_loop::SharedLoop;
use super::start::Assembled;
use super::storage::{Storage, load, open_log};
use super::supervisor::Supervisor;
use super::workers::WorkerContext;
use super::workers::applier::ApplierJob;
use crate::error::{NodeError, StartError};
use crate::net::discovery::Seeds;

/// The pause between two rounds of inquiries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A node logs why it waits once the reason has lasted this long, because nodes seldom start together.
const WARNING_DELAY: Duration = Duration::from_secs(1);

/// An upgrade that the node has not begun.
pub(crate) struct PendingUpgrade {
    pub(crate) upgrade: Upgrade,
    pub(crate) wait: Wait,
    /// The number of rounds of inquiries so far.
    pub(crate) rounds: u64,
}

impl PendingUpgrade {
    pub(super) fn new(upgrade: &Upgrade) -> PendingUpgrade {
        let wait = upgrade.decide(&BTreeMap::new()).err().unwrap_or(Wait::Proposer);
        PendingUpgrade { upgrade: upgrade.clone(), wait, rounds: 0 }
    }
}

impl<S: StateMachine> Assembled<S> {
    /// Waits until the nodes have a baseline, stores it, and starts the node from there.
    pub(super) async fn upgrade(mut self) -> Result<Supervisor, NodeError> {
        let cluster = self.workers.dir.options.cluster;
        let baseline = self.find_baseline(cluster).await?;
        let Storage::Outdated(dir, record, _) = self.storage else {
            unreachable!("only outdated data is upgraded")
        };
        let (level, checkpoint) = (baseline.level.machine, baseline.checkpoint.0);
        // A restored directory comes here too.
        if baseline.checkpoint_level != baseline.level {
            tracing::info!(level, checkpoint, "upgrading to a new feature level");
        }
        if let Some(entries) = baseline.replayed() {
            let (first, last) = (entries.start().0, entries.end().0);
            tracing::warn!(
                first,
                last,
                "the upgrade applies entries again, perhaps with other results"
            );
        }
        let owner = Owner { cluster, node: record.node };
        let incarnation = record.incarnation;
        let WorkerContext { dir: snapshots, state_dir, maintenance, config, .. } = &self.workers;
        let open = || {
            record.upgrade(&dir, baseline)?;
            let (log, stored, identity) =
                open_log(dir, owner, incarnation, config, baseline.level, self.state)?;
            let loaded =
                load(&mut self.applier, snapshots, state_dir, self.state, &stored, maintenance)?;
            Ok((log, stored, identity, loaded))
        };
        let (log, stored, identity, loaded) = open().map_err(|source| {
            NodeError::bootstrap(StartError::Data { directory: self.data_dir.clone(), source })
        })?;

        self.storage = Storage::Open(Box::new(log));
        self.workers.log_end = stored.last;
        let event_loop = &mut self.event_loop;
        event_loop.bootstrap.with(|state| *state = Bootstrap::member(identity.cluster().clone()));
        event_loop.upgrade.send_replace(None);
        event_loop.appeal = loaded.appeal;
        let is_rolled_back = stored.hard_state.rolled_back;
        event_loop.replica.on_bootstrapped(Raft::new(self.raft_config.clone(), stored));
        loaded.input.into_iter().for_each(|input| event_loop.replica.step(input));
        event_loop.identities.attach(identity, is_rolled_back);
        event_loop.update_links(&event_loop.replica.raft().membership());
        self.spawn().map_err(NodeError::bootstrap)
    }

    /// Runs the event loop until the node has decided.
    async fn find_baseline(&mut self, cluster: ClusterId) -> Result<Baseline, NodeError> {
        let Storage::Outdated(_, _, upgrade) = &self.storage else {
            unreachable!("only outdated data is upgraded")
        };
        let members = self.event_loop.addresses.peers(&upgrade.membership.1).into_values();
        let addresses: BTreeSet<_> = members.chain(self.seeds.addresses.clone()).collect();
        let seeds = Seeds { addresses: Vec::from_iter(addresses), ..self.seeds.clone() };
        let decide = keep_asking(seeds, cluster, self.event_loop.upgrade.clone());
        // The runtime of the event loop has no sockets.
        let decided = AbortOnDropHandle::new(self.links.spawn(decide));
        let refuse_reads = async {
            while let Some(job) = self.workers.queues.applier.recv().await {
                if let ApplierJob::ReadStale(read) = job {
                    read.fail(ReadError::StateLost);
                }
            }
        };
        let event_loop = SharedLoop::new(&mut self.event_loop);
        tokio::select! {
            baseline = decided => Ok(baseline.expect("the runtime outlives the upgrade")),
            result = event_loop.run() => result.and(Err(NodeError::Stopped)),
            () = refuse_reads => Err(NodeError::Stopped),
        }
    }
}

/// Asks the `seeds` in rounds, and publishes why the node waits.
async fn keep_asking(
    seeds: Seeds,
    cluster: ClusterId,
    pending: watch::Sender<Option<PendingUpgrade>>,
) -> Baseline {
    let mut warn_at = Some(Instant::now() + WARNING_DELAY);
    loop {
        let peers = standings(&seeds, cluster).await;
        let mut decided = None;
        pending.send_modify(|pending| {
            let pending = pending.as_mut().expect("only this task ends the wait");
            match pending.upgrade.decide(&peers) {
                Ok(baseline) => decided = Some(baseline),
                Err(wait) => {
                    if wait != pending.wait {
                        warn_at = Some(Instant::now() + WARNING_DELAY);
                    } else if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                        tracing::warn!(
                            "this node waits to upgrade, and has changed nothing: {wait}"
                        );
                    }
                    pending.wait = wait;
                    pending.rounds += 1;
                }
            }
        });
        if let Some(baseline) = decided {
            return baseline;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The answers of the members of `cluster` among the `seeds`.
async fn standings(seeds: &Seeds, cluster: ClusterId) -> BTreeMap<NodeId, Standing> {
    let inquiries = seeds.addresses.iter().map(|address| seeds.ask(address, Question::Cluster));
    let mut standings = BTreeMap::new();
    for reply in inquiries.collect::<JoinSet<_>>().join_all().await {
        if let InquiryReply::Member { node, cluster: theirs, standing } = reply
            && theirs.id == cluster
        {
            standings.insert(node, standing);
        }
    }
    standings
}
