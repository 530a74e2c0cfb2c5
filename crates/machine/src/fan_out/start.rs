//! Starts a fan-out, and creates its items.

use std::sync::Arc;

use quorate_definition::expr::{Data, Scope};
use quorate_definition::fan_out::{self as declared, Child, MAX_DEPTH};
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, MAX_ID_BYTES};

use super::record::{FanOut, Item, ItemStatus, Phase, Problem, Target, Work, definition_of};
use crate::cost::WRITE_COST;
use crate::error::{ItemError, truncated};
use crate::instance::{Apply, NewInstance, ParentLink};
use crate::invocation::{Capture, NewItem};
use crate::outbox::{FanOutKey, Start};

/// Leaves room in a default id for the number of the fan-out and the index.
const MAX_PARENT_ID_BYTES: usize = MAX_ID_BYTES - 32;

/// What the expressions of a fan-out can read. `variables` are `index` and `item`.
fn scope<'a>(
    definition: &'a Definition,
    fan_out: &'a FanOut,
    capture: &'a Capture,
    variables: &'a [Data],
    meter: &'a Meter,
) -> Scope<'a> {
    meter.start_instance();
    Scope {
        context: &capture.context,
        event: variables,
        state: definition.state_name(capture.leaf),
        id: &fan_out.parent.instance.id,
        actor: capture.actor.as_deref(),
        now_ms: capture.now_ms,
        created_ms: capture.created_ms,
        meter,
    }
}

/// The id of a child for which the definition chooses none. No two fan-outs have the same number,
/// so it never repeats. It starts with the id of the parent, so that people can tell whose it is.
fn default_id(fan_out: &FanOut, index: Option<u32>) -> String {
    let parent = truncated(&fan_out.parent.instance.id, MAX_PARENT_ID_BYTES);
    let number = fan_out.key.number;
    match index {
        Some(index) => format!("{parent}.{number}.{index}"),
        None => format!("{parent}.{number}"),
    }
}

impl Apply<'_> {
    /// Handles [`Message::Start`](crate::outbox::Message::Start).
    pub(crate) fn on_start(&mut self, start: Start) -> Option<FanOutKey> {
        let Start { number, parent, version, fan_out: id, depth } = start;
        let Some(machine_id) = self.load_at(&parent.instance).map(|it| it.machine_id) else {
            self.release_capture(&parent);
            self.compact_if_purged(&parent.instance);
            return None;
        };
        let capture = self.read_capture(&parent);
        let machine = self.db.catalog.known(&parent.instance.machine);
        let definition = Arc::clone(&machine.known_version(version).definition);
        let declared = definition.fan_out(id);
        let work = match &declared.work {
            declared::Work::Task(task) => Work::Tasks { name: Arc::clone(&task.name) },
            declared::Work::Machine(child) => Work::Children {
                machine: Arc::clone(&child.machine),
                cancel_event: child.cancel_event.clone(),
                roles: definition.send_roles().to_vec(),
            },
        };
        let mut fan_out = FanOut {
            key: FanOutKey { owner: parent.instance.created, number },
            parent,
            machine_id,
            version,
            id,
            state: definition.shared_state(declared.state),
            work,
            depth,
            max_running: declared.max_concurrency.unwrap_or(u32::MAX),
            fail_fast: declared.fail_fast,
            phase: Phase::Running,
            total: 0,
            started: 0,
            completed: 0,
            failed: 0,
            result_bytes: 0,
            error: None,
            cancelled: 0,
            blocked: None,
            retry_delay_ms: 0,
            is_scheduled: false,
            is_released: false,
            indexed_retry_ms: None,
        };
        match declared.eval_items(&scope(&definition, &fan_out, &capture, &[], self.meter)) {
            Ok(items) => fan_out.total = items.count(),
            Err(error) => {
                fan_out.error = Some(ItemError::Input(error.into()));
                fan_out.stop();
            }
        }
        self.insert_fan_out(&fan_out);
        Some(fan_out.key)
    }

    /// Creates at least one item, and more as far as the concurrency and the budget allow.
    pub(super) fn start_items(&mut self, fan_out: &mut FanOut) {
        // The message that cancels the fan-out may still be on its way.
        let parent = self.load_at(&fan_out.parent.instance);
        if parent.as_ref().is_some_and(|it| it.check_caught_up(self.entry.timestamp_ms).is_err()) {
            return;
        }
        let number = fan_out.key.number;
        if !parent
            .is_some_and(|it| it.record.relations().fan_outs.iter().any(|it| it.number == number))
        {
            return fan_out.stop();
        }
        let definition = definition_of(self.db, fan_out).expect("the parent exists");
        let definition = &Arc::clone(definition);
        let declared = definition.fan_out(fan_out.id);
        let capture = &self.read_capture(&fan_out.parent);
        let items = declared.eval_items(&scope(definition, fan_out, capture, &[], self.meter));
        let items = items.expect("the same expression has succeeded on the same values");
        for _ in 0..self.db.limits().max_items_per_step {
            if self.db.check_quota().is_err() {
                return fan_out.block(Problem::Quota, self.entry.timestamp_ms);
            }
            let key = fan_out.item(fan_out.started);
            let variables = items.variables(key.index);
            let scope = scope(definition, fan_out, capture, &variables, self.meter);
            let created = match &declared.work {
                declared::Work::Machine(child) => {
                    self.create_child(fan_out, declared, child, &scope)
                }
                declared::Work::Task(_) => {
                    let parent = &fan_out.parent.instance;
                    let new = NewItem { key, parent, definition, fan_out: declared };
                    let number = self.create_item(&new, &scope);
                    let epoch = self.entry.epoch;
                    number.map(|number| Target::Task { number, epoch }).map_err(ItemError::Input)
                }
            };
            fan_out.started += 1;
            let mut item = match created {
                Ok(target) => Item::new(target, ItemStatus::Running),
                Err(error) => {
                    let outcome = Err(error);
                    fan_out.count(&outcome);
                    Item::new(Target::None, ItemStatus::Ended(outcome))
                }
            };
            self.write_item(key, &mut item);
            if !fan_out.can_start() || self.meter.is_exhausted() {
                return;
            }
        }
    }

    fn create_child(
        &mut self,
        fan_out: &FanOut,
        declared: &declared::FanOut,
        child: &Child,
        scope: &Scope<'_>,
    ) -> Result<Target, ItemError> {
        self.meter.charge(WRITE_COST);
        if fan_out.depth >= MAX_DEPTH {
            return Err(ItemError::TooDeep);
        }
        let item = fan_out.item(fan_out.started);
        let id = child.eval_id(scope).map_err(|error| ItemError::Input(error.into()))?;
        let index = declared.for_each.is_some().then_some(item.index);
        let id = id.unwrap_or_else(|| default_id(fan_out, index));
        let context =
            declared.eval_input(&[], scope).map_err(|error| ItemError::Input(error.into()))?;
        let parent = ParentLink {
            machine: Arc::clone(&fan_out.parent.instance.machine),
            id: Arc::clone(&fan_out.parent.instance.id),
            item,
            depth: fan_out.depth + 1,
            is_open: true,
        };
        let new = NewInstance {
            machine: &child.machine,
            id: &id,
            context: Some(&context),
            state: None,
            is_imported: false,
            original_time_ms: None,
            origin: Some(&fan_out.parent),
            parent: Some(&parent),
        };
        let entry = &self.entry.clone().with_actor(Some(fan_out.parent.actor()));
        let created = self.with_entry(entry).create(new);
        created.map_err(|rejected| ItemError::Rejected(rejected.reason))?;
        Ok(Target::Child { id })
    }
}
