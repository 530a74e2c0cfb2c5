//! The instances of a state in the order in which `take` gives them out.
//!
//! There are three ways to read a queue. Without declarations, it is the age index. With an
//! `order`, a `sequence` or an equality on an indexed field, it is one range of the declared
//! indexes. If a `limit.per` can block the event, it is a merge of the lanes that are not blocked;
//! see [`index`](super::index).
//!
//! Only leaves have queues. That of a parent is a merge of theirs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::iter::{self, Peekable};

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;

use super::index::build::IndexSet;
use super::index::keys::{self, Bytes, Generation, Kind, NO_FILTER};
use super::index::layout::{Gate, Indexed, OrderId};
use super::instance::Loaded;
use super::log::EventId;
use super::machine::{Machine, Slot};
use super::{View, decode, id_from, key};
use crate::apply::cost::{LOOKUP_COST, SEEK_COST, VERSION_COST};
use crate::apply::reach::Reach;

/// After passing this many heads that are blocked or lie before the cursor, a queue continues in
/// plain order. That bounds the work between two items.
const MAX_PASSED_HEADS: usize = 256;

/// How far a queue has been read. It stays valid when instances change. After a build has replaced
/// the indexes, it stands for the start.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct QueueCursor {
    generation: Option<Generation>,
    /// Ranks are comparable only among leaves with the same `order`.
    ranks: BTreeMap<OrderId, Bytes>,
}

/// The place of an instance in a queue.
pub(crate) struct Place {
    generation: Option<Generation>,
    order: OrderId,
    rank: Bytes,
}

impl QueueCursor {
    /// Moves past an instance. All earlier ones must have been passed.
    pub(crate) fn pass(&mut self, Place { generation, order, rank }: Place) {
        if self.generation != generation {
            *self = QueueCursor { generation, ranks: BTreeMap::new() };
        }
        self.ranks.insert(order, rank);
    }
}

/// Ranks and ids, in ascending order.
type Ranked<'a> = Box<dyn Iterator<Item = (Bytes, String)> + 'a>;

/// Yields the place and the id of each instance, in take order.
///
/// Leaves with the same `order` are sorted together. Between different orders, the first instance
/// that has waited longest wins, so none of them starves.
pub(crate) struct Queue<'a> {
    generation: Option<Generation>,
    leaves: Vec<(OrderId, Ranked<'a>)>,
    /// The leaves whose next instance has not been read yet.
    unread: Vec<usize>,
    /// The next instance of each other leaf.
    fronts: BTreeMap<OrderId, Fronts>,
}

/// The next rank and id of several lists, with the number of the list.
type Fronts = BinaryHeap<Reverse<(Bytes, String, usize)>>;

impl Iterator for Queue<'_> {
    type Item = (Place, String);

    fn next(&mut self) -> Option<(Place, String)> {
        let generation = self.generation;
        if let [(order, ranked)] = &mut self.leaves[..] {
            return ranked.next().map(|(rank, id)| (Place { generation, order: *order, rank }, id));
        }
        for leaf in self.unread.drain(..) {
            let (order, ranked) = &mut self.leaves[leaf];
            let front = ranked.next().map(|(rank, id)| Reverse((rank, id, leaf)));
            self.fronts.entry(*order).or_default().extend(front);
        }
        let entered = |fronts: &Fronts| fronts.peek().map(|Reverse(it)| key::last_number(&it.0));
        let waiting = self.fronts.iter_mut().filter(|(_, fronts)| !fronts.is_empty());
        let (order, fronts) = waiting.min_by_key(|(_, fronts)| entered(fronts))?;
        let Reverse((rank, id, leaf)) = fronts.pop()?;
        self.unread.push(leaf);
        Some((Place { generation, order: *order, rank }, id))
    }
}

impl View {
    /// Iterates over the instances within `state`, of all versions, that come after `after`.
    ///
    /// It leaves out the instances that wait for their predecessor in a sequence. It may also leave
    /// out those that cannot take `event` or that violate one of the `equalities` on context
    /// fields, so callers must still check each instance. They must also check
    /// [`holds`](super::index::build::Indexes::holds) first.
    pub(crate) fn queue<'a>(
        &'a self,
        machine: &'a Machine,
        state: &str,
        event: &str,
        equalities: &[(String, Data)],
        after: &QueueCursor,
        meter: &'a Meter,
    ) -> Queue<'a> {
        let set = machine.indexes.active.as_ref();
        let generation = set.map(|set| set.generation);
        let filter = set.and_then(|set| set.layout.filter(equalities));
        let filter = filter.unwrap_or_else(|| NO_FILTER.to_vec());
        let mut by_leaf = BTreeMap::<&str, Vec<Slot>>::new();
        for slot in machine.occupied(state) {
            if machine.may_take(slot, event, meter) {
                by_leaf.entry(machine.path(slot)).or_default().push(slot);
            }
        }
        let open = |(state, slots): (&'a str, _)| {
            let order = set.and_then(|set| set.layout.order_of(state));
            let after = after.ranks.get(&order).filter(|_| after.generation == generation);
            let source =
                Source { view: self, machine, state, slots, filter: filter.clone(), meter };
            match set {
                Some(set) => (order, source.indexed(set, event, equalities, after.cloned())),
                None => (order, source.plain(after.map(Vec::as_slice))),
            }
        };
        let leaves: Vec<_> = by_leaf.into_iter().map(open).collect();
        Queue { generation, unread: (0..leaves.len()).collect(), leaves, fronts: BTreeMap::new() }
    }

    /// Whether no `sequence` keeps `take` from giving out an instance.
    pub(crate) fn is_in_turn(&self, machine: &Machine, loaded: &Loaded<'_>, meter: &Meter) -> bool {
        if machine.indexes.holds(loaded.state_name()) {
            return false;
        }
        let Some(IndexSet { generation, layout, .. }) = &machine.indexes.active else {
            return true;
        };
        let Some(sequence) = layout.sequence_in(loaded.state_name()) else { return true };
        meter.charge(LOOKUP_COST);
        Indexed::of(loaded).key_in(sequence).is_none_or(|key| {
            let first = self.first_in(*generation, &keys::sequence_lane(key));
            first.is_some_and(|first| first.id == loaded.id)
        })
    }
}

impl Machine {
    /// Whether `event` has a transition that no full `limit` without `per` rules out.
    fn may_take(&self, (version, state): Slot, event: &str, meter: &Meter) -> bool {
        let definition = self.definition(version);
        let is_full = |to| match definition.declared_limit(to) {
            Some((max, None)) => self.count_in(definition.state_name(to)) >= max,
            Some((_, Some(_))) | None => false,
        };
        meter.charge(VERSION_COST);
        meter.is_exhausted()
            || Reach::of(definition, state, event, meter).is_none_or(|it| it.can_avoid(is_full))
    }
}

/// What the queue of a leaf is read from.
struct Source<'a> {
    view: &'a View,
    machine: &'a Machine,
    state: &'a str,
    /// The versions of the state whose instances may take the event.
    slots: Vec<Slot>,
    filter: Bytes,
    meter: &'a Meter,
}

impl<'a> Source<'a> {
    /// All instances that pass the filter, including those that a limit blocks.
    fn plain(&self, after: Option<&[u8]>) -> Ranked<'a> {
        let is_sorted =
            |set: &&IndexSet| self.filter != NO_FILTER || set.layout.reorders(self.state);
        if let Some(set) = self.machine.indexes.active.as_ref().filter(is_sorted) {
            return self.open(&set.generation.queue(self.state, &self.filter, &[]), after);
        }
        let after = after.map(|rank| EventId(key::last_number(rank)));
        let by_age = self.view.by_age(self.machine, &self.slots, after, self.meter);
        Box::new(by_age.map(|(entered, id)| (entered.0.to_be_bytes().to_vec(), id)))
    }

    fn open(&self, prefix: &[u8], after: Option<&[u8]>) -> Ranked<'a> {
        self.meter.charge(SEEK_COST);
        Box::new(self.view.under(prefix, after).map(|(rank, id)| (rank, id_from(&id))))
    }

    fn indexed(
        self,
        set: &'a IndexSet,
        event: &str,
        equalities: &[(String, Data)],
        after: Option<Bytes>,
    ) -> Ranked<'a> {
        let fixed = |field: &str| equalities.iter().find(|(name, _)| name == field).map(|it| &it.1);
        let key = set.layout.sequence_in(self.state).and_then(|sequence| fixed(&sequence.per));
        if let Some(key) = key.filter(|key| **key != Data::Null) {
            let first = self.first_of_sequence(set, key);
            return Box::new(first.filter(|(rank, _)| Some(rank) > after.as_ref()).into_iter());
        }
        let mut gates = (0..).zip(&set.layout.gates).filter(|(_, gate)| gate.from == self.state);
        let Some((number, gate)) = gates.find(|(_, gate)| self.must_pass(gate, event)) else {
            return self.plain(after.as_deref());
        };
        // An equality on the `per` field names the lanes, one for each `max` that is in use.
        let group = |(version, _): &Slot| {
            let definition = self.machine.definition(*version);
            let (max, per) = definition.declared_limit(definition.state(&gate.to)?)?;
            let value = fixed(&definition.context()[per?].name)?;
            Some((max, value))
        };
        let groups: Option<BTreeSet<_>> = self.slots.iter().map(group).collect();
        let groups = groups.filter(|groups| groups.len() <= MAX_PASSED_HEADS);
        let heads: Heads<'a> = if groups.is_some() {
            Box::new(iter::empty())
        } else {
            self.meter.charge(SEEK_COST);
            let prefix = set.generation.key(Kind::Head, &[&[number], &self.filter]);
            Box::new(self.view.under(&prefix, None).map(|(rank, head)| (rank, decode(&head))))
        };
        let mut merge = Merge {
            source: self,
            set,
            heads: heads.peekable(),
            passed: 0,
            after,
            lanes: Vec::new(),
            fronts: BinaryHeap::new(),
            last_lane: None,
            plain: None,
        };
        for (max, value) in groups.into_iter().flatten() {
            let group = keys::group(number, max, &keys::value(value));
            if !merge.is_full(&group) {
                merge.lanes.push((group, None));
                merge.advance(merge.lanes.len() - 1);
            }
        }
        Box::new(merge)
    }

    fn first_of_sequence(&self, set: &IndexSet, key: &Data) -> Option<(Bytes, String)> {
        self.meter.charge(2 * LOOKUP_COST);
        let first = self.view.first_in(set.generation, &keys::sequence_lane(key))?;
        let loaded = self.view.load_indexed(self.machine, &first.id, self.meter);
        let rank =
            (loaded.state_name() == self.state).then(|| set.layout.rank(&Indexed::of(&loaded)));
        Some((rank?, first.id))
    }

    /// Whether an instance cannot take `event` while its group at `gate` is full. That does not
    /// hold if a transition has a fallback or changes the group, for example. Instances whose
    /// version has no such limit are in a group that is never full.
    fn must_pass(&self, gate: &Gate, event: &str) -> bool {
        let mut is_used = false;
        let is_sound = self.slots.iter().all(|&(version, state)| {
            let definition = self.machine.definition(version);
            let is_per_key = |to: &_| matches!(definition.declared_limit(*to), Some((_, Some(_))));
            let to = definition.state(&gate.to).filter(is_per_key);
            is_used |= to.is_some();
            self.meter.charge(VERSION_COST);
            to.is_none_or(|to| {
                let reach = Reach::of(definition, state, event, self.meter);
                reach.is_some_and(|reach| reach.gates().any(|gate| gate == to))
            })
        });
        is_sound && is_used
    }
}

/// The rank of each head, with its group and its id.
type Heads<'a> = Box<dyn Iterator<Item = (Bytes, (Bytes, String))> + 'a>;

/// Merges the lanes at a gate whose group is not full. A lane is opened only when its head has been
/// yielded and more is wanted.
struct Merge<'a> {
    source: Source<'a>,
    set: &'a IndexSet,
    heads: Peekable<Heads<'a>>,
    passed: usize,
    /// The rank that was yielded last, or that of the cursor.
    after: Option<Bytes>,
    /// The group of each lane that has been reached, and its remaining members if it is open.
    lanes: Vec<(Bytes, Option<Ranked<'a>>)>,
    /// The next member of each open lane.
    fronts: Fronts,
    /// The lane whose member was yielded last.
    last_lane: Option<usize>,
    /// Replaces all of the above after too many heads were passed.
    plain: Option<Ranked<'a>>,
}

impl Merge<'_> {
    fn is_full(&self, group: &[u8]) -> bool {
        let Source { view, machine, meter, .. } = self.source;
        meter.charge(LOOKUP_COST);
        view.is_full(machine, &self.set.layout, group)
    }

    fn advance(&mut self, lane: usize) {
        let (group, members) = &mut self.lanes[lane];
        let members = members.get_or_insert_with(|| {
            let prefix = self.set.generation.key(Kind::Member, &[group, &self.source.filter]);
            self.source.open(&prefix, self.after.as_deref())
        });
        self.fronts.extend(members.next().map(|(rank, id)| Reverse((rank, id, lane))));
    }
}

impl Iterator for Merge<'_> {
    type Item = (Bytes, String);

    fn next(&mut self) -> Option<(Bytes, String)> {
        if let Some(lane) = self.last_lane.take() {
            self.advance(lane);
        }
        let (rank, id, lane) = loop {
            if let Some(plain) = &mut self.plain {
                return plain.next();
            }
            let front = self.fronts.peek().map(|Reverse((rank, ..))| rank);
            let head = self.heads.next_if(|(rank, _)| front.is_none_or(|front| rank < front));
            let Some((rank, (group, id))) = head else { break self.fronts.pop()?.0 };
            if !self.is_full(&group) {
                let lane = self.lanes.len();
                self.lanes.push((group, None));
                if Some(&rank) > self.after.as_ref() {
                    break (rank, id, lane);
                }
                self.advance(lane);
            }
            self.passed += 1;
            if self.passed == MAX_PASSED_HEADS {
                self.plain = Some(self.source.plain(self.after.as_deref()));
            }
        };
        (self.after, self.last_lane) = (Some(rank.clone()), Some(lane));
        Some((rank, id))
    }
}
