//! The situations of deployments that the checks must meet, or they would pass without testing anything.

use quorate_machine::{Hazard, Mismatch, Reason};
use strum::VariantArray;

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray)]
pub(crate) enum Case {
    /// A machine with instances has changed, and no flag or warning excuses an incompatibility yet.
    CleanDeployment,
    /// Likewise, for several machines in one deployment.
    CleanJointDeployment,
    DeploymentRefused,
    /// A message has arrived with a field that only a newer version of its receiver knows.
    FieldLeftOut,
    /// Work has failed on its types after a flag or a warning. This shows that the ledger notices it.
    MessageMisfitExcused,
    ChildMisfitExcused,
    DryRunCompared,

    /// A migration without flags has carried open items over.
    OpenRunKept,
    OpenRunRenamed,
    OpenRunMoved,
    /// An item is undone by the task of an older version than its instance has.
    UndoneAfterMigration,
    RefusedState,
    RefusedContext,
    RefusedDataLoss,
    RefusedRoute,
    RefusedRemoved,
    RefusedAdded,
    RefusedShape,
    RefusedStoredField,
    RefusedStarted,
    RefusedReordered,
    RefusedTimer,
    RefusedUndoUnproven,
    RefusedUnlogged,
    RefusedDeferredEvent,
    RefusedDeferredPayload,
    RefusedMessages,
    RefusedSpawnHandlers,
    RefusedSkippedEntry,
    /// A migration has moved an instance into a parallel state, out of one, or to other regions.
    RegionsEntered,
    RegionsLeft,
    RegionsChanged,
}

impl Case {
    /// Classifies the reason for which a migration has refused an instance.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are not specific to migrations")]
    pub(super) fn of_refusal(reason: &Reason) -> Option<Case> {
        match reason {
            Reason::StateNotMapped { .. } => Some(Case::RefusedState),
            Reason::NoRoute { .. } => Some(Case::RefusedRoute),
            Reason::InvalidField { .. } => Some(Case::RefusedContext),
            Reason::DataLoss { .. } => Some(Case::RefusedDataLoss),
            Reason::Hazard(hazard) => Case::of_hazard(hazard),
            _ => None,
        }
    }

    fn of_hazard(hazard: &Hazard) -> Option<Case> {
        Some(match hazard {
            Hazard::Mismatch { cause, .. } => match cause {
                Mismatch::Removed => Case::RefusedRemoved,
                Mismatch::Added => Case::RefusedAdded,
                Mismatch::Shape => Case::RefusedShape,
                Mismatch::Field(_) => Case::RefusedStoredField,
                // No edit aims at this.
                Mismatch::Finished => return None,
            },
            Hazard::Started { .. } => Case::RefusedStarted,
            Hazard::Reordered { .. } => Case::RefusedReordered,
            Hazard::TimerOverdue { .. } | Hazard::TimerRepeated { .. } => Case::RefusedTimer,
            Hazard::UndoUnproven { .. } => Case::RefusedUndoUnproven,
            Hazard::Unlogged { .. } => Case::RefusedUnlogged,
            Hazard::DeferredEvent { .. } | Hazard::DeferredRoles { .. } => {
                Case::RefusedDeferredEvent
            }
            Hazard::DeferredPayload { .. } => Case::RefusedDeferredPayload,
            Hazard::Messages { .. } => Case::RefusedMessages,
            Hazard::SkippedEntry { .. } => Case::RefusedSkippedEntry,
            Hazard::SpawnHandlers { .. } => Case::RefusedSpawnHandlers,
        })
    }
}
