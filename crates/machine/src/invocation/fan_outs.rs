//! Starts and cancels fan-outs as an instance moves. Both only put a message into the outbox.

use quorate_api::relations::EventCauseKind;
use quorate_definition::fan_out::FanOutId;
use quorate_definition::{Definition, StateId};

use super::RevisionKind;
use super::capture::Capture;
use crate::chart::is_above;
use crate::error::Reason;
use crate::instance::{Apply, Instance, OpenFanOut};
use crate::outbox::{Message, Start};

/// What a revision does to the fan-outs of an instance.
#[derive(Debug, Default)]
pub(crate) struct FanOutChanges {
    pub(crate) kept: Vec<OpenFanOut>,
    pub(crate) cancelled: Vec<u64>,
    pub(crate) started: Vec<FanOutId>,
}

impl FanOutChanges {
    /// Works out the changes for an instance with the `open` fan-outs, which has come to rest in
    /// `leaf` of `definition`.
    fn of(
        open: &[OpenFanOut],
        definition: &Definition,
        leaf: StateId,
        revision_kind: RevisionKind<'_>,
    ) -> FanOutChanges {
        let active = definition.active_fan_outs(leaf);
        // Pairs of a fan-out before the revision and the one that continues it.
        let (mut continued, exited) = match revision_kind {
            RevisionKind::Creation => (Vec::new(), None),
            RevisionKind::Transition { exited, .. } => {
                (active.iter().map(|id| (*id, *id)).collect(), exited)
            }
            RevisionKind::Migration { old, old_leaf, exited } => {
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
        let revision_kind = RevisionKind::Migration { old, old_leaf: record.state, exited };
        FanOutChanges::of(&record.relations().fan_outs, new, leaf, revision_kind)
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
pub(super) fn continued_fan_outs(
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

impl Apply<'_> {
    /// Returns whether any fan-out was cancelled.
    pub(super) fn update_fan_outs(
        &mut self,
        instance: &mut Instance<'_>,
        revision_kind: RevisionKind<'_>,
    ) -> bool {
        let open = &instance.record.relations().fan_outs;
        if open.is_empty() && instance.definition.fan_outs().is_empty() {
            return false;
        }
        let FanOutChanges { mut kept, cancelled, started } =
            FanOutChanges::of(open, &instance.definition, instance.record.state, revision_kind);
        if open.is_empty() && started.is_empty() {
            return false;
        }
        let machine = instance.definition.shared_name();
        for number in &cancelled {
            self.send(&machine, &Message::Cancel(instance.fan_out_key(*number)));
        }
        let record = &instance.record;
        let parent = instance.next_origin(EventCauseKind::Parent);
        if !started.is_empty() {
            let capture = Capture {
                leaf: record.state,
                actor: revision_kind.actor(self.entry).map(str::to_owned),
                now_ms: self.entry.timestamp_ms,
                created_ms: record.created_ms,
                context: record.context.clone(),
            };
            self.insert_capture(&parent, &capture, started.len());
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
            self.send(&machine, &Message::Start(start.into()));
            kept.push(OpenFanOut { id, number });
        }
        let relations = instance.record.relations_mut();
        relations.fan_outs = kept;
        relations.stopping += cancelled.len();
        relations.has_fan_outs = true;
        !cancelled.is_empty()
    }
}
