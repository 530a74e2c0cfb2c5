//! Transactions: several creations and proposals in one entry of the log, all or none.

use std::sync::Arc;

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::cost::RECORDS_PER_UNIT;
use crate::apply::reject;
use crate::command::reason::Reason;
use crate::command::reply::{Reply, Transacted};
use crate::command::{Command, ProposeCommand};
use crate::registry::Registry;
use crate::store::instance::{Instance, RecordMeta};

impl Registry {
    /// Applies the steps in order. If a step is rejected, all earlier steps are rolled back.
    pub(crate) fn transact(
        &mut self,
        context: &Context,
        steps: Vec<Command>,
        meter: &Meter,
    ) -> Reply {
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let (mut before, mut replies) = (Vec::new(), Vec::new());
        let feed_end = self.feed_end();
        for (place, step) in steps.into_iter().enumerate() {
            let reply = match step {
                _ if meter.is_exhausted() => reject(context, "", Reason::OverBudget, None),
                Command::Create { machine, id, context: given } => {
                    before.push(self.undo_record(&machine, &id, meter));
                    self.create(context, machine, id, given.as_deref(), meter)
                }
                Command::Propose(proposal) => {
                    let ProposeCommand { machine, id, .. } = &proposal;
                    before.push(self.undo_record(machine, id, meter));
                    self.propose(context, proposal, |data| RecordMeta::new(context, data), meter)
                }
                // `Command::check` ensures that a transaction contains only creations and
                // proposals.
                Command::Define { .. }
                | Command::Signed(_)
                | Command::Take(_)
                | Command::Transact(_)
                | Command::Delete { .. }
                | Command::Drop { .. }
                | Command::Migrate { .. }
                | Command::Webhook { .. }
                | Command::Access(_)
                | Command::AccessBy { .. } => reject(context, "", Reason::Malformed, None),
            };
            if matches!(reply, Reply::Rejected(_)) {
                before.into_iter().rev().for_each(|undo_record| self.undo(undo_record));
                self.feed.truncate(feed_end);
                let failed = Some(place as u64);
                return Reply::Transacted(Transacted { replies: vec![reply], failed, index, term });
            }
            replies.push(reply);
        }
        Reply::Transacted(Transacted { replies, failed: None, index, term })
    }

    /// Saves the current value of an instance for a rollback.
    fn undo_record(&self, machine: &str, id: &str, meter: &Meter) -> UndoRecord {
        let instance =
            self.machines.get(machine).and_then(|machine| machine.instances.get(id)).cloned();
        // The image shares the instance, so the step copies it with its history.
        let records = instance
            .as_ref()
            .map_or(0, |instance| instance.transitions.len() + instance.rejections.len());
        meter.charge(records / RECORDS_PER_UNIT);
        UndoRecord { machine: machine.to_owned(), id: id.to_owned(), instance }
    }

    fn undo(&mut self, undo_record: UndoRecord) {
        let UndoRecord { machine, id, instance } = undo_record;
        let Some(found) = self.machines.get(machine.as_str()) else { return };
        let name = found.latest().shared_name();
        if found.instances.get(id.as_str()).is_some() {
            self.delete_instance(&name, &id);
        }
        let Some(instance) = instance else { return };
        let definition = Arc::clone(self.machines[&name].definition_of(&instance));
        self.put_instance(&definition, id.into(), instance);
    }
}

/// The value of an instance before a step, for a rollback. `instance` is `None` if the instance did
/// not exist.
struct UndoRecord {
    machine: String,
    id: String,
    instance: Option<Arc<Instance>>,
}
