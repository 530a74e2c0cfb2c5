//! Raises the cluster's feature level ([`Level`]) once all members, including learners, support a
//! higher one (ADR 21). To keep a downgrade possible, an operator can make one member announce a
//! lower level.

use bytes::Bytes;
use quorate_raft::level::Level;

use crate::replica::Replica;
use crate::request::CommandKind;

impl Replica {
    /// On the leader, proposes the highest level that all members support. The proposal is repeated
    /// until it is applied; duplicates are harmless.
    pub(crate) fn raise_level(&mut self) {
        if self.level == Level::default() || self.tick < self.level_not_before {
            return;
        }
        if let Some(level) = self.raft.next_feature_level(self.level) {
            self.propose_internal(
                CommandKind::RaiseLevel,
                Bytes::copy_from_slice(&level.to_bytes()),
            );
            self.level_not_before = self.tick.saturating_add(self.config.forward_retry_ticks);
        }
    }
}
