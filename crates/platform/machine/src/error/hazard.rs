//! Why a migration refuses an instance (ADR 101).

use quorate_api::migration::MigrationOverride;
use quorate_definition::field::FieldError;
use serde::{Deserialize, Serialize};

/// A reason why migrating an instance is unsafe. The message says how to proceed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Hazard {
    /// The runs do not correspond to the invocations of the new states.
    #[error(
        "the invocation {invocation:?} {cause}; migrate once the instance has moved on, or restart it"
    )]
    Mismatch {
        /// The name of the invocation.
        invocation: String,
        /// How the run and the invocation differ.
        cause: Mismatch,
    },
    /// The migration would cancel a run with an item that is running, or may have been completed.
    #[error(
        "it would cancel {invocation:?}, whose work is running or done; migrate once the instance has moved on, or force it"
    )]
    Started {
        /// Its name in the old version.
        invocation: String,
    },
    /// An invocation comes before the state in one version, and after it in the other.
    #[error(
        "the order has changed, so the instance would repeat or skip {invocation:?}; migrate once it has moved on, or force it"
    )]
    Reordered {
        /// Its name in the new version.
        invocation: String,
    },
    /// In the new version, some path neither commits nor undoes the entries of the undo log.
    #[error(
        "the new version could repeat {invocation:?}, or neither keep nor undo its effects; migrate once they are committed or undone, or force it"
    )]
    UndoUnproven {
        /// The name of the invocation in the old version.
        invocation: String,
    },
    /// The instance is past a step with `undo` that has not logged its effects.
    #[error(
        "the instance is past {invocation:?}, whose effects are not in its undo log; let it end on its version, or force it"
    )]
    Unlogged {
        /// The name of the invocation in the new version.
        invocation: String,
    },
    /// A timer that starts or moves would be due already.
    #[error("the timer {timer:?} would fire immediately; change its expression, or force it")]
    TimerOverdue {
        /// The name of the timer.
        timer: String,
    },
    /// A new timer may be one that has fired, under another name.
    #[error(
        "the timer {old:?} has fired, and the new timer {new:?} may repeat it; keep the name of the timer, or force it"
    )]
    TimerRepeated {
        /// The timer that the new version lacks.
        old: String,
        /// The timer that it adds.
        new: String,
    },
    /// The new state neither handles nor defers an event that the instance has deferred.
    #[error(
        "the new state neither handles nor defers the deferred event {event:?}; migrate once the event has been handled, or force it"
    )]
    DeferredEvent {
        /// The name of the event.
        event: String,
    },
    /// The payload of a deferred event is incompatible with the new version.
    #[error(
        "the deferred event {event:?} does not fit the new version: {error}; migrate once the event has been handled, or force it"
    )]
    DeferredPayload {
        /// The name of the event.
        event: String,
        /// The first incompatible field.
        error: FieldError,
    },
    /// In-flight messages to this machine come from a version that is incompatible with the new
    /// one.
    #[error(
        "version {version} of {sender:?} has messages on their way, and its event {event:?} does not fit the new version; migrate once they have arrived, or force it"
    )]
    Messages {
        /// The sending machine.
        sender: String,
        /// Its version.
        version: u64,
        /// The name of the event.
        event: String,
    },
    /// The sender of a deferred event lacks a role that the new version requires.
    #[error(
        "the deferred event {event:?} lacks a role that the new version requires; migrate once the event has been handled, or force it"
    )]
    DeferredRoles {
        /// The name of the event.
        event: String,
    },
}

/// Why a run and an invocation do not correspond. The message follows the name of the invocation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Mismatch {
    /// The instance has a run with this name, and the new states have no such invocation.
    #[error("is missing in the new state (`migrate.invocations` can rename it)")]
    Removed,
    /// The new states have an invocation with this name, and the instance has no such run.
    #[error("is new in this state")]
    Added,
    /// The new `onDone` expects another kind of event, or only one of the versions logs the items.
    #[error("has gained or lost its `forEach` or its `undo`, or changed its `failFast`")]
    Shape,
    /// The new `onDone` cannot read the part of the items or the outputs with this path.
    #[error("now reads {0:?}, which its run does not have in that form")]
    Field(String),
    /// The run has finished, so the instance would wait for its new transition forever.
    #[error("has finished too early for its new target")]
    Finished,
}

impl Hazard {
    /// Returns the option of a migration that overrides this refusal.
    pub fn allowed_by(&self) -> MigrationOverride {
        match self {
            Hazard::Mismatch { .. } => MigrationOverride::Restart,
            Hazard::Started { .. }
            | Hazard::Reordered { .. }
            | Hazard::UndoUnproven { .. }
            | Hazard::Unlogged { .. }
            | Hazard::TimerOverdue { .. }
            | Hazard::TimerRepeated { .. }
            | Hazard::DeferredEvent { .. }
            | Hazard::DeferredPayload { .. }
            | Hazard::DeferredRoles { .. }
            | Hazard::Messages { .. } => MigrationOverride::Force,
        }
    }
}
