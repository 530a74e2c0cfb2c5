//! Why a migration refuses an instance (ADR 20).

use quorate_api::migration::MigrationOverride;
use quorate_definition::field::FieldError;
use serde::{Deserialize, Serialize};

/// A reason why migrating an instance is unsafe. The message says how to proceed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Hazard {
    /// The instance's running invocations do not match those of its states in the new version.
    #[error(
        "the invocation {invocation:?} {cause}; migrate once the instance has moved on, or restart it"
    )]
    Mismatch {
        /// The name of the invocation.
        invocation: String,
        /// How the invocation differs between the old and the new version.
        cause: Mismatch,
    },
    /// The migration would cancel an invocation whose work is running, or may have completed.
    #[error(
        "it would cancel {invocation:?}, whose work is running or done; migrate once the instance has moved on, or force it"
    )]
    Started {
        /// The name of the invocation in the old version.
        invocation: String,
    },
    /// An invocation precedes the instance's state in one version, and follows it in the other.
    #[error(
        "the order has changed, so the instance would repeat or skip {invocation:?}; migrate once it has moved on, or force it"
    )]
    Reordered {
        /// The name of the invocation in the new version.
        invocation: String,
    },
    /// In the new version, the instance could end without committing or undoing its undo log.
    #[error(
        "the new version could repeat {invocation:?}, or neither keep nor undo its effects; migrate once they are committed or undone, or force it"
    )]
    UndoUnproven {
        /// The name of the invocation in the old version.
        invocation: String,
    },
    /// In the new version, the instance is past an invocation with `undo` that its undo log lacks.
    #[error(
        "the instance is past {invocation:?}, whose effects are not in its undo log; if that is a new name, declare it in `migrate.invocations`; otherwise let the instance end on its version, or force it"
    )]
    Unlogged {
        /// The name of the invocation in the new version.
        invocation: String,
    },
    /// A timer that the migration adds or reschedules would be due immediately.
    #[error("the timer {timer:?} would fire immediately; change its expression, or force it")]
    TimerOverdue {
        /// The name of the timer.
        timer: String,
    },
    /// A timer of the new version may be a renamed timer that has fired, and would fire again.
    #[error(
        "the timer {old:?} has fired, and the new timer {new:?} may repeat it; keep the name of the timer, or force it"
    )]
    TimerRepeated {
        /// The name of the fired timer, which the new version lacks.
        old: String,
        /// The name of the timer that the new version adds.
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
        /// The version of the sending machine.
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
    /// The new version cannot handle the outcome of spawned work that is still open.
    #[error(
        "the new version has no handlers that can read the outcome of the spawned {invocation:?}; migrate once that has ended, or force it to only record the outcome"
    )]
    SpawnHandlers {
        /// The name of the spawn in the old version.
        invocation: String,
    },
    /// The instance would be placed in a new region, without the `entry` of its state there.
    #[error(
        "a migration would skip the `entry` of {state:?} in a new region; begin the region with a state whose `always` leads there, or force it"
    )]
    SkippedEntry {
        /// The path of the state in the new version.
        state: String,
    },
}

/// How a migration would break an invocation. Error messages put this after the invocation's name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Mismatch {
    /// The instance is running an invocation that its states lack in the new version.
    #[error("is missing in the new state (`migrate.invocations` can rename it)")]
    Removed,
    /// The instance's states in the new version have an invocation that it has never started.
    #[error("is new in this state")]
    Added,
    /// The invocation has gained or lost its `forEach` or `undo`, or changed its `failFast`.
    #[error("has gained or lost its `forEach` or its `undo`, or changed its `failFast`")]
    Shape,
    /// The new `onDone` reads the item or output field at this path, which is missing or mistyped.
    #[error("now reads {0:?}, which its run does not have in that form")]
    Field(String),
    /// The invocation has already finished, so its new `onDone` or `onError` would never be taken.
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
            | Hazard::SpawnHandlers { .. }
            | Hazard::SkippedEntry { .. }
            | Hazard::Messages { .. } => MigrationOverride::Force,
        }
    }
}
