//! Distributed tracing: the leader records the steps of a proposal (appended, committed and so on). The node's main loop
//! sends these records to the subscribers of `Node::traces`, and never waits for a slow subscriber.

use std::time::SystemTime;

use quorate_replica::trace::{LeaderTrace, Step, Trace};

use crate::runtime::event_loop::Loop;

/// How many traces are buffered for a subscriber of [`Node::traces`](crate::Node::traces).
pub(crate) const MAX_TRACES_LEN: usize = 256;

/// The steps (appended, committed and so on) that the leader recorded for one traced proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalTrace {
    /// The W3C trace context (`traceparent`) of the proposal.
    pub traceparent: String,
    /// The W3C baggage of the proposal.
    pub baggage: Option<String>,
    /// When the leader received the proposal. The times of the steps count from here.
    pub received: SystemTime,
    /// The steps of the proposal, including each node's acknowledgement of the entry. An acknowledgement is omitted if it
    /// arrives more than an election timeout after the commit.
    pub steps: Vec<Step>,
}

impl Loop {
    /// Sends the trace of a proposal to the subscribers of `Node::traces`, if there are any.
    pub(crate) fn report_trace(&self, traced: LeaderTrace) {
        let LeaderTrace { traceparent, baggage, trace: Trace { started_us, steps, .. } } = traced;
        let received = self.clock.wall_at(started_us);
        let _ = self.traces.send(ProposalTrace { traceparent, baggage, received, steps });
    }
}
