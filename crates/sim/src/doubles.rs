//! The nodes of which two processes run, and which process each peer is connected with. `member/two_processes.rs` starts and ends the processes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::types::NodeId;

use crate::event::Life;

/// The nodes that run twice by mistake: once on the original disk, and once on a copy.
#[derive(Debug, Default)]
pub(crate) struct Doubles(pub(crate) BTreeMap<NodeId, Connections>);

/// The connections between the peers and the two processes of one node.
#[derive(Debug)]
pub(crate) struct Connections {
    /// The start number (`Life::number`) with which the newer process began. Lower numbers belong to the older process.
    pub(crate) newer_from: u64,
    /// The peers that are connected with the newer process. All other peers are connected with the older one.
    pub(crate) moved: BTreeSet<NodeId>,
    /// The peers that the newer process cannot reach before `reached_us`.
    pub(crate) unreached: BTreeSet<NodeId>,
    /// The virtual time from which on the newer process can reach all peers, in microseconds.
    pub(crate) reached_us: u64,
}

impl Doubles {
    /// Whether no node has two processes.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `peer` is connected with the process `life`. True for every node with a single process.
    pub(crate) fn is_linked(&self, life: Life, peer: NodeId) -> bool {
        self.0
            .get(&life.node)
            .is_none_or(|links| links.moved.contains(&peer) == (life.number >= links.newer_from))
    }

    /// Whether the process `life` can reach `peer`. Cuts of the network are not considered. True for every node with a single process.
    pub(crate) fn reaches(&self, life: Life, peer: NodeId, now_us: u64) -> bool {
        self.0.get(&life.node).is_none_or(|links| {
            life.number < links.newer_from || now_us >= links.reached_us || !links.unreached.contains(&peer)
        })
    }
}
