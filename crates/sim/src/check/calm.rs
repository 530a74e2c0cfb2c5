//! The check for calm runs, in which followers go down for a while and operators transfer the leadership, but nothing else fails. The
//! leader always has a quorum, so it must stay until a transfer, and clients must be able to write all the time.

use quorate_core::types::Index;

use super::violation::Violation;

/// The check that follower outages cause no leader change and no pause in commits.
#[derive(Debug, Default)]
pub(crate) struct Calm {
    /// The maximum number of leaders so far: the first elections, plus one for each requested transfer.
    leaders_max: u64,
    /// When the leader was asked last to hand over.
    asked_us: u64,
    /// How far the cluster had committed at `moved_us`.
    committed: Index,
    /// When the commit index rose last.
    moved_us: u64,
}

impl Calm {
    /// Records that a follower goes down. No transfer is in progress, so the leader must not change.
    pub(crate) fn on_absence(&mut self, leaders: u64) {
        self.leaders_max = leaders;
    }

    /// The leader is asked to hand over to any other node.
    pub(crate) fn on_transfer(&mut self, now_us: u64, leaders: u64) {
        (self.asked_us, self.leaders_max) = (now_us, leaders + 1);
    }

    /// Whether a leadership transfer may still be in progress: no new leader is elected, and the transfer may not have timed out.
    pub(crate) fn hands_over(&self, now_us: u64, leaders: u64, timeout_us: u64) -> bool {
        leaders < self.leaders_max && now_us < self.asked_us + 4 * timeout_us
    }

    /// Looks at the cluster after an event: how many leaders there were, and whether a node leads now. A `pause_us_max` of `u64::MAX` means that clients
    /// may be unable to write.
    ///
    /// # Errors
    /// When the leader changed without a reason, or nothing was committed for too long.
    pub(crate) fn watch(
        &mut self,
        now_us: u64,
        (leaders, leads): (u64, bool),
        committed: Index,
        pause_us_max: u64,
    ) -> Result<(), Violation> {
        if now_us < WARM_US {
            self.leaders_max = leaders;
        }
        if committed > self.committed || now_us < WARM_US || pause_us_max == u64::MAX {
            (self.committed, self.moved_us) = (committed, now_us);
        }
        // Having no leader is allowed only during a transfer, which means `leaders < leaders_max`.
        let lost = leaders == self.leaders_max && !leads;
        if now_us >= WARM_US && (lost || leaders > self.leaders_max) {
            let what = format!(
                "{leaders} leaders by {now_us} us, {} are explained; now one leads: {leads}",
                self.leaders_max
            );
            return Err(Violation::liveness("a returning node costs no leader", what));
        }
        if now_us - self.moved_us > pause_us_max {
            let what = format!("nothing was committed from {} us to {now_us} us", self.moved_us);
            return Err(Violation::liveness("returns and transfers stop no write", what));
        }
        Ok(())
    }
}

/// How long the cluster has for its first election.
pub(crate) const WARM_US: u64 = 3_000_000;
