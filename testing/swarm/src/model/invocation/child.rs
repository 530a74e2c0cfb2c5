//! How children are created, cancelled and abandoned, and how they report to their parents.

use quorate_api::incident::{WaitReason, WorkKind};
use quorate_api::task::error_code;
use quorate_machine::RejectionCode;

use super::{Ending, ItemId};
use crate::definitions::chart::FinalResult;
use crate::definitions::data::{Effect, child_id};
use crate::model::Key;
use crate::model::blocked::Work;
use crate::model::coverage::{CHILD_ABANDONED, CHILD_REPORTED, CHILD_REVIVED};
use crate::model::observe::{Cause, Subject};
use crate::model::scheduler::ONLY_ACCEPTED_WORK;
use crate::model::{Address, Instance, Model, Origin, Outcome, text};

/// The most ancestors of an instance.
const MAX_DEPTH: u8 = 16;

#[derive(Copy, Clone, Debug)]
pub(in crate::model) struct ParentLink {
    parent: Key,
    item: ItemId,
    /// The number of the child's ancestors.
    pub(super) depth: u8,
    status: Status,
    pub(in crate::model) has_accepted_cancel: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Status {
    Awaited,
    Reported,
    Abandoned,
}

/// News of a child that is on its way to the parent.
#[derive(Clone, Debug)]
pub(in crate::model) struct Report {
    pub(in crate::model) child: Address,
    pub(in crate::model) parent: Key,
    item: ItemId,
    /// `None` if the child runs again.
    ending: Option<Ending>,
    /// Whether it must wait for the items that the child has cancelled.
    awaits_items: bool,
}

impl Instance {
    /// The parent that waits for its result.
    pub(in crate::model) fn awaited_by(&self) -> Option<Key> {
        self.parent.filter(|link| link.status == Status::Awaited).map(|link| link.parent)
    }

    fn ending(&self) -> Option<Ending> {
        let mut ending = match self.chart.states[&self.leaf].result {
            Some(FinalResult::Error(code)) => Ending::failure(Effect::Failed, code),
            Some(FinalResult::Output(field)) => Ending::completion(self.context[field]),
            None => Ending::completion(None),
        };
        if self.parent.is_some_and(|link| link.has_accepted_cancel) {
            ending.effect = Effect::Cancelled;
        }
        self.has_ended().then_some(ending)
    }
}

impl Model {
    pub(super) fn start_child(&mut self, id: ItemId) {
        let is_abandoning = self.runs[&id.run].is_abandoning();
        let effect = self.item_mut(id).effect;
        match self.create_child(id) {
            Ok(()) if is_abandoning => self.end_item(id, Effect::Unknown, None),
            Ok(()) => self.unblock_item(id),
            Err(code) if is_abandoning => self.raise_on_item(id, effect, code),
            Err(code) => _ = self.settle_item(id, Ending::failure(effect, code)),
        }
    }

    fn create_child(&mut self, item: ItemId) -> Result<(), &'static str> {
        let run = &self.runs[&item.run];
        let input = self.input(item).ok_or(error_code::INPUT_INVALID)?;
        if run.depth == MAX_DEPTH {
            return Err("too_deep");
        }
        let key = Key { machine: run.origin.invoke().work.name(), id: child_id(input) };
        let status = if run.is_abandoning() { Status::Abandoned } else { Status::Awaited };
        let link = ParentLink {
            parent: run.parent.key,
            item,
            depth: run.depth + 1,
            status,
            has_accepted_cancel: false,
        };
        let context = self.child_context(item.run).text();
        self.create(key, Some(&context), Origin::Parent(link)).map_err(|code| {
            if code == RejectionCode::PayloadInvalid {
                error_code::INPUT_INVALID
            } else {
                code.as_str()
            }
        })?;
        self.item_mut(item).child = Some(key);
        Ok(())
    }

    /// Reports that a new revision is in a final state, or no longer is.
    pub(in crate::model) fn update_parent(&mut self, child: &mut Instance, has_transitioned: bool) {
        match (child.parent.map(|link| link.status), child.ending()) {
            (None | Some(Status::Abandoned), _) | (Some(Status::Awaited), None) => {}
            (Some(Status::Reported), Some(_)) if !has_transitioned => {}
            (Some(Status::Reported), None) => self.report_to_parent(child, Status::Awaited, None),
            (Some(_), ending) => self.report_to_parent(child, Status::Reported, ending),
        }
    }

    /// Reports that the parent will get no result, for the reason `code`.
    pub(in crate::model) fn detach(&mut self, child: &mut Instance, code: &str) {
        if child.awaited_by().is_some() {
            self.report_to_parent(
                child,
                Status::Abandoned,
                Some(Ending::failure(Effect::Unknown, code)),
            );
            if child.deferred.has_cancellation() {
                child.release_deferred(self.now_ms);
            }
        }
    }

    fn report_to_parent(&mut self, child: &mut Instance, status: Status, ending: Option<Ending>) {
        let link = child.parent.expect("it is a child");
        child.parent = Some(ParentLink { status, ..link });
        let number = self.next_sequence();
        let awaits_items = status == Status::Reported && self.is_stopping(child.address());
        self.reports.insert(
            number,
            Report {
                child: child.address(),
                parent: link.parent,
                item: link.item,
                ending,
                awaits_items,
            },
        );
    }

    pub(in crate::model) fn abandon(&mut self, key: Key) -> Outcome {
        self.newest(key.machine)?;
        self.fire_timers(key);
        let mut child = self.instances.get(&key).ok_or(RejectionCode::InstanceNotFound)?.clone();
        child.parent.ok_or(RejectionCode::Conflict)?;
        self.count(CHILD_ABANDONED, child.awaited_by().is_some());
        self.detach(&mut child, text::ABANDONED);
        self.instances.insert(key, child);
        Ok(text::ABANDONED.to_owned())
    }

    /// The reports and the cancellations that are not blocked.
    pub(in crate::model) fn ready_children(&self) -> impl Iterator<Item = (&'static str, Work)> {
        let reports = self.reports.iter().filter(|(_, it)| !self.is_held_up(it.child, it.parent));
        let cancellations = self.runs.iter().flat_map(|(number, run)| {
            let owed = self.open_items(*number).filter(|(_, item)| item.must_ask_child);
            owed.map(|(id, _)| (run.parent.key.machine, Work::Item(id)))
        });
        reports
            .map(|(number, it)| (it.child.key.machine, Work::Report(*number)))
            .chain(cancellations)
    }

    pub(in crate::model) fn find_report(&self, item: ItemId) -> Option<Work> {
        self.reports.iter().find(|(_, it)| it.item == item).map(|(number, _)| Work::Report(*number))
    }

    pub(in crate::model) fn take_report(&mut self, number: u64) {
        let Report { child, parent, item, ending, awaits_items } = self.reports[&number].clone();
        self.check_order(number, child, parent);
        if awaits_items && self.instance_at(child).is_some() && self.is_stopping(child) {
            let subject = Subject {
                target: Some(parent.to_string()),
                ..Subject::new(WorkKind::Message, "(outcome)")
            };
            return self.block(
                Work::Report(number),
                child,
                subject,
                Cause::Waiting(WaitReason::Invocation),
            );
        }
        self.reports.remove(&number);
        self.blocked.remove(&Work::Report(number));
        self.fire_timers(parent);
        if self.open_item(item).is_none() {
            return;
        }
        if let Some(ending) = ending {
            self.count(CHILD_REPORTED, ending.result.is_ok());
            self.settle_item(item, ending);
            self.conclude(item.run);
        } else {
            self.count(CHILD_REVIVED, true);
            self.unblock_item(item);
        }
    }

    /// The child of an item, unless it was deleted. Its id may belong to another instance by now.
    fn child_of(&self, id: ItemId) -> Option<&Instance> {
        let child = self.instances.get(&self.open_item(id)?.child?)?;
        child.parent.is_some_and(|link| link.item == id).then_some(child)
    }

    pub(in crate::model) fn cancel_child(&mut self, id: ItemId) {
        let Some(key) =
            self.open_item(id).filter(|item| item.must_ask_child).and_then(|item| item.child)
        else {
            return self.require(false, ONLY_ACCEPTED_WORK, id);
        };
        self.fire_timers(key);
        match self.child_of(id).filter(|child| child.awaited_by().is_some()) {
            None => {}
            Some(_) if self.runs[&id.run].origin.invoke().abandon => {
                self.abandon(key).expect("it is a child");
            }
            Some(_) => self.defer_cancellation(key),
        }
        self.item_mut(id).must_ask_child = false;
    }

    /// Takes the present result of a child. Only `rerun` replaces a child that was deleted.
    pub(super) fn retry_child(&mut self, id: ItemId, rerun: bool) {
        let Some(child) = self.child_of(id) else {
            if rerun || self.item_mut(id).child.is_none() {
                self.start_child(id);
            } else if self.item_mut(id).effect == Effect::Completed {
                // The output that the child has left is still incompatible.
                self.raise_on_item(id, Effect::Completed, error_code::OUTPUT_INVALID);
            }
            return;
        };
        if child.has_ended() && self.is_stopping(child.address()) {
            let mut child = child.clone();
            let ending = child.ending();
            self.report_to_parent(&mut child, Status::Reported, ending);
            self.instances.insert(child.key, child);
            self.unblock_item(id);
        } else if let Some(ending) = child.ending() {
            self.settle_item(id, ending);
        } else {
            let link = child.parent.map(|link| ParentLink { status: Status::Awaited, ..link });
            self.instance_mut(child.key).parent = link;
            self.unblock_item(id);
        }
    }
}
