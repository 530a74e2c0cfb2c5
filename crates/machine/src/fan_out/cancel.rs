//! Cancels the items of a fan-out that is stopping.
//!
//! Cancelling only asks. A child gets an event, and runs on to a final state of its own, so that it
//! can undo its work. A task that a worker holds ends with that attempt.

use quorate_api::proposal::Expect;

use super::record::{FanOut, ItemStatus, Problem, Target, Work, read_item};
use crate::chart::Trigger;
use crate::error::{Applied, Reason};
use crate::instance::{Accepted, Apply, ProposeCommand};
use crate::outbox::ItemKey;
use crate::transition::Source;

impl Apply<'_> {
    /// Cancels at least one item, and more as far as the budget allows.
    pub(super) fn cancel_items(&mut self, fan_out: &mut FanOut) {
        while fan_out.cancelled < fan_out.started {
            let key = fan_out.item(fan_out.cancelled);
            fan_out.cancelled += 1;
            let mut item = read_item(self.db, key, self.meter);
            if matches!(item.status, ItemStatus::Running | ItemStatus::CancelRejected) {
                item.status = ItemStatus::Cancelling;
                match &item.target {
                    Target::None => {}
                    Target::Task { number, .. } => {
                        self.cancel_item(&fan_out.parent.instance, *number);
                    }
                    Target::Child { id } => {
                        if let Err(reason) = self.cancel_child(fan_out, key, id) {
                            item.status = ItemStatus::CancelRejected;
                            if fan_out.blocked.is_none() {
                                let problem = Problem::CancelRejected { id: id.clone(), reason };
                                fan_out.block(problem, self.entry.timestamp_ms);
                            }
                        }
                    }
                }
                self.write_item(key, &mut item);
            }
            if self.meter.is_exhausted() {
                return;
            }
        }
    }

    fn cancel_child(&mut self, fan_out: &FanOut, key: ItemKey, id: &str) -> Result<(), Reason> {
        let Work::Children { machine, cancel_event, roles } = &fan_out.work else { return Ok(()) };
        // If the child has ended or was deleted, its outcome is on its way, and the id may belong to
        // a stranger by now.
        let child = self.load_current(machine, id).filter(|child| {
            let link = child.record.relations().parent.as_ref();
            link.is_some_and(|link| link.item == key && link.is_open)
        });
        let Some(mut child) = child else { return Ok(()) };
        let Some(event) = cancel_event else {
            self.abandon_child(&mut child);
            return Ok(());
        };
        let proposal = ProposeCommand {
            machine: machine.to_string(),
            id: id.to_owned(),
            trigger: Trigger::Event(event.to_string()),
            data: None,
            expect: Expect::default(),
            roles: Some(self.db.current_send_roles(
                &fan_out.parent.instance.machine,
                machine,
                roles,
            )),
            create: None,
        };
        let entry = &self.entry.clone().with_actor(Some(fan_out.parent.actor()));
        match self.with_entry(entry).propose(&proposal, Source::Instance(&fan_out.parent)) {
            Ok(Accepted::Committed(_)) => Ok(()),
            // The child goes on as if nothing had happened, so it must be asked again.
            Ok(Accepted::Ignored(_) | Accepted::Deferred(_)) => Err(Reason::CancelIgnored),
            Err(rejected) => Err(rejected.reason),
        }
    }

    /// Applies the command with which an operator abandons a child.
    pub(crate) fn abandon(&mut self, machine: &str, id: &str) -> Applied<()> {
        let Some(mut child) = self.load_current(machine, id) else {
            return Err(self.not_found(machine, id));
        };
        if child.record.relations().parent.is_none() {
            return Err(child.reject(self.entry, Reason::NoParent));
        }
        self.abandon_child(&mut child);
        Ok(())
    }
}
