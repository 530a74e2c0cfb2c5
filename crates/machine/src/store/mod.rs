//! The replicated state, and read-only access to it.
//!
//! A [`machine`] holds its versions and each [`instance`] with its history. [`indexes`] are derived
//! from the instances. The change [`feed`], [`principals`] and [`webhooks`] are shared by all
//! machines. [`query`] and [`describe`] read the state.
//!
//! The functions in this file are the only ones that write instances. They keep counts, indexes and
//! the feed consistent.

pub(crate) mod describe;
pub(crate) mod feed;
pub(crate) mod indexes;
pub(crate) mod instance;
pub(crate) mod machine;
pub(crate) mod principals;
pub(crate) mod query;
pub(crate) mod request_id;
pub(crate) mod webhooks;

use std::sync::Arc;

use quorate_definition::meter::Meter;
use quorate_definition::{Definition, field};

use crate::apply::cost::WRITE_COST;
use crate::apply::fire::group_cost;
use crate::limits::Limits;
use crate::registry::Registry;
use crate::store::instance::{Instance, RecordMeta};

impl Registry {
    /// Adds a version to its machine.
    pub(crate) fn add_definition(&mut self, definition: Arc<Definition>) {
        let machine = self.machines.entry(definition.name().into()).or_default();
        machine.counts.insert(definition.version(), vec![0; definition.state_count()]);
        let bytes = definition.canonical_json().len() as u64;
        if machine.versions.insert(definition.version(), definition).is_none() {
            self.definitions_bytes += bytes;
        }
    }

    /// Applies `change` to an instance, updates the counts and the indexes, and adds an event to
    /// the feed.
    pub(crate) fn change<T>(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        meter: &Meter,
        change: impl FnOnce(&mut Instance, &Limits) -> T,
    ) -> T {
        let found = self.machines.get_mut(machine).expect("a machine outlives its instances");
        let (id, shared) = found.instances.get_mut(id).expect("the instance exists");
        let instance = Arc::make_mut(shared);
        let before = (instance.version, instance.state);
        let old = &found.versions[&instance.version];
        meter.charge(index_cost(old, instance));
        self.indexes.remove(old, id, instance);
        let result = change(instance, &self.limits);
        let definition = &found.versions[&instance.version];
        meter.charge(write_cost(definition, instance));
        self.indexes.add(definition, id, instance);
        self.feed.emit_transition(definition, id, instance);
        let after = (instance.version, instance.state);
        if before != after {
            found.count(before, -1);
            found.count(after, 1);
        }
        result
    }

    /// Adds a rejection to the history of an instance. The secondary indexes need no update.
    pub(crate) fn record_rejection(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        record_rejection: impl FnOnce(&mut Instance, &Limits),
    ) {
        let found = self.machines.get_mut(machine).expect("a machine outlives its instances");
        let (_, shared) = found.instances.get_mut(id).expect("the instance exists");
        let instance = Arc::make_mut(shared);
        self.indexes.bytes -= instance.size();
        record_rejection(instance, &self.limits);
        self.indexes.bytes += instance.size();
    }

    /// Adds an instance.
    pub(crate) fn put_instance(
        &mut self,
        definition: &Definition,
        id: Arc<str>,
        instance: Arc<Instance>,
    ) {
        self.indexes.add(definition, &id, &instance);
        let is_new = self.restore_instance(definition, id, instance);
        assert!(is_new, "the id is unused");
    }

    /// Adds an instance without updating the secondary indexes. Returns false if the id exists
    /// already.
    pub(crate) fn restore_instance(
        &mut self,
        definition: &Definition,
        id: Arc<str>,
        instance: Arc<Instance>,
    ) -> bool {
        let machine =
            self.machines.get_mut(definition.name()).expect("a machine outlives its instances");
        machine.count((instance.version, instance.state), 1);
        self.instances += 1;
        machine.instances.insert(id, instance).is_none()
    }

    /// Deletes an instance with its history, and adds an event to the feed.
    pub(crate) fn delete_with_event(
        &mut self,
        machine: &Arc<str>,
        id: &str,
        meta: RecordMeta,
        meter: &Meter,
    ) {
        let (definition, id, instance) = self.delete_instance(machine, id);
        // Freeing the history takes time too.
        meter.charge(
            write_cost(&definition, &instance)
                + instance.transitions.len()
                + instance.rejections.len(),
        );
        self.feed.emit_deletion(&definition, &id, &instance, meta);
    }

    /// Removes an instance with its history. Returns it with its definition.
    pub(crate) fn delete_instance(
        &mut self,
        machine: &Arc<str>,
        id: &str,
    ) -> (Arc<Definition>, Arc<str>, Arc<Instance>) {
        let found = self.machines.get_mut(machine).expect("a machine outlives its instances");
        let (id, instance) = found.instances.remove_entry(id).expect("the instance exists");
        let definition = Arc::clone(found.definition_of(&instance));
        self.indexes.remove(&definition, &id, &instance);
        found.count((instance.version, instance.state), -1);
        self.instances -= 1;
        (definition, id, instance)
    }
}

/// The cost of adding an instance to the secondary indexes, or of removing it.
fn index_cost(definition: &Definition, instance: &Instance) -> usize {
    field::size_cost(&instance.context) + group_cost(definition, instance.state, &instance.context)
}

pub(crate) fn write_cost(definition: &Definition, instance: &Instance) -> usize {
    WRITE_COST + index_cost(definition, instance)
}
