//! Knobs: the limits and fault rates that a seed chooses, each with a default (plain) value. Shrinking resets the knobs that a failing
//! run does not need, so the remaining knobs explain the failure.

use quorate_sim::runner::profile::{FaultRates, Limits, Profile};

/// A randomly chosen setting of a run that shrinking can reset to its default.
#[derive(Copy, Clone, Debug)]
pub struct Knob {
    /// The name of the setting in the option `--knobs`.
    pub name: &'static str,
    /// A function that copies this one setting from its second argument to its first. Each argument holds all settings of a simulator run.
    take: fn(&mut Profile, &Profile),
    /// Compares two profiles (the settings of two runs). Returns true if this setting has the same value in both.
    same: fn(&Profile, &Profile) -> bool,
}

impl Knob {
    /// Finds the setting that is called `name` in the option `--knobs`. Returns `None` for an unknown name.
    pub fn named(name: &str) -> Option<Knob> {
        KNOBS.into_iter().find(|knob| knob.name == name)
    }

    /// Resets this setting in `profile` to its default.
    pub fn reset(self, profile: &mut Profile) {
        let plain = plain(profile);
        (self.take)(profile, &plain);
        assert!((self.same)(profile, &plain), "a knob that was turned stands where it was turned to");
    }

    /// Whether this setting in `profile` differs from its default.
    pub fn is_changed(self, profile: &Profile) -> bool {
        !(self.same)(profile, &plain(profile))
    }
}

/// A copy of `profile` with default settings: ordinary limits, a reliable network, accurate clocks, fast disks.
fn plain(profile: &Profile) -> Profile {
    let faults = FaultRates {
        loss_per_mille: 0,
        repeat_per_mille: 0,
        straggle_per_mille: 0,
        reorder: false,
        delay_mean_us: 200,
        crash_before_sync_per_mille: 0,
        clock_rate_per_mille: 0,
        sync_mean_us: 200,
        ..profile.faults.clone()
    };
    Profile { limits: Limits::ordinary(), priorities: Vec::new(), faults, ..profile.clone() }
}

/// All settings that shrinking can reset to their defaults.
pub const KNOBS: [Knob; 26] = [
    Knob {
        name: "timing",
        take: |to, from| {
            to.limits.election_timeout_ticks = from.limits.election_timeout_ticks;
            to.limits.heartbeat_ticks = from.limits.heartbeat_ticks;
        },
        same: |a, b| {
            let timing = |of: &Profile| (of.limits.election_timeout_ticks, of.limits.heartbeat_ticks);
            timing(a) == timing(b)
        },
    },
    Knob {
        name: "turn",
        take: |to, from| to.limits.max_turn_inputs = from.limits.max_turn_inputs,
        same: |a, b| a.limits.max_turn_inputs == b.limits.max_turn_inputs,
    },
    Knob {
        name: "late-turns",
        take: |to, from| to.limits.max_turn_delay_us = from.limits.max_turn_delay_us,
        same: |a, b| a.limits.max_turn_delay_us == b.limits.max_turn_delay_us,
    },
    Knob {
        name: "snapshots",
        take: |to, from| {
            to.limits.min_snapshot_log_bytes = from.limits.min_snapshot_log_bytes;
            to.limits.min_snapshot_entries = from.limits.min_snapshot_entries;
            to.limits.chunk_bytes = from.limits.chunk_bytes;
        },
        same: |a, b| {
            let due = |of: &Profile| {
                (of.limits.min_snapshot_log_bytes, of.limits.min_snapshot_entries, of.limits.chunk_bytes)
            };
            due(a) == due(b)
        },
    },
    Knob {
        name: "sync",
        take: |to, from| to.limits.max_sync_writes = from.limits.max_sync_writes,
        same: |a, b| a.limits.max_sync_writes == b.limits.max_sync_writes,
    },
    Knob {
        name: "message",
        take: |to, from| to.limits.max_append_bytes = from.limits.max_append_bytes,
        same: |a, b| a.limits.max_append_bytes == b.limits.max_append_bytes,
    },
    Knob {
        name: "in-flight",
        take: |to, from| to.limits.max_inflight_appends = from.limits.max_inflight_appends,
        same: |a, b| a.limits.max_inflight_appends == b.limits.max_inflight_appends,
    },
    Knob {
        name: "in-flight-bytes",
        take: |to, from| to.limits.max_inflight_bytes = from.limits.max_inflight_bytes,
        same: |a, b| a.limits.max_inflight_bytes == b.limits.max_inflight_bytes,
    },
    Knob {
        name: "pending",
        take: |to, from| to.limits.max_pending_bytes = from.limits.max_pending_bytes,
        same: |a, b| a.limits.max_pending_bytes == b.limits.max_pending_bytes,
    },
    Knob {
        name: "uncommitted",
        take: |to, from| to.limits.max_uncommitted_bytes = from.limits.max_uncommitted_bytes,
        same: |a, b| a.limits.max_uncommitted_bytes == b.limits.max_uncommitted_bytes,
    },
    Knob {
        name: "window",
        take: |to, from| to.limits.max_window_bytes = from.limits.max_window_bytes,
        same: |a, b| a.limits.max_window_bytes == b.limits.max_window_bytes,
    },
    Knob {
        name: "segment",
        take: |to, from| to.limits.segment_bytes = from.limits.segment_bytes,
        same: |a, b| a.limits.segment_bytes == b.limits.segment_bytes,
    },
    Knob {
        name: "batch",
        take: |to, from| to.limits.max_apply_batch_bytes = from.limits.max_apply_batch_bytes,
        same: |a, b| a.limits.max_apply_batch_bytes == b.limits.max_apply_batch_bytes,
    },
    Knob {
        name: "reads",
        take: |to, from| to.limits.max_reads_len = from.limits.max_reads_len,
        same: |a, b| a.limits.max_reads_len == b.limits.max_reads_len,
    },
    Knob {
        name: "pace",
        take: |to, from| {
            to.limits.client_pause_us = from.limits.client_pause_us;
            to.limits.client_burst_len = from.limits.client_burst_len;
        },
        same: |a, b| {
            a.limits.client_pause_us == b.limits.client_pause_us
                && a.limits.client_burst_len == b.limits.client_burst_len
        },
    },
    Knob {
        name: "patience",
        take: |to, from| to.limits.client_timeout_us = from.limits.client_timeout_us,
        same: |a, b| a.limits.client_timeout_us == b.limits.client_timeout_us,
    },
    Knob {
        name: "priorities",
        take: |to, from| to.priorities.clone_from(&from.priorities),
        same: |a, b| a.priorities == b.priorities,
    },
    Knob {
        name: "leases",
        take: |to, from| to.limits.leases = from.limits.leases,
        same: |a, b| a.limits.leases == b.limits.leases,
    },
    Knob {
        name: "loss",
        take: |to, from| to.faults.loss_per_mille = from.faults.loss_per_mille,
        same: |a, b| a.faults.loss_per_mille == b.faults.loss_per_mille,
    },
    Knob {
        name: "repeat",
        take: |to, from| to.faults.repeat_per_mille = from.faults.repeat_per_mille,
        same: |a, b| a.faults.repeat_per_mille == b.faults.repeat_per_mille,
    },
    Knob {
        name: "straggle",
        take: |to, from| to.faults.straggle_per_mille = from.faults.straggle_per_mille,
        same: |a, b| a.faults.straggle_per_mille == b.faults.straggle_per_mille,
    },
    Knob {
        name: "overtake",
        take: |to, from| to.faults.reorder = from.faults.reorder,
        same: |a, b| a.faults.reorder == b.faults.reorder,
    },
    Knob {
        name: "delay",
        take: |to, from| to.faults.delay_mean_us = from.faults.delay_mean_us,
        same: |a, b| a.faults.delay_mean_us == b.faults.delay_mean_us,
    },
    Knob {
        name: "power",
        take: |to, from| to.faults.crash_before_sync_per_mille = from.faults.crash_before_sync_per_mille,
        same: |a, b| a.faults.crash_before_sync_per_mille == b.faults.crash_before_sync_per_mille,
    },
    Knob {
        name: "drift",
        take: |to, from| to.faults.clock_rate_per_mille = from.faults.clock_rate_per_mille,
        same: |a, b| a.faults.clock_rate_per_mille == b.faults.clock_rate_per_mille,
    },
    Knob {
        name: "slow-sync",
        take: |to, from| to.faults.sync_mean_us = from.faults.sync_mean_us,
        same: |a, b| a.faults.sync_mean_us == b.faults.sync_mean_us,
    },
];
