//! The recent elections of a cluster.
//!
//! Only the winner records an election, and nodes pass on what they know in their statuses. So all
//! nodes report the same time, and one that restarts learns the list again without adding to it.

use std::cmp::Reverse;

use quorate_raft::types::{NodeId, Term};

/// The most elections that a node remembers.
pub const MAX_ELECTIONS: usize = 100;

/// An election that a node has won. Part of [`NodeStatus`](crate::NodeStatus).
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Election {
    /// The term.
    pub term: Term,
    /// The winner.
    pub leader: NodeId,
    /// When it won, by its own clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Adds `learned` to `known`, which stays sorted newest first and has each term once.
pub(crate) fn merge_elections(known: &mut Vec<Election>, learned: &[Election]) {
    known.extend_from_slice(learned);
    known.sort_by_key(|election| Reverse(election.term));
    known.dedup_by_key(|election| election.term);
    known.truncate(MAX_ELECTIONS);
}

#[cfg(test)]
mod tests {
    use super::{Election, NodeId, Term, merge_elections};

    #[test]
    fn the_newest_elections_are_kept_and_never_change() {
        let won = |term, time_ms| Election { term: Term(term), leader: NodeId::new(1), time_ms };
        let mut known = vec![won(150, 1)];
        merge_elections(&mut known, &(1..=150).map(|term| won(term, 2)).collect::<Vec<_>>());
        assert_eq!((known.len(), known[0], known[99]), (100, won(150, 1), won(51, 2)));
    }
}
