//! The address book of a node. Addresses come from the settings, from the membership, and from peers, which may know members that are not in this
//! node's log yet. A joining node starts without addresses; the first member that connects to it sends them all.

use std::collections::BTreeMap;

use quorate_core::entry::Membership;
use quorate_core::membership::{ADDRESS_BYTES_MAX, MEMBERS_COUNT_MAX};
use quorate_core::types::NodeId;

/// The address book in which this node looks up its peers.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// The id of this node.
    node: Option<NodeId>,
    /// The addresses of peers, as given in this node's settings.
    settings: BTreeMap<NodeId, String>,
    /// Addresses that peers sent for new members that this node does not know yet: their ids are higher than all node ids in its log.
    introduced: BTreeMap<NodeId, String>,
}

impl Directory {
    /// Creates the address book of `node`, with the peer addresses from the settings.
    pub(crate) fn new(node: NodeId, settings: BTreeMap<NodeId, String>) -> Directory {
        Directory { node: Some(node), settings, introduced: BTreeMap::new() }
    }

    /// Returns the nodes to connect to, with their addresses: the other members, and new members that this node knows only from its peers.
    pub(crate) fn others(&self, membership: &Membership) -> BTreeMap<NodeId, String> {
        let newer = self.introduced.keys().copied().filter(|node| node.get() > membership.id_last());
        // A node with an empty log knows members only from its settings.
        let configured = self.settings.keys().copied().filter(|_| membership.voters.is_empty());
        let all = membership
            .members()
            .into_iter()
            .chain(configured)
            .chain(newer)
            .filter(|node| Some(*node) != self.node);
        all.filter_map(|node| Some((node, self.address(membership, node)?.to_owned()))).collect()
    }

    /// Returns the addresses of all members, to be sent to a peer that may not know them.
    pub(crate) fn introduction(&self, membership: &Membership) -> Vec<(NodeId, String)> {
        let members = membership.members().into_iter();
        members.filter_map(|node| Some((node, self.address(membership, node)?.to_owned()))).collect()
    }

    /// Stores addresses from a peer, but only of nodes that this node's log does not know. Returns whether there was
    /// a new one.
    pub(crate) fn on_introduction(
        &mut self,
        membership: &Membership,
        members: Vec<(NodeId, String)>,
    ) -> bool {
        self.introduced.retain(|node, _| node.get() > membership.id_last());
        let mut news = false;
        for (node, address) in members {
            let is_newer = node.get() > membership.id_last() && Some(node) != self.node;
            let fits = self.introduced.len() < MEMBERS_COUNT_MAX
                && !address.is_empty()
                && address.len() <= ADDRESS_BYTES_MAX;
            if is_newer && fits && !self.introduced.contains_key(&node) {
                self.introduced.insert(node, address);
                news = true;
            }
        }
        assert!(self.introduced.len() <= MEMBERS_COUNT_MAX, "no more are kept than a cluster has");
        news
    }

    /// The address of `node`. An address in the settings has priority, because an operator can correct it.
    fn address<'a>(&'a self, membership: &'a Membership, node: NodeId) -> Option<&'a str> {
        let known = self.settings.get(&node).or_else(|| membership.addresses.get(&node));
        known.or_else(|| self.introduced.get(&node)).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::entry::Membership;
    use quorate_core::types::NodeId;

    use super::Directory;

    fn id(number: u64) -> NodeId {
        NodeId::new(number)
    }

    #[test]
    fn a_node_that_joins_learns_from_whoever_dials_it_and_settings_come_first() {
        let mut membership = Membership::of_voters([id(1), id(2)]);
        let settings = [(id(1), "one:1".to_owned()), (id(2), "two:1".to_owned())];
        let old = Directory::new(id(1), settings.into());
        membership.learners.insert(id(3));
        membership.addresses =
            [(id(2), "elsewhere:1".to_owned()), (id(3), "three:1".to_owned())].into_iter().collect();
        let others = old.others(&membership);
        assert_eq!(others.into_values().collect::<Vec<_>>(), ["two:1", "three:1"]);

        let mut joiner = Directory::new(id(3), [].into());
        let nothing = Membership::default();
        assert!(joiner.others(&nothing).is_empty());
        assert!(joiner.on_introduction(&nothing, old.introduction(&membership)));
        assert!(!joiner.on_introduction(&nothing, old.introduction(&membership)), "told twice, news once");
        assert_eq!(joiner.others(&nothing).len(), 2);
        assert_eq!(joiner.others(&membership).len(), 2, "also once the log knows them");
        let many = (4..100).map(|number| (id(number), format!("n{number}:1"))).collect();
        joiner.on_introduction(&membership, many);
        assert!(joiner.others(&membership).len() <= 33, "bounded, whoever says what");
    }
}
