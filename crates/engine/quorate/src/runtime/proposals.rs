//! Passes proposals from their callers to the replica, and returns the responses.
//!
//! Proposals have their own queue, in which they wait while the leader's log is busy. They could not
//! be written any sooner, and so they share a write and a message to each peer. Those without options
//! also share a log entry, a *pack*.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{ProposeError, ReplyError};
use quorate_replica::input::Input;
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::wire::group::{self, MAX_GROUP_LEN, MAX_OVERHEAD_BYTES};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use super::event::{Event, ProposeRequest};
use super::event_loop::EventLoop;
use super::inbox_budget::InboxBudget;
use super::shared_loop::Dispatcher;
use crate::config::Config;
use crate::telemetry::metrics::Counters;

/// Applying a pack should take about this long at most, because no caller gets its reply, and no read
/// runs, until the whole entry is applied.
const PACK_TIME: Duration = Duration::from_millis(2);
/// Larger commands gain nothing from sharing an entry.
const MAX_PACK_BYTES: usize = 64 << 10;

/// The callers' end of the queue.
pub(crate) struct ProposalQueue {
    sender: mpsc::Sender<ProposeRequest>,
    dispatcher: Dispatcher,
    pub(super) budget: InboxBudget,
    counters: Arc<Counters>,
    /// How many commands the state machine has lately applied in `PACK_TIME`.
    pack_len: AtomicUsize,
}

/// The callers that wait for the response to one entry.
pub(crate) enum Callers {
    One(oneshot::Sender<ProposalResponse>),
    Pack(Vec<ProposeRequest>),
}

impl ProposalQueue {
    pub(super) fn new(
        config: &Config,
        dispatcher: Dispatcher,
        counters: Arc<Counters>,
    ) -> (Arc<ProposalQueue>, mpsc::Receiver<ProposeRequest>) {
        let (sender, receiver) = mpsc::channel(config.max_inbox_len);
        let budget = InboxBudget::new(config.max_inbox_bytes, config.max_pending_bytes);
        let pack_len = AtomicUsize::new(1);
        (Arc::new(ProposalQueue { sender, dispatcher, budget, counters, pack_len }), receiver)
    }

    /// Hands a proposal to the event loop. After an error it is never applied.
    pub(crate) fn submit(&self, request: ProposeRequest) -> Result<(), ProposeError> {
        self.reserve_bytes(&request)?;
        if let Some(Event::Propose(request)) = self.dispatcher.dispatch(Event::Propose(request)) {
            self.reserve_slot(&request)?.send(request);
        }
        Ok(())
    }

    fn reserve_bytes(&self, request: &ProposeRequest) -> Result<(), ProposeError> {
        let is_reserved = self.budget.try_reserve(request.command.body.len());
        if is_reserved { Ok(()) } else { Err(self.overloaded()) }
    }

    /// Releases the bytes of `request` if the queue is full or closed.
    fn reserve_slot(
        &self,
        request: &ProposeRequest,
    ) -> Result<mpsc::Permit<'_, ProposeRequest>, ProposeError> {
        self.sender.try_reserve().map_err(|error| {
            self.budget.release(request.command.body.len());
            match error {
                TrySendError::Full(()) => self.overloaded(),
                TrySendError::Closed(()) => ProposeError::Stopped { sent: false },
            }
        })
    }

    fn overloaded(&self) -> ProposeError {
        self.counters.overloaded.inc();
        ProposeError::Overloaded
    }

    /// Records that applying the entries of `commands` local proposals has taken `time`.
    pub(super) fn on_applied(&self, commands: usize, time: Duration) {
        let len = PACK_TIME.as_nanos() * commands as u128 / time.as_nanos().max(1);
        self.pack_len.store(usize::try_from(len).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Gives each caller its part of `response`. A command that did not fit into its entry is queued
    /// again instead.
    pub(super) fn respond(&self, callers: Callers, response: ProposalResponse) {
        let requests = match callers {
            Callers::One(caller) => return drop(caller.send(response)),
            Callers::Pack(requests) => requests,
        };
        let decode = |reply| {
            let invalid = |error| ProposeError::InvalidReply(ReplyError::Decode(error));
            group::decode_results(&reply).map_err(invalid)
        };
        let results = response.outcome.and_then(decode);
        let results = results.unwrap_or_else(|error| vec![Err(error); requests.len()]);
        for (request, mut outcome) in requests.into_iter().zip(results) {
            if outcome == Err(ProposeError::EntryFull) {
                match self.reserve_bytes(&request).and_then(|()| self.reserve_slot(&request)) {
                    Ok(permit) => {
                        permit.send(request);
                        continue;
                    }
                    Err(error) => outcome = Err(error),
                }
            }
            let _ = request.reply.send(ProposalResponse {
                outcome,
                index: response.index,
                trace: None,
            });
        }
    }
}

impl Callers {
    pub(super) fn len(&self) -> usize {
        match self {
            Callers::One(_) => 1,
            Callers::Pack(requests) => requests.len(),
        }
    }
}

impl ProposeRequest {
    /// Whether it has no option that the other commands of a pack would have to share.
    fn can_share(&self) -> bool {
        let CommandEnvelope {
            kind, request_id, principal, actor, trace, term, required_level, ..
        } = &self.command;
        (*kind, *principal) == Default::default()
            && (request_id, actor, trace, term) == (&None, &None, &None, &None)
            && *required_level <= 1
            && !self.explain
            && self.timeout_ticks.is_none()
    }
}

impl EventLoop {
    /// Whether new proposals should wait, because this node leads and its log is being written.
    pub(super) fn defers_proposals(&self) -> bool {
        self.replica.raft().is_writing_as_leader()
    }

    /// Passes `requests` to the replica, in their order. Only a leader makes packs, because their
    /// replies may be too large to forward.
    pub(super) fn propose(&mut self, requests: impl IntoIterator<Item = ProposeRequest>) {
        let is_leader = self.replica.raft().leader() == Some(self.replica.raft().node());
        let max_len = if is_leader && self.config.pack_proposals {
            self.proposal_queue.pack_len.load(Ordering::Relaxed).min(MAX_GROUP_LEN)
        } else {
            1
        };
        let max_bytes = MAX_PACK_BYTES.min(self.config.max_command_bytes);
        let mut requests = requests.into_iter().peekable();
        while let Some(first) = requests.next() {
            let size = |request: &ProposeRequest| request.command.body.len() + MAX_OVERHEAD_BYTES;
            let mut bytes = size(&first);
            let mut fits = |request: &ProposeRequest| {
                bytes += size(request);
                bytes <= max_bytes && request.can_share()
            };
            let others = if first.can_share() { max_len.saturating_sub(1) } else { 0 };
            let mut others = std::iter::from_fn(|| requests.next_if(&mut fits)).take(others);
            match others.next() {
                None => self.propose_one(first),
                Some(second) => {
                    self.propose_pack([first, second].into_iter().chain(others).collect())
                }
            }
        }
    }

    fn propose_one(&mut self, request: ProposeRequest) {
        let ProposeRequest { command, explain, timeout_ticks, reply } = request;
        let ticket = self.proposals.insert(Callers::One(reply));
        self.replica.step(Input::Propose { ticket, command, explain, timeout_ticks });
    }

    fn propose_pack(&mut self, requests: Vec<ProposeRequest>) {
        let body = group::encode_pack(requests.iter().map(|request| &request.command.body[..]));
        let command =
            CommandEnvelope { kind: CommandKind::Pack, body, ..CommandEnvelope::default() };
        let ticket = self.proposals.insert(Callers::Pack(requests));
        self.replica.step(Input::Propose { ticket, command, explain: false, timeout_ticks: None });
    }
}
