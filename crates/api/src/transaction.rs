//! Bodies of `POST /v1/transactions`: several creations and proposals, all or none.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::meaning::{Exit, Meaning, of};
use crate::outcome::{Committed, Created, Ignored, Rejection};
use crate::proposal::Expect;

/// The body of `POST /v1/transactions`: steps that are applied atomically.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transaction {
    /// The steps of the transaction. They are applied in order, and each step sees the effects of the earlier steps.
    pub steps: Vec<TransactionStep>,
}

/// One step of a transaction. With `event` or `to` it is a proposal; with neither it creates an instance.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransactionStep {
    /// The name of the machine.
    pub machine: String,
    /// The id of the instance.
    pub id: String,
    /// The name of the proposed event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The requested target state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Only for creating an instance: initial values for the fields of the instance (its context). Omitted fields get their defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// For a proposal: the data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// For a proposal: the state or revision that the instance must have before the transition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<Expect>,
}

/// The answer to a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum TransactionOutcome {
    /// All steps of the transaction were applied.
    Committed {
        /// The outcome of each step of the transaction.
        steps: Vec<StepOutcome>,
    },
    /// The transaction was rejected, and no step was applied.
    Rejected {
        /// The position of the rejected step, from 0. Absent if the transaction was rejected as a whole, before any step ran.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        step: Option<u64>,
        /// The reason for the rejection.
        #[serde(flatten)]
        rejection: Rejection,
    },
}

/// The outcome of one step of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum StepOutcome {
    /// This step of the transaction created an instance.
    Created(Created),
    /// This step of the transaction moved an instance through a transition.
    Committed(Committed),
    /// The state ignores the event. The transaction does not fail because of this.
    Ignored(Ignored),
}

impl TransactionOutcome {
    /// Returns the HTTP status and the command line's exit code for this outcome.
    pub const fn meaning(&self) -> Meaning {
        match self {
            TransactionOutcome::Committed { .. } => of(200, Exit::Ok),
            TransactionOutcome::Rejected { rejection, .. } => rejection.code.meaning(),
        }
    }
}
