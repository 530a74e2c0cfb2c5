//! The parts of `take` that run outside of apply: scanning a queue for candidates, and finding the
//! waiting workers for which a change matters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::outcome::Committed;
use quorate_definition::expr::{Data, Expression, Scope};
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, TimerKind, ancestor_paths, is_within_path};
use serde_json::{Map, Value};

use super::{QueryError, reading};
use crate::apply::cost::LOOKUP_COST;
use crate::apply::limit::{Limit, Occupancy, entered_limits};
use crate::apply::reach::{Reach, reads_time};
use crate::apply::take::{Effect, Search};
use crate::command::{MAX_CANDIDATES, TakeCommand};
use crate::store::View;
use crate::store::event::EventKind;
use crate::store::instance::Loaded;
use crate::store::machine::{Handle, Machine};
use crate::store::queue::QueueCursor;

/// How many more candidates a scan nominates than the worker wants. Workers with the same filter
/// find the same instances, and each should still get one.
const SPARE_CANDIDATES: usize = 64;
/// The most events that one call of [`View::changes`] reads.
const MAX_CHANGES: usize = 4_096;
/// How many instances at the front of a queue [`View::offer`] looks at.
const MAX_FRONT: usize = 32;

/// The progress of a search through a queue; see [`View::scan_queue`].
#[derive(Clone, Debug, Default)]
pub struct Scan {
    after: QueueCursor,
    /// The instances that could take the event, in take order. Remove them to search for more.
    pub candidates: Vec<String>,
    /// Whether the scan has reached the end of the queue.
    pub is_complete: bool,
    /// The work so far, in the units of a [`Meter`].
    pub cost: usize,
}

/// A worker that waits for an instance. It keeps its filter in parsed form.
#[derive(Clone, Debug)]
pub struct Waiter {
    take: TakeCommand,
    actor: Option<String>,
    /// By version. `None`: the filter is invalid for the fields of that version.
    filters: BTreeMap<Handle, Option<Expression>>,
}

/// What has happened to a machine, as far as it concerns waiters; see [`View::changes`].
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// The instances that have changed in one of the states, or have entered it.
    pub arrivals: Vec<String>,
    /// Whether a limit or a sequence may have released instances that have not changed themselves.
    pub may_unblock: bool,
    /// Whether the machine was defined or deleted, or the feed has lost its events.
    pub is_unknown: bool,
    /// The position up to which the feed was read.
    pub through: LogPosition,
}

/// The result of [`View::offer`].
#[derive(Clone, Debug, Default)]
pub struct Offers {
    /// For each waiter, the instances that were set aside for it.
    pub ids: Vec<Vec<String>>,
    /// Whether some instances were not offered, so that the waiters have to search themselves.
    pub is_partial: bool,
    /// The work that was done, in the units of a [`Meter`].
    pub cost: usize,
}

impl Waiter {
    /// Creates a waiter for a command and the actor that would propose it.
    pub fn new(take: TakeCommand, actor: Option<String>) -> Waiter {
        Waiter { take, actor, filters: BTreeMap::new() }
    }

    /// Whether an instance that passes both filters has the same fate with both waiters.
    fn proposes_like(&self, other: &Waiter) -> bool {
        let (one, two) = (&self.take, &other.take);
        (&one.event, &one.data, &one.roles, &self.actor)
            == (&two.event, &two.data, &two.roles, &other.actor)
    }

    /// A quick test of the filter alone, which does not parse it again.
    fn may_want(&mut self, loaded: &Loaded<'_>, now_ms: u64, meter: &Meter) -> bool {
        let (Loaded { id, instance, definition, .. }, state) = (loaded, loaded.state_name());
        let Some(text) = &self.take.condition else { return true };
        let parse = || Expression::parse_filter(text, definition.context()).ok();
        let filter = self.filters.entry(loaded.version).or_insert_with(parse);
        let (context, created_ms) = (&instance.context, instance.created_ms);
        let scope = Scope { context, state, id, now_ms, created_ms, ..Scope::empty(meter) };
        meter.start_instance();
        filter.as_ref().is_some_and(|filter| filter.eval(&scope) == Ok(Data::Bool(true)))
    }
}

impl View {
    /// Continues a search for instances that `take` could take at `now_ms` (Unix time). It stops
    /// after about `budget` units of work, or when it has enough candidates.
    ///
    /// Returns `false` if the command would be rejected; propose it to learn why. It finds nothing
    /// while the queue [is held](Self::is_held).
    ///
    /// ```
    /// use quorate_machine::{Registry, Scan, TakeCommand};
    ///
    /// let (view, mut scan) = (Registry::new().view(), Scan::default());
    /// let take = TakeCommand::new("lifecycle", "Init", "start");
    /// while !scan.is_complete && scan.candidates.is_empty() {
    ///     assert!(view.scan_queue(&take, None, 0, &mut scan, 10_000)?);
    /// }
    /// assert!(scan.candidates.is_empty());
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the store fails.
    pub fn scan_queue(
        &self,
        take: &TakeCommand,
        actor: Option<&str>,
        now_ms: u64,
        scan: &mut Scan,
        budget: usize,
    ) -> Result<bool, QueryError> {
        let Some(machine) = self.head.machines.get(take.machine.as_str()) else { return Ok(false) };
        let Ok(mut search) = Search::new(machine, take, actor, now_ms, &Meter::default()) else {
            return Ok(false);
        };
        let (meter, enough) = (Meter::new(budget), take.max as usize + SPARE_CANDIDATES);
        reading(|| {
            let mut queue = search.queue(self, machine, &scan.after, &meter);
            while scan.candidates.len() < enough.min(MAX_CANDIDATES) {
                let Some((place, id)) = queue.next() else {
                    scan.is_complete = true;
                    break;
                };
                scan.after.pass(place);
                if search.check(self, machine, &id, &meter).is_some() {
                    scan.candidates.push(id);
                }
                if meter.is_exhausted() {
                    break;
                }
            }
            scan.cost += meter.spent();
            Ok(true)
        })
    }

    /// Returns whether `take` has to wait until a change to the machine's `sequence` has been built.
    /// Until then, it is not known which instances can be taken.
    pub fn is_held(&self, take: &TakeCommand) -> bool {
        let machine = self.head.machines.get(take.machine.as_str());
        machine.is_some_and(|machine| machine.indexes.holds(&take.state))
    }

    /// Returns whether an instance may become available to `take` by the passing of time alone,
    /// without an event in the feed. That is so if the filter or the transition reads the time, or
    /// if the instance has an `after` timer, which hides it while overdue and may then do nothing.
    pub fn depends_on_time(&self, take: &TakeCommand) -> bool {
        let meter = &Meter::default();
        let in_version = |definition: &Arc<Definition>| {
            let Some(state) = definition.state(&take.state) else { return false };
            definition.leaves(state).any(|leaf| {
                meter.charge(LOOKUP_COST);
                let mut timers = definition.timers(leaf).map(|timer| definition.timer(timer));
                meter.is_exhausted()
                    || timers.any(|timer| timer.kind == TimerKind::After)
                    || Reach::of(definition, leaf, &take.event, meter)
                        .is_none_or(|reach| reach.depends_on_time())
            })
        };
        let machine = self.head.machines.get(take.machine.as_str());
        take.condition.as_deref().is_some_and(reads_time)
            || machine.is_some_and(|machine| machine.live_versions().any(in_version))
    }

    /// Returns the context that an instance had after `transition`, or `None` if the instance or
    /// that part of its history no longer exists.
    ///
    /// # Errors
    /// If the store fails.
    pub fn context_after(
        &self,
        machine: &str,
        id: &str,
        transition: &Committed,
    ) -> Result<Option<Map<String, Value>>, QueryError> {
        let records = match self.history(machine, id, Some(transition.revision), 1) {
            Ok(page) => page.records,
            Err(error @ QueryError::Storage { .. }) => return Err(error),
            Err(_) => return Ok(None),
        };
        // The index tells the instance from a later one with the same id.
        let record = records.into_iter().next().filter(|record| record.index == transition.index);
        Ok(record.map(|record| record.context.unwrap_or_default()))
    }

    /// Returns whether a machine has events after `after`. This does not read the disk.
    pub fn has_changes(&self, machine: &str, after: LogPosition) -> bool {
        self.head.feed.shares.get(machine).is_none_or(|share| share.end > after)
    }

    /// Reads a bounded number of a machine's events after `after`, for waiters on `states`.
    ///
    /// # Errors
    /// If the store fails.
    pub fn changes(
        &self,
        machine: &str,
        states: &BTreeSet<String>,
        after: LogPosition,
    ) -> Result<Changes, QueryError> {
        let found = self.head.machines.get(machine);
        let Some(found) = found.filter(|_| after >= self.head.feed.start_of(machine).position)
        else {
            let through = after.max(self.head.feed.end);
            return Ok(Changes { is_unknown: true, through, ..Changes::default() });
        };
        let (mut changes, mut events) = (Changes::default(), 0);
        let through = reading(|| {
            Ok(self.scan(after, Some(machine), |event| {
                if events == MAX_CHANGES {
                    return false;
                }
                events += 1;
                // Events without an id are about the machine itself.
                changes.is_unknown |= event.id.is_empty();
                changes.may_unblock |= !matches!(event.kind, EventKind::Created { .. });
                let mut entered = event.kind.target().into_iter().flat_map(ancestor_paths);
                if entered.any(|state| states.contains(state)) {
                    changes.arrivals.push(event.id.to_owned());
                }
                true
            }))
        })?;
        let can_block = |definition: &Arc<Definition>| {
            definition.sequence().is_some()
                || definition.states().any(|state| definition.declared_limit(state).is_some())
        };
        let may_unblock = changes.may_unblock && found.live_versions().any(can_block);
        Ok(Changes { may_unblock, through, ..changes })
    }

    /// Sets each instance of `ids` aside for the first of the `waiters` that could take it at
    /// `now_ms` (Unix time) and still has room. With `and_front`, does the same for the first
    /// instances in the waiters' queues. Skips those in `reserved`. The work is bounded.
    ///
    /// # Errors
    /// If the store fails.
    pub fn offer(
        &self,
        machine: &str,
        (mut ids, and_front): (Vec<String>, bool),
        reserved: &BTreeSet<String>,
        waiters: &mut [&mut Waiter],
        now_ms: u64,
    ) -> Result<Offers, QueryError> {
        let mut offers = Offers { ids: vec![Vec::new(); waiters.len()], ..Offers::default() };
        let Some(machine) = self.head.machines.get(machine) else { return Ok(offers) };
        let meter = &Meter::default();
        reading(|| {
            let queues: BTreeSet<_> = (waiters.iter().filter(|_| and_front))
                .map(|waiter| (&waiter.take.state, &waiter.take.event))
                .collect();
            for (state, event) in queues {
                let queue = self.queue(machine, state, event, &[], &QueueCursor::default(), meter);
                let front: Vec<_> = queue.take(MAX_FRONT).map(|(_, id)| id).collect();
                offers.is_partial |= front.len() == MAX_FRONT;
                ids.extend(front);
            }
            let (mut seen, mut admitted) = (BTreeSet::new(), Vec::new());
            let mut room: usize = waiters.iter().map(|waiter| waiter.take.max as usize).sum();
            for id in ids.iter().filter(|id| !reserved.contains(*id) && seen.insert(*id)) {
                if room == 0 || meter.is_exhausted() {
                    offers.is_partial = true;
                    break;
                }
                meter.charge(LOOKUP_COST);
                let Some(loaded) = self.load(machine, id, meter) else { continue };
                let mut refused: Option<&Waiter> = None;
                for (waiter, offered) in waiters.iter_mut().zip(&mut offers.ids) {
                    if meter.is_exhausted() {
                        offers.is_partial = true;
                        break;
                    }
                    meter.charge(1);
                    if !is_within_path(loaded.state_name(), &waiter.take.state)
                        || offered.len() >= waiter.take.max as usize
                        || refused.is_some_and(|other| waiter.proposes_like(other))
                        || !waiter.may_want(&loaded, now_ms, meter)
                    {
                        continue;
                    }
                    let is_available =
                        Search::new(machine, &waiter.take, waiter.actor.as_deref(), now_ms, meter)
                            .ok()
                            .and_then(|mut search| search.decide(self, machine, &loaded, meter))
                            .is_some_and(|it| {
                                self.admit_offer(machine, &loaded, &it, &mut admitted)
                            });
                    if is_available {
                        offered.push(id.clone());
                        room -= 1;
                        break;
                    }
                    refused = Some(&**waiter);
                }
            }
            offers.cost = meter.spent();
            Ok(offers)
        })
    }

    /// Counts an offer against the limits that it enters, so that one free slot wakes only one
    /// waiter. `admitted` has the state and the group of each limit that earlier offers enter.
    fn admit_offer(
        &self,
        machine: &Machine,
        Loaded { instance, definition, .. }: &Loaded<'_>,
        (_, change): &Effect,
        admitted: &mut Vec<(String, Option<Data>)>,
    ) -> bool {
        let to = (change.to, change.context.as_deref().unwrap_or(&instance.context));
        let entered = || entered_limits(definition, Some((instance.state, &instance.context)), to);
        let has_room = |limit: Limit<'_>| {
            let offered = admitted.iter().map(|(state, group)| (state.as_str(), group.as_ref()));
            let offered = offered.filter(|it| *it == (limit.state, limit.group)).count() as u64;
            Occupancy { machine, view: self }.count(limit) + offered < limit.max
        };
        let fits = entered().all(has_room);
        if fits {
            admitted.extend(entered().map(|it| (it.state.to_owned(), it.group.cloned())));
        }
        fits
    }
}

impl Machine {
    /// The newest version, and those that have instances.
    fn live_versions(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.populations.keys().map(|version| self.definition(*version))
    }
}
