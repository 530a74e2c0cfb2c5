//! The node side of the workload: a registry of declared machines that records what the model check
//! needs.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use quorate_machine::{Command, Limits, Registry, Reply, StorageChange};
use quorate_replica::state_machine::{Codec, Context, OnDisk, Snapshot, StateMachine};
use quorate_sim::workload::extension::ExtensionMachine;

use super::charts;
use super::jobs::{self, is_job};
use super::versions::VERSIONED;

/// An entry, as one of the two models needs it.
#[derive(Debug)]
pub(super) enum Observed {
    Flat(jobs::Observed),
    Nested(charts::Observed),
}

#[derive(Debug)]
pub(super) struct ObservedRegistry {
    is_nested: bool,
    pub(super) registry: Registry,
    /// The job commands and timeouts that have not been compared with the model yet.
    pub(super) observed: RefCell<Vec<Observed>>,
}

impl ObservedRegistry {
    pub(super) fn new(registry: Registry, is_nested: bool) -> ObservedRegistry {
        ObservedRegistry { is_nested, registry, observed: RefCell::default() }
    }

    fn observe(&mut self, context: &Context, command: Option<(Command, Reply)>) {
        let (index, now_ms, registry) = (context.entry.index, context.timestamp_ms, &self.registry);
        self.observed.get_mut().push(if self.is_nested {
            Observed::Nested(charts::Observed::new(index, now_ms, command, registry))
        } else {
            Observed::Flat(jobs::Observed::new(index, now_ms, command, registry))
        });
    }
}

pub(super) fn limits() -> Limits {
    Limits {
        event_block_bytes: 400,
        max_instances_per_build_step: 1,
        max_units_per_group: 100,
        ..Limits::default()
    }
}

impl ExtensionMachine for ObservedRegistry {
    fn apply(&mut self, context: &Context, command: &Bytes) -> Bytes {
        let command = super::decode::<Command>(command);
        let job = is_job(&command).then(|| command.clone());
        // The simulated upgrades are those of the ledger, and do not affect declared machines.
        let newest = context.clone().with_level(self.registry.max_feature_level());
        if self.registry.feed_end().is_none() {
            // The feed is so small that most runs evict events and sweep the event log.
            let change = StorageChange { feed_max_bytes: Some(3_000), ..StorageChange::default() };
            self.registry.apply(&newest, Command::Configure(change));
        }
        let reply = self.registry.apply(&newest, command);
        let mut encoded = Vec::new();
        reply.encode(&mut encoded);
        if let Some(job) = job {
            self.observe(context, Some((job, reply)));
        }
        encoded.into()
    }

    fn is_entry_full(&self) -> bool {
        self.registry.is_entry_full()
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.registry.wake_at_ms()
    }

    fn wake(&mut self, context: &Context) -> Vec<u64> {
        self.registry.wake(&context.clone().with_level(self.registry.max_feature_level()));
        self.observe(context, None);
        let states = self.registry.count(VERSIONED).into_iter().flat_map(|count| count.states);
        let next_ms = self.registry.wake_at_ms().unwrap_or(0);
        std::iter::once(next_ms).chain(states.map(|(_, instances)| instances)).collect()
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.registry.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.observed.get_mut().clear();
        self.registry.restore(source)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.registry.on_disk()
    }
}
