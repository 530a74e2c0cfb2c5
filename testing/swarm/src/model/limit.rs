//! The limits of states and their queues, as `docs/guides/state-limits.md` describes them.

use quorate_api::incident::WorkKind;

use super::blocked::Work;
use super::coverage::{
    DEQUEUE_FAILED, DEQUEUED, POSITION_KEPT, QUEUE_CHANGED, QUEUED, QUEUED_BEHIND_OTHER,
    QUEUED_BY_OPERATOR, QUEUED_TWICE,
};
use super::macrostep::Macrostep;
use super::{Instance, Model};
use crate::definitions::chart::lineage;
use crate::definitions::data::Field;
use crate::model::Key;
use crate::model::observe::{Cause, Subject};

/// The limit of a state, for one value of its `per` field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Pool {
    state: String,
    group: Option<(Field, Option<u64>)>,
    /// It can differ between versions, which still share the occupants and the queue.
    max: usize,
}

/// The queues in which an instance waits.
#[derive(Clone, Debug)]
pub(super) struct Position {
    pub(super) ticket: u64,
    since_ms: u64,
    pools: Vec<Pool>,
}

/// The queues in which a macrostep leaves its instance.
#[derive(Clone, Debug, Default)]
pub(super) struct Awaited {
    pools: Vec<Pool>,
    keeps_ticket: bool,
}

impl Pool {
    fn is_shared_with(&self, other: &Pool) -> bool {
        self.state == other.state && self.group == other.group
    }
}

impl Awaited {
    /// The first pool decides whether the instance keeps its ticket.
    pub(super) fn add(&mut self, pool: Pool, keeps_ticket: bool) {
        self.keeps_ticket |= self.pools.is_empty() && keeps_ticket;
        if !self.pools.contains(&pool) {
            self.pools.push(pool);
        }
    }
}

impl Instance {
    /// The pools that it occupies, innermost first.
    pub(super) fn pools(&self) -> Vec<Pool> {
        let pool = |path: &str| {
            let limit = self.chart.states[path].limit?;
            let group = limit.per.map(|field| (field, self.context[field]));
            Some(Pool { state: path.to_owned(), group, max: limit.max })
        };
        lineage(&self.leaf).filter_map(pool).collect()
    }

    pub(super) fn ticket(&self) -> Option<u64> {
        self.position.as_ref().map(|it| it.ticket)
    }

    /// The limited state of each queue in which it waits, and since when.
    pub(super) fn queue_summaries(&self) -> Vec<(String, u64)> {
        let Some(Position { since_ms, pools, .. }) = &self.position else { return Vec::new() };
        pools.iter().map(|pool| (pool.state.clone(), *since_ms)).collect()
    }

    fn awaited_pools(&self) -> impl Iterator<Item = &Pool> {
        self.position.iter().flat_map(|it| &it.pools)
    }
}

impl Model {
    fn occupants(&self, machine: &str, pool: &Pool) -> usize {
        let counts = |it: &&Instance| match pool.group {
            None => it.is_in(&pool.state),
            Some(_) => it.pools().iter().any(|own| own.is_shared_with(pool)),
        };
        self.instances_of(machine).filter(counts).count()
    }

    /// Whether another instance is ahead of `ticket` in the queue of `pool`.
    fn is_behind(&self, key: Key, ticket: Option<u64>, pool: &Pool) -> bool {
        self.instances_of(key.machine).any(|other| {
            other.key != key
                && other.awaited_pools().any(|it| it.is_shared_with(pool))
                && (ticket.is_none() || other.ticket() < ticket)
        })
    }

    /// Whether `pool` has no slot for an instance that has `ticket`, and `occupies` these pools.
    pub(super) fn is_full(
        &self,
        key: Key,
        occupies: &[Pool],
        ticket: Option<u64>,
        pool: &Pool,
    ) -> bool {
        self.occupants(key.machine, pool) >= pool.max + usize::from(occupies.contains(pool))
            || self.is_behind(key, ticket, pool)
    }

    /// Whether each pool has a slot that `new` occupies and `old` did not.
    pub(super) fn admits(&self, old: Option<&Instance>, new: &Instance) -> bool {
        let before = old.map(Instance::pools).unwrap_or_default();
        let is_full = |pool| self.is_full(new.key, &before, new.ticket(), pool);
        new.pools().iter().all(|pool| before.contains(pool) || !is_full(pool))
    }

    /// The instances that are first in a queue whose limit has a free slot.
    pub(super) fn admissible_heads(&self) -> impl Iterator<Item = &Instance> {
        self.instances.values().filter(|it| {
            it.awaited_pools().any(|pool| !self.is_full(it.key, &[], it.ticket(), pool))
        })
    }

    /// Moves an instance to the queues in which a macrostep has left it.
    pub(super) fn update_position(&mut self, instance: &mut Instance, awaited: Awaited) {
        self.blocked.remove(&Work::Always(instance.address()));
        let Awaited { pools, keeps_ticket } = awaited;
        let kept = instance.position.take().filter(|_| keeps_ticket);
        if pools.is_empty() {
            return;
        }
        let is_behind = pools.iter().any(|pool| self.is_behind(instance.key, None, pool));
        self.count(if kept.is_some() { POSITION_KEPT } else { QUEUED }, true);
        self.count(QUEUE_CHANGED, kept.as_ref().is_some_and(|it| it.pools != pools));
        self.count(QUEUED_BEHIND_OTHER, kept.is_none() && is_behind);
        self.count(QUEUED_TWICE, pools.len() > 1);
        instance.position = Some(match kept {
            Some(kept) => Position { pools, ..kept },
            None => Position { ticket: self.next_sequence(), since_ms: self.now_ms, pools },
        });
    }

    pub(super) fn count_forced_position(&mut self, step: &Macrostep) {
        self.count(
            QUEUED_BY_OPERATOR,
            step.awaited.as_ref().is_some_and(|it| !it.pools.is_empty()),
        );
    }

    /// Takes the `always` transitions of an instance that has reached the head of a queue, or whose
    /// incident an operator retries. If they fail, it leaves its queues.
    pub(super) fn take_always(&mut self, key: Key) {
        let mut instance = self.instances[&key].clone();
        let owner = instance.address();
        let result = self.check_not_timed_out(&instance);
        let result = result.and_then(|()| Macrostep::new(&instance, self.now_ms).settle(self));
        match result.and_then(|step| self.check_step(&instance, step)) {
            // Each generated `always` exits a state.
            Ok(step) if step.has_exited => {
                self.count(DEQUEUED, true);
                self.commit(step);
                return;
            }
            Ok(step) => self.update_position(&mut instance, step.awaited.unwrap_or_default()),
            Err(_) => {
                self.count(DEQUEUE_FAILED, true);
                instance.position = None;
                let subject = Subject::new(WorkKind::Transition, "(always)");
                self.block(Work::Always(owner), owner, subject, Cause::failed_transition());
            }
        }
        self.instances.insert(key, instance);
    }
}
