//! Keeps a command out of the log until the cluster has the feature level that it needs (ADR 12).
//!
//! The level never decreases, so a node sends the command if it has seen that level. Otherwise it asks
//! for the level through the log, because its own state may be stale. A refused command was never sent,
//! so no copy of it can be applied later, and a retry of an applied command is never refused.

use quorate_raft::level::Level;

use crate::effect::{ProposalResponse, ProposeResult};
use crate::error::ProposeError;
use crate::pending::Origin;
use crate::propose::pending::ProposalCommand;
use crate::replica::Replica;
use crate::request::{CommandEnvelope, CommandKind, RequestId};
use crate::state_machine::Codec;

#[derive(Debug, Default)]
pub(crate) struct LevelGuard {
    /// The request number of the `QueryLevel` command in flight.
    pub(super) query: Option<u64>,
    /// The highest level that a query has returned. It is ahead of the applier during a replay.
    confirmed: u16,
    /// The proposals that wait for `query`.
    waiting: Vec<u64>,
}

impl Replica {
    /// Parks a proposal and queries the level, unless the level is known to be high enough. Returns
    /// whether the proposal was parked.
    pub(super) fn wait_for_level(&mut self, number: u64) -> bool {
        let required = self.proposals.get_mut(number).map_or(0, |proposal| proposal.required_level);
        let guard = &mut self.proposals.level_guard;
        if required <= guard.confirmed.max(self.level.machine).max(Level::FIRST.machine) {
            return false;
        }
        guard.waiting.push(number);
        if guard.query.is_none() {
            let query = CommandEnvelope {
                kind: CommandKind::QueryLevel,
                // A forwarded command must have an id. The applier ignores this one.
                request_id: Some(RequestId::Key("level".into())),
                ..CommandEnvelope::default()
            };
            let bytes = query.encode().expect("an envelope without a body is within all limits");
            let command = ProposalCommand::Encoded { bytes, own: None };
            let timeout = self.config.proposal_timeout_ticks;
            let query = self.admit(Origin::Node, command, 0, 0, false, timeout);
            self.proposals.level_guard.query = Some(query);
        }
        true
    }

    /// Refuses or resumes the parked proposals. Only those that are older than the query are refused,
    /// because the level may have risen between its entry and the arrival of a later one.
    pub(super) fn on_level_reply(&mut self, query: u64, outcome: ProposeResult) {
        let level = outcome.ok().and_then(|reply| u16::try_from(u64::decode(&reply).ok()?).ok());
        let guard = &mut self.proposals.level_guard;
        guard.query = None;
        guard.confirmed = guard.confirmed.max(level.unwrap_or(0));
        for number in std::mem::take(&mut guard.waiting) {
            let Some(proposal) = self.proposals.get_mut(number) else { continue };
            let required = proposal.required_level;
            match level {
                Some(level) if level < required && number < query => {
                    let error = ProposeError::LevelTooLow { required, level };
                    self.complete(number, ProposalResponse::failed(error));
                }
                Some(_) | None => self.proposals.requests.send_at(number, self.tick),
            }
        }
    }
}
