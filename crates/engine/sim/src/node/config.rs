//! The settings of a simulated node. Some are the production defaults. The others are fixed for the
//! simulator, or chosen at random for each run (see `Profile`).

use quorate_raft::config::Config;
use quorate_replica::config::ReplicaConfig;

use crate::node::clock::TICK_US;
use crate::rng::{HASH_START, Rng, hash_word};
use crate::runner::profile::{Leases, Limits, Profile};
use crate::runner::tuning;
use crate::world::event::ProcessId;

/// The Raft settings for one start of a node.
pub(crate) fn core_config(
    pid: ProcessId,
    incarnation: u128,
    profile: &Profile,
    limits: &Limits,
) -> Config {
    let config = Config {
        seed: hash_word(hash_word(HASH_START, pid.node.get()), pid.number),
        election_timeout_ticks: limits.election_timeout_ticks,
        heartbeat_ticks: limits.heartbeat_ticks,
        max_append_bytes: limits.max_append_bytes,
        max_inflight_appends: limits.max_inflight_appends,
        max_inflight_bytes: limits.max_inflight_bytes,
        max_uncommitted_bytes: limits.max_uncommitted_bytes,
        max_window_bytes: limits.max_window_bytes,
        max_reads_len: limits.max_reads_len,
        priority: profile.priority(pid.node),
        mac_key: incarnation,
        epoch_seed: hash_word(hash_word(!HASH_START, pid.node.get()), pid.number),
        startup_grace_ticks: if pid.number > 1 { limits.election_timeout_ticks } else { 0 },
        ..Config::new(pid.node)
    };
    let Leases { drift_percent, without } = limits.leases;
    let config = if drift_percent > 0 && pid.node.get() != without {
        config.with_lease(limits.election_timeout_ticks * TICK_US, drift_percent)
    } else {
        config
    };
    config.validate().expect("a profile draws limits that fit together");
    config
}

/// The size of the state machine's cache and its limit of unsaved bytes, for one start of a node.
pub(crate) fn storage_config(pid: ProcessId, profile: &Profile) -> (u64, u64) {
    let mut rng =
        Rng::new(hash_word(hash_word(profile.limits.storage_seed, pid.node.get()), pid.number));
    let mut pick = |sizes: &[u64]| *rng.pick(sizes).expect("the list is not empty");
    let cache_bytes = pick(&[0, 1, 2 << 10, 32 << 10, 1 << 30]);
    // In a calm run, no node may fall behind.
    (
        cache_bytes,
        if profile.calm { 1 << 30 } else { pick(&[1, 2 << 10, 16 << 10, 128 << 10, 1 << 30]) },
    )
}

/// The replica's settings for one start of a node.
pub(crate) fn replica_config(pid: ProcessId, profile: &Profile, limits: &Limits) -> ReplicaConfig {
    // The seed is random for each start, as in production, so that the session ids of two starts do
    // not collide.
    let seed = hash_word(hash_word(HASH_START, pid.node.get()), pid.number);
    let session = (u128::from(pid.node.get()) << 64) | u128::from(seed >> 1);
    let config = ReplicaConfig {
        tick_us: TICK_US,
        proposal_timeout_ticks: 200,
        read_timeout_ticks: 200,
        forward_retry_ticks: 20,
        max_pending_bytes: limits.max_pending_bytes,
        max_apply_batch_bytes: limits.max_apply_batch_bytes,
        min_snapshot_log_bytes: limits.min_snapshot_log_bytes,
        min_snapshot_entries: limits.min_snapshot_entries,
        snapshot_retry_ticks: 50,
        snapshot_pin_ticks: 500,
        max_snapshot_pin_log_bytes: 1 << 20,
        ..ReplicaConfig::new(session, seed)
    };
    let config = match tuning::rng_of("replica", pid, profile) {
        Some(mut rng) => tuning::vary_replica(&config, limits, &mut rng),
        None => config,
    };
    config.validate().expect("a profile draws limits that fit together");
    config
}
