//! A node's registry, and the checks that must hold after every timer entry.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::instance::Instance;
use quorate_api::relations::FanOutStatus;
use quorate_machine::{Command, Filter, QueryError, Registry, Reply, StorageChange};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Context, Files, OnDisk, Snapshot, StateMachine};
use quorate_sim::check::Violation;
use quorate_sim::rng::Rng;
use quorate_sim::runner::tuning::draw_table;
use quorate_sim::workload::extension::ExtensionMachine;

use super::commands::Key;
use super::definitions::{Definitions, LEAF, MACHINES, MIDDLE, TALKER, TOP};
use super::{decode, encode};

/// Reading all open children is expensive, so it is done after this many timer entries.
const AUDIT_INTERVAL: u64 = 3;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) registry: Registry,
    definitions: Arc<Definitions>,
    wakes: u64,
    /// The timer entries in a row that have delivered none of the waiting messages of `talker`.
    wakes_without_turn: usize,
    /// What it has found since the workload last asked.
    pub(super) open_children: RefCell<Option<Vec<Key>>>,
    pub(super) violation: RefCell<Option<Violation>>,
}

impl Node {
    pub(super) fn new(registry: Registry, definitions: Arc<Definitions>) -> Node {
        let (open_children, violation) = Default::default();
        Node { registry, definitions, wakes: 0, wakes_without_turn: 0, open_children, violation }
    }

    /// The simulated upgrades are those of the ledger, and do not affect declared machines.
    fn at_newest_level(&self, context: &Context) -> Context {
        context.clone().with_level(self.registry.max_feature_level())
    }

    fn audit(&mut self) -> Result<(), Violation> {
        let mut open = Vec::new();
        for machine in [MIDDLE, LEAF] {
            for state in ["Working", "Stuck"].iter().take(if machine == LEAF { 2 } else { 1 }) {
                for child in instances_in(&self.registry, machine, Some(state))? {
                    check_parent(&self.registry, &child)?;
                    open.push((machine, child.id));
                }
            }
        }
        self.open_children.replace(Some(open));
        Ok(())
    }
}

/// If the simulator has made the read fail, it stops the node and ignores this violation.
pub(super) fn unreadable(error: &QueryError) -> Violation {
    Violation::safety("an intact store answers queries", error.to_string())
}

pub(super) fn instances_in(
    registry: &Registry,
    machine: &str,
    state: Option<&str>,
) -> Result<Vec<Instance>, Violation> {
    let filter = Filter { state: state.map(str::to_owned), ..Filter::default() };
    let (rows, _) =
        registry.list(machine, &filter, usize::MAX, None).map_err(|it| unreadable(&it))?;
    rows.iter()
        .map(|row| registry.instance(machine, &row.id).map_err(|it| unreadable(&it)))
        .collect()
}

/// A child that is at work must be wanted, or else be about to be cancelled, or be a finding.
pub(super) fn check_parent(registry: &Registry, child: &Instance) -> Result<(), Violation> {
    let Some(link) = child.parent.as_ref().filter(|link| link.waiting) else { return Ok(()) };
    if [TOP, MIDDLE, LEAF].iter().any(|machine| registry.pending_messages(machine) > 0) {
        return Ok(());
    }
    let parent = registry.instance(&link.machine, &link.id).ok().filter(|it| it.state == "Working");
    let fan_out =
        parent.and_then(|it| it.fan_outs.into_iter().find(|it| it.number == link.fan_out));
    let is_wanted = fan_out.is_some_and(|it| it.status == FanOutStatus::Running);
    let is_finding = || registry.blocked_fan_outs().is_ok_and(|blocked| !blocked.is_empty());
    if is_wanted || (child.state == "Stuck" && is_finding()) {
        return Ok(());
    }
    Err(Violation::safety("no child is an orphan", format!("{child:?}")))
}

impl ExtensionMachine for Node {
    fn tune(&mut self, rng: &mut Rng) {
        self.registry.set_tuning(draw_table(rng));
    }

    fn apply(&mut self, context: &Context, command: &Bytes) -> Bytes {
        let context = self.at_newest_level(context);
        if self.registry.feed_end().is_none() {
            // The final checks read the whole feed, also in runs whose clocks leap by weeks.
            let change =
                StorageChange { feed_max_age_ms: Some(1 << 45), ..StorageChange::default() };
            self.registry.apply(&context, Command::Configure(change));
            for define in &self.definitions.initial {
                self.registry.apply(&context, define.clone());
            }
        }
        let reply = self.registry.apply(&context, decode(command));
        let has_created = matches!(&reply, Reply::Committed(it) if it.created)
            || matches!(&reply, Reply::Ignored(it) if it.created);
        if has_created && self.registry.storage_usage().watermark_reached {
            let rule = "nothing is created above the watermark";
            self.violation.replace(Some(Violation::safety(rule, format!("{reply:?}"))));
        }
        encode(&reply)
    }

    fn is_entry_full(&self) -> bool {
        self.registry.is_entry_full()
    }

    fn compaction_index(&self) -> u64 {
        self.registry.compaction_index()
    }

    fn redact(&self, reply: &Bytes) -> Option<Bytes> {
        let mut reply = decode(reply);
        self.registry.redact(&mut reply).then(|| encode(&reply))
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.registry.wake_at_ms()
    }

    fn wake(&mut self, context: &Context) -> Vec<u64> {
        // Only commands add to the queue of `talker`, so any turn shortens it.
        let before = self.registry.pending_messages(TALKER);
        self.registry.wake(&self.at_newest_level(context));
        let has_waited = before > 0 && self.registry.pending_messages(TALKER) == before;
        self.wakes_without_turn = if has_waited { self.wakes_without_turn + 1 } else { 0 };
        if self.wakes_without_turn >= MACHINES.len() {
            let what = format!("{before} messages still wait after entry {}", context.entry.index);
            self.violation
                .replace(Some(Violation::safety("machines take turns in the outbox", what)));
        }

        self.wakes += 1;
        if self.wakes.is_multiple_of(AUDIT_INTERVAL)
            && self.registry.feed_end().is_some()
            && let Err(violation) = self.audit()
        {
            self.violation.replace(Some(violation));
        }
        let pending = MACHINES.iter().map(|machine| self.registry.pending_messages(machine));
        pending.chain(self.registry.wake_at_ms()).collect()
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        self.registry.snapshot(level)
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.wakes_without_turn = 0;
        self.registry.restore(source)
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        self.wakes_without_turn = 0;
        self.registry.install(files)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        self.registry.on_disk()
    }
}
