//! The entries for one list of `indexes`, and how a change to an instance changes them.

use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId, field};
use quorate_store::{Slice, Table};
use serde::{Deserialize, Serialize};

use super::keys::{self, Bytes, Generation};
use crate::apply::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::store::instance::Loaded;
use crate::store::log::EventId;

/// The declared indexes of one machine. They are built and removed together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct IndexSet {
    pub(super) generation: Generation,
    /// The indexed fields. They are given by name, so that one set covers all versions.
    pub(super) fields: Arc<[String]>,
    /// The logical size of the entries. It is part of the size of the machine.
    pub(super) bytes: u64,
}

/// The parts of an instance on which its entries depend.
pub(super) struct Indexed {
    definition: Arc<Definition>,
    state: StateId,
    pub(super) entered: EventId,
    context: Box<[Data]>,
}

impl IndexSet {
    /// Returns the filter for the first of these equalities that is on an indexed field.
    pub(super) fn filter(&self, equalities: &[(&str, Data)]) -> Option<Bytes> {
        equalities.iter().find_map(|(name, value)| {
            let (number, _) = (0..).zip(&*self.fields).find(|(_, field)| field == name)?;
            Some(keys::filter(number, value))
        })
    }

    /// Replaces the entries of an instance. `None` stands for one that has no entries.
    pub(super) fn update(
        &mut self,
        table: &mut Table,
        id: &str,
        old: Option<&Indexed>,
        new: Option<&Indexed>,
        meter: &Meter,
    ) {
        let before = old.map(|instance| self.keys(id, instance, meter)).unwrap_or_default();
        let after = new.map(|instance| self.keys(id, instance, meter)).unwrap_or_default();
        for key in before.iter().filter(|key| !after.contains(key)) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes -= key.len() as u64;
            table.delete(Slice::new(key));
        }
        for key in after.iter().filter(|key| !before.contains(key)) {
            meter.charge(INDEX_ENTRY_COST);
            self.bytes += key.len() as u64;
            table.insert(Slice::new(key), Slice::new(&[]));
        }
    }

    fn keys(&self, id: &str, instance: &Indexed, meter: &Meter) -> Vec<Bytes> {
        meter.charge(LOOKUP_COST);
        let state = instance.definition.state_name(instance.state);
        let mut keys = Vec::new();
        for (number, name) in (0..).zip(&*self.fields) {
            if let Some(value) = instance.get(name) {
                meter.charge(value.bytes() / JSON_BYTES_PER_UNIT);
                keys.push(self.generation.key(&keys::filter(number, value), state, id));
            }
        }
        keys
    }
}

impl Indexed {
    pub(super) fn of(Loaded { instance, definition, .. }: &Loaded<'_>) -> Indexed {
        Indexed {
            definition: Arc::clone(definition),
            state: instance.state,
            entered: instance.entered,
            context: instance.context.clone(),
        }
    }

    /// Returns the value of a field, unless this version lacks it or it is not a scalar there.
    fn get(&self, name: &str) -> Option<&Data> {
        let value = &self.context[field::position(self.definition.context(), name)?];
        value.is_scalar().then_some(value)
    }
}
