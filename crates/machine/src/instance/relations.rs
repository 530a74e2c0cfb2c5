//! What an instance knows of its parent and its fan-outs, and the messages that it sends as it moves.
//!
//! A change to one instance never touches another. Starting and cancelling a fan-out, and reporting
//! to a parent, only put messages into the [outbox](crate::outbox).

use std::sync::Arc;

use quorate_api::relations::{self as api, EventCauseKind};
use quorate_definition::fan_out::{FanOutId, FinalResult};
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId};
use serde::{Deserialize, Serialize};

use super::Database;
use super::deferred::Deferred;
use super::record::{Instance, InstanceRecord};
use super::snapshot::Snapshot;
use super::write::{Movement, Writer};
use crate::chart::{Outgoing, is_above, scope};
use crate::error::{Applied, ItemError, Reason, truncated};
use crate::events::{Address, Origin};
use crate::outbox::{FanOutKey, ItemKey, Message, Outcome, Start};

/// The most bytes of the `message` of a final state that its parent gets.
const MAX_ERROR_MESSAGE_BYTES: usize = 2_048;

/// The part of an instance's record that most instances do not have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Relations {
    pub(crate) parent: Option<ParentLink>,
    /// The fan-outs of its active states whose outcome it has yet to get.
    pub(crate) fan_outs: Vec<OpenFanOut>,
    /// The number of fan-outs that it has cancelled, and that have not ended.
    pub(crate) stopping: usize,
    /// Whether it has ever started a fan-out.
    pub(crate) has_fan_outs: bool,
    pub(super) deferred: Deferred,
}

/// Ties a child to its parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ParentLink {
    pub(crate) machine: Arc<str>,
    pub(crate) id: Arc<str>,
    pub(crate) item: ItemKey,
    /// The number of the child's ancestors.
    pub(crate) depth: u8,
    /// Whether the child has yet to report its outcome. It does so once.
    pub(crate) is_open: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct OpenFanOut {
    /// Its declaration in the instance's present version.
    pub(crate) id: FanOutId,
    pub(crate) number: u64,
}

/// What a movement does to the fan-outs of an instance.
#[derive(Debug, Default)]
pub(crate) struct FanOutChanges {
    pub(crate) kept: Vec<OpenFanOut>,
    pub(crate) cancelled: Vec<u64>,
    pub(crate) started: Vec<FanOutId>,
}

impl InstanceRecord {
    pub(crate) fn relations(&self) -> &Relations {
        static NONE: Relations = Relations {
            parent: None,
            fan_outs: Vec::new(),
            stopping: 0,
            has_fan_outs: false,
            deferred: Deferred::NONE,
        };
        self.relations.as_deref().unwrap_or(&NONE)
    }

    pub(crate) fn relations_mut(&mut self) -> &mut Relations {
        self.relations.get_or_insert_default()
    }
}

impl ParentLink {
    pub(super) fn describe(&self) -> api::Parent {
        api::Parent {
            machine: self.machine.to_string(),
            id: self.id.to_string(),
            fan_out: self.item.fan_out.number,
            index: self.item.index,
            waiting: self.is_open,
        }
    }
}

impl FanOutChanges {
    /// Works out the changes for an instance with the `open` fan-outs, which has come to rest in
    /// `leaf` of `definition`.
    fn of(
        open: &[OpenFanOut],
        definition: &Definition,
        leaf: StateId,
        movement: Movement<'_>,
    ) -> FanOutChanges {
        let active = definition.active_fan_outs(leaf);
        // Pairs of a fan-out before the movement and the one that continues it.
        let (mut continued, exited) = match movement {
            Movement::Creation => (Vec::new(), None),
            Movement::Transition { exited, .. } => {
                (active.iter().map(|id| (*id, *id)).collect(), exited)
            }
            Movement::Migration { old, old_leaf, exited } => {
                (continued_fan_outs(old, old_leaf, definition, &active), exited)
            }
        };
        continued.retain(|(_, new)| is_above(definition, definition.fan_out(*new).state, exited));

        let mut changes = FanOutChanges::default();
        for OpenFanOut { id, number } in open.iter().copied() {
            match continued.iter().find(|(old, _)| *old == id) {
                Some((_, new)) => changes.kept.push(OpenFanOut { id: *new, number }),
                None => changes.cancelled.push(number),
            }
        }
        // A fan-out that is continued starts nothing, even if it has ended already.
        changes.started = active;
        changes.started.retain(|id| continued.iter().all(|(_, new)| new != id));
        changes
    }

    /// Works out the changes if an instance migrates to `leaf` of the version `new`.
    pub(crate) fn in_migration(
        instance: &Instance<'_>,
        new: &Definition,
        leaf: StateId,
        exited: Option<StateId>,
    ) -> FanOutChanges {
        let Instance { record, definition: old, .. } = instance;
        let movement = Movement::Migration { old, old_leaf: record.state, exited };
        FanOutChanges::of(&record.relations().fan_outs, new, leaf, movement)
    }

    /// Refuses a migration to `new` if that would read outputs which the items have not kept.
    /// Otherwise it would silently get the defaults of those fields.
    pub(crate) fn check_outputs(
        &self,
        instance: &Instance<'_>,
        new: &Definition,
    ) -> Result<(), Reason> {
        for open in &instance.record.relations().fan_outs {
            let Some(kept) = self.kept.iter().find(|kept| kept.number == open.number) else {
                continue;
            };
            let earlier = instance.definition.fan_out(open.id);
            let later = new.fan_out(kept.id);
            let changed = later.output().iter().find(|field| !earlier.output().contains(field));
            if let Some(field) = changed.filter(|_| later.collects_results()) {
                let work = later.work.name().to_owned();
                let field = field.name.clone();
                return Err(Reason::OutputChanged { work, field });
            }
        }
        Ok(())
    }

    /// Whether `state` has fan-outs, and all of them have ended.
    pub(crate) fn is_done(&self, definition: &Definition, state: StateId) -> bool {
        let mut open = self.kept.iter().map(|it| &it.id).chain(&self.started);
        !definition.node(state).fan_outs.is_empty()
            && open.all(|id| definition.fan_out(*id).state != state)
    }
}

/// Pairs the active fan-outs before and after a migration that run the same work. If several do,
/// those in states with the same path come first.
pub(crate) fn continued_fan_outs(
    old: &Definition,
    old_leaf: StateId,
    new: &Definition,
    active: &[FanOutId],
) -> Vec<(FanOutId, FanOutId)> {
    let mut old_ids = old.active_fan_outs(old_leaf);
    let mut new_ids = active.to_vec();
    let mut pairs = Vec::new();
    for needs_same_path in [true, false] {
        new_ids.retain(|id| {
            let later = new.fan_out(*id);
            let is_continued = |earlier: &FanOutId| {
                let earlier = old.fan_out(*earlier);
                let has_same_path = old.state_name(earlier.state) == new.state_name(later.state);
                earlier.is_continued_by(later) && (has_same_path || !needs_same_path)
            };
            let Some(index) = old_ids.iter().position(is_continued) else { return true };
            pairs.push((old_ids.remove(index), *id));
            false
        });
    }
    pairs
}

impl Instance<'_> {
    pub(crate) fn address(&self) -> Address {
        let created = self.record.history.created();
        Address { machine: self.definition.shared_name(), id: self.id.into(), created }
    }

    fn fan_out_key(&self, number: u64) -> FanOutKey {
        FanOutKey { owner: self.record.history.created(), number }
    }

    /// Names the revision that the instance is about to get as a cause.
    fn next_origin(&self, kind: EventCauseKind) -> Origin {
        Origin { kind, instance: self.address(), revision: self.record.revision + 1 }
    }
}

impl Database {
    /// Puts a message into the queue of `machine`. It counts towards the quota until it is delivered.
    pub(crate) fn send(&mut self, machine: &Arc<str>, message: &Message, meter: &Meter) {
        let bytes = self.outbox.push(&mut self.storage, machine, message, meter);
        self.quota.resize(0, bytes);
    }

    /// Removes the oldest message, which has this size, from the queue of `machine`.
    pub(crate) fn remove_message(&mut self, machine: &str, bytes: u64) {
        self.outbox.pop(&mut self.storage, machine);
        self.quota.resize(bytes, 0);
    }

    /// Returns those of a message's `roles` that the newest version of the sending machine still
    /// lists. So a new version revokes a role at once, for all instances and pending messages.
    ///
    /// That version must also reach the receiving machine, because only then has its author been
    /// checked for these roles there.
    pub(crate) fn current_send_roles(
        &self,
        sender: &str,
        receiver: &str,
        roles: &[String],
    ) -> Vec<String> {
        let latest = self.catalog.get(sender).map(|machine| machine.latest());
        let current =
            latest.filter(|it| !roles.is_empty() && it.reached_machines().contains(receiver));
        let current = current.map_or(&[][..], |it| it.send_roles());
        roles.iter().filter(|role| current.contains(role)).cloned().collect()
    }

    /// Reports the outcome of a child, unless it has no parent or has reported already. The caller
    /// must then save the child.
    fn report_to_parent(&mut self, child: &mut Instance<'_>, outcome: Outcome, meter: &Meter) {
        let link = child.record.relations.as_mut().and_then(|it| it.parent.as_mut());
        let Some(link) = link.filter(|link| link.is_open) else { return };
        link.is_open = false;
        let message = Message::Ended { item: link.item, outcome };
        self.send(&child.definition.shared_name(), &message, meter);
    }

    /// Lets a child run on without its parent, which learns of that as a failure.
    pub(crate) fn abandon(&mut self, child: &mut Instance<'_>, meter: &Meter) {
        self.report_to_parent(child, Err(ItemError::Abandoned), meter);
        self.amend(child, meter);
    }
}

/// These functions are part of the write path, and run before the instance gets its revision.
impl Writer<'_> {
    pub(super) fn send_events(&mut self, sender: &Instance<'_>, events: Vec<Outgoing>) {
        for event in events {
            let origin = sender.next_origin(EventCauseKind::Message);
            let roles = sender.definition.send_roles().to_vec();
            let message = Message::Event { origin, roles, event };
            self.db.send(&sender.definition.shared_name(), &message, self.meter);
        }
    }

    /// Starts and cancels fan-outs after an instance has moved, and tells its parent if it has
    /// ended. Returns whether it has cancelled any.
    pub(super) fn update_relations(
        &mut self,
        instance: &mut Instance<'_>,
        movement: Movement<'_>,
    ) -> bool {
        if instance.record.relations.is_none() && instance.definition.fan_outs().is_empty() {
            return false;
        }
        let has_cancelled = self.update_fan_outs(instance, movement);
        if !matches!(movement, Movement::Transition { exited: None, .. }) {
            instance.offer_deferred_at(self.entry.timestamp_ms);
        }
        let is_awaited = instance.record.relations().parent.as_ref().is_some_and(|it| it.is_open);
        if is_awaited && instance.is_final() {
            let outcome = self.final_outcome(instance, movement);
            self.db.report_to_parent(instance, outcome, self.meter);
        }
        has_cancelled
    }

    fn update_fan_outs(&mut self, instance: &mut Instance<'_>, movement: Movement<'_>) -> bool {
        let open = &instance.record.relations().fan_outs;
        let FanOutChanges { mut kept, cancelled, started } =
            FanOutChanges::of(open, &instance.definition, instance.record.state, movement);
        if open.is_empty() && started.is_empty() {
            return false;
        }
        let machine = instance.definition.shared_name();
        for number in &cancelled {
            self.db.send(&machine, &Message::Cancel(instance.fan_out_key(*number)), self.meter);
        }
        let record = &instance.record;
        let parent = instance.next_origin(EventCauseKind::Parent);
        if !started.is_empty() {
            let snapshot = Snapshot {
                leaf: record.state,
                actor: movement.actor(self.entry).map(str::to_owned),
                now_ms: self.entry.timestamp_ms,
                created_ms: record.created_ms,
                context: record.context.clone(),
            };
            self.db.insert_snapshot(&parent, &snapshot, started.len(), self.meter);
        }
        for id in started {
            let number = self.db.outbox.next_fan_out_number();
            let start = Start {
                number,
                parent: parent.clone(),
                version: record.version,
                fan_out: id,
                depth: record.relations().parent.as_ref().map_or(0, |link| link.depth),
            };
            self.db.send(&machine, &Message::Start(start.into()), self.meter);
            kept.push(OpenFanOut { id, number });
        }
        let relations = instance.record.relations_mut();
        relations.fan_outs = kept;
        relations.stopping += cancelled.len();
        relations.has_fan_outs = true;
        !cancelled.is_empty()
    }

    /// Evaluates the `output` or the `error` of the final state that an instance is in.
    fn final_outcome(&self, instance: &Instance<'_>, movement: Movement<'_>) -> Outcome {
        let Some(result) = &instance.definition.node(instance.record.state).result else {
            return Ok("{}".to_owned());
        };
        self.meter.start_instance();
        let mut eval = self.db.eval_context(instance, self.entry, None, self.meter);
        eval.actor = movement.actor(self.entry);
        let text = result.eval(&scope(&instance.definition, &eval, &[]));
        let FinalResult::Error { code, .. } = result else {
            return text.map(Option::unwrap_or_default).map_err(|it| ItemError::Output(it.into()));
        };
        // The code is what matters, so a message that cannot be evaluated gives way to the default.
        let mut message = text.ok().flatten().unwrap_or_else(|| {
            let Instance { id, definition, .. } = instance;
            format!("{}/{id} has ended in {}", definition.name(), instance.state_name())
        });
        self.meter.charge(message.len() / COPY_BYTES_PER_UNIT);
        message.truncate(truncated(&message, MAX_ERROR_MESSAGE_BYTES).len());
        Err(ItemError::Child { code: code.to_string(), message })
    }

    /// Ends the relations of an instance that is being deleted.
    pub(super) fn end_relations(&mut self, instance: &mut Instance<'_>) {
        self.discard_deferred(instance);
        self.db.report_to_parent(instance, Err(ItemError::Deleted), self.meter);
        if instance.record.relations().has_fan_outs {
            let owner = instance.record.history.created();
            let message = Message::Release { owner, numbers: 0..u64::MAX };
            self.db.send(&instance.definition.shared_name(), &message, self.meter);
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
        self.db.abandon(&mut child, self.meter);
        Ok(())
    }

    /// Reads the instance at an address like [`load_current`](Self::load_current), unless it has
    /// been deleted.
    pub(crate) fn load_at<'a>(&mut self, address: &'a Address) -> Option<Instance<'a>> {
        let instance = self.load_current(&address.machine, &address.id);
        instance.filter(|instance| instance.record.history.created() == address.created)
    }
}
