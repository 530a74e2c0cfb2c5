//! The main loop of a node, which owns the replica. In each turn, the loop waits for inputs, passes them to the replica
//! (`step`), collects the resulting effects (`drain`), and executes them.
//!
//! The loop never blocks on the queue of another thread. So it always empties its own inbox, and full queues cannot cause a deadlock.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_raft::entry::Membership;
use quorate_raft::quorum;
use quorate_raft::ready::RaftEvent;
use quorate_raft::types::NodeId;
use quorate_replica::admin::AdminResult;
use quorate_replica::apply::Divergence;
use quorate_replica::effect::{Effect, ProposalResponse};
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::wire::PeerMessage;
use quorate_tls::Tls;
use quorate_transport::{ListenerHandle, SharedBootstrap};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::error::{NodeError, StatusError};
use crate::net::address_book::Directory;
use crate::net::identity::KnownPeers;
use crate::net::peers::{Peers, Unsent};
use crate::runtime::clock::Clock;
use crate::runtime::event::{ClusterMail, Mail, ProposalMail, ReadMail, StatusAnswers};
use crate::runtime::inbox_budget::InboxBudget;
use crate::runtime::tickets::Tickets;
use crate::runtime::workers::log::{ApplierJob, LogJob};
use crate::runtime::workers::snapshot::ChunkJob;
use crate::status::{NodeStatus, PeerStatus, Published, percentile_us};
use crate::telemetry::metrics::{Metrics, Recent};
use crate::telemetry::traces::ProposalTrace;

/// The queues for the jobs of the worker threads.
pub(crate) struct Jobs {
    pub(crate) log: mpsc::Sender<LogJob>,
    pub(crate) applier: mpsc::Sender<ApplierJob>,
    pub(crate) chunks: mpsc::Sender<ChunkJob>,
}

/// The state of a node's main loop, and its handles to the other parts of the node.
pub(crate) struct Loop {
    pub(crate) replica: Replica,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) inbox: mpsc::Receiver<Mail>,
    pub(crate) inbox_budget: Arc<InboxBudget>,
    pub(crate) peers: Arc<Peers>,
    /// The connections that peers have opened.
    pub(crate) inbound: ListenerHandle,
    pub(crate) known_peers: Arc<KnownPeers>,
    pub(crate) bootstrap: Arc<SharedBootstrap>,
    pub(crate) jobs: Jobs,
    pub(crate) directory: Directory,
    pub(crate) tls: Option<Tls>,
    pub(crate) published: watch::Sender<Arc<Published>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stop: CancellationToken,
    pub(crate) proposals: Tickets<oneshot::Sender<ProposalResponse>>,
    pub(crate) reads: Tickets<ReadMail>,
    pub(crate) questions: Tickets<StatusAnswers>,
    pub(crate) operators: Tickets<oneshot::Sender<AdminResult>>,
    pub(crate) traces: broadcast::Sender<ProposalTrace>,
    /// The total number of ticks that were passed to the replica. Ticks that were skipped after a process pause are not counted.
    pub(crate) ticked: u64,
    pub(crate) published_at: Instant,
    pub(crate) fsyncs: Recent,
    pub(crate) commits: Recent,
    /// The number of ticks skipped since the last contact with a leader or a quorum. Ticks are skipped when the process pauses.
    pub(crate) stood_ticks: u64,
    /// Whether this node has noticed its removal from the cluster and has printed a warning.
    pub(crate) left: bool,
    /// Whether a quorum of the members refuses the connections of this node.
    pub(crate) is_refused: bool,
}

/// The shortest time between two updates of the published status.
const PUBLISH_EVERY: Duration = Duration::from_millis(20);
/// The largest number of open status requests to peers.
const MAX_QUESTIONS_LEN: usize = 64;

impl Loop {
    /// Runs until the node is stopped or one of its parts has ended. Cancel safe: a turn has no await point.
    pub(crate) async fn run(&mut self) -> Result<(), NodeError> {
        let mut mails = Vec::with_capacity(self.config.max_turn_len);
        let mut stopped = pin!(self.stop.clone().cancelled_owned());
        let mut timer = pin!(tokio::time::sleep_until(self.next_deadline().into()));
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => return Ok(()),
                count = self.inbox.recv_many(&mut mails, self.config.max_turn_len) => assert!(
                    count > 0,
                    "the inbox stays open while the loop runs: its parts hold senders"
                ),
                () = &mut timer => {}
            }
            let command_bytes = mails.iter().map(Mail::command_bytes).sum();
            self.replica.begin_turn(self.clock.now());
            for mail in mails.drain(..) {
                self.take(mail)?;
            }
            self.tick();
            let mut changed = false;
            for effect in self.replica.drain() {
                changed |= matches!(effect, Effect::RaftEvent(_));
                self.execute(effect)?;
            }
            self.inbox_budget.end_turn(command_bytes, self.replica.pending_bytes());
            self.publish(changed);
            timer.as_mut().reset(self.next_deadline().into());
        }
    }

    /// The time at which the main loop must wake up even without input: for the replica's next timer, or to publish the status.
    fn next_deadline(&self) -> Instant {
        let timer = self.clock.at_tick(self.ticked + self.replica.next_deadline_ticks());
        timer.min(self.published_at + IDLE_PUBLISH)
    }

    /// Passes the elapsed ticks to the replica, but at most one heartbeat interval; the rest is skipped. Call this after handling the waiting
    /// messages. Both rules prevent a needless election after a process pause, when the leader's heartbeat has arrived but is still unread.
    fn tick(&mut self) {
        let passed = self.clock.ticks();
        let elapsed = passed - self.ticked;
        if elapsed == 0 {
            return;
        }
        let most = self.config.ticks(self.config.heartbeat).max(1);
        let skipped = elapsed.saturating_sub(most);
        self.clock.skip_ticks(skipped);
        let heard = self.replica.raft().contact_ticks() == Some(0);
        self.stood_ticks = if heard { skipped } else { self.stood_ticks.saturating_add(skipped) };
        self.ticked += elapsed.min(most);
        self.replica.step(Input::Tick { elapsed: elapsed.min(most) });
    }

    fn take(&mut self, mail: Mail) -> Result<(), NodeError> {
        match mail {
            Mail::Propose(proposal) => {
                let ProposalMail { command, explain, timeout_ticks, reply } = proposal;
                let ticket = self.proposals.insert(reply);
                self.replica.step(Input::Propose { ticket, command, explain, timeout_ticks });
            }
            Mail::Read(read) => {
                let ticket = self.reads.insert(read);
                self.replica.step(Input::Read { ticket });
            }
            Mail::Received { from, messages, room: _room } => {
                for message in messages {
                    self.take_message(from, message);
                }
            }
            Mail::ReadStale(read, contact) => {
                // Ignore a send error: the caller may have stopped waiting.
                let _ = contact.send(self.contact());
                self.queue_read(read, 0)?;
            }
            Mail::Done(input) => self.replica.step(input),
            Mail::Cluster(ClusterMail { request, reply }) => {
                let ticket = self.operators.insert(reply);
                self.replica.step(Input::Admin { ticket, request });
            }
            Mail::Nothing => {}
            Mail::Linked(peer, start) => {
                self.replica.step(Input::Connected { peer, start });
                let members = self.directory.introduction(&self.replica.raft().membership());
                self.send(peer, &PeerMessage::MemberAddresses { members });
            }
            Mail::AskStatus(answers) => self.ask_status(&answers),
            Mail::AddressHint(peer, address) => {
                if !self.peers.status(peer).is_some_and(|link| link.connected) {
                    self.directory.on_hint(&self.replica.raft().membership(), peer, address);
                }
            }
        }
        Ok(())
    }

    /// Handles status requests and addresses of nodes here, and passes all other messages to the replica.
    fn take_message(&mut self, from: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::StatusRequest { ticket } => {
                let status = self.status().encode();
                self.send(from, &PeerMessage::StatusResponse { ticket, status });
            }
            PeerMessage::StatusResponse { ticket, status } => {
                if let Some(asker) = self.questions.take(ticket) {
                    // Ignore a send error: the caller may have stopped waiting.
                    let _ = asker
                        .try_send((from.get(), NodeStatus::decode(status).map_err(StatusError::Malformed)));
                }
            }
            PeerMessage::MemberAddresses { members } => {
                // A peer introduces itself on each new connection.
                self.peers.reconnect_now(from);
                self.replica.step(Input::PeerConnected { peer: from });
                let membership = self.replica.raft().membership();
                if let Some((_, address)) = members.iter().find(|(node, _)| *node == from) {
                    self.directory.on_announcement(&membership, from, address);
                }
                if self.directory.on_introduction(&membership, members) {
                    self.link(&membership);
                }
            }
            message @ (PeerMessage::Raft(_)
            | PeerMessage::Forward { .. }
            | PeerMessage::ForwardResponses { .. }
            | PeerMessage::ForwardRead { .. }
            | PeerMessage::SnapshotChunkRequest { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotGone { .. }
            | PeerMessage::SnapshotFetching { .. }
            | PeerMessage::StateChecksums { .. }
            | PeerMessage::AdminRequest { .. }) => self.replica.step(Input::Received { from, message }),
        }
    }

    /// Sends this node's status to `answers`, and asks each peer for its status. If too many status requests are unanswered, drops the oldest.
    fn ask_status(&mut self, answers: &StatusAnswers) {
        let own = self.status();
        // The channel has space for one answer from each member.
        let _ = answers.try_send((own.node, Ok(own)));
        for peer in self.peers.ids() {
            let link = self.peers.status(peer);
            if let Some(link) = link.filter(|link| !link.connected) {
                let why = link.last_error.unwrap_or_else(|| "connecting".to_string());
                let _ = answers.try_send((peer.get(), Err(StatusError::NotConnected(why))));
                continue;
            }
            let ticket = self.questions.insert(answers.clone());
            self.questions.keep_newest(MAX_QUESTIONS_LEN);
            self.send(peer, &PeerMessage::StatusRequest { ticket });
        }
    }

    fn send(&mut self, to: NodeId, message: &PeerMessage) {
        let Err(unsent) = self.peers.send(to, message) else { return };
        match unsent {
            Unsent::Down => {}
            Unsent::Dropped => self.replica.step(Input::Dropped { peer: to }),
        }
        // Tell the replica that an operator's request (`AdminRequest`) was not sent, so that the replica can retry it. The replica retries such a
        // request only if the request certainly had no effect. A timeout does not prove that.
        if let PeerMessage::AdminRequest { ticket, .. } = message {
            self.replica.step(Input::AdminUnsent { ticket: *ticket });
        }
    }

    fn execute(&mut self, effect: Effect) -> Result<(), NodeError> {
        match effect {
            Effect::Send { to, message } => self.send(to, &message),
            Effect::Persist(write) => self.queue_for_log(LogJob::Write(write))?,
            Effect::Fetch { purpose, from, through, max_bytes } => {
                self.queue_for_log(LogJob::Fetch { purpose, from, through, max_bytes })?;
            }
            Effect::Apply(batch) => {
                let local = batch.waiters.iter().filter(|waiting| !waiting.forwarded);
                let callers =
                    local.map(|waiting| (waiting.ticket, self.take_caller(waiting.ticket))).collect();
                let job = ApplierJob::Apply { batch, callers };
                self.jobs.applier.try_send(job).map_err(|error| behind("applier", &error))?;
            }
            Effect::Read { ticket, time_ms, .. } => {
                let read = self.reads.take(ticket).expect("a read is answered exactly once");
                self.queue_read(read, time_ms)?;
            }
            Effect::Compact { through, keep } => self.queue_for_log(LogJob::Compact { through, keep })?,
            Effect::TakeSnapshot { term } => self.queue_for_applier(ApplierJob::TakeSnapshot { term })?,
            Effect::Restore { last } => self.queue_for_applier(ApplierJob::Restore { last })?,
            Effect::ReadChunk { to, last, chunk } => {
                self.queue_for_chunks(ChunkJob::Read { to, last, chunk })?;
            }
            Effect::StoreChunk { chunk, bytes } => self.queue_for_chunks(ChunkJob::Store { chunk, bytes })?,
            Effect::DiscardSnapshot => self.queue_for_chunks(ChunkJob::Discard)?,
            Effect::Respond { ticket, response: answered } => self.answer(ticket, answered),
            Effect::RejectRead { ticket, error } => {
                self.reads.take(ticket).expect("a read is answered exactly once").refuse(error);
            }
            Effect::Diverged(Divergence { index, from, outvoted }) => {
                let index = index.0;
                let peers: Vec<u64> = from.into_iter().map(NodeId::get).collect();
                Metrics::add(&self.metrics.divergences, 1);
                if outvoted {
                    // Without the mark, a supervisor would restart the node, and it would serve the wrong state again.
                    if let Err(error) = self.known_peers.mark_diverged() {
                        tracing::error!(%error, "cannot mark the data directory as diverged: do not start this node on it again");
                    }
                    return Err(NodeError::Diverged { index, peers });
                }
                let node = self.replica.raft().node().get();
                tracing::error!(
                    node,
                    index,
                    ?peers,
                    "the states of these nodes differ, and no quorum shows which one is correct"
                );
            }
            Effect::RespondAdmin { ticket, result } => {
                let operator = self.operators.take(ticket).expect("an operator is answered exactly once");
                // Sending fails if the operator no longer waits for the answer. That is harmless.
                let _ = operator.send(result);
            }
            Effect::RaiseStartNumber { known } => {
                // Writing the new start number blocks the main loop. That is acceptable: it happens once, after the data
                // directory was restored from an older copy, and before this node serves callers.
                if let Err(error) = self.known_peers.raise_start_above(known) {
                    tracing::error!(%error, "cannot write the new start number of this node, retrying");
                }
            }
            Effect::Superseded { by } => return Err(NodeError::Superseded { by: by.get() }),
            Effect::Traced(traced) => self.report_trace(*traced),
            Effect::RaftEvent(RaftEvent::InvalidMessage { from, reason }) => self.refuse(from, reason),
            Effect::RaftEvent(fact) => {
                if let RaftEvent::MembershipChanged { members, .. } = &fact {
                    self.link(members);
                }
                self.tell(&fact);
            }
        }
        Ok(())
    }

    /// A peer sent a message that no correct node sends. Its connections are closed, with one log line.
    fn refuse(&self, from: NodeId, reason: &'static str) {
        Metrics::add(&self.metrics.messages_refused, 1);
        if self.inbound.close(from) {
            let node = self.replica.raft().node().get();
            let what = "a peer sent a message that no correct node sends: its connection is closed";
            tracing::error!(node, from = from.get(), reason, "{what}");
        }
    }

    fn queue_for_applier(&mut self, job: ApplierJob) -> Result<(), NodeError> {
        self.jobs.applier.try_send(job).map_err(|error| behind("applier", &error))
    }

    fn queue_for_chunks(&mut self, job: ChunkJob) -> Result<(), NodeError> {
        self.jobs.chunks.try_send(job).map_err(|error| behind("snapshot chunks", &error))
    }

    fn queue_for_log(&mut self, job: LogJob) -> Result<(), NodeError> {
        self.jobs.log.try_send(job).map_err(|error| behind("log", &error))
    }

    /// Queues a read behind the batches that the applier already has.
    fn queue_read(&mut self, read: ReadMail, time_ms: u64) -> Result<(), NodeError> {
        match self.jobs.applier.try_send(ApplierJob::Read { read, time_ms }) {
            Err(mpsc::error::TrySendError::Full(ApplierJob::Read { read, .. })) => {
                read.refuse(ReadError::Overloaded);
                Ok(())
            }
            sent => sent.map_err(|error| behind("applier", &error)),
        }
    }

    /// The time since this node last received something from a leader, or from a quorum if it leads. Pauses of the
    /// process are included.
    fn contact(&self) -> Option<Duration> {
        let ticks = self.replica.raft().contact_ticks()?;
        Some(self.config.duration_of(ticks.saturating_add(self.stood_ticks)))
    }

    fn take_caller(&mut self, ticket: Ticket) -> oneshot::Sender<ProposalResponse> {
        self.proposals.take(ticket).expect("a proposal is answered exactly once")
    }

    fn answer(&mut self, ticket: Ticket, answered: ProposalResponse) {
        if let Err(ProposeError::Overloaded) = answered.outcome {
            Metrics::add(&self.metrics.overloaded, 1);
        }
        // Ignore a send error: the caller may have stopped waiting.
        let _ = self.take_caller(ticket).send(answered);
    }

    fn tell(&self, fact: &RaftEvent) {
        let status = self.replica.raft().status();
        let (node, term) = (status.node.get(), status.term.0);
        match fact {
            RaftEvent::LeaderSuspected { leader } => tell_suspected(node, term, *leader),
            RaftEvent::PreVoteStarted(of) => tracing::debug!(node, term, of = of.0, "asks for pre-votes"),
            RaftEvent::ElectionStarted(of) => tracing::info!(node, term, of = of.0, "starts an election"),
            RaftEvent::BecameLeader(of) => {
                tracing::info!(node, term = of.0, last = %status.last, "became the leader")
            }
            RaftEvent::SteppedDown { term, reason } => {
                tracing::warn!(node, term = term.0, reason, "stepped down")
            }
            RaftEvent::BecameFollower { term, leader } => {
                tracing::info!(node, term = term.0, leader = leader.get(), "follows the leader")
            }
            RaftEvent::MembershipChanged { index, members } => tell_members(node, index.0, members),
            RaftEvent::TransferStarted { to } => {
                tracing::info!(node, term, to = to.get(), "hands its leadership over")
            }
            RaftEvent::CaughtUpFromVoter { from, through } => {
                tracing::info!(node, term, from = from.get(), through = %through, "received the entries that its log lacked");
            }
            RaftEvent::AutoTransferStarted { to, reason } => {
                tracing::warn!(
                    node,
                    term,
                    to = to.get(),
                    reason,
                    "hands the leadership over to a healthier node"
                );
            }
            RaftEvent::LeaseReleased => {
                tracing::debug!(node, term, "gives up its lease to hand the leadership over")
            }
            RaftEvent::VoteWithheld { from, after_start } => tell_withheld(node, *from, *after_start),
            RaftEvent::TransferAborted { to } => {
                tracing::warn!(
                    node,
                    term,
                    to = to.get(),
                    "remains the leader: the other node has not taken over"
                );
            }
            RaftEvent::SnapshotInstalled { last } => {
                tracing::info!(node, term, last = %last, "installed a peer's snapshot");
            }
            RaftEvent::WritesPaused | RaftEvent::WritesResumed => {
                tell_room(node, term, *fact == RaftEvent::WritesResumed)
            }
            RaftEvent::LogTruncated { from } => {
                tracing::warn!(node, term, from = from.0, "replaced entries by those of the leader");
            }
            RaftEvent::RollbackDetected { last } => {
                let what = "this node lacks data that it has acknowledged: its data directory is an older copy. It neither votes nor counts \
                            until the other voters have committed a new entry without it";
                tracing::error!(node, term, last = %last, "{what}");
            }
            RaftEvent::Rejoined { through } => {
                tracing::info!(node, term, through = %through, "caught up: this node counts as a member");
            }
            RaftEvent::DamageDetected { .. }
            | RaftEvent::SnapshotLost { .. }
            | RaftEvent::CommitInferred { .. }
            | RaftEvent::EntriesRepaired { .. }
            | RaftEvent::RepairCompleted => tell_damage(node, term, fact),
            RaftEvent::ClockSkew { node: whose, skew_ms: by_ms, exceeds_limit: is_off } => {
                tell_clock(node, whose.get(), *by_ms, *is_off)
            }
            RaftEvent::InvalidMessage { .. } => unreachable!("it closes a connection, which is told there"),
        }
    }

    /// Updates the set of peers that this node connects to, based on `membership`.
    pub(crate) fn link(&self, membership: &Membership) {
        // If this node was removed from the cluster, it stops connecting, because the members would refuse it.
        let others = if self.left { BTreeMap::new() } else { self.directory.others(membership) };
        self.peers.want(membership, &others);
    }

    /// Publishes the node's status if `changed` is set, or if `PUBLISH_EVERY` has passed since the last update.
    fn publish(&mut self, changed: bool) {
        let now = Instant::now();
        if changed || now.duration_since(self.published_at) >= PUBLISH_EVERY {
            self.published_at = now;
            self.fsyncs.mark(now, || self.metrics.fsync.read());
            self.commits.mark(now, || self.replica.status().metrics.commit_latency_us);
            self.notice_refusals();
            let behind = self.replica.raft().is_rolled_back();
            if self.known_peers.set_behind(behind) && !behind {
                // Peers retire this node's previous incarnation only when a handshake says that the new one has caught up.
                self.peers.reconnect_bulk();
            }
            if !self.left && self.replica.raft().was_removed() {
                self.left = true;
                let node = self.replica.raft().node().get();
                tracing::warn!(node, "this node was removed from the cluster: stop it");
                self.link(&self.replica.raft().membership());
            }
            let membership = self.replica.raft().membership();
            if self.directory.take_moves(&membership, now) {
                self.link(&membership);
            }
            for removed in self.peers.sweep() {
                self.inbound.close(removed);
            }
            let published = Published { status: self.status(), replica: self.replica.status().metrics };
            self.published.send_replace(Arc::new(published));
        }
    }

    /// Detects that this node was removed while it was down. The evidence is that the other voters refuse its connections.
    /// The node still tries to connect, because an uncommitted removal may be undone.
    fn notice_refusals(&mut self) {
        let raft = self.replica.raft();
        let (node, members) = (raft.node(), raft.membership());
        let refuses = |peer| self.peers.status(peer).is_some_and(|link| link.unknown_to_peer);
        let is_refused = raft.leader().is_none()
            && members.voters.iter().any(|voter| *voter != node && refuses(*voter))
            && quorum::has_quorum(&members, |voter| voter == node || refuses(voter));
        if is_refused != self.is_refused {
            self.is_refused = is_refused;
            self.replica.step(Input::RejectedAsNonMember(is_refused));
            if is_refused {
                let node = node.get();
                tracing::warn!(
                    node,
                    "the other members refuse this node: it was removed from the cluster: stop it"
                );
            }
        }
    }

    fn status(&self) -> NodeStatus {
        // Take the fields that never change from the previously published status.
        let fixed = self.published.borrow().status.clone();
        let replica = self.replica.status();
        let ids = self.peers.ids();
        let peers = ids.into_iter().map(|peer| self.peer_status(peer, &replica.raft)).collect();
        let raft = self.replica.raft();
        let members = raft.membership();
        let commits = self.commits.recent(&replica.metrics.commit_latency_us);
        let expiry = self.tls.as_ref().map(Tls::expiry).unwrap_or_default();
        let (checksum_index, state_checksum) = self.metrics.state_checksum();
        NodeStatus {
            certificate_expiry_s: expiry.certificate_s.unwrap_or(0),
            ca_expiry_s: expiry.ca_s.unwrap_or(0),
            checksum_index,
            state_checksum,
            commit_p50_us: percentile_us(&commits, 50),
            commit_p99_us: percentile_us(&commits, 99),
            voter: members.is_voter(raft.node()),
            voters: members.voters.len() as u64,
            divergences: self.metrics.divergences.load(Ordering::Relaxed),
            removed: self.replica.is_removed(),
            bootstrapping: self.bootstrap.cluster().is_none(),
            ..fixed.now(&replica, &self.fsyncs.recent(&self.metrics.fsync.read()), peers)
        }
    }

    fn peer_status(&self, peer: NodeId, raft: &quorate_raft::status::Status) -> PeerStatus {
        let progress = raft.peers.iter().find(|progress| progress.node == peer);
        let link = self.peers.status(peer);
        let matched = progress.map_or(0, |progress| progress.matched.0);
        PeerStatus {
            node: peer.get(),
            address: link.as_ref().map(|link| link.address.clone()).unwrap_or_default(),
            connected: link.as_ref().is_some_and(|link| link.connected),
            last_error: link.as_ref().and_then(|link| link.last_error.clone()).unwrap_or_default(),
            rejected: link.as_ref().is_some_and(|link| link.rejected),
            matched_index: matched,
            lag_entries: if progress.is_some() { raft.last.index.0.saturating_sub(matched) } else { 0 },
            send_failures: link.as_ref().map_or(0, |link| link.frames_dropped),
            sent_bytes: link.as_ref().map_or(0, |link| link.bytes_sent),
            clock_skew_ms: progress.and_then(|progress| progress.clock_skew_ms),
        }
    }
}

fn tell_members(node: u64, index: u64, members: &Membership) {
    let names = |nodes: &std::collections::BTreeSet<NodeId>| -> Vec<u64> {
        nodes.iter().map(|node| node.get()).collect()
    };
    let (voters, learners) = (names(&members.voters), names(&members.learners));
    let leaving = names(&members.voters_outgoing);
    tracing::info!(node, index, ?voters, ?leaving, ?learners, "members");
}

fn tell_suspected(node: u64, term: u64, leader: NodeId) {
    tracing::warn!(node, term, leader = leader.get(), "the leader refuses connections");
}

fn tell_withheld(node: u64, from: NodeId, after_start: bool) {
    tracing::debug!(
        node,
        from = from.get(),
        after_start,
        "does not vote: the lease of a leader may still be valid"
    );
}

/// Logs that the wall clock of node `whose` is far from the clocks of a quorum (`is_off`), or that it agrees with them again.
fn tell_clock(node: u64, whose: u64, by_ms: i64, is_off: bool) {
    if is_off {
        tracing::warn!(
            node,
            whose,
            by_ms,
            "the wall clock of node {whose} differs too much from those of a quorum: check its time synchronisation (NTP, chrony). Entries \
             use the time of the quorum"
        );
    } else {
        tracing::info!(
            node,
            whose,
            by_ms,
            "the wall clock of node {whose} agrees with those of a quorum again"
        );
    }
}

/// How often an idle node publishes its status.
const IDLE_PUBLISH: Duration = Duration::from_millis(100);

/// Logs that the disk is full, or has space again.
fn tell_room(node: u64, term: u64, has_room: bool) {
    if has_room {
        tracing::info!(node, term, "there is room on the disk again: this node continues");
    } else {
        let what = "the disk is full: this node takes no proposals and does not lead until there is room; free some space";
        tracing::error!(node, term, "{what}");
    }
}

/// The error for a job that could not be queued. If the worker thread has ended, `watch.rs` finds the cause.
fn behind<T>(part: &'static str, error: &mpsc::error::TrySendError<T>) -> NodeError {
    match error {
        mpsc::error::TrySendError::Full(_) => NodeError::Behind { part },
        mpsc::error::TrySendError::Closed(_) => NodeError::Ended { part },
    }
}

/// Reads the monotonic clock and the wall clock for one turn of the main loop.
impl Clock {
    fn now(&self) -> Now {
        Now { monotonic_us: self.monotonic_us(), wall_ms: Clock::wall_ms() }
    }
}

/// Logs the loss of entries or of the snapshot on this node's disk, and their repair with data from peers.
#[expect(clippy::wildcard_enum_match_arm, reason = "only facts of this kind come here")]
fn tell_damage(node: u64, term: u64, fact: &RaftEvent) {
    match fact {
        RaftEvent::DamageDetected { entries, first, last } => {
            let what = "the disk has lost entries: this node asks its peers for them, and does not lead until it has them";
            tracing::error!(node, term, entries, first = %first, last = %last, "{what}");
        }
        RaftEvent::SnapshotLost { base: behind } => {
            let what = "the disk has lost the snapshot: this node asks its peers for one, and does not lead until it has one";
            tracing::error!(node, term, behind = %behind, "{what}");
        }
        RaftEvent::CommitInferred { last, by } => {
            let what = "a node that has lost its snapshot has reported that these entries are committed";
            tracing::info!(node, term, last = %last, by = by.get(), "{what}");
        }
        RaftEvent::EntriesRepaired { entries, from } => {
            tracing::info!(node, term, entries, from = from.get(), "received lost entries from a peer");
        }
        RaftEvent::RepairCompleted => tracing::warn!(node, term, "all lost data was repaired"),
        _ => {}
    }
}
