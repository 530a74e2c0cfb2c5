//! A validated definition as it was written.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::expr::field::Field;
use crate::expr::{Expression, IndexPart};
use crate::model::chart::{Actions, Limit, Schedule, StateId, TimerKind, Transition, Tree};
use crate::model::definition::Migration;
use crate::model::invocation::{Compensate, FinalResult, Invocation};
use crate::model::stream::Stream;
use crate::model::task::Task;
use crate::syntax::diagnostic::Span;
use crate::syntax::tree::{Member, Value};

/// The events that a state handles: pairs of an event name and its effect.
pub(crate) type Handlers = Vec<(String, DraftHandler)>;

/// A parsed and normalized definition, from which a `Definition` is built.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) machine: String,
    pub(crate) version: u64,
    /// How many transitions the history of an instance keeps; `None` keeps all.
    pub(crate) history: Option<u64>,
    /// The declared context fields, which hold the data of each instance.
    pub(crate) context: Vec<Field>,
    /// The parts of each index. The indexes are in ascending order.
    pub(crate) indexes: Vec<Vec<IndexPart>>,
    /// Sorted by name.
    pub(crate) tasks: Vec<Arc<Task>>,
    /// Indexed by [`InvocationId`](crate::invocation::InvocationId).
    pub(crate) spawns: Vec<DraftInvocation>,
    /// Sorted by name.
    pub(crate) streams: Vec<Stream>,
    pub(crate) zoned: Vec<ZonedExpression>,
    pub(crate) send_roles: Vec<String>,
    /// The declared payload fields of each event, by event name.
    pub(crate) payloads: BTreeMap<String, Vec<Field>>,
    /// How the states are nested. Their other properties are not filled in.
    pub(crate) tree: Tree,
    pub(crate) root: DraftState,
    /// Indexed by [`StateId`].
    pub(crate) states: Vec<DraftState>,
    pub(crate) migrations: Vec<Migration>,
}

/// An expression that calls a function with a time zone, and where it is written.
#[derive(Clone, Debug)]
pub(crate) struct ZonedExpression {
    pub(crate) expression: Arc<Expression>,
    pub(crate) span: Span,
    pub(crate) path: String,
}

/// A parsed invocation.
#[derive(Clone, Debug)]
pub(crate) struct DraftInvocation {
    pub(crate) key_span: Span,
    pub(crate) key_path: String,
    /// A unique key for the done event. Invocations with the same name share the event's name, but not
    /// necessarily its fields.
    pub(crate) done_cause: String,
    /// The settings. The transitions stay in `on_done` and `on_error` until the draft is built.
    pub(crate) invocation: Invocation,
    pub(crate) on_done: Vec<DraftTransition>,
    pub(crate) on_error: Vec<DraftTransition>,
}

/// A parsed state, or the top level.
#[derive(Clone, Debug, Default)]
pub(crate) struct DraftState {
    /// `None` for the top level.
    pub(crate) id: Option<StateId>,
    /// The full path of the state.
    pub(crate) name: String,
    /// Where the state is declared, for diagnostics.
    pub(crate) key_path: String,
    pub(crate) key_span: Span,
    pub(crate) is_final: bool,
    pub(crate) description: Option<String>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: Option<Value>,
    pub(crate) on: Handlers,
    pub(crate) always: Vec<DraftTransition>,
    pub(crate) on_done: Vec<DraftTransition>,
    pub(crate) entry: Actions,
    pub(crate) entry_event: Vec<Field>,
    pub(crate) exit: Actions,
    pub(crate) limit: Option<Limit>,
    pub(crate) invocations: Vec<DraftInvocation>,
    pub(crate) compensate: Option<Compensate>,
    pub(crate) commit: bool,
    pub(crate) result: Option<FinalResult>,
    /// The timers under `after`, sorted by key, and then `timeout` or `retain`.
    pub(crate) timers: Vec<DraftTimer>,
}

/// The effect of an event in a state.
#[derive(Clone, Debug)]
pub(crate) enum DraftHandler {
    Ignore,
    Defer,
    /// The event causes a transition: the first in this list whose conditions hold. Invariant: the
    /// list is never empty.
    Transitions(Vec<DraftTransition>),
    /// The same, followed by `"ignore"`. None of the transitions has `from`.
    TransitionsOrIgnore(Vec<DraftTransition>),
}

/// A parsed transition.
#[derive(Clone, Debug, Default)]
pub(crate) struct DraftTransition {
    /// The `source` is the state that declares the transition, even if `from` names other states.
    pub(crate) transition: Transition,
    /// The states in `from`, in ascending order.
    pub(crate) from: Vec<StateId>,
    pub(crate) meta: Option<Value>,
}

/// A parsed timer.
#[derive(Clone, Debug)]
pub(crate) struct DraftTimer {
    pub(crate) kind: TimerKind,
    pub(crate) name: String,
    pub(crate) schedule: Schedule,
    /// The keys of the schedule as they were written. Empty if the name is the duration.
    pub(crate) written: Vec<Member>,
    pub(crate) transitions: Vec<DraftTransition>,
}

impl DraftHandler {
    pub(crate) fn transitions(&self) -> &[DraftTransition] {
        match self {
            DraftHandler::Transitions(all) | DraftHandler::TransitionsOrIgnore(all) => all,
            DraftHandler::Ignore | DraftHandler::Defer => &[],
        }
    }
}

impl DraftTimer {
    /// A timeout bounds the time in its state, so it exits that state whatever its target is.
    pub(crate) fn always_reenters(&self) -> bool {
        self.kind == TimerKind::Timeout
    }
}
