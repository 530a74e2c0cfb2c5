//! Limits the total size of the commands that a node holds for its callers. Limiting only their number would allow too much memory, because one
//! command can be as large as a mebibyte. The caller's thread checks the limit, so that refused commands cost the main loop no time.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts and limits the bytes of local callers' commands that are in the inbox or wait for an answer. Commands that peers
/// forward are not counted: the sending node and the connection have their own limits.
#[derive(Debug)]
pub(crate) struct InboxBudget {
    /// The bytes of the commands in the inbox.
    bytes: AtomicUsize,
    max_bytes: usize,
    /// The total size of the commands that the main loop has taken from its input queue but not yet answered. Updated after each turn.
    pending_bytes: AtomicUsize,
    max_pending_bytes: usize,
}

impl InboxBudget {
    /// Creates a size budget for callers' commands, with no bytes reserved. `max_bytes` limits the commands in the inbox. `max_pending_bytes` limits
    /// all commands that wait for an answer, including the commands in the inbox.
    pub(crate) fn new(max_bytes: usize, max_pending_bytes: usize) -> InboxBudget {
        let (bytes, pending_bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
        InboxBudget { bytes, max_bytes, pending_bytes, max_pending_bytes }
    }

    /// Reserves `bytes` of the budget for a command. Returns false and reserves nothing if the command does not fit.
    pub(crate) fn take(&self, bytes: usize) -> bool {
        // Relaxed ordering is enough, because the byte counter guards no other data. The counter cannot overflow: a caller
        // that exceeds the limit adds the size of only one command, and subtracts it again at once.
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let all = before.saturating_add(bytes);
        let pending = self.pending_bytes.load(Ordering::Relaxed);
        let fits = all <= self.max_bytes && all.saturating_add(pending) <= self.max_pending_bytes;
        if !fits {
            self.give_back(bytes);
        }
        fits
    }

    /// Returns `bytes` to the inbox's budget. Call it for commands that the main loop has taken out of the inbox, or that reserved bytes but never
    /// entered the inbox.
    pub(crate) fn give_back(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "only what was taken from the inbox's budget is given back");
    }

    /// Updates the counters after the main loop has taken `taken` bytes of commands out of the inbox. `pending_bytes` is the size of all commands
    /// that now wait for an answer. It is stored before the inbox counter is reduced, so that every command is always in at least one counter.
    pub(crate) fn end_turn(&self, taken: usize, pending_bytes: usize) {
        self.pending_bytes.store(pending_bytes, Ordering::Relaxed);
        self.give_back(taken);
    }
}

#[cfg(test)]
mod tests {
    use super::InboxBudget;

    #[test]
    fn the_budget_is_used_to_the_last_byte_and_no_further() {
        let budget = InboxBudget::new(10, 10);
        assert!(budget.take(6));
        assert!(!budget.take(5), "eleven bytes are more than ten");
        assert!(budget.take(4), "what was refused has taken nothing");
        assert!(!budget.take(1));
        budget.give_back(6);
        assert!(budget.take(6));
    }

    #[test]
    fn what_waits_for_its_answer_takes_the_room_of_what_comes() {
        let budget = InboxBudget::new(10, 15);
        assert!(budget.take(10));
        budget.end_turn(10, 10);
        assert!(!budget.take(6), "ten wait, fifteen may");
        assert!(budget.take(5));
        budget.end_turn(5, 0);
        assert!(budget.take(10), "all was answered");
    }

    #[test]
    #[should_panic(expected = "only what was taken")]
    fn what_was_not_taken_is_not_given_back() {
        InboxBudget::new(10, 10).give_back(1);
    }
}
