//! Random cache sizes and thresholds.
//!
//! A run has a few thousand entries, so it never fills a cache or a queue of production size. With
//! a limit of 1, the code for "full" runs all the time. Limits that must not affect any result are
//! drawn again for each start of each node; the comparison of the nodes then shows if one does.

use quorate_replica::config::ReplicaConfig;
use quorate_store::{LsmStore, LsmTuning};

use crate::rng::Rng;
use crate::runner::profile::{Limits, MIN_CHUNK_BYTES, Profile};
use crate::world::event::ProcessId;

/// Draws a limit: 1 in an eighth of the cases, a number up to `few` in another eighth, and
/// `ordinary` otherwise.
///
/// # Panics
/// If `few` is 0, or does not fit in `T`.
pub fn draw_limit<T: TryFrom<u64>>(rng: &mut Rng, few: u64, ordinary: T) -> T {
    let limit = match rng.below(8) {
        0 => 1,
        1 => rng.between(1, few),
        _ => return ordinary,
    };
    T::try_from(limit).ok().expect("a small limit fits its type")
}

/// The generator for the limits of `part` in one start of a node. `None` if the run does not vary
/// them.
pub(crate) fn rng_of(part: &str, pid: ProcessId, profile: &Profile) -> Option<Rng> {
    let seed = profile.limits.tuning_seed?;
    Some(Rng::stream(seed, &format!("{part} of {}, start {}", pid.node, pid.number)))
}

/// The limits of the run, as one start of a node varies them.
pub(crate) fn limits_of(pid: ProcessId, profile: &Profile) -> Limits {
    let run = profile.limits.clone();
    let Some(rng) = &mut rng_of("limits", pid, profile) else { return run };
    Limits {
        max_append_bytes: draw_limit(rng, 1_000, run.max_append_bytes),
        max_inflight_appends: draw_limit(rng, 4, run.max_inflight_appends),
        max_inflight_bytes: draw_limit(rng, 1_000, run.max_inflight_bytes),
        max_uncommitted_bytes: draw_limit(rng, 1_000, run.max_uncommitted_bytes),
        max_window_bytes: draw_limit(rng, 1_000, run.max_window_bytes),
        max_apply_batch_bytes: draw_limit(rng, 1_000, run.max_apply_batch_bytes),
        max_reads_len: draw_limit(rng, 4, run.max_reads_len),
        max_turn_inputs: draw_limit(rng, 4, run.max_turn_inputs),
        max_sync_writes: draw_limit(rng, 4, run.max_sync_writes),
        ..run
    }
}

/// Varies the settings of the replica that [`Limits`] does not have.
///
/// `max_snapshot_requests_len` is left alone. A queue shorter than the peers' windows drops most
/// requests for chunks, each loss costs a timeout, and no transfer keeps up with the log.
pub(crate) fn vary_replica(
    config: &ReplicaConfig,
    limits: &Limits,
    rng: &mut Rng,
) -> ReplicaConfig {
    // No peer can catch up unless the pinned log holds what repeating timers write during one
    // transfer. With tiny chunks, a transfer can take minutes.
    let has_tiny_chunks = limits.chunk_bytes == MIN_CHUNK_BYTES;
    let min_pin_bytes = if has_tiny_chunks { config.max_snapshot_pin_log_bytes } else { 2_000 };
    ReplicaConfig {
        checkpoint_interval_ticks: draw_limit(rng, 200, config.checkpoint_interval_ticks),
        max_pending_len: draw_limit(rng, 4, config.max_pending_len),
        max_forward_bytes: draw_limit(rng, 1_000, config.max_forward_bytes),
        max_forwarded_len: draw_limit(rng, 4, config.max_forwarded_len),
        max_reads_len: draw_limit(rng, 4, config.max_reads_len),
        max_apply_batch_len: draw_limit(rng, 4, config.max_apply_batch_len),
        max_apply_inflight: draw_limit(rng, 4, config.max_apply_inflight),
        max_apply_lag_len: draw_limit(rng, 16, config.max_apply_lag_len),
        snapshot_window_len: draw_limit(rng, 4, config.snapshot_window_len),
        snapshot_send_bytes_per_tick: if rng.chance(250) {
            // This is a rate. Much lower, no transfer would end within the time for healing.
            rng.between(1_000, 4_000)
        } else {
            config.snapshot_send_bytes_per_tick
        },
        // The pin must outlast a retry, even one on a slow clock. Otherwise a long transfer would
        // always lose its snapshot, and start again.
        snapshot_pin_ticks: draw_limit(rng, 400, config.snapshot_pin_ticks)
            .max(4 * config.snapshot_retry_ticks),
        max_snapshot_pin_log_bytes: draw_limit(rng, 4_000, config.max_snapshot_pin_log_bytes)
            .max(min_pin_bytes),
        ..*config
    }
}

/// Draws the sizes and thresholds of a [`Table`](quorate_store::Table).
pub fn draw_table(rng: &mut Rng) -> quorate_store::Tuning {
    let ordinary = quorate_store::Tuning::default();
    quorate_store::Tuning {
        max_cached_layers: draw_limit(rng, 4, ordinary.max_cached_layers),
        max_chunk_len: draw_limit(rng, 8, ordinary.max_chunk_len),
        // The limits on gaps matter only if there are gaps, so this one is small more often.
        min_gap_tombstones: if rng.chance(500) { 1 } else { rng.between(2, 16) },
        max_gaps: draw_limit(rng, 8, ordinary.max_gaps),
        max_gap_reports: draw_limit(rng, 4, ordinary.max_gap_reports),
    }
}

/// The generator for the real stores of one start of a node. `None` if the run uses the model.
pub(crate) fn real_store_rng(pid: ProcessId, limits: &Limits) -> Option<Rng> {
    let name = || format!("stores of {}, start {}", pid.node, pid.number);
    limits.real_store.then(|| Rng::stream(limits.storage_seed, &name()))
}

/// Draws a real store whose sizes are so small that a run has many blocks, files and merges.
pub(crate) fn draw_store(rng: &mut Rng) -> LsmStore {
    let store = LsmStore::new(draw_limit(rng, 10_000, 1 << 20)).with_tuning(LsmTuning {
        block_bytes: 128 << rng.below(6),
        min_file_bytes: 1_024 << rng.below(5),
        min_run_bytes: rng.between(1, 2_000),
        min_garbage_bytes: rng.between(1, 8_000),
    });
    if rng.chance(500) { store.with_tree_per_first_byte() } else { store }
}
