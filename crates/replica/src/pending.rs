//! The callers that wait for the leader: a table with the timeout of each, and the time at which its request is sent next.

use std::collections::{BTreeSet, VecDeque};

use quorate_raft::types::NodeId;

use crate::input::Ticket;

/// The sender of a request, which gets the answer.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Origin {
    /// A local caller.
    Local(Ticket),
    /// A peer that has forwarded its request here, because it believes that this node leads.
    Peer(NodeId, Ticket),
    /// This node itself is the sender: it proposes the command that opens its own session.
    Node,
}

impl Origin {
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Origin::Peer(..))
    }
}

/// A table of callers that wait for an answer. `T` is the type of their requests, for example a proposal. The key is a number that this node gives to
/// each request.
#[derive(Debug)]
pub(crate) struct PendingRequests<T> {
    /// The callers, sorted by request number. If a caller is answered before an older caller, its slot becomes `None`. Invariant: the first slot is
    /// not `None`.
    slots: VecDeque<(u64, Option<Pending<T>>)>,
    /// The number of callers that still wait for an answer.
    len: usize,
    /// The requests to send to the leader: the tick at which each is due, and its number.
    due: BTreeSet<(u64, u64)>,
    /// No caller reaches its timeout before this tick.
    expiry: u64,
}

/// A caller that waits for an answer. It gets exactly one.
#[derive(Debug)]
pub(crate) struct Pending<T> {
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

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Pending<T>> {
        self.slot(number)?.as_mut()
    }

    fn slot(&mut self, number: u64) -> Option<&mut Option<Pending<T>>> {
        // Request numbers are often consecutive, so try the offset from the first number before the binary search.
        let guess = usize::try_from(number.checked_sub(self.slots.front()?.0)?).ok();
        let guess = guess.filter(|at| self.slots.get(*at).is_some_and(|slot| slot.0 == number));
        let at = guess.or_else(|| self.slots.binary_search_by_key(&number, |slot| slot.0).ok())?;
        Some(&mut self.slots[at].1)
    }

    /// Adds a caller, whose request is to be sent from the tick `due` on.
    pub(crate) fn insert(&mut self, number: u64, origin: Origin, request: T, due: u64, deadline: u64) {
        assert!(self.slots.back().is_none_or(|last| last.0 < number), "numbers only rise");
        self.slots.push_back((number, Some(Pending { origin, request, due, deadline })));
        self.len += 1;
        self.due.insert((due, number));
        self.expiry = self.expiry.min(deadline);
    }

    /// Removes a caller, to be answered. `None` if it was answered before.
    #[must_use = "a caller that is taken out must be answered"]
    pub(crate) fn remove(&mut self, number: u64) -> Option<Pending<T>> {
        let caller = self.slot(number)?.take()?;
        self.len -= 1;
        self.slots.drain(..self.slots.iter().take_while(|slot| slot.1.is_none()).count());
        if self.slots.len() > 2 * self.len {
            // Remove the empty slots of answered callers. Otherwise they would pile up while the oldest caller is still waiting.
            self.slots.retain(|slot| slot.1.is_some());
        }
        self.due.remove(&(caller.due, number));
        assert!(self.due.len() <= self.len, "only requests of waiting callers are sent");
        Some(caller)
    }

    /// Schedules request `number` to be sent (again) at `tick`, unless it is answered before.
    pub(crate) fn send_at(&mut self, number: u64, tick: u64) {
        let Some(caller) = self.get_mut(number) else { return };
        let before = std::mem::replace(&mut caller.due, tick);
        self.due.remove(&(before, number));
        self.due.insert((tick, number));
    }

    /// Removes the earliest request that is due at `tick` from the send schedule, and returns its number. For a retry, the request must be scheduled again.
    pub(crate) fn next_to_send(&mut self, tick: u64) -> Option<u64> {
        self.due.first().filter(|(at, _)| *at <= tick)?;
        self.due.pop_first().map(|(_, number)| number)
    }

    /// Returns the request number of each caller that has timed out. This function must scan all callers. With very many callers, it scans only every
    /// few ticks and returns an empty list in between.
    pub(crate) fn expired(&mut self, tick: u64) -> Vec<u64> {
        if tick < self.expiry {
            return Vec::new();
        }
        let deadlines = self.slots.iter().filter_map(|slot| Some(slot.1.as_ref()?.deadline));
        let later = deadlines.filter(|deadline| *deadline > tick);
        let pause = self.len as u64 / CALLERS_PER_TICK;
        self.expiry = later.min().unwrap_or(u64::MAX).max(tick + pause);
        self.all(|caller| caller.deadline <= tick)
    }

    /// The request numbers of all callers that match `is_wanted`, in ascending order.
    pub(crate) fn all(&self, is_wanted: impl Fn(&Pending<T>) -> bool) -> Vec<u64> {
        let wanted = self.slots.iter().filter(|(_, caller)| caller.as_ref().is_some_and(&is_wanted));
        wanted.map(|(number, _)| *number).collect()
    }

    /// The next tick at which a caller times out or a request is due to be sent. If no leader is known, only the timeouts count.
    pub(crate) fn next_tick(&self, has_leader: bool) -> Option<u64> {
        let due = self.due.first().filter(|_| has_leader).map(|(at, _)| *at);
        due.into_iter().chain((self.len > 0).then_some(self.expiry)).min()
    }
}

/// Limits the cost of scanning for timed-out callers: the pause between two scans is one tick for every `CALLERS_PER_TICK` waiting callers.
const CALLERS_PER_TICK: u64 = 1_024;

#[cfg(test)]
mod tests {
    use super::{Origin, PendingRequests};

    #[test]
    fn callers_are_found_despite_gaps_and_a_slow_one_keeps_few_slots() {
        let mut callers = PendingRequests::default();
        let numbers: Vec<u64> = (1..100).filter(|number| number % 7 != 0).collect();
        numbers.iter().for_each(|number| callers.insert(*number, Origin::Node, *number, 0, 9));
        assert!([0, 7, 100].into_iter().all(|number| callers.get_mut(number).is_none()));
        for number in &numbers[1..] {
            assert_eq!(callers.remove(*number).map(|caller| caller.request), Some(*number));
            assert!(callers.remove(*number).is_none() && callers.slots.len() <= 2 * callers.len());
        }
        callers.send_at(1, 5);
        assert_eq!([4, 5, 5].map(|tick| callers.next_to_send(tick)), [None, Some(1), None]);
        assert_eq!((callers.expired(8), callers.expired(9)), (vec![], vec![1]));
    }
}
