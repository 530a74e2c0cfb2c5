//! Raises the cluster's feature level ([`Level`]) once all members, including learners, support a
//! higher one (ADR 12). The leader does so automatically, or on request.

use bytes::Bytes;
use quorate_raft::level::Level;
use quorate_raft::membership::AdminRefusal;

use crate::admin::{AdminCall, AdminRequest, AdminStage, ClusterError};
use crate::pending::PendingRequest;
use crate::replica::Replica;
use crate::request::CommandKind;

impl Replica {
    /// Lets a new cluster apply even its first command at the highest level, by raising the level
    /// before it. Returns false while proposals must wait for the members to report their levels.
    pub(crate) fn raise_first_level(&mut self) -> bool {
        if !self.config.auto_raise_level || !self.raft.leads_new_cluster() {
            return true;
        }
        self.raise_level();
        !self.raft.awaits_feature_levels()
    }

    /// On the leader, proposes the highest level that all members support. The proposal is repeated
    /// until it is applied; duplicates are harmless.
    pub(crate) fn raise_level(&mut self) {
        let current = if self.raft.leads_new_cluster() { Level::FIRST } else { self.level };
        if !self.config.auto_raise_level
            || current == Level::default()
            || self.tick < self.level_not_before
            || self.must_replay_first()
        {
            return;
        }
        if let Some(level) = self.raft.next_feature_level(current) {
            self.propose_level(level);
        }
    }

    /// On the leader, proposes the `level` of an admin request, or refuses the request. The members
    /// have an election timeout to report that level, because they or the leader may just have started.
    pub(super) fn start_level_request(&mut self, number: u64, level: Level) {
        if self.level.includes(level) {
            return self.complete_admin_request(number, Ok(None));
        }
        let lacks_level = |member: &_| {
            !self.raft.supported_level(*member).is_some_and(|supported| supported.includes(level))
        };
        let members: Vec<_> =
            self.raft.membership().members().into_iter().filter(lacks_level).collect();
        let caller = self.admin_requests.get_mut(number).expect("only pending requests are sent");
        let age_ticks = self.tick + self.config.proposal_timeout_ticks - caller.deadline;
        if members.is_empty() && !self.must_replay_first() {
            self.propose_level(level);
        } else if members.is_empty() || age_ticks < self.raft.election_timeout_ticks() {
            self.requeue_admin_request(number, AdminStage::Queued);
        } else {
            let refusal = AdminRefusal::LevelUnsupported { level, members };
            self.complete_admin_request(number, Err(ClusterError::Refused(refusal)));
        }
    }

    /// Completes the admin requests for a level that this node has applied.
    pub(crate) fn complete_level_requests(&mut self) {
        let applied = self.level;
        let is_done = |caller: &PendingRequest<AdminCall>| matches!(caller.request.request, AdminRequest::RaiseLevel { level } if applied.includes(level));
        for number in self.admin_requests.all(is_done) {
            self.complete_admin_request(number, Ok(None));
        }
    }

    /// Whether the level must wait for the replay. This binary may yet stop at an old command, and the
    /// previous one must then still start (ADR 11).
    fn must_replay_first(&self) -> bool {
        self.entries_to_replay() > 0 && !self.raft.leads_new_cluster()
    }

    fn propose_level(&mut self, level: Level) {
        self.propose_internal(CommandKind::RaiseLevel, Bytes::copy_from_slice(&level.to_bytes()));
        self.level_not_before = self.tick.saturating_add(self.config.forward_retry_ticks);
    }
}
