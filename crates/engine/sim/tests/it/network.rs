//! Tests of the simulated network: cut links carry nothing, healthy links lose nothing.

use quorate_raft::types::NodeId;
use quorate_sim::rng::Rng;
use quorate_sim::world::event::ProcessId;
use quorate_sim::world::network::{Arrivals, MessageKind, Network, NetworkOptions, Packet};

const ONE: NodeId = NodeId::new(1);
const TWO: NodeId = NodeId::new(2);
const LOST: Arrivals = Arrivals { first: None, copy: None };

fn network(options: NetworkOptions) -> Network {
    Network::new(options, Rng::stream(1, "network"))
}

fn pid(node: NodeId, number: u64) -> ProcessId {
    ProcessId { node, number }
}

fn packet(from: NodeId, to: NodeId) -> Packet {
    Packet { from, to, kind: MessageKind::Append, len: 1000, is_bulk: true }
}

#[test]
fn a_reset_drops_only_messages_in_flight() {
    let mut network = network(NetworkOptions::healthy());
    network.reset(10, ONE, TWO);
    assert!(network.lost_in_reset(9, pid(ONE, 1), TWO, false));
    assert!(!network.lost_in_reset(11, pid(ONE, 1), TWO, false));
    assert!(
        !network.lost_in_reset(9, pid(TWO, 1), ONE, false),
        "the other direction is another connection"
    );
    assert_eq!(network.counters().reset, 1);
}

#[test]
fn a_new_process_supersedes_messages_of_the_old_one() {
    let mut network = network(NetworkOptions::healthy());
    assert!(!network.lost_in_reset(5, pid(ONE, 1), TWO, false));
    assert!(!network.lost_in_reset(9, pid(ONE, 2), TWO, false));
    assert!(network.lost_in_reset(7, pid(ONE, 1), TWO, false));
    assert!(
        !network.lost_in_reset(8, pid(ONE, 2), TWO, false),
        "messages of one process may overtake each other"
    );
}

#[test]
fn filters_drop_messages_until_healed() {
    let mut network = network(NetworkOptions::healthy());
    network.filter(MessageKind::Append);
    assert_eq!(network.route(0, packet(ONE, TWO)), LOST);
    network.heal();
    network.limit_len(999);
    assert_eq!(network.route(0, packet(ONE, TWO)), LOST);
    assert_eq!(network.route(0, Packet { len: 999, ..packet(ONE, TWO) }).all().count(), 1);
    network.heal();
    assert_eq!(network.route(0, packet(ONE, TWO)).all().count(), 1);
    assert_eq!((network.counters().filtered, network.counters().too_large), (1, 1));
}

#[test]
fn a_slow_link_is_slow_in_its_direction_only() {
    let mut network = network(NetworkOptions::healthy());
    network.slow(ONE, TWO, 1_000_000);
    assert!(network.route(0, packet(ONE, TWO)).first >= Some(1_000_000));
    assert!(network.route(0, packet(TWO, ONE)).first < Some(1_000_000));
}

#[test]
fn a_cut_holds_in_its_direction_only() {
    let mut network = network(NetworkOptions::healthy());
    network.cut(ONE, TWO);
    assert_eq!(network.route(0, packet(ONE, TWO)), LOST);
    assert_eq!(network.route(0, packet(TWO, ONE)).all().count(), 1);
    network.heal();
    assert_eq!(network.route(0, packet(ONE, TWO)).all().count(), 1);
}

#[test]
fn an_ordered_link_never_lets_a_message_overtake_another() {
    let mut network = network(NetworkOptions::healthy());
    let arrivals: Vec<u64> =
        (0..1000).flat_map(|now| network.route(now, packet(ONE, TWO)).all()).collect();
    assert_eq!(arrivals.len(), 1000);
    assert!(arrivals.is_sorted());
}

#[test]
fn loss_repetition_and_reordering_happen_and_are_counted() {
    let options = NetworkOptions {
        loss_per_mille: 200,
        repeat_per_mille: 200,
        straggle_per_mille: 10,
        ordered: false,
        ..NetworkOptions::healthy()
    };
    let mut network = network(options);
    let arrivals: Vec<u64> =
        (0..1000).flat_map(|now| network.route(now, packet(ONE, TWO)).all()).collect();
    let counters = network.counters();
    assert_eq!(arrivals.len() as u64, 1000 - counters.lost + counters.repeated);
    assert!(counters.lost > 0 && counters.repeated > 0 && counters.straggled > 0);
    assert!(!arrivals.is_sorted());
}

#[test]
fn a_backlog_of_entries_on_a_thin_link_does_not_delay_heartbeats() {
    let mut network = Network::new(NetworkOptions::healthy(), Rng::new(1));
    network.throttle(ONE, 1_000);
    let mut seconds = |packet| network.route(0, packet).first.map(|at_us| at_us / 1_000_000);

    let entries = [(); 4].map(|()| seconds(packet(ONE, TWO)));
    assert_eq!(entries, [Some(1), Some(2), Some(3), None]);
    assert_eq!(seconds(Packet { len: 50, is_bulk: false, ..packet(ONE, TWO) }), Some(0));
}
