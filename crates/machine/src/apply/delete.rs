//! `Delete` and `Drop`: delete an instance or a machine.

use std::sync::Arc;

use quorate_api::take::Deleted;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::{instance_not_found, machine_not_found, reject, state_of};
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::registry::Registry;
use crate::store::feed::EventKind;
use crate::store::instance::RecordMeta;

impl Registry {
    /// Deletes an instance in a final state, or with `force` in any state.
    pub(crate) fn delete(
        &mut self,
        context: &Context,
        machine: String,
        id: String,
        force: bool,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &machine, &id, meter);
        let Some(found) = self.machines.get(machine.as_str()) else {
            return machine_not_found(context, &machine);
        };
        let Some(instance) = found.instances.get(id.as_str()) else {
            return instance_not_found(context, &machine, id);
        };
        let definition = Arc::clone(found.definition_of(instance));
        let (state, revision) =
            (definition.state_name(instance.state).to_owned(), instance.revision);
        if !definition.is_final(instance.state) && !force {
            return reject(
                context,
                &machine,
                Reason::NotFinal { state },
                Some(state_of(&definition, instance)),
            );
        }
        self.delete_with_event(
            &definition.shared_name(),
            &id,
            RecordMeta::new(context, None),
            meter,
        );
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Deleted(Deleted { machine, id, state, revision, index, term })
    }

    /// Deletes a machine and all its versions. Rejects the command if the machine still has
    /// instances.
    pub(crate) fn drop_machine(&mut self, context: &Context, name: &str) -> Reply {
        let Some(machine) = self.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let instances = machine.total();
        if instances > 0 {
            return reject(context, name, Reason::InUse { instances }, None);
        }
        let definitions = machine.versions.values();
        self.definitions_bytes -=
            definitions.map(|one| one.canonical_json().len() as u64).sum::<u64>();
        self.feed.emit_machine_event(
            machine.latest(),
            EventKind::Deleted,
            RecordMeta::new(context, None),
        );
        let machine = self.machines.remove(name).expect("the machine exists");
        self.dropped.extend(machine.versions.into_values());
        self.indexes.remove_empty(name);
        Reply::Dropped { index: context.entry.index.0, term: context.entry.term.0 }
    }
}
