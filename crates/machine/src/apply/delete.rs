//! `Delete` and `Drop`: delete an instance or a machine.

use quorate_api::deletion::Deleted;
use quorate_api::token::Etag;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::{instance_not_found, machine_not_found, reject, state_of};
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::registry::Registry;
use crate::store::event::{Details, Event, EventKind};

impl Registry {
    /// Deletes an instance in a final state, or with `force` in any state.
    pub(crate) fn delete(
        &mut self,
        context: &Context,
        (machine, id): (String, String),
        force: bool,
        etag: Option<Etag>,
        meter: &Meter,
    ) -> Reply {
        if !self.head.machines.contains_key(machine.as_str()) {
            return machine_not_found(context, &machine);
        }
        let Some(loaded) = self.load_current(context, &machine, &id, meter) else {
            return instance_not_found(context, &machine, id);
        };
        if etag.is_some_and(|etag| etag != self.etag(&loaded.instance)) {
            return reject(context, &machine, Reason::EtagChanged, Some(state_of(&loaded)));
        }
        let (state, revision) = (loaded.state_name().to_owned(), loaded.instance.revision);
        if !loaded.definition.is_final(loaded.instance.state) && !force {
            return reject(context, &machine, Reason::NotFinal { state }, Some(state_of(&loaded)));
        }
        self.delete_instance(context, loaded, Details::of(context, None), meter);
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Deleted(Deleted { machine, id, state, revision, index, term })
    }

    /// Deletes a machine and all its versions. Rejects the command if the machine still has
    /// instances.
    pub(crate) fn drop_machine(&mut self, context: &Context, name: &str) -> Reply {
        let Some(machine) = self.head.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let instances = machine.total();
        if instances > 0 {
            return reject(context, name, Reason::InUse { instances }, None);
        }
        let definitions = self.view.remove_machine(name);
        let latest = definitions.last().expect("a machine has at least one version");
        let event = Event::new(context, latest, EventKind::Deleted { from: "" });
        self.view.append(Event { details: Details::of(context, None), ..event }, |bytes| bytes);
        self.view.head.feed.mark_deleted(name);
        self.dropped.extend(definitions);
        Reply::Dropped { index: context.entry.index.0, term: context.entry.term.0 }
    }
}
