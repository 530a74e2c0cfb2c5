//! Checks that the slots of a limit go to the instances that wait for it, in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::incident::{WaitReason, WaitingWork};
use quorate_api::instance::Instance;
use quorate_definition::{Actions, Transition};
use quorate_machine::{StateId, View, is_within_path};
use serde_json::Value;

use super::feed::Change;
use super::{Account, Address, Backlog, Check, Counter, Described, Ledger, describe};
use crate::abstentions::{Excuse, Subject};

/// The name of the event, the wait and the incident of an `always` that has met a full state.
pub(super) const ALWAYS: &str = "(always)";

const IN_ORDER: &str = "waiters for one limit and key are served in order";
const NO_FREE_SLOT: &str = "no slot stays free while an instance waits for it";
const NOT_STUCK: &str = "each unfinished instance has an event, a timer, open work, a position in a queue, or an incident";

/// The path of a limited state, and the value of its `per` field if it has one.
pub(super) type Pool = (Arc<str>, Option<Value>);

#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    waiters: BTreeMap<Address, Waiter>,
    /// The slots that instances have taken in the current step, without an operator's help.
    taken: Vec<(Address, Pool)>,
}

/// An instance whose `always` waits. It has received its position between two steps.
#[derive(Clone, Debug)]
struct Waiter {
    /// Leaves out the pools whose key depends on the actions of the transition.
    pools: Vec<Pool>,
    first_step: u64,
    last_step: u64,
}

/// The waits of the `always` transitions of an instance, for a limit or for the quota.
fn waits(instance: &Instance) -> impl Iterator<Item = &WaitingWork> {
    let is_own = |it: &&WaitingWork| it.machine == instance.machine && it.instance == instance.id;
    instance.waiting.iter().filter(is_own).filter(|it| it.name == ALWAYS)
}

impl Queues {
    /// Accepts the slots that an instance has acquired in the current step, even if others wait for
    /// them.
    pub(super) fn excuse(&mut self, address: &Address) {
        self.taken.retain(|(other, _)| other != address);
    }
}

impl Account {
    pub(super) fn always(&self) -> impl Iterator<Item = &Transition> {
        self.definition.active(&self.states).flat_map(|state| &state.always)
    }

    fn pool(&self, state: StateId, context: &serde_json::Map<String, Value>) -> Option<Pool> {
        let (_, per) = self.definition.declared_limit(state)?;
        let name = per.map(|field| &*self.definition.context()[field].name);
        let key = name.map(|name| context.get(name).cloned().unwrap_or_default());
        Some((self.definition.shared_state(state), key))
    }

    /// The limited states in whose queues the instance says that it waits.
    fn awaited_states(&self, instance: &Instance) -> Vec<StateId> {
        let queues = waits(instance).filter(|it| it.reason == WaitReason::Limit);
        let state = |work: &WaitingWork| self.definition.state(work.message.split('"').nth(1)?);
        queues.map(|work| state(work).expect("the message quotes the state")).collect()
    }

    /// Returns `None` if an `always` may assign the `per` field on its way into `state`.
    fn awaited_pool(&self, state: StateId, instance: &Instance) -> Option<Pool> {
        let definition = &self.definition;
        let (_, per) = definition.declared_limit(state)?;
        let assigns =
            |actions: &Actions| actions.assign.iter().flatten().any(|(it, _)| Some(*it) == per);
        let targets = self.always().filter_map(|it| it.target);
        let mut entered = targets.flat_map(|it| {
            definition.active_states(&definition.configuration(it)).collect::<Vec<_>>()
        });
        let may_change = self.always().any(|it| assigns(&it.actions))
            || definition.active(&self.states).any(|it| assigns(&it.exit))
            || entered.any(|it| assigns(&definition.node(it).entry));
        self.pool(state, &instance.context).filter(|_| !may_change)
    }

    /// Checks that an instance which an unguarded `always` must move has a position or an incident.
    /// The checks of timers, runs and compensations cover the other ways out of a state.
    pub(super) fn check_is_not_stuck(
        &self,
        address: &Address,
        instance: &Instance,
        backlog: &Backlog,
    ) -> Check {
        let definition = &self.definition;
        let enters_limit = |leaf| {
            definition.limits(leaf).any(|(state, ..)| !definition.is_active(&self.states, state))
        };
        // A transition that changes nothing hides the later ones.
        let mut exits = self.always().map_while(|it| {
            let next = definition.initial_leaf(it.target?);
            (!definition.is_active(&self.states, next)).then_some((it, next))
        });
        // Forcing and importing take no `always`, but they do queue an instance.
        let must_leave = !instance.is_final
            && exits
                .any(|(it, next)| it.guard.is_none() && (!self.is_placed || enters_limit(next)));
        ensure!(
            !must_leave || waits(instance).next().is_some() || backlog.has(address, ALWAYS),
            NOT_STUCK,
            "an `always` is neither taken nor queued: {instance:?}"
        );
        Ok(())
    }
}

impl Ledger {
    /// Notes the slots that an instance has after a revision.
    pub(super) fn update_slots(&mut self, address: &Address, change: &Change<'_>) {
        let account = self.account(address);
        let context = change.record.context.as_ref().expect("it has the journal");
        let states = account.definition.ancestors(account.states.state());
        let pools: Vec<Pool> = states.filter_map(|state| account.pool(state, context)).collect();
        let before = std::mem::replace(&mut account.pools, pools.clone());
        let taken = pools.into_iter().filter(|it| !before.contains(it) && !change.is_by_operator());
        self.queues.taken.extend(taken.map(|pool| (address.clone(), pool)));
    }

    /// Checks that the current step has given no slot to an instance while an earlier one waited.
    pub(super) fn follow_queues(&mut self, view: &View) -> Check {
        let Queues { waiters: before, taken } = std::mem::take(&mut self.queues);
        for address in self.touched.iter().chain(before.keys()) {
            let account = self.instances.get(address).filter(|it| it.definition.has_limits());
            let Some(account) = account else { continue };
            let instance = &describe(view, address);
            if waits(instance).next().is_none() {
                continue;
            }
            let states = account.awaited_states(instance);
            let pools: Vec<_> =
                states.iter().filter_map(|it| account.awaited_pool(*it, instance)).collect();
            let known = before.get(address);
            if known.is_none() {
                self.tally.offer(Subject::Waiters, 1);
                self.tally.abstain(Excuse::UnknownKey, (pools.len() < states.len()).into());
            }
            let kept = known.filter(|it| it.pools == pools && !self.touched.contains(address));
            let first_step = known.map_or(self.step, |it| it.first_step);
            let last_step = kept.map_or(self.step, |it| it.last_step);
            self.queues.waiters.insert(address.clone(), Waiter { pools, first_step, last_step });
        }
        for (address, pool) in taken {
            let arrival = before.get(&address).map_or(self.step, |it| it.first_step);
            let others = self
                .queues
                .waiters
                .iter()
                .filter(|(other, it)| other.0 == address.0 && it.pools.contains(&pool));
            let Some((first, waiter)) = others.min_by_key(|(_, it)| it.last_step) else { continue };
            ensure!(
                arrival <= waiter.last_step,
                IN_ORDER,
                "a waiter was overtaken: {first:?} by {address:?} for {pool:?}"
            );
            self.count(Counter::ServedBeforeOthers);
        }
        Ok(())
    }

    /// No job may be queued.
    pub(super) fn check_no_slot_is_free(&self, described: &Described) -> Check {
        let mut queues = Vec::new();
        for (address, account) in &self.instances {
            let states = account.awaited_states(&described[address]).into_iter();
            queues.extend(states.map(|state| (address, account, state)));
        }
        for &(address, account, state) in &queues {
            let path = account.definition.state_name(state);
            // The head of the queue may belong to a version with a lower limit.
            let maximums =
                queues.iter().filter_map(|(other, Account { definition, .. }, state)| {
                    let is_same = other.0 == address.0 && definition.state_name(*state) == path;
                    definition.declared_limit(*state).filter(|_| is_same).map(|(max, _)| max)
                });
            let pool = account.awaited_pool(state, &described[address]).filter(|it| it.1.is_some());
            let occupants = self.instances.iter().filter(|(other, it)| {
                other.0 == address.0
                    && is_within_path(it.states.name(), path)
                    && pool.as_ref().is_none_or(|pool| it.pools.contains(pool))
            });
            ensure!(
                maximums.min() <= Some(occupants.count() as u64),
                NO_FREE_SLOT,
                "an instance waits: {address:?} for {path} with {pool:?}"
            );
        }
        Ok(())
    }
}
