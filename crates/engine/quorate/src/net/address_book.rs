//! The addresses of a node's peers.
//!
//! They come from the configuration, from the membership, and from peers, which may know members
//! that are not in this node's log yet. A joining node starts with none: the first member that
//! connects sends them all.
//!
//! The log only has the address with which a member joined. A member that moves announces its new
//! address on every connection that it opens. That needs no leader, which matters because there is
//! none after a majority has moved. The first connection needs a hint from a listed peer.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_raft::entry::Membership;
use quorate_raft::membership::{MAX_ADDRESS_BYTES, MAX_MEMBERS};
use quorate_raft::types::NodeId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    node: Option<NodeId>,
    /// Addresses from this node's configuration.
    configured: BTreeMap<NodeId, String>,
    /// The addresses of the initial members, if this node is one of them.
    initial: BTreeMap<NodeId, String>,
    /// Addresses that peers sent for members that are not in this node's log yet.
    introduced: BTreeMap<NodeId, String>,
    /// Addresses that members have announced for themselves since this node started.
    announced: BTreeMap<NodeId, String>,
    /// Addresses that were announced in an earlier run or suggested by a listed peer.
    hints: BTreeMap<NodeId, String>,
    /// The time of the first change to `announced` or `hints` that the links do not reflect yet.
    changed_at: Option<Instant>,
    /// The contents of the file ADDRESSES, for the task that writes it.
    file: watch::Sender<String>,
}

impl AddressBook {
    pub(crate) fn new(node: NodeId, configured: BTreeMap<NodeId, String>) -> AddressBook {
        AddressBook { node: Some(node), configured, ..AddressBook::default() }
    }

    /// Sets the addresses of the initial members, for a node that expects to form a cluster with them.
    /// Every other source takes precedence, because the cluster may exist with other ids.
    pub(crate) fn with_initial(self, initial: BTreeMap<NodeId, String>) -> AddressBook {
        AddressBook { initial, ..self }
    }

    /// Saves the addresses of the initial members, which the log lacks until the first membership
    /// change. Later starts cannot take them from the list, which may have been reordered.
    pub(crate) fn save_initial(&mut self, data_dir: &Path) -> io::Result<()> {
        self.hints.clone_from(&self.initial);
        save(&data_dir.join(CACHE_FILE), &self.encode_hints())
    }

    fn encode_hints(&self) -> String {
        self.hints.iter().map(|(node, address)| format!("{} {address}\n", node.get())).collect()
    }

    /// Returns the addresses that this node knows without its log or its peers.
    pub(crate) fn known_at_start(&self) -> BTreeMap<NodeId, String> {
        let all = self.initial.iter().chain(&self.hints).chain(&self.configured);
        all.map(|(node, address)| (*node, address.clone())).collect()
    }

    /// Loads the addresses of moved members from `data_dir`, and spawns a task that saves changes.
    /// The file is only a cache: without it, the addresses are learned again.
    pub(crate) fn cached_in(
        mut self,
        data_dir: &Path,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> AddressBook {
        let path = data_dir.join(CACHE_FILE);
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let entries = lines.filter_map(|(id, address)| {
            Some((NodeId::checked(id.parse().ok()?)?, address.to_owned()))
        });
        self.hints = entries.filter(|(_, address)| is_dialable(address)).collect();
        self.file.send_replace(text);
        // The shutdown waits for `tasks`, so nothing is written after the node has stopped.
        tasks.spawn(save_changes(self.file.subscribe(), path, stop));
        self
    }

    /// Records a possible address of an unreachable member. An address that the member has
    /// announced takes precedence.
    pub(crate) fn on_hint(&mut self, membership: &Membership, node: NodeId, address: String) {
        if !self.announced.contains_key(&node) && self.is_move(membership, node, &address) {
            self.hints.insert(node, address);
            self.changed_at.get_or_insert_with(Instant::now);
        }
    }

    /// Records the address that `node` announces for itself.
    pub(crate) fn on_announcement(&mut self, membership: &Membership, node: NodeId, address: &str) {
        if self.is_move(membership, node, address) {
            self.changed_at.get_or_insert_with(Instant::now);
        } else if self.address(membership, node) != Some(address)
            || !membership.members().contains(&node)
        {
            return;
        }
        self.announced.insert(node, address.to_owned());
    }

    /// Whether `address` is a new, usable address of a member that has no configured one.
    fn is_move(&self, membership: &Membership, node: NodeId, address: &str) -> bool {
        Some(node) != self.node
            && membership.members().contains(&node)
            && !self.configured.contains_key(&node)
            && is_dialable(address)
            && self.address(membership, node) != Some(address)
    }

    /// Whether members have moved, so that the links must be updated. Saves their addresses.
    /// Changes are collected for `MOVE_DELAY`, so that a faulty peer cannot cause a flood of new
    /// links.
    pub(crate) fn take_moves(&mut self, membership: &Membership, now: Instant) -> bool {
        if self.changed_at.take_if(|at| now >= *at + MOVE_DELAY).is_none() {
            return false;
        }
        let members = membership.members();
        self.announced.retain(|node, _| members.contains(node));
        self.hints.retain(|node, _| members.contains(node));
        self.hints.extend(self.announced.clone());
        self.file.send_replace(self.encode_hints());
        true
    }

    /// Returns the nodes to connect to, with their addresses: the other members, and new members
    /// that this node knows only from its peers.
    pub(crate) fn peers(&self, membership: &Membership) -> BTreeMap<NodeId, String> {
        let newer = self.introduced.keys().copied().filter(|node| membership.is_unused(*node));
        // A node with an empty log knows members only from its configuration.
        let configured = self.configured.keys().chain(self.initial.keys());
        let configured = configured.copied().filter(|_| membership.voters.is_empty());
        let all = membership
            .members()
            .into_iter()
            .chain(configured)
            .chain(newer)
            .filter(|node| Some(*node) != self.node);
        all.filter_map(|node| Some((node, self.address(membership, node)?.to_owned()))).collect()
    }

    /// Returns the addresses of all members, to be sent to a peer that may not know them.
    pub(crate) fn member_addresses(&self, membership: &Membership) -> Vec<(NodeId, String)> {
        let members = membership.members().into_iter();
        members
            .filter_map(|node| Some((node, self.address(membership, node)?.to_owned())))
            .collect()
    }

    /// Stores addresses from a peer, but only of nodes that this node's log does not know. Returns
    /// whether any was new.
    pub(crate) fn on_member_addresses(
        &mut self,
        membership: &Membership,
        members: Vec<(NodeId, String)>,
    ) -> bool {
        // The log lacks the addresses of the initial members until the first membership change.
        let is_needed = |node: NodeId| {
            membership.is_unused(node)
                || membership.is_voter(node) && !membership.addresses.contains_key(&node)
        };
        self.introduced.retain(|node, _| is_needed(*node));
        let mut changed = false;
        for (node, address) in members {
            let is_newer = membership.is_unused(node) && Some(node) != self.node;
            let fits = self.introduced.len() < MAX_MEMBERS
                && !address.is_empty()
                && address.len() <= MAX_ADDRESS_BYTES;
            if is_newer && fits && !self.introduced.contains_key(&node) {
                self.introduced.insert(node, address);
                changed = true;
            }
        }
        assert!(self.introduced.len() <= MAX_MEMBERS, "the number of introduced nodes is bounded");
        changed
    }

    /// A configured address takes precedence, so that an operator can correct the others.
    pub(crate) fn address<'a>(
        &'a self,
        membership: &'a Membership,
        node: NodeId,
    ) -> Option<&'a str> {
        let sources = [
            &self.configured,
            &self.announced,
            &self.hints,
            &membership.addresses,
            &self.introduced,
            &self.initial,
        ];
        sources.into_iter().find_map(|source| source.get(&node)).map(String::as_str)
    }
}

/// Whether `address` looks like a `host:port` to which another host can connect.
pub(crate) fn is_dialable(address: &str) -> bool {
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.is_some_and(|port| port != 0)
        && address.len() <= MAX_ADDRESS_BYTES
        && address.bytes().all(|byte| byte.is_ascii_graphic())
        && !address.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified())
}

/// Writes each new value of `contents` to `path`, off the event loop.
async fn save_changes(
    mut contents: watch::Receiver<String>,
    path: PathBuf,
    stop: CancellationToken,
) {
    while let Some(Ok(())) = stop.run_until_cancelled(contents.changed()).await {
        let text = contents.borrow_and_update().clone();
        let path = path.clone();
        let write = move || save(&path, &text);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot save the new addresses of the members");
        }
    }
}

fn save(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    std::fs::write(&temporary, text)?;
    std::fs::File::open(&temporary)?.sync_all()?;
    std::fs::rename(temporary, path)
}

/// The file in the data directory that caches the addresses of members: one `ID HOST:PORT` per
/// line.
const CACHE_FILE: &str = "ADDRESSES";
/// How long address changes are collected before the links are updated.
const MOVE_DELAY: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use quorate_raft::entry::Membership;
    use quorate_raft::types::NodeId;

    use super::AddressBook;

    fn id(number: u64) -> NodeId {
        NodeId::new(number)
    }

    #[test]
    fn joining_node_learns_addresses_from_peers() {
        let mut membership = Membership::from_voters([id(1), id(2)]);
        let configured = [(id(1), "one:1".to_owned()), (id(2), "two:1".to_owned())];
        let old = AddressBook::new(id(1), configured.into());
        membership.learners.insert(id(3));
        membership.addresses = [(id(2), "elsewhere:1".to_owned()), (id(3), "three:1".to_owned())]
            .into_iter()
            .collect();
        let peers = old.peers(&membership);
        assert_eq!(peers.into_values().collect::<Vec<_>>(), ["two:1", "three:1"]);

        let mut joiner = AddressBook::new(id(3), [].into());
        let nothing = Membership::default();
        assert!(joiner.peers(&nothing).is_empty());
        assert!(joiner.on_member_addresses(&nothing, old.member_addresses(&membership)));
        assert!(
            !joiner.on_member_addresses(&nothing, old.member_addresses(&membership)),
            "nothing is new the second time"
        );
        assert_eq!(joiner.peers(&nothing).len(), 2);
        assert_eq!(joiner.peers(&membership).len(), 2, "the log now has them");
        let many = (4..100).map(|number| (id(number), format!("n{number}:1"))).collect();
        joiner.on_member_addresses(&membership, many);
        assert!(joiner.peers(&membership).len() <= 33, "peers cannot grow the book without bound");
    }

    #[test]
    fn configuration_beats_announcements_which_beat_hints_which_beat_the_log() {
        let mut membership = Membership::from_voters([1, 2, 3].map(id));
        membership.addresses = [1, 2, 3].map(|node| (id(node), "log:1".to_owned())).into();
        let mut book = AddressBook::new(id(1), [(id(2), "settings:1".to_owned())].into());
        let mut after = |change: &dyn Fn(&mut AddressBook, NodeId)| {
            // Node 4 is not a member.
            (2..=4).for_each(|node| change(&mut book, id(node)));
            let moved = book.take_moves(&membership, std::time::Instant::now() + super::MOVE_DELAY);
            let addresses = book.peers(&membership).into_values().collect::<Vec<_>>();
            (moved, addresses.join(" "))
        };
        let hint =
            |book: &mut AddressBook, node| book.on_hint(&membership, node, "hint:1".to_owned());
        for unusable in ["0.0.0.0:1", "[::]:1", "host:0", "host", "a\n2 b:1"] {
            let found = after(&|book, node| book.on_announcement(&membership, node, unusable));
            assert_eq!(found, (false, "settings:1 log:1".to_owned()), "{unusable}");
        }
        assert_eq!(after(&hint), (true, "settings:1 hint:1".to_owned()));
        let found = after(&|book, node| book.on_announcement(&membership, node, "own:1"));
        assert_eq!(found, (true, "settings:1 own:1".to_owned()));
        assert_eq!(after(&hint), (false, "settings:1 own:1".to_owned()));
        assert_eq!(*book.file.borrow(), "3 own:1\n");
    }
}
