//! An operator's part in a [full-stop upgrade](quorate_raft::upgrade), which only a state machine
//! with [one level](StateMachine::has_one_level) needs.

use quorate_raft::types::{Index, NodeId};
use quorate_raft::upgrade::{Consent, Wait};
use quorate_replica::error::ProposeError;
use quorate_replica::request::CommandEnvelope;
use quorate_replica::state_machine::StateMachine;

use super::Node;
use crate::runtime::upgrade::PendingUpgrade;

#[doc(hidden)]
impl<S: StateMachine> Node<S> {
    /// With `true`, makes the cluster hold back all commands and timers, and makes every node take a
    /// checkpoint at the returned index. The hold lasts until a call with `false`, or until a node
    /// leads that has restarted since.
    ///
    /// # Errors
    ///
    /// Same as [`propose`](Self::propose).
    pub async fn quiesce(&self, holds: bool) -> Result<Index, ProposeError> {
        self.propose_internal(CommandEnvelope::quiesce(holds)).await.map(Index)
    }

    /// Returns why this node has not begun to upgrade its data, or `None` if it does not wait.
    pub fn upgrade_wait(&self) -> Option<Wait> {
        self.inner.upgrade.borrow().as_ref().map(|pending| pending.wait.clone())
    }

    /// Waits until this node has begun its upgrade, if it needs one, or waits for something that no
    /// node is about to provide.
    ///
    /// # Errors
    ///
    /// Returns what it waits for.
    pub async fn upgrade_begun(&self) -> Result<(), Wait> {
        let mut pending = self.inner.upgrade.subscribe();
        let first_round = pending.borrow().as_ref().map_or(0, |pending| pending.rounds);
        let is_stuck = |it: &PendingUpgrade| it.rounds > first_round && it.wait != Wait::Proposer;
        let settled = pending.wait_for(|pending| pending.as_ref().is_none_or(is_stuck));
        tokio::select! {
            _ = settled => {}
            // Only the upgrade itself can fail, and the node then reports why.
            stopped = self.stopped() => if stopped.is_err() { return Ok(()) },
        }
        self.upgrade_wait().map_or(Ok(()), Err)
    }

    /// Lets an upgrade begin `without` these voters, and with a `replay` of commands. Returns as [`upgrade_begun`](Self::upgrade_begun).
    ///
    /// # Errors
    ///
    /// Returns what the node still waits for, and then allows nothing.
    pub async fn allow_upgrade(&self, without: Vec<NodeId>, replay: bool) -> Result<(), Wait> {
        self.set_consent(Consent { without: without.into_iter().collect(), replay });
        self.upgrade_begun().await.inspect_err(|_| self.set_consent(Consent::default()))
    }

    fn set_consent(&self, consent: Consent) {
        self.inner.upgrade.send_modify(|pending| {
            if let Some(pending) = pending {
                pending.upgrade.consent = consent;
            }
        });
    }
}
