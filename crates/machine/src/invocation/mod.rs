//! Invocations: decides which tasks and children an instance has, and what their outcomes mean for
//! it (SCXML, section 6.4).
//!
//! Nothing here moves an instance. `transition` calls this module after each macrostep, and takes
//! the transitions that this module decides.
//!
//! | file | contents |
//! |---|---|
//! | `tasks`, `fan_outs` | start and cancel work as an instance moves |
//! | `capture` | the values that the items of a fan-out read |
//! | `item`, `parent` | report the outcome of a task or a child to its fan-out |
//! | `decide` | selects `onDone` and `onError` |
//! | `stopped` | collects the outcomes for `invoke.stopped` |
//! | `audit` | recounts, for tests |

mod audit;
mod capture;
mod decide;
mod fan_outs;
mod item;
mod parent;
mod stopped;
mod tasks;

use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::Context;

pub(crate) use self::audit::audit_owners;
pub(crate) use self::capture::{Capture, audit_captures};
pub(crate) use self::decide::{Decided, Refusal, done_event, is_unhandled};
pub(crate) use self::fan_outs::FanOutChanges;
pub(crate) use self::item::NewItem;
pub(crate) use self::stopped::StoppedItem;
pub(crate) use self::tasks::{TaskForecast, evaluate, input_scope};
use crate::chart::Cause;
use crate::error::ItemError;
use crate::events::EndedTask;
use crate::instance::{Apply, Instance, InstanceTasks};
use crate::outbox::Message;

/// How an instance has come to its present states. `exited` is the outermost state that it has
/// left, even if it has entered it again.
#[derive(Copy, Clone, Debug)]
pub(crate) enum RevisionKind<'a> {
    Creation,
    Transition {
        cause: Cause,
        exited: Option<StateId>,
    },
    /// `exited` is a state of the new version, which an eventless transition has left.
    Migration {
        old: &'a Definition,
        old_leaf: StateId,
        exited: Option<StateId>,
    },
}

impl RevisionKind<'_> {
    /// The `actor` for expressions. Whoever happens to set off a timer has nothing to do with it.
    pub(crate) fn actor(self, entry: &Context) -> Option<&str> {
        match self {
            RevisionKind::Migration { .. }
            | RevisionKind::Transition { cause: Cause::Timer(_) | Cause::Stopped, .. } => None,
            RevisionKind::Creation | RevisionKind::Transition { .. } => entry.actor.as_deref(),
        }
    }
}

impl Apply<'_> {
    /// Starts and cancels the work of an instance that has moved, and tells its parent if it has
    /// ended. Returns the cancelled tasks. The caller must then save the instance.
    pub(crate) fn update_invocations(
        &mut self,
        instance: &mut Instance<'_>,
        revision_kind: RevisionKind<'_>,
    ) -> Vec<EndedTask> {
        let has_cancelled = self.update_fan_outs(instance, revision_kind);
        let is_awaited = instance.record.relations().parent.as_ref().is_some_and(|it| it.is_open);
        if is_awaited && instance.is_final() {
            let outcome = self.final_outcome(instance, revision_kind);
            self.report_to_parent(instance, outcome);
        }
        if instance.definition.tasks().is_empty()
            && !instance.definition.has_stopped_event()
            && instance.record.tasks == InstanceTasks::default()
        {
            return Vec::new();
        }
        self.update_tasks(instance, revision_kind, has_cancelled)
    }

    /// Cancels the work of an instance that is being deleted, and returns its tasks.
    pub(crate) fn end_invocations(&mut self, instance: &mut Instance<'_>) -> Vec<EndedTask> {
        self.report_to_parent(instance, Err(ItemError::Deleted));
        if instance.record.relations().has_fan_outs {
            let owner = instance.record.history.created();
            let message = Message::Release { owner, numbers: 0..u64::MAX };
            self.send(&instance.definition.shared_name(), &message);
        }
        self.delete_tasks(instance)
    }
}
