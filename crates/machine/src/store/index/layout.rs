//! Which indexes a machine declares, and where an instance appears in them.
//!
//! States and fields are given by name, so that one layout covers the instances of all versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, StateId, ancestor_paths, field};
use serde::{Deserialize, Serialize};

use super::keys::{self, Bytes};
use crate::apply::reach::Reach;
use crate::store::instance::Loaded;
use crate::store::log::EventId;
use crate::store::machine::Machine;

/// Bounds the work of one transition. Beyond it, `take` has to scan past blocked instances.
const MAX_GATES: usize = 16;

/// Stands for one `order` within a layout. `None` is first in, first out.
pub(crate) type OrderId = Option<usize>;

/// The declarations from which the entries of an instance follow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// The fields in `indexes`.
    pub(crate) fields: Vec<String>,
    /// The fields of each distinct `order`, and whether each is descending.
    orders: Vec<Vec<(String, bool)>>,
    /// For each state that has or inherits an `order`, its position in `orders`.
    ordered: BTreeMap<String, usize>,
    pub(crate) sequence: Option<Sequence>,
    pub(crate) gates: Vec<Gate>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sequence {
    pub(crate) per: String,
    /// The listed states and their descendants.
    pub(crate) states: BTreeSet<String>,
}

/// A leaf with an event that leads only into the state `to`, which has a `limit.per`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Gate {
    pub(crate) from: String,
    pub(crate) to: String,
}

impl Layout {
    /// The layout of the newest version. A state that it lacks keeps what the last version that had
    /// the state declares for it.
    pub(super) fn of(machine: &Machine) -> Layout {
        let latest = machine.latest();
        let name = |field: &usize| latest.context()[*field].name.clone();
        let sequence = latest.sequence().map(|sequence| name(&sequence.per));
        let mut layout = Layout {
            fields: latest.indexes().iter().map(name).collect(),
            sequence: sequence.map(|per| Sequence { per, states: BTreeSet::new() }),
            ..Layout::default()
        };
        let (mut seen, mut seen_leaves) = (BTreeSet::new(), BTreeSet::new());
        // Gates only save work, so the search for them may stop early.
        let meter = Meter::default();
        for definition in std::iter::once(latest).chain(machine.versions_in_use().rev()) {
            let is_per_key = |state| matches!(definition.declared_limit(state), Some((_, Some(_))));
            let has_gates = definition.states().any(is_per_key);
            for state in definition.states() {
                let name = definition.state_name(state);
                if seen.insert(name) {
                    layout.add_state(latest, definition, state);
                }
                let is_new_leaf = definition.is_leaf(state) && seen_leaves.insert(name);
                if is_new_leaf && has_gates && layout.gates.len() < MAX_GATES {
                    layout.add_gates(definition, state, &meter);
                }
            }
        }
        layout.gates.truncate(MAX_GATES);
        layout
    }

    fn add_state(&mut self, latest: &Definition, definition: &Definition, state: StateId) {
        let name = definition.state_name(state);
        let mut orders = definition.ancestors(state).map(|state| definition.order(state));
        if let Some(order) = orders.find(|order| !order.is_empty()) {
            let field = |index: usize| definition.context()[index].name.clone();
            let order: Vec<_> =
                order.iter().map(|it| (field(it.field), it.is_descending)).collect();
            let known = self.orders.iter().position(|known| *known == order);
            self.ordered.insert(name.to_owned(), known.unwrap_or(self.orders.len()));
            self.orders.extend(known.is_none().then_some(order));
        }
        let is_listed = |definition: &Definition, path: &str| {
            let mut states = ancestor_paths(path).filter_map(|path| definition.state(path));
            let listed = definition.sequence().map_or(&[][..], |sequence| &sequence.states);
            states.any(|state| listed.binary_search(&state).is_ok())
        };
        let is_renamed_into = || {
            let renamed = latest.migration().filter(|_| latest.state(name).is_none());
            renamed.is_some_and(|migration| is_listed(latest, &migration.rename(name)))
        };
        if let Some(sequence) = &mut self.sequence
            && (is_listed(definition, name) || is_listed(latest, name) || is_renamed_into())
        {
            sequence.states.insert(name.to_owned());
        }
    }

    fn add_gates(&mut self, definition: &Definition, from: StateId, meter: &Meter) {
        let target = |(event, _)| {
            meter.charge(1);
            Reach::of(definition, from, definition.event_name(event), meter)?.gates().next()
        };
        let handlers = definition.handlers(from).take_while(|_| !meter.is_exhausted());
        let targets: BTreeSet<StateId> = handlers.filter_map(target).collect();
        let name = |state| definition.state_name(state).to_owned();
        self.gates.extend(targets.into_iter().map(|to| Gate { from: name(from), to: name(to) }));
    }

    pub(crate) fn order_of(&self, state: &str) -> OrderId {
        self.ordered.get(state).copied()
    }

    /// Whether the queue of a state differs from its age index.
    pub(crate) fn reorders(&self, state: &str) -> bool {
        self.order_of(state).is_some() || self.sequence_in(state).is_some()
    }

    pub(crate) fn sequence_in(&self, state: &str) -> Option<&Sequence> {
        self.sequence.as_ref().filter(|sequence| sequence.states.contains(state))
    }

    /// Returns the filter for the first of these equalities that is on an indexed field.
    pub(crate) fn filter(&self, equalities: &[(impl AsRef<str>, Data)]) -> Option<Bytes> {
        equalities.iter().find_map(|(name, value)| {
            let number = (1..).zip(&self.fields).find(|(_, field)| *field == name.as_ref())?.0;
            Some(keys::filter(number, value))
        })
    }

    /// The place of an instance in the queue of its state.
    pub(crate) fn rank(&self, instance: &Indexed) -> Bytes {
        let mut rank = Vec::new();
        let order = self.order_of(instance.state_name()).and_then(|order| self.orders.get(order));
        for (name, is_descending) in order.into_iter().flatten() {
            keys::push_sort_key(&mut rank, instance.get(name), *is_descending);
        }
        rank.extend_from_slice(&instance.entered.0.to_be_bytes());
        rank
    }

    pub(super) fn entries(&self, instance: &Indexed) -> Entries {
        let (definition, state) = (&instance.definition, instance.state_name());
        let filter =
            |(number, name): (u8, &String)| Some(keys::filter(number, instance.get(name)?));
        let filters = (1..).zip(&self.fields).filter_map(filter).collect();
        let key = self.sequence.as_ref().and_then(|sequence| instance.key_in(sequence));
        let gates = (0..).zip(&self.gates).filter(|(_, gate)| gate.from == state);
        let group = |(number, gate): (u8, &Gate)| {
            match definition.state(&gate.to).and_then(|to| definition.limit(to, &instance.context))
            {
                Some((max, Some(value))) => keys::group(number, max, &keys::value(&value)),
                // This version has no such limit, so its instances are never blocked.
                _ => keys::group(number, u64::MAX, &keys::value(&Data::Null)),
            }
        };
        Entries {
            state: definition.shared_state(instance.state),
            filters,
            sequence: key.map(|key| (keys::sequence_lane(key), instance.joined)),
            rank: (!definition.is_final(instance.state)).then(|| self.rank(instance)),
            groups: gates.map(group).collect(),
        }
    }
}

/// Where an instance appears in the indexes of a layout.
#[derive(PartialEq, Eq)]
pub(super) struct Entries {
    pub(super) state: Arc<str>,
    /// One for each indexed field that its version has.
    pub(super) filters: Vec<Bytes>,
    /// The lane of its sequence, and its place there.
    pub(super) sequence: Option<(Bytes, EventId)>,
    /// Its place in the queue of its state. A final state has no queue.
    pub(super) rank: Option<Bytes>,
    /// One for each gate out of its state.
    pub(super) groups: Vec<Bytes>,
}

/// The parts of an instance on which its entries depend.
pub(crate) struct Indexed {
    definition: Arc<Definition>,
    state: StateId,
    pub(super) entered: EventId,
    joined: EventId,
    context: Box<[Data]>,
}

impl Indexed {
    pub(crate) fn of(Loaded { instance, definition, .. }: &Loaded<'_>) -> Indexed {
        Indexed {
            definition: Arc::clone(definition),
            state: instance.state,
            entered: instance.entered,
            joined: instance.joined.unwrap_or(instance.history.created),
            context: instance.context.clone(),
        }
    }

    fn state_name(&self) -> &str {
        self.definition.state_name(self.state)
    }

    /// Returns the value of a field, unless this version lacks it or it is not a scalar there.
    fn get(&self, name: &str) -> Option<&Data> {
        let value = &self.context[field::position(self.definition.context(), name)?];
        value.is_scalar().then_some(value)
    }

    /// Returns the key of the sequence that the instance is in.
    pub(crate) fn key_in(&self, sequence: &Sequence) -> Option<&Data> {
        let is_inside =
            sequence.states.contains(self.state_name()) && !self.definition.is_final(self.state);
        self.get(&sequence.per).filter(|key| is_inside && **key != Data::Null)
    }

    /// The size of the strings that are hashed or copied into keys, at most.
    pub(super) fn key_bytes(&self, layout: &Layout) -> usize {
        let names = layout.fields.iter().chain(layout.sequence.as_ref().map(|it| &it.per));
        let gates = layout.gates.iter().filter(|gate| gate.from == self.state_name());
        let limits = gates.filter_map(|gate| {
            self.definition.limit(self.definition.state(&gate.to)?, &self.context)?.1
        });
        let fields: usize = names.filter_map(|name| self.get(name)).map(Data::bytes).sum();
        fields + limits.map(|value| value.bytes()).sum::<usize>()
    }
}
