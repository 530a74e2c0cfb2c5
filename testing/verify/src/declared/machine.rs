//! The node side of the workload: a registry of declared machines with random limits and caches,
//! which records what the checks need.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use quorate_machine::{Command, Limits, LogPosition, Registry, StorageChange};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Codec, Context, Files, OnDisk, Snapshot, StateMachine};
use quorate_sim::rng::Rng;
use quorate_sim::runner::tuning::{draw_limit, draw_table};
use quorate_sim::workload::extension::ExtensionMachine;

use super::lifecycle;
use super::random::{Observer, time_zones};

/// The limits that affect the replicated state, and that all nodes of a run therefore share.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) limits: Limits,
    feed_max_bytes: u64,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng) -> Settings {
        let ordinary = Limits::default();
        let mut limits = Limits {
            max_rejections_per_instance: draw_limit(rng, 4, ordinary.max_rejections_per_instance),
            max_rejection_bytes_per_instance: draw_limit(
                rng,
                300,
                ordinary.max_rejection_bytes_per_instance,
            ),
            event_block_bytes: draw_limit(rng, 400, 1_000),
            // A machine has a few instances, so only a small step makes a build last.
            max_instances_per_build_step: if rng.chance(750) { 1 } else { 3 },
            max_edges_per_machine: draw_limit(rng, 8, ordinary.max_edges_per_machine),
            max_edges: draw_limit(rng, 16, ordinary.max_edges),
            max_instances_per_timer_step: draw_limit(rng, 3, ordinary.max_instances_per_timer_step),
            max_instances_per_bulk_step: draw_limit(rng, 3, ordinary.max_instances_per_bulk_step),
            max_tasks_per_step: draw_limit(rng, 3, ordinary.max_tasks_per_step),
            task_budget: draw_limit(rng, 400, ordinary.task_budget),
            background_budget: draw_limit(rng, 1_000, ordinary.background_budget),
            max_items_per_step: draw_limit(rng, 2, ordinary.max_items_per_step),
            max_retries_per_step: draw_limit(rng, 3, ordinary.max_retries_per_step),
            // No instance would reach the ordinary limit.
            max_deferred_events: draw_limit(rng, 2, 4),
            max_evictions: draw_limit(rng, 3, ordinary.max_evictions),
            max_units_per_group: draw_limit(rng, 100, 200),
            sweep_budget: draw_limit(rng, 1_000, ordinary.sweep_budget),
            skip_pointer_interval: draw_limit(rng, 8, ordinary.skip_pointer_interval),
            // A key has a few tasks, which would never outgrow the ordinary limit.
            max_tasks_in_key_record: draw_limit(rng, 4, 2),
            max_timer_lag_ms: Some(1_000),
            ..ordinary
        };
        // The ordinary proportion. With small blocks, even the generated contexts count as large.
        limits.max_whole_context_bytes = limits.event_block_bytes / 16;
        // Even the largest feed is so small that most runs evict events and sweep the event log.
        Settings { limits, feed_max_bytes: draw_limit(rng, 3_000, 6_000) }
    }
}

#[derive(Debug)]
pub(super) struct ObservedRegistry {
    pub(super) registry: Registry,
    pub(super) observer: RefCell<Observer>,
    feed_max_bytes: u64,
    /// Whether a command was applied since the start or the last restore, so that the state is whole.
    has_applied: bool,
}

impl ObservedRegistry {
    pub(super) fn new(registry: Registry, observer: Observer, settings: &Settings) -> Self {
        let observer = RefCell::new(observer);
        let feed_max_bytes = settings.feed_max_bytes;
        ObservedRegistry { registry, observer, feed_max_bytes, has_applied: false }
    }

    /// The first audit fills the caches from the old state, and the second shows whether any of them
    /// has survived.
    fn replace_state<T>(
        &mut self,
        replace: impl FnOnce(&mut Registry) -> io::Result<T>,
    ) -> io::Result<T> {
        if std::mem::take(&mut self.has_applied) {
            self.observer.get_mut().audit(&self.registry);
        }
        let result = replace(&mut self.registry)?;
        self.observer.get_mut().audit(&self.registry);
        Ok(result)
    }

    fn feed_end(&self) -> LogPosition {
        self.registry.feed_end().map(|end| end.log).unwrap_or_default()
    }
}

impl ExtensionMachine for ObservedRegistry {
    fn tune(&mut self, rng: &mut Rng) {
        self.registry.set_tuning(draw_table(rng));
    }

    fn apply(&mut self, context: &Context, command: &Bytes) -> Bytes {
        let command = super::decode::<Command>(command);
        let generated = (!lifecycle::is_target_of(&command)).then(|| command.clone());
        // The simulated upgrades are those of the ledger, and do not affect declared machines.
        let newest = context.clone().with_level(self.registry.max_feature_level());
        if self.registry.feed_end().is_none() {
            let feed_max_bytes = Some(self.feed_max_bytes);
            let change = StorageChange { feed_max_bytes, ..StorageChange::default() };
            self.registry.apply(&newest, Command::Configure(change));
            self.registry.apply(&newest, Command::UpdateTimeZones(time_zones()));
        }
        let feed_before = self.feed_end();
        let reply = self.registry.apply(&newest, command);
        self.has_applied = true;
        let mut encoded = Vec::new();
        reply.encode(&mut encoded);
        let observer = self.observer.get_mut();
        if let Some(command) = generated {
            observer.on_entry(&self.registry, context, Some((command, reply)), feed_before);
        } else {
            observer.on_other_entry(&self.registry, context);
        }
        encoded.into()
    }

    fn is_entry_full(&self) -> bool {
        self.registry.is_entry_full()
    }

    fn compaction_index(&self) -> u64 {
        self.registry.compaction_index()
    }

    fn redact(&self, reply: &Bytes) -> Option<Bytes> {
        let mut reply = super::decode(reply);
        let mut encoded = Vec::new();
        self.registry.redact(&mut reply).then(|| reply.encode(&mut encoded))?;
        Some(encoded.into())
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.registry.wake_at_ms()
    }

    fn wake(&mut self, context: &Context) -> Vec<u64> {
        let feed_before = self.feed_end();
        self.registry.wake(&context.clone().with_level(self.registry.max_feature_level()));
        self.observer.get_mut().on_entry(&self.registry, context, None, feed_before);
        let end = self.feed_end();
        vec![self.registry.wake_at_ms().unwrap_or(0), end.index, u64::from(end.sub)]
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.registry.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.replace_state(|registry| registry.restore(source))
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        self.replace_state(|registry| registry.install(files))
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.registry.on_disk()
    }
}
