//! The reply to a command that was rejected.

use quorate_api::outcome::Rejection;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::reason::Reason;

/// The result of a command that the state machine may reject.
pub(crate) type Applied<T> = Result<T, Box<Rejected>>;

/// The reply to a rejected command. Convert it with `Rejection::from` or
/// [`View::describe`](crate::View::describe) to get a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rejected {
    /// The machine that the command addressed. Empty if the command was rejected before it was
    /// parsed.
    pub machine: String,
    /// The reason for the rejection.
    pub reason: Reason,
    /// The state of the instance, if it exists.
    pub instance: Option<InstanceState>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The instance that a rejected command addressed, at the time of the rejection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InstanceState {
    /// The current state of the instance.
    pub state: String,
    /// The revision of the instance: 1 at the creation, one more for each transition.
    pub revision: u64,
    /// The version of the definition.
    pub version: u64,
    /// The events that have a transition from the instance's state, sorted by name. `None` if their
    /// names exceed 4 KiB, and for a failed migration.
    pub allowed: Option<Vec<String>>,
}

impl Rejected {
    /// Creates a rejection that is not about an existing instance.
    pub(crate) fn new(entry: &Context, machine: &str, reason: Reason) -> Box<Rejected> {
        Box::new(Rejected {
            machine: machine.to_owned(),
            reason,
            instance: None,
            index: entry.entry.index.0,
            term: entry.entry.term.0,
        })
    }

    pub(crate) fn machine_not_found(entry: &Context, machine: &str) -> Box<Rejected> {
        Rejected::new(entry, machine, Reason::MachineNotFound { machine: machine.to_owned() })
    }

    /// Returns whether [`View::describe`](crate::View::describe) can add to this rejection:
    /// a "did you mean" hint, the error in a `where` expression, or a list of allowed events that
    /// was too long for the reply. Otherwise, `Rejection::from` gives the same result without a
    /// read.
    pub fn needs_lookup(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.allowed.is_none())
            || self.reason.unknown_name().is_some()
            || matches!(self.reason, Reason::InvalidCondition { .. })
    }
}

impl From<Rejected> for Rejection {
    fn from(rejected: Rejected) -> Rejection {
        let Rejected { machine: _, reason, instance, index, term } = rejected;
        let mut rejection = Rejection::new(reason.code(), reason.to_string());
        rejection.error_code = reason.error_code().map(str::to_owned);
        if !rejection.code.is_transient() {
            rejection.index = Some(index);
            rejection.term = Some(term);
        }
        if let Some(InstanceState { state, revision, version, allowed }) = instance {
            rejection.state = Some(state);
            rejection.allowed = allowed;
            rejection.revision = Some(revision);
            rejection.version = Some(version);
        }
        rejection
    }
}
