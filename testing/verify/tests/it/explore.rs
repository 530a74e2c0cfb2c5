//! Tests of the explorer: it visits every state of a small cluster, is deterministic, misses no
//! state by merging equivalent states, and respects its limits.

use std::collections::BTreeSet;

use quorate_verify::explore::model::action::Action;
use quorate_verify::explore::model::state::{Budgets, State};
use quorate_verify::explore::model::topology::{Changes, Topology};
use quorate_verify::explore::model::{Bounds, Start};
use quorate_verify::explore::search::fingerprint::{Fingerprints, Insert, fingerprint};
use quorate_verify::explore::search::{Limits, Search, SearchOutcome, SearchResult};

const LIMITS: Limits = Limits { max_states: 1_000_000, max_bytes: 1 << 28 };

fn bounds(nodes: u8, terms: u8, proposals: u8, crashes: u8) -> Bounds {
    let budgets = Budgets { proposals, crashes, ..Budgets::default() };
    let topology = Topology::from_voters(nodes);
    Bounds { topology, start: Start::Empty, terms, budgets, prunes_dead: true }
}

fn with_duplicates(bounds: Bounds) -> Bounds {
    Bounds { topology: Topology { duplicates: true, ..bounds.topology }, ..bounds }
}

fn explore(bounds: Bounds) -> SearchResult {
    Search::new(bounds, LIMITS).run()
}

/// The state counts are exact. If a change of the core alters them, the protocol's behaviour has
/// changed: explain why.
#[test]
fn small_clusters_are_safe() {
    let single = bounds(1, 3, 2, 2);
    let single = Bounds { budgets: Budgets { heartbeats: 1, ..single.budgets }, ..single };
    for (bounds, states, depth) in [
        (bounds(3, 1, 1, 1), 48_532, 23),
        (with_duplicates(bounds(3, 1, 1, 1)), 43_621, 24),
        (single, 1_087, 16),
    ] {
        let found = explore(bounds);
        assert_eq!(
            (found.outcome, found.states, found.depth),
            (SearchOutcome::Complete, states, depth),
            "{bounds:?}"
        );
    }
}

/// The bounds for a state-space search that starts with a leader already elected.
fn elected(nodes: u8, terms: u8, budgets: Budgets) -> Bounds {
    Bounds { start: Start::Elected, budgets, ..bounds(nodes, terms, 0, 0) }
}

fn changing(bounds: Bounds, spares: u8, changes: Changes) -> Bounds {
    Bounds { topology: Topology { spares, changes, ..bounds.topology }, ..bounds }
}

const ONE_CHANGE: Budgets = Budgets { changes: 1, ..NOTHING };
const ONE_TRANSFER: Budgets = Budgets { transfers: 1, ..NOTHING };
const ONE_SNAPSHOT: Budgets = Budgets { proposals: 1, snapshots: 1, installs: 1, ..NOTHING };
const NOTHING: Budgets = Budgets {
    proposals: 0,
    crashes: 0,
    heartbeats: 0,
    quorum_timeouts: 0,
    campaigns: None,
    snapshots: 0,
    installs: 0,
    transfers: 0,
    changes: 0,
};
const REMOVE: Changes = Changes { remove: true, ..Changes::NONE };
const VOTER: Changes = Changes { voter: true, ..Changes::NONE };
const REPLACE: Changes = Changes { replace: true, ..Changes::NONE };
const LEARNER: Changes = Changes { learner: true, promote: true, ..Changes::NONE };

/// Explores all states of small clusters with snapshots, leadership transfers or membership changes
/// (thesis 5, 3.10, 4). Each search must visit exactly the expected number of states.
#[test]
fn snapshots_transfers_and_membership_changes_are_safe() {
    let once = |budgets| Budgets { campaigns: Some(1), ..budgets };
    // These search limits allow the following sequence: the membership changes, a node takes a
    // snapshot, and the node crashes before it compacts its log.
    let taken = Budgets { crashes: 1, snapshots: 1, installs: 1, ..ONE_CHANGE };
    let broken_off = Budgets { crashes: 1, ..ONE_SNAPSHOT };
    let mut changed = Vec::new();
    for (bounds, states, depth) in [
        (elected(3, 1, broken_off), 1_942, 12),
        (elected(3, 2, once(ONE_TRANSFER)), 1_643, 15),
        (elected(3, 2, Budgets { crashes: 1, ..once(ONE_TRANSFER) }), 10_280, 16),
        (changing(elected(3, 2, once(ONE_CHANGE)), 0, REMOVE), 31_397, 31),
        (changing(elected(3, 1, ONE_CHANGE), 1, VOTER), 56_128, 38),
        (changing(elected(2, 1, ONE_CHANGE), 1, REPLACE), 295, 25),
        (changing(elected(2, 1, Budgets { changes: 2, ..ONE_CHANGE }), 1, LEARNER), 639, 32),
        (changing(elected(2, 1, taken), 0, REMOVE), 1_271, 13),
    ] {
        let found = explore(bounds);
        assert_eq!(found.outcome, SearchOutcome::Complete, "{bounds:?}");
        if (found.states, found.depth) != (states, depth) {
            changed.push(format!("{states}, {depth} is now {}, {}", found.states, found.depth));
        }
    }
    assert!(changed.is_empty(), "{changed:#?}");
}

/// Figure 8 of the Raft paper: n1 leads again and may replicate its old entry to a majority, but n5
/// can still win and replace that entry. No committed entry may be lost.
fn at_figure_8() -> Bounds {
    let budgets = Budgets { campaigns: Some(1), ..Budgets::default() };
    let topology = Topology { one_entry: true, ..Topology::from_voters(5) };
    Bounds { topology, start: Start::Figure8, terms: 4, budgets, prunes_dead: true }
}

#[test]
fn figure_8_is_safe() {
    let found = explore(at_figure_8());
    assert_eq!((found.outcome, found.states, found.depth), (SearchOutcome::Complete, 70_170, 40));
}

/// Runs the state search twice: one search drops messages that can have no effect, and the other
/// keeps them. Both searches must visit the same states, if those messages are ignored in the
/// comparison.
fn check_nothing_is_missed(bounds: Bounds) {
    let mut whole = Search::new(Bounds { prunes_dead: false, ..bounds }, LIMITS);
    let mut states = Vec::new();
    let mut all = BTreeSet::new();
    let found = whole.run_with(&mut |model, state| {
        let mut reduced = state.clone();
        model.prune_dead(&mut reduced);
        model.sum(&mut reduced);
        all.insert(model.fingerprint(&reduced));
        states.push(state.clone());
    });
    assert_eq!(found.outcome, SearchOutcome::Complete);
    let mut kept = BTreeSet::new();
    let found = Search::new(bounds, LIMITS).run_with(&mut |model, state| {
        kept.insert(model.fingerprint(state));
    });
    assert_eq!((found.outcome, found.states), (SearchOutcome::Complete, kept.len() as u64));
    assert!(
        all == kept,
        "{bounds:?}: {} states are {}, but {} are seen",
        states.len(),
        all.len(),
        kept.len()
    );
    states.iter().for_each(|state| check_dead_messages_do_nothing(&mut whole, state));
}

/// Checks that the delivery of a message classified as dead (without effect) leaves the state
/// unchanged.
fn check_dead_messages_do_nothing(search: &mut Search, state: &State) {
    let model = search.model();
    let mut without = state.clone();
    model.prune_dead(&mut without);
    let dead =
        state.messages.iter().filter(|message| without.messages.binary_search(message).is_err());
    for message in dead {
        let mut next = State::default();
        if model.follow(state, Action::Deliver(*message), &mut next) == Ok(true) {
            model.prune_dead(&mut next);
            next.sum = without.sum;
            assert!(
                next == without,
                "a dead message does something: {:?}",
                model.tables().message(*message)
            );
        }
    }
}

#[test]
fn pruning_hides_no_state() {
    check_nothing_is_missed(bounds(3, 1, 0, 1));
    check_nothing_is_missed(bounds(2, 2, 1, 1));
    check_nothing_is_missed(with_duplicates(bounds(2, 2, 1, 1)));
    check_nothing_is_missed(with_duplicates(bounds(3, 1, 0, 0)));
    let budgets = Budgets { proposals: 1, heartbeats: 1, quorum_timeouts: 1, ..Budgets::default() };
    check_nothing_is_missed(Bounds { budgets, ..bounds(2, 2, 0, 0) });
}

#[test]
fn pruning_hides_no_state_during_membership_changes() {
    let once = |budgets| Budgets { campaigns: Some(1), ..budgets };
    check_nothing_is_missed(elected(2, 2, Budgets { crashes: 1, ..once(ONE_SNAPSHOT) }));
    check_nothing_is_missed(elected(3, 2, once(ONE_TRANSFER)));
    check_nothing_is_missed(changing(elected(3, 1, ONE_CHANGE), 0, REMOVE));
    check_nothing_is_missed(changing(elected(3, 2, once(ONE_CHANGE)), 0, REMOVE));
    // The next case has a message that can never be delivered: the `TimeoutNow` from a removed
    // leader. That message would start an election, but this case allows no elections.
    let muted = Budgets { crashes: 1, campaigns: Some(0), ..ONE_CHANGE };
    check_nothing_is_missed(changing(elected(3, 2, muted), 0, REMOVE));
    check_nothing_is_missed(changing(elected(2, 1, ONE_CHANGE), 1, VOTER));
    check_nothing_is_missed(changing(elected(2, 1, ONE_CHANGE), 1, REPLACE));
    let taken = Budgets { crashes: 1, snapshots: 1, installs: 1, ..ONE_CHANGE };
    check_nothing_is_missed(changing(elected(2, 1, taken), 0, REMOVE));
}

#[test]
fn a_search_reports_its_limit() {
    let found = Search::new(bounds(3, 2, 1, 1), Limits { max_states: 1_000, ..LIMITS }).run();
    assert_eq!(found.outcome, SearchOutcome::Limit("states"));
    assert!((1_000..1_100).contains(&found.states), "{}", found.states);

    let found = Search::new(bounds(3, 2, 1, 1), Limits { max_bytes: 1 << 18, ..LIMITS }).run();
    assert_eq!(found.outcome, SearchOutcome::Limit("memory"));
}

#[test]
fn the_fingerprint_set_is_exact_and_bounded() {
    const MAX_LEN: u64 = 20_000;
    let mut table = Fingerprints::new(MAX_LEN, 1 << 20);
    let numbers = |from: u64| (from..).map(|number| fingerprint(&number.to_le_bytes()));
    let new = numbers(0).take_while(|number| table.insert(*number) == Insert::New).count() as u64;
    assert!((MAX_LEN - 200..=MAX_LEN).contains(&new), "{new} fingerprints");
    assert_eq!(table.insert(numbers(new).next().unwrap()), Insert::Full);
    for number in numbers(0).take(usize::try_from(new).unwrap()) {
        assert_eq!(table.insert(number), Insert::Known);
    }
    let small = Fingerprints::new(MAX_LEN, 1 << 16);
    assert!(small.bytes() <= 1 << 16, "{} bytes", small.bytes());
    // The hash table marks free slots with zero, but it must still be able to store the
    // fingerprint 0.
    let mut table = Fingerprints::new(MAX_LEN, 1 << 20);
    assert_eq!([table.insert(0), table.insert(0)], [Insert::New, Insert::Known]);
}
