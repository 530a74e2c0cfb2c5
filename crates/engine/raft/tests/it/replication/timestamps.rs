//! The timestamps of entries: the leader's wall clock, kept close to the clocks of a quorum. Whole
//! scenarios are in the golden scripts.

use bytes::Bytes;
use quorate_raft::message::Message;
use quorate_raft::ready::{Input, RaftEvent};

use crate::support::cluster::{Cluster, heartbeat_response, id, small_config};

/// The allowed clock skew in milliseconds: the default of `Config::max_clock_skew_ms`.
const BOUND_MS: u64 = 1_000;
/// The correct wall clock time in these tests, in milliseconds since 1970.
const NOON_MS: u64 = 1_790_000_000_000;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// A cluster of `count` nodes. Node 1 leads, and its wall clock shows `NOON_MS`.
fn led(count: u64) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.elect(1);
    cluster.settle();
    cluster.step(1, Input::Tick { elapsed: 1, wall_ms: NOON_MS });
    cluster
}

/// A peer acknowledges `round` while its clock shows `wall_ms`.
fn show(cluster: &mut Cluster, peer: u64, round: u64, wall_ms: u64) {
    cluster.ask(peer, 1, 1, heartbeat_response(round, wall_ms));
}

/// The timestamp of an entry that the leader creates while its clock shows `own_ms`.
fn time_of_entry(cluster: &mut Cluster, own_ms: u64) -> u64 {
    cluster.step(
        1,
        Input::Propose { ticket: 1, command: Bytes::from_static(b"x"), timestamp_ms: own_ms },
    );
    cluster.node(1).written.entries.last().expect("a leader has a no-op").timestamp_ms
}

/// Checks that a new entry gets the timestamp `expected` if the peers report the clocks `shown` and
/// the leader's clock is `own`. All times are offsets from `NOON_MS`.
fn check(shown: &[i64], own: i64, expected: Option<i64>) {
    let at = |skew_ms: i64| NOON_MS.saturating_add_signed(skew_ms);
    let count = shown.len() as u64 + 1;
    let mut cluster = led(count);
    let before = cluster.node(1).written.entries.last().expect("a leader has a no-op").timestamp_ms;
    cluster.step(1, Input::Tick { elapsed: 1, wall_ms: at(own) });
    let round = 0;
    for (peer, skew_ms) in (2..).zip(shown) {
        show(&mut cluster, peer, round, at(*skew_ms));
    }
    let expected = expected.map_or(before, at);
    assert_eq!(time_of_entry(&mut cluster, at(own)), expected, "{shown:?} and {own}");
}

#[test]
fn timestamp_is_the_leaders_clock_clamped_to_the_quorum_time() {
    let year = YEAR_MS.cast_signed();
    let bound = BOUND_MS.cast_signed();
    // The leader's clock is within the allowed skew, so the entry gets the leader's time.
    check(&[-100, 50], 20, Some(20));
    check(&[-900, -900], 0, Some(0));
    // The leader's clock is wrong by a year, so the timestamp is clamped to the allowed skew.
    check(&[0, 0], year, Some(bound));
    check(&[0, -20], year, Some(bound));
    check(&[0, 0], -year, Some(-bound));
    // A minority of followers has wrong clocks, which does not affect the timestamp.
    check(&[year, 0], 5, Some(5));
    check(&[-year, 0], 5, Some(5));
    check(&[year, year, 0, 0], 5, Some(5));
    check(&[-year, -year, 0, 0], 5, Some(5));
    // Exactly half of the clocks are a year ahead. Half is not a quorum, so the timestamp stays
    // close to the correct clocks.
    check(&[year], 5, Some(5));
    check(&[0], year, Some(bound));
    check(&[year, 0, 0], year, Some(bound));
    // The clocks of the leader and its two followers are all far apart. The leader clamps the
    // timestamp to the median clock plus the allowed skew.
    check(&[-year, 3_600_000], year, Some(3_600_000 + bound));
    // A single node has no other clock to compare with, so it uses its own.
    check(&[], 60_000, Some(60_000));
}

/// Until a quorum has reported its wall clocks, a new leader does not trust its own, and reuses the
/// timestamp of the previous entry.
#[test]
fn timestamp_ignores_the_wall_clock_until_a_quorum_reports() {
    let mut cluster = led(3);
    let before = cluster.node(1).written.entries.last().expect("a leader has a no-op").timestamp_ms;
    assert_eq!(
        time_of_entry(&mut cluster, NOON_MS + YEAR_MS),
        before,
        "no peer has reported its clock"
    );
    cluster.ask(2, 1, 1, Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 });
    show(&mut cluster, 2, 0, 0);
    assert_eq!(
        time_of_entry(&mut cluster, NOON_MS + YEAR_MS),
        before,
        "a wall clock of 0 does not count as a report"
    );
    show(&mut cluster, 2, 0, NOON_MS);
    assert_eq!(time_of_entry(&mut cluster, NOON_MS), NOON_MS);
}

#[test]
fn timestamps_never_decrease() {
    let mut cluster = led(3);
    show(&mut cluster, 2, 0, NOON_MS);
    assert_eq!(time_of_entry(&mut cluster, NOON_MS), NOON_MS);
    cluster.step(1, Input::Tick { elapsed: 1, wall_ms: NOON_MS - YEAR_MS });
    assert_eq!(time_of_entry(&mut cluster, NOON_MS - YEAR_MS), NOON_MS);
}

/// The leader ignores the wall clock in a late or repeated heartbeat response, because that reading
/// is outdated.
#[test]
fn clock_reading_from_an_older_round_is_ignored() {
    let mut cluster = led(3);
    for _ in 0..3 {
        cluster.step(1, Input::Tick { elapsed: 2, wall_ms: NOON_MS });
    }
    show(&mut cluster, 2, 2, NOON_MS);
    show(&mut cluster, 2, 1, NOON_MS - YEAR_MS);
    show(&mut cluster, 2, 2, NOON_MS - YEAR_MS);
    assert_eq!(time_of_entry(&mut cluster, NOON_MS), NOON_MS);
}

/// A wrong clock is reported once, and once more when it is right again. A slow response is not
/// used to measure clock skew.
#[test]
fn clock_skew_is_reported_once() {
    let mut cluster = led(3);
    let mut wall_ms = NOON_MS;
    let mut round = 0;
    let mut beat = |cluster: &mut Cluster, late_ms: u64, third: i64| {
        wall_ms += 100;
        cluster.step(1, Input::Tick { elapsed: 2, wall_ms });
        round += 1;
        wall_ms += late_ms;
        cluster.step(1, Input::Tick { elapsed: 0, wall_ms });
        show(cluster, 2, round, wall_ms - late_ms);
        show(cluster, 3, round, (wall_ms - late_ms).saturating_add_signed(third));
    };
    let before = cluster.node(1).events.len();
    let third = YEAR_MS.cast_signed();
    for (late_ms, third) in [(0, 0), (5_000, 0), (0, third), (0, third), (0, 900), (0, 0), (0, 0)] {
        beat(&mut cluster, late_ms, third);
    }
    let reported: Vec<(u64, i64, bool)> = cluster.node(1).events[before..]
        .iter()
        .filter_map(|event| {
            if let RaftEvent::ClockSkew { node, skew_ms, exceeds_limit } = event {
                Some((node.get(), *skew_ms, *exceeds_limit))
            } else {
                None
            }
        })
        .collect();
    assert_eq!(reported, [(3, third, true), (3, 0, false)]);
    let status = cluster.raft(1).status();
    let skews: Vec<_> = status.peers.iter().map(|peer| (peer.node, peer.clock_skew_ms)).collect();
    assert_eq!(skews, [(id(2), Some(0)), (id(3), Some(0))]);
}

/// Votes carry the voters' wall clocks, so even the first entry of a new leader has a current
/// timestamp.
#[test]
fn vote_carries_the_voters_clock() {
    let mut cluster = Cluster::new(3);
    for number in 1..=3 {
        cluster.step(number, Input::Tick { elapsed: 1, wall_ms: NOON_MS });
    }
    cluster.elect(1);
    let noop = &cluster.node(1).written.entries[1];
    assert_eq!(noop.timestamp_ms, NOON_MS);
}

/// Regression test: after an entry with the timestamp `u64::MAX`, each leader panicked with an
/// overflow, even after a restart.
#[test]
fn maximum_timestamp_does_not_stop_the_leader() {
    let mut cluster = Cluster::new(1);
    cluster.step(1, Input::Clock { monotonic_us: 0 });
    cluster.elect(1);
    cluster.step(1, Input::Tick { elapsed: 1, wall_ms: u64::MAX });
    assert_eq!(time_of_entry(&mut cluster, u64::MAX), u64::MAX);
    cluster.step(1, Input::Clock { monotonic_us: 1_000_000 });
    assert_eq!(time_of_entry(&mut cluster, NOON_MS), u64::MAX);
}

/// The leader is suspended for 20 seconds, and its wall clock is then a year ahead. The next
/// timestamp advances by only 20 seconds.
#[test]
fn after_a_pause_a_wrong_clock_gains_only_the_length_of_the_pause() {
    let mut cluster = Cluster::new(3);
    cluster.step(1, Input::Clock { monotonic_us: 7_000_000 });
    (1..=3).for_each(|number| cluster.step(number, Input::Tick { elapsed: 1, wall_ms: NOON_MS }));
    cluster.elect(1);
    cluster.step(1, Input::Clock { monotonic_us: 27_000_000 });
    assert_eq!(time_of_entry(&mut cluster, NOON_MS + YEAR_MS), NOON_MS + 20_000);
}

/// Three nodes whose wall clocks show `NOON_MS`. Node 1 leads, and its monotonic clock shows 0.
fn led_with_clocks() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.step(1, Input::Clock { monotonic_us: 0 });
    (1..=3).for_each(|number| cluster.step(number, Input::Tick { elapsed: 1, wall_ms: NOON_MS }));
    cluster.elect(1);
    cluster
}

#[test]
fn a_log_that_is_ahead_runs_at_half_speed_even_with_an_entry_in_each_millisecond() {
    let mut cluster = led_with_clocks();
    for ms in 1..=10 {
        cluster.step(1, Input::Clock { monotonic_us: ms * 1_000 });
        assert_eq!(time_of_entry(&mut cluster, NOON_MS - YEAR_MS), NOON_MS + ms / 2);
    }
}

/// A slow network must not increase the clock skew that the leader allows. In this test, each
/// heartbeat is acknowledged only after the next one was sent.
#[test]
fn a_slow_network_does_not_widen_the_allowed_skew() {
    let mut cluster = led_with_clocks();
    for round in 1..=50 {
        cluster.step(1, Input::Clock { monotonic_us: round * 100_000 });
        cluster.step(1, Input::Tick { elapsed: 2, wall_ms: NOON_MS + YEAR_MS });
        show(&mut cluster, 2, round - 1, NOON_MS + round * 100);
    }
    assert_eq!(time_of_entry(&mut cluster, NOON_MS + YEAR_MS), NOON_MS + 5_000 + BOUND_MS);
}

#[test]
fn silent_peers_do_not_hold_back_the_time_before_the_leader_steps_down() {
    let mut cluster = led_with_clocks();
    for tick in 1..small_config(1).election_timeout_ticks {
        cluster.step(1, Input::Tick { elapsed: 1, wall_ms: NOON_MS + tick });
        assert_eq!(time_of_entry(&mut cluster, NOON_MS + tick), NOON_MS + tick);
    }
}
