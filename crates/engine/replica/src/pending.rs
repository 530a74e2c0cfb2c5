//! A table of pending requests, with their timeouts and retry schedule.

use std::collections::{BTreeSet, VecDeque};

use quorate_raft::types::NodeId;

use crate::input::Ticket;

/// Where a request came from, and so where its response goes.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Origin {
    /// A local caller.
    Local(Ticket),
    /// A peer that believes this node is the leader.
    Peer(NodeId, Ticket),
    /// This node, opening its own session or asking for the feature level.
    Node,
}

impl Origin {
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Origin::Peer(..))
    }
}

/// Pending requests, keyed by request number.
#[derive(Debug)]
pub(crate) struct PendingRequests<T> {
    /// Sorted by request number. A request that completes before an older one leaves `None`; the
    /// first slot is never `None`.
    slots: VecDeque<(u64, Option<PendingRequest<T>>)>,
    /// The number of occupied slots.
    len: usize,
    /// The send schedule, as (tick, request number).
    due: BTreeSet<(u64, u64)>,
    /// No request times out before this tick.
    expiry: u64,
}

/// A request that is owed exactly one response.
#[derive(Debug)]
pub(crate) struct PendingRequest<T> {
    pub(crate) origin: Origin,
    pub(crate) request: T,
    /// The tick at which the request was or will be sent to the leader.
    due: u64,
    /// The tick at which the request times out. `u64::MAX`: no timeout.
    pub(crate) deadline: u64,
}

impl<T> Default for PendingRequests<T> {
    fn default() -> PendingRequests<T> {
        PendingRequests { slots: VecDeque::new(), len: 0, due: BTreeSet::new(), expiry: u64::MAX }
    }
}

impl<T> PendingRequests<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        let found = self.slots.binary_search_by_key(&number, |slot| slot.0);
        found.is_ok_and(|at| self.slots[at].1.is_some())
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut PendingRequest<T>> {
        self.slot(number)?.as_mut()
    }

    fn slot(&mut self, number: u64) -> Option<&mut Option<PendingRequest<T>>> {
        // Request numbers are often consecutive, so try the offset from the first number before the
        // binary search.
        let guess = usize::try_from(number.checked_sub(self.slots.front()?.0)?).ok();
        let guess = guess.filter(|at| self.slots.get(*at).is_some_and(|slot| slot.0 == number));
        let at = guess.or_else(|| self.slots.binary_search_by_key(&number, |slot| slot.0).ok())?;
        Some(&mut self.slots[at].1)
    }

    /// Adds a request, to be sent at tick `due`.
    pub(crate) fn insert(
        &mut self,
        number: u64,
        origin: Origin,
        request: T,
        due: u64,
        deadline: u64,
    ) {
        assert!(self.slots.back().is_none_or(|last| last.0 < number), "request numbers increase");
        self.slots.push_back((number, Some(PendingRequest { origin, request, due, deadline })));
        self.len += 1;
        self.due.insert((due, number));
        self.expiry = self.expiry.min(deadline);
    }

    /// Removes a request. Returns `None` if it has already completed.
    #[must_use = "a removed request is owed a response"]
    pub(crate) fn remove(&mut self, number: u64) -> Option<PendingRequest<T>> {
        let caller = self.slot(number)?.take()?;
        self.len -= 1;
        self.slots.drain(..self.slots.iter().take_while(|slot| slot.1.is_none()).count());
        if self.slots.len() > 2 * self.len {
            // Otherwise empty slots pile up behind one slow request.
            self.slots.retain(|slot| slot.1.is_some());
        }
        self.due.remove(&(caller.due, number));
        assert!(self.due.len() <= self.len, "only pending requests are scheduled");
        Some(caller)
    }

    /// Schedules a request to be sent at `tick`.
    pub(crate) fn send_at(&mut self, number: u64, tick: u64) {
        let Some(caller) = self.get_mut(number) else { return };
        let before = std::mem::replace(&mut caller.due, tick);
        self.due.remove(&(before, number));
        self.due.insert((tick, number));
    }

    /// Takes the earliest due request off the schedule. It stays pending.
    pub(crate) fn next_to_send(&mut self, tick: u64) -> Option<u64> {
        self.due.first().filter(|(at, _)| *at <= tick)?;
        self.due.pop_first().map(|(_, number)| number)
    }

    /// Returns the requests that have timed out. This scans the table, so a large table is scanned
    /// only every few ticks.
    pub(crate) fn expired(&mut self, tick: u64) -> Vec<u64> {
        if tick < self.expiry {
            return Vec::new();
        }
        let deadlines = self.slots.iter().filter_map(|slot| Some(slot.1.as_ref()?.deadline));
        let later = deadlines.filter(|deadline| *deadline > tick);
        let delay = self.len as u64 / SCANNED_PER_TICK;
        self.expiry = later.min().unwrap_or(u64::MAX).max(tick + delay);
        self.all(|caller| caller.deadline <= tick)
    }

    /// Returns the numbers of the matching requests in ascending order.
    pub(crate) fn all(&self, is_wanted: impl Fn(&PendingRequest<T>) -> bool) -> Vec<u64> {
        let wanted =
            self.slots.iter().filter(|(_, caller)| caller.as_ref().is_some_and(&is_wanted));
        wanted.map(|(number, _)| *number).collect()
    }

    /// Returns the next tick at which a request times out or, given a leader, is due to be sent.
    pub(crate) fn next_tick(&self, has_leader: bool) -> Option<u64> {
        let due = self.due.first().filter(|_| has_leader).map(|(at, _)| *at);
        due.into_iter().chain((self.len > 0).then_some(self.expiry)).min()
    }
}

/// Timeout scans are one tick apart for each this many requests.
const SCANNED_PER_TICK: u64 = 1_024;

#[cfg(test)]
mod tests {
    use super::{Origin, PendingRequests};

    #[test]
    fn lookups_survive_gaps_and_a_slow_request_pins_few_slots() {
        let mut requests = PendingRequests::default();
        let numbers: Vec<u64> = (1..100).filter(|number| number % 7 != 0).collect();
        numbers.iter().for_each(|number| requests.insert(*number, Origin::Node, *number, 0, 9));
        assert!([0, 7, 100].into_iter().all(|number| requests.get_mut(number).is_none()));
        for number in &numbers[1..] {
            assert_eq!(requests.remove(*number).map(|caller| caller.request), Some(*number));
            assert!(
                requests.remove(*number).is_none() && requests.slots.len() <= 2 * requests.len()
            );
        }
        requests.send_at(1, 5);
        assert_eq!([4, 5, 5].map(|tick| requests.next_to_send(tick)), [None, Some(1), None]);
        assert_eq!((requests.expired(8), requests.expired(9)), (vec![], vec![1]));
    }
}
