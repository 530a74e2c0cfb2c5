//! The steps of proposals for distributed traces. The loop passes them on and never waits for the receivers.

use std::time::SystemTime;

use quorate_replica::explain::{LeaderTrace, Step, Trace};

use crate::runtime::Loop;

/// How many proposals may wait for a receiver of [`Node::traces`](crate::Node::traces).
pub(crate) const TRACES_LEN_MAX: usize = 256;

/// The steps of a proposal with a trace context, as its leader recorded them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalTrace {
    /// The W3C trace context (`traceparent`) of the proposal.
    pub traceparent: String,
    /// The W3C baggage of the proposal.
    pub baggage: Option<String>,
    /// When the leader received the proposal. The times of the steps count from here.
    pub received: SystemTime,
    /// The steps, with the acknowledgement of each node. An acknowledgement more than an election timeout after the commit is missing.
    pub steps: Vec<Step>,
}

impl Loop {
    /// Sends the steps to the receivers, if there are any.
    pub(crate) fn report_trace(&self, traced: LeaderTrace) {
        let LeaderTrace { traceparent, baggage, trace: Trace { started_us, steps, .. } } = traced;
        let received = self.clock.wall_at(started_us);
        let _ = self.traces.send(ProposalTrace { traceparent, baggage, received, steps });
    }
}
