//! Log time while the wall clocks of all nodes leap (ADR 7).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::membership::AdminRefusal;
use quorate_raft::ready::{AdminOutcome, Input, RaftEvent};

use crate::support::cluster::Cluster;

/// The true time at the start of each test, in milliseconds since 1970.
const START_MS: u64 = 1_790_000_000_000;
/// The length of a tick. A heartbeat is sent every second tick.
const TICK_MS: u64 = 100;
/// The default of `Config::max_clock_leap_ms`.
const MAX_LEAP_MS: i64 = 300_000;
const HOUR_MS: i64 = 3_600_000;
const MONTH_MS: i64 = 30 * 24 * HOUR_MS;
const TICKET: u64 = 7;

/// A cluster on hosts whose monotonic clocks are right, and whose wall clocks may be wrong.
struct Hosts {
    cluster: Cluster,
    /// The true time since the start of the test.
    elapsed_ms: u64,
    /// How far the wall clock of each node is ahead of the true time.
    errors_ms: BTreeMap<u64, i64>,
}

impl Hosts {
    /// Starts one node for each error of a wall clock. Node 1 leads.
    fn start(errors_ms: &[i64]) -> Hosts {
        let cluster = Cluster::new(errors_ms.len() as u64);
        let errors_ms = (1..).zip(errors_ms.iter().copied()).collect();
        let mut hosts = Hosts { cluster, elapsed_ms: 0, errors_ms };
        hosts.elect(1);
        hosts
    }

    fn true_ms(&self) -> u64 {
        START_MS + self.elapsed_ms
    }

    fn wall_ms(&self, node: u64) -> u64 {
        self.true_ms().saturating_add_signed(self.errors_ms[&node])
    }

    /// Makes all wall clocks `error_ms` ahead of the true time, and lets the leader notice.
    fn set_clocks(&mut self, error_ms: i64) {
        self.errors_ms.values_mut().for_each(|error| *error = error_ms);
        self.run(4);
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.elapsed_ms += TICK_MS;
            for node in self.cluster.numbers() {
                let clock = Input::Clock { monotonic_us: self.elapsed_ms * 1_000 };
                let tick = Input::Tick { elapsed: 1, wall_ms: self.wall_ms(node) };
                self.cluster.turn(node, vec![clock, tick]);
            }
            self.cluster.settle();
        }
    }

    fn elect(&mut self, node: u64) {
        self.run(1);
        self.cluster.elect(node);
        self.run(4);
    }

    fn restart(&mut self, node: u64) {
        self.cluster.crash(node);
        self.cluster.restart(node);
    }

    /// Checks that a new entry of `leader` is `error_ms` ahead of the true time.
    #[track_caller]
    fn assert_log_time(&mut self, leader: u64, error_ms: i64) {
        let command = Bytes::from_static(b"x");
        let timestamp_ms = self.wall_ms(leader);
        self.cluster.step(leader, Input::Propose { ticket: 1, command, timestamp_ms });
        self.cluster.settle();
        let entry = self.cluster.node(leader).written.entries.last().expect("the log has entries");
        assert_eq!(entry.timestamp_ms.cast_signed() - self.true_ms().cast_signed(), error_ms);
    }

    /// Tells node 1 that it is `error_ms` later than the true time.
    fn confirm(&mut self, error_ms: i64) {
        let time_ms = self.true_ms().saturating_add_signed(error_ms);
        self.cluster.step(1, Input::ConfirmTime { ticket: TICKET, time_ms });
    }

    /// The offsets of log time that node 1 has reported.
    fn reported_offsets(&self) -> Vec<i64> {
        let offset = |event: &RaftEvent| {
            let RaftEvent::LogTimeOffset { offset_ms, .. } = event else { return None };
            Some(*offset_ms)
        };
        self.cluster.node(1).events.iter().filter_map(offset).collect()
    }
}

#[test]
fn log_time_keeps_its_pace_until_the_clocks_come_back() {
    for errors_ms in [&[0][..], &[0; 3], &[0; 5]] {
        let mut hosts = Hosts::start(errors_ms);
        hosts.set_clocks(MONTH_MS);
        hosts.assert_log_time(1, 0);
        hosts.run(30);
        hosts.assert_log_time(1, 0);
        assert_eq!(hosts.cluster.raft(1).status().log_time_offset_ms, -MONTH_MS);

        hosts.set_clocks(0);
        hosts.assert_log_time(1, 0);
        assert_eq!(hosts.cluster.raft(1).status().log_time_offset_ms, 0);
        let reported = hosts.reported_offsets();
        assert!(
            matches!(reported[..], [..0, 0]),
            "a negative offset is reported, then its return to 0: {reported:?}"
        );
    }
}

#[test]
fn only_steps_above_the_limit_are_leaps() {
    let mut hosts = Hosts::start(&[0]);
    hosts.set_clocks(MAX_LEAP_MS + 1);
    hosts.assert_log_time(1, 0);
    hosts.set_clocks(MAX_LEAP_MS);
    hosts.assert_log_time(1, MAX_LEAP_MS);
}

/// Each node is restarted in turn, and becomes the leader before it has received a heartbeat.
#[test]
fn a_leap_is_ignored_across_restarts_and_leader_changes() {
    let mut hosts = Hosts::start(&[0; 3]);
    hosts.set_clocks(MONTH_MS);
    for node in [1, 2, 3] {
        hosts.restart(node);
        hosts.cluster.cut(node);
        hosts.run(1);
        hosts.cluster.heal();
        hosts.cluster.elect(node);
        hosts.run(4);
        hosts.assert_log_time(node, 0);
    }
}

#[test]
fn a_cluster_that_was_switched_off_resumes_at_the_time_of_its_clocks() {
    for errors_ms in [&[0][..], &[0; 3]] {
        let mut hosts = Hosts::start(errors_ms);
        hosts.cluster.numbers().into_iter().for_each(|node| hosts.restart(node));
        hosts.elapsed_ms += MONTH_MS.cast_unsigned();
        hosts.elect(1);
        hosts.assert_log_time(1, 0);
    }
}

/// The monotonic clock keeps running while a host is suspended.
#[test]
fn suspended_hosts_are_no_leap() {
    let mut hosts = Hosts::start(&[0; 3]);
    hosts.elapsed_ms += MONTH_MS.cast_unsigned();
    hosts.run(1);
    hosts.assert_log_time(1, 0);
    hosts.elect(2);
    hosts.assert_log_time(2, 0);
    assert_eq!(hosts.reported_offsets(), [0_i64; 0]);
}

#[test]
fn a_confirmed_time_outlasts_the_leader() {
    let mut hosts = Hosts::start(&[0; 3]);
    hosts.set_clocks(MONTH_MS);
    hosts.confirm(MONTH_MS - 60_000);
    assert_eq!(hosts.cluster.node(1).ended, [], "the new time is not committed yet");
    hosts.cluster.settle();
    assert_eq!(hosts.cluster.node(1).ended, [(TICKET, AdminOutcome::Done { node: None })]);
    hosts.cluster.crash(1);
    hosts.elect(2);
    hosts.assert_log_time(2, MONTH_MS);
}

#[test]
fn a_time_that_the_clocks_do_not_show_is_not_confirmed() {
    let mut hosts = Hosts::start(&[0]);
    hosts.set_clocks(MONTH_MS);
    hosts.confirm(0);
    let refused = AdminOutcome::Refused(AdminRefusal::TimeMismatch { ahead_ms: MONTH_MS });
    assert_eq!(hosts.cluster.node(1).ended, [(TICKET, refused)]);
    hosts.assert_log_time(1, 0);
}

#[test]
fn a_deposed_leader_does_not_report_a_confirmation_as_done() {
    let mut hosts = Hosts::start(&[0; 3]);
    hosts.set_clocks(MONTH_MS);
    hosts.cluster.cut(1);
    hosts.confirm(MONTH_MS);
    hosts.run(11);
    assert_eq!(hosts.cluster.node(1).ended, [(TICKET, AdminOutcome::LeadershipLost)]);
}

#[test]
fn clocks_that_return_from_a_short_jump_back_need_no_confirmation() {
    let mut hosts = Hosts::start(&[0; 3]);
    hosts.set_clocks(-MONTH_MS);
    assert!(hosts.cluster.raft(1).status().log_time_offset_ms > MONTH_MS - 2_000);
    hosts.set_clocks(0);
    hosts.assert_log_time(1, 0);
    let reported = hosts.reported_offsets();
    assert!(
        matches!(reported[..], [(1..), 0]),
        "a positive offset is reported, then its return to 0: {reported:?}"
    );
}

#[test]
fn a_leap_is_ignored_after_log_time_has_waited_for_corrected_clocks() {
    let mut hosts = Hosts::start(&[HOUR_MS]);
    hosts.set_clocks(0);
    hosts.elapsed_ms += 3 * HOUR_MS.cast_unsigned();
    hosts.run(1);
    hosts.assert_log_time(1, 0);
    hosts.set_clocks(HOUR_MS);
    hosts.assert_log_time(1, 0);
}

/// Node 2 is a month behind. While node 3 is down, the quorum time is that of node 2.
#[test]
fn one_clock_that_is_behind_does_not_make_the_others_look_like_a_leap() {
    let mut hosts = Hosts::start(&[0, -MONTH_MS, 0]);
    hosts.assert_log_time(1, 0);
    hosts.cluster.crash(3);
    hosts.run(30);
    hosts.elapsed_ms += HOUR_MS.cast_unsigned();
    hosts.run(4);
    hosts.cluster.restart(3);
    hosts.run(4);
    hosts.assert_log_time(1, 0);
}
