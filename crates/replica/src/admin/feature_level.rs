//! Raises the feature level ([`Level`]) of the cluster. The leader proposes a higher level as soon as all members, learners included, understand it.
//! An operator can configure a member to announce a lower level: this holds the level back, so that a return to the older release stays possible.

use bytes::Bytes;
use quorate_raft::level::Level;

use crate::replica::Replica;
use crate::request::CommandKind;

impl Replica {
    /// On the leader: proposes to raise the cluster's feature level to the highest level that all members understand. The proposal is repeated at
    /// intervals until the level is raised. Duplicate entries change nothing.
    pub(crate) fn raise_level(&mut self) {
        if self.level == Level::default() || self.tick < self.level_not_before {
            return;
        }
        if let Some(level) = self.raft.next_feature_level(self.level) {
            self.propose_internal(CommandKind::RaiseLevel, Bytes::copy_from_slice(&level.to_bytes()));
            self.level_not_before = self.tick.saturating_add(self.config.forward_retry_ticks);
        }
    }
}
