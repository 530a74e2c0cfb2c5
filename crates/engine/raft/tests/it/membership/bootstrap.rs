//! The bootstrap protocol: a cluster forms only on request, and only from members that were all
//! empty at one moment.

use quorate_raft::baseline::Baseline;
use quorate_raft::bootstrap::{Bootstrap, BootstrapConfig, ClusterRecord, Probe, ProbeReply};
use quorate_raft::level::Level;
use quorate_raft::types::ClusterId;

use crate::support::cluster::id;

const TOKEN: u128 = 7;

fn config(node: u64, incarnation: u128) -> BootstrapConfig {
    let members = [1, 2, 3].map(id).into();
    BootstrapConfig {
        node: id(node),
        incarnation,
        token: TOKEN,
        members,
        random: incarnation << 64,
        level: Level::default(),
    }
}

/// Three nodes. Node `n` first has the incarnation `n`.
struct Nodes([Bootstrap; 3]);

impl Nodes {
    fn new() -> Nodes {
        Nodes([1, 2, 3].map(|node| Nodes::empty(node, node.into())))
    }

    /// Nodes that have not been asked to initialize a cluster.
    fn waiting() -> Nodes {
        Nodes([1, 2, 3].map(|node| Bootstrap::new(config(node, node.into()))))
    }

    fn empty(node: u64, incarnation: u128) -> Bootstrap {
        let mut state = Bootstrap::new(config(node, incarnation));
        state.request_init();
        state
    }

    fn node(&mut self, node: u64) -> &mut Bootstrap {
        &mut self.0[usize::try_from(node - 1).expect("a small id")]
    }

    fn wipe(&mut self, node: u64, incarnation: u128) {
        *self.node(node) = Nodes::empty(node, incarnation);
    }

    /// Sends a probe, and returns it with the reply, which is still in flight.
    fn send(&mut self, from: u64, to: u64) -> (Probe, ProbeReply) {
        let probe = self.node(from).probe().expect("the sender has no cluster");
        (probe, self.node(to).on_probe(&probe))
    }

    /// Probes the nodes `to` in order. Returns the cluster that `from` then persists, if any.
    fn probe(&mut self, from: u64, to: &[u64]) -> Option<ClusterRecord> {
        for to in to {
            let (probe, reply) = self.send(from, *to);
            self.node(from).on_reply(id(*to), &probe, reply);
        }
        let decision = self.node(from).decision().cloned()?;
        self.node(from).on_persisted();
        Some(decision)
    }
}

#[test]
fn cluster_needs_two_replies_from_every_initial_member() {
    let mut nodes = Nodes::new();
    assert_eq!(nodes.probe(1, &[2, 2, 2, 2]), None, "a majority is not enough");
    assert_eq!(nodes.probe(2, &[1, 3, 1, 3]), None, "only the lowest id forms a cluster");
    assert_eq!(nodes.probe(1, &[3, 3]), None);
    let cluster = nodes.probe(1, &[2]).unwrap();
    assert!((1..=3).all(|node| cluster.is_founder(id(node), node.into())));
    assert_eq!(nodes.probe(3, &[1]), Some(cluster.clone()));
    assert_eq!(nodes.probe(2, &[3]), Some(cluster));
}

#[test]
fn empty_members_form_a_cluster_only_when_one_of_them_is_asked() {
    // The coordinator first learns of the request, and then needs a confirmation from everyone.
    for (asked, probes) in [(1, &[2, 3][..]), (2, &[2, 2, 3]), (3, &[3, 2, 3])] {
        let mut nodes = Nodes::waiting();
        assert_eq!(nodes.probe(1, &[2, 3, 2, 3, 2, 3]), None);
        nodes.node(asked).request_init();
        assert!(nodes.probe(1, probes).is_some(), "node {asked}");
    }
}

#[test]
fn withdrawn_request_forms_no_cluster() {
    for asked in [1, 2] {
        let mut nodes = Nodes::waiting();
        nodes.node(asked).request_init();
        assert_eq!(nodes.probe(1, &[2, 3]), None);
        nodes.node(asked).withdraw_init();
        assert_eq!(nodes.probe(1, &[3, 2, 3, 2]), None, "node {asked}");
    }
}

#[test]
fn wiped_founder_joins_as_a_non_founder_unless_all_are_empty() {
    let mut nodes = Nodes::new();
    let first = nodes.probe(1, &[2, 3, 2, 3]).unwrap();
    nodes.probe(2, &[1]).unwrap();
    nodes.wipe(1, 11);
    assert_eq!(nodes.probe(1, &[3, 3]), None, "node 3 has never run, and knows nothing");
    assert_eq!(nodes.probe(1, &[2]), Some(first.clone()));
    assert!(!first.is_founder(id(1), 11));
    nodes.wipe(1, 21);
    nodes.wipe(2, 22);
    assert_ne!(nodes.probe(1, &[2, 3, 2, 3]).unwrap().id, first.id);
}

/// Each member looks empty when it is asked, but the cluster survives by moving from one to the
/// other.
#[test]
fn members_that_were_empty_at_different_times_form_no_cluster() {
    let mut nodes = Nodes::new();
    let first = nodes.probe(1, &[2, 3, 2, 3]).unwrap();
    nodes.probe(2, &[1]).unwrap();
    nodes.wipe(1, 11);
    assert_eq!(nodes.probe(1, &[3]), None);
    nodes.probe(3, &[2]).unwrap();
    nodes.wipe(2, 12);
    assert_eq!(nodes.probe(1, &[2, 2]), None);
    assert_eq!(nodes.probe(1, &[3]), Some(first));
}

#[test]
fn a_member_that_is_wiped_between_the_rounds_restarts_the_second() {
    let mut nodes = Nodes::new();
    assert_eq!(nodes.probe(1, &[2, 3, 2]), None);
    nodes.wipe(3, 13);
    assert_eq!(nodes.probe(1, &[3, 3]), None, "node 2 must confirm again");
    assert!(nodes.probe(1, &[2]).unwrap().is_founder(id(3), 13));
}

#[test]
fn a_late_reply_does_not_revive_a_cluster_whose_last_disk_is_gone() {
    let mut nodes = Nodes::new();
    nodes.probe(1, &[2, 3, 2, 3]).unwrap();
    let (probe, late) = nodes.send(2, 1);
    nodes.wipe(1, 11);
    let second = nodes.probe(1, &[2, 3, 2, 3]).unwrap();
    nodes.node(2).on_reply(id(1), &probe, late);
    assert_eq!(nodes.probe(2, &[1]), Some(second));
}

#[test]
fn decision_is_hidden_until_it_is_durable() {
    let mut nodes = Nodes::new();
    nodes.probe(1, &[2, 3, 2]);
    let (probe, reply) = nodes.send(1, 3);
    nodes.node(1).on_reply(id(3), &probe, reply);
    assert!(nodes.node(1).decision().is_some() && nodes.node(1).cluster().is_none());
    assert_eq!(nodes.send(2, 1).1, ProbeReply::Busy);
}

#[test]
fn mismatched_settings_or_token_are_refused() {
    let other_token = BootstrapConfig { token: 8, ..config(2, 2) };
    let other_members = BootstrapConfig { members: [1, 2].map(id).into(), ..config(2, 2) };
    let mut nodes = Nodes::new();
    let cluster = nodes.probe(1, &[2, 3, 2, 3]).unwrap();
    for (config, reply) in
        [(other_token, ProbeReply::Mismatch), (other_members, ProbeReply::Member(cluster))]
    {
        *nodes.node(2) = Bootstrap::new(config);
        assert_eq!(nodes.send(3, 2).1, ProbeReply::Mismatch);
        assert_eq!(nodes.send(2, 1).1, reply);
    }
}

#[test]
fn connection_from_a_later_member_reveals_the_cluster() {
    let cluster = ClusterRecord::joined(ClusterId::new(TOKEN, 1 << 100));
    let baseline = Baseline::new(Level { engine: 1, machine: 2 });
    let mut node = Bootstrap::new(config(1, 1));
    node.on_inbound_connection(id(2), cluster.clone());
    node.on_inbound_connection(id(4), ClusterRecord::joined(ClusterId::new(8, 1 << 100)));
    node.on_inbound_connection(id(4), ClusterRecord { baseline, ..cluster.clone() });
    assert_eq!(node.decision(), None);
    node.on_inbound_connection(id(4), cluster.clone());
    assert_eq!(node.decision(), Some(&cluster));
}
