//! `take`, with the `order` and the `sequence` that decide its queues (`docs/queues.md`).
//!
//! The documentation leaves some choices open: between leaves with different orders, and about an
//! instance that becomes available in the middle of a batch. There the model follows the reply.

use std::collections::{BTreeMap, BTreeSet};

use quorate_machine::{RejectionCode, Reply, TakeCommand};

use super::coverage::{TAKE_CHOSE, TAKE_HELD, TAKE_SEQUENCE};
use super::macrostep::Macrostep;
use super::{Claim, Instance, Model, Outcome, text};
use crate::declared::generated::Key;
use crate::declared::generated::chart::{Chart, Order, is_within, lineage};
use crate::declared::generated::data::{Field, Guard};

/// The declarations that apply to the instances of all versions of a machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    active: Layout,
    /// Those of the newest version, while its indexes are being built.
    pending: Option<Layout>,
    /// Whether the pending layout has another sequence than the active one.
    changes_sequence: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Layout {
    /// The order that each state has or inherits.
    orders: BTreeMap<String, Option<Order>>,
    /// The states of the sequence, and their descendants.
    sequence: Option<BTreeSet<String>>,
}

impl Layout {
    /// `charts` are the newest version, and then the others that have instances, newest first. A
    /// state gets its declarations from the first that has it.
    fn of(charts: &[&Chart]) -> Layout {
        let newest = charts[0];
        let lists = |chart: &Chart, path: &str| chart.sequence.iter().any(|it| is_within(path, it));
        let sequence = (!newest.sequence.is_empty()).then(BTreeSet::new);
        let mut layout = Layout { orders: BTreeMap::new(), sequence };
        for chart in charts {
            for path in chart.paths() {
                if layout.orders.contains_key(path) {
                    continue;
                }
                let order = lineage(path).find_map(|path| chart.states[path].order);
                layout.orders.insert(path.to_owned(), order);
                let is_renamed_into =
                    !newest.has_state(path) && lists(newest, &newest.migration.translate(path));
                if let Some(states) = &mut layout.sequence
                    && (lists(chart, path) || lists(newest, path) || is_renamed_into)
                {
                    states.insert(path.to_owned());
                }
            }
        }
        layout
    }

    fn order_of(&self, instance: &Instance) -> Option<Order> {
        self.orders.get(&instance.leaf).copied().flatten()
    }

    /// Sorts the instances with the same order. A field that is not set comes last.
    fn rank(&self, instance: &Instance) -> (u64, u64) {
        let key = self.order_of(instance).map_or(Some(0), |Order { field, is_descending }| {
            instance.context[field]
                .map(|value| if is_descending { u64::MAX - 1 - value } else { value })
        });
        (key.unwrap_or(u64::MAX), instance.entered)
    }

    /// The account in whose sequence the instance is.
    fn account_of(&self, instance: &Instance) -> Option<u64> {
        let is_inside = self.sequence.as_ref()?.contains(&instance.leaf) && !instance.has_ended();
        instance.context[Field::Account].filter(|_| is_inside)
    }
}

impl Queues {
    /// Whether `take` in `state` must wait for the build of a new sequence.
    fn holds(&self, state: &str) -> bool {
        let Some(pending) = self.pending.as_ref().filter(|_| self.changes_sequence) else {
            return false;
        };
        let mut listed = pending.sequence.iter().chain(&self.active.sequence).flatten();
        listed.any(|path| is_within(path, state))
    }

    /// Whether a change puts an instance at the end of a sequence. A migration never does.
    pub(super) fn joins(&self, old: &Instance, new: &Instance) -> bool {
        let pending = self.pending.as_ref().filter(|layout| layout.sequence.is_some());
        let layout = pending.unwrap_or(&self.active);
        old.chart.version == new.chart.version
            && layout.account_of(new).is_some_and(|it| layout.account_of(old) != Some(it))
    }
}

impl Model {
    /// Starts to build the indexes of a new version.
    pub(super) fn plan_queues(&mut self, machine: &'static str) {
        let mut charts: Vec<&Chart> = self.instances_of(machine).map(|it| &*it.chart).collect();
        charts.extend(self.versions(machine).last().map(|chart| &**chart));
        charts.sort_by_key(|chart| std::cmp::Reverse(chart.version));
        let pending = Layout::of(&charts);
        let active = self.queues.get(machine).map(|it| it.active.clone()).unwrap_or_default();
        let changes_sequence = match (&active.sequence, &pending.sequence) {
            (Some(old), Some(new)) => {
                old.symmetric_difference(new).any(|path| pending.orders.contains_key(path))
            }
            (old, new) => old != new,
        };
        self.queues.insert(machine, Queues { active, pending: Some(pending), changes_sequence });
    }

    /// Notes that a machine has no build in progress. How long one takes is not specified.
    pub(in crate::declared::generated) fn on_indexes_built(&mut self, machine: &str) {
        if let Some(queues) = self.queues.get_mut(machine)
            && let Some(pending) = queues.pending.take()
        {
            queues.active = pending;
        }
    }

    pub(super) fn take(&mut self, take: &TakeCommand, reply: &Reply) -> Outcome {
        self.check_take(take)?;
        self.fire_all_timers();
        let is_held = self.queues[take.machine.as_str()].holds(&take.state);
        self.count(TAKE_HELD, is_held);
        let taken = match &take.candidates {
            Some(ids) => self.take_candidates(take, ids, reply),
            None if is_held => Vec::new(),
            None => self.take_from_queue(take, reply),
        };
        if !taken.is_empty() {
            return Ok(text::taken(taken.iter().map(|key| key.id)));
        }
        let has_due_timers = self.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms);
        let is_undecided = take.candidates.is_some() || is_held || has_due_timers;
        Ok((if is_undecided { text::UNDECIDED } else { text::NO_MATCH }).to_owned())
    }

    /// Some leaf must have a transition for the event: of the newest version, or one that is in use.
    fn check_take(&self, take: &TakeCommand) -> Result<(), RejectionCode> {
        let newest = &**self.newest(&take.machine)?;
        let mut in_use: Vec<_> =
            self.instances_of(&take.machine).map(|it| (&*it.chart, &*it.leaf)).collect();
        in_use.sort_by_key(|(chart, _)| chart.version);
        let leaves = newest.paths().filter(|path| newest.is_leaf(path)).map(|leaf| (newest, leaf));
        let leaves: Vec<_> =
            leaves.chain(in_use).filter(|(_, leaf)| is_within(leaf, &take.state)).collect();
        let has_transition = |(chart, leaf): &(&Chart, &str)| {
            chart.handlers(leaf, &take.event).first().is_some_and(|(_, all)| !all.is_empty())
        };
        match leaves.first() {
            _ if leaves.iter().any(has_transition) => Ok(()),
            Some((chart, _)) if !chart.knows(&take.event) => Err(RejectionCode::UnknownEvent),
            Some(_) | None => Err(RejectionCode::NoTransition),
        }
    }

    fn take_candidates(&mut self, take: &TakeCommand, ids: &[String], reply: &Reply) -> Vec<Key> {
        let mut taken = Vec::new();
        for key in ids.iter().map(|id| Key::new(&take.machine, id)) {
            if taken.len() < take.max as usize
                && !taken.contains(&key)
                && let Some(step) = self.offer(take, key)
            {
                self.hand_out(take, step, reply);
                taken.push(key);
            }
        }
        taken
    }

    fn take_from_queue(&mut self, take: &TakeCommand, reply: &Reply) -> Vec<Key> {
        let layout = self.queues[take.machine.as_str()].active.clone();
        let replied = if let Reply::Taken(taken) = reply { &taken.instances[..] } else { &[] };
        // The instances that have been available since the command began. None may be passed over.
        let mut waiting: Vec<Instance> = self.instances_of(&take.machine).cloned().collect();
        waiting.sort_by_key(|instance| layout.rank(instance));
        let mut taken = Vec::new();
        while taken.len() < take.max as usize {
            let is_blocked =
                |it: &Instance| is_within(&it.leaf, &take.state) && !self.is_in_turn(it);
            self.count(TAKE_SEQUENCE, waiting.iter().any(is_blocked));
            waiting.retain(|it| !taken.contains(&it.key) && self.offer(take, it.key).is_some());
            self.count(TAKE_CHOSE, waiting.len() > 1);
            let is_first = |key: &Key| {
                let instance = &self.instances[key];
                let rival =
                    waiting.iter().find(|it| layout.order_of(it) == layout.order_of(instance));
                rival.is_none_or(|rival| layout.rank(instance) <= layout.rank(rival))
            };
            let named = replied.get(taken.len()).map(|it| Key::new(&take.machine, &it.id));
            let named =
                named.filter(|key| !taken.contains(key) && self.offer(take, *key).is_some());
            let Some(key) = named.filter(is_first).or(waiting.first().map(|it| it.key)) else {
                break;
            };
            let step = self.offer(take, key).expect("the instance is available");
            self.hand_out(take, step, reply);
            taken.push(key);
        }
        taken
    }

    /// What the event would do to an instance, if that is available.
    fn offer(&self, take: &TakeCommand, key: Key) -> Option<Macrostep> {
        let instance = self.instances.get(&key)?;
        let condition = take.condition.as_deref().map(Guard::of_condition);
        let is_available = is_within(&instance.leaf, &take.state)
            && instance.due_ms().is_none_or(|due_ms| due_ms > self.now_ms)
            && condition.is_none_or(|condition| condition.holds(&instance.context, None))
            && self.is_in_turn(instance);
        is_available.then(|| self.select(instance, &take.event, None).ok()?)?
    }

    fn is_in_turn(&self, instance: &Instance) -> bool {
        let queues = &self.queues[instance.key.machine];
        let account = queues.active.account_of(instance);
        let is_ahead = |other: &Instance| {
            other.joined < instance.joined && queues.active.account_of(other) == account
        };
        !queues.holds(&instance.leaf)
            && (account.is_none() || !self.instances_of(instance.key.machine).any(is_ahead))
    }

    /// The lease lasts within the outermost state that the transition has led into, or else within
    /// the state of the queue.
    fn hand_out(&mut self, take: &TakeCommand, mut step: Macrostep, reply: &Reply) {
        let Instance { key, leaf, .. } = &step.instance;
        let before = &self.instances[key].leaf;
        let entered = lineage(leaf).take_while(|path| !is_within(before, path)).last();
        let state = entered.unwrap_or(&take.state).to_owned();
        let replied = if let Reply::Taken(taken) = reply { &taken.instances[..] } else { &[] };
        let lease = replied.iter().find(|it| it.id == key.id).map(|it| it.lease);
        step.instance.lease = lease.map(|lease| Claim { lease, state });
        self.commit(step);
    }
}
