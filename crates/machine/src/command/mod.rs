//! Commands and their replies.
//!
//! [`Command::check`] validates a command without the state and fails with an [`error`]. Applying
//! it yields a [`reply`], which may carry the [`reason`] for a rejection or a [`table_outcome`].
//! [`signed`] has the proposals that a principal signs, [`bulk`] has bulk operations, and
//! [`import`] has what comes from other systems.

pub(crate) mod bulk;
pub(crate) mod error;
pub(crate) mod import;
pub(crate) mod reason;
pub(crate) mod reply;
pub(crate) mod signed;
pub(crate) mod table_outcome;
pub(crate) mod webhook;

use std::sync::Arc;

use quorate_api::proposal::{Expect, Propose};
use quorate_api::storage::StorageChange;
use quorate_api::token::Etag;
use quorate_definition::object::check_object;
use quorate_definition::{BUILT_IN, Hash, check_event, check_id, check_name, check_path};
use quorate_replica::state_machine::Codec;

use crate::command::bulk::BulkCommand;
use crate::command::error::{CheckError, at_most, malformed};
use crate::command::import::ImportCommand;
use crate::command::signed::SignedProposal;
use crate::command::webhook::WebhookChange;
use crate::store::principals::{AccessChange, Requester};
use crate::task::TaskCommand;
use crate::time_zone::TimeZones;

/// The maximum size of the data of a proposal, in bytes.
pub const MAX_DATA_BYTES: usize = 64 * 1024;
/// The maximum size of a definition in canonical form, in bytes.
pub const MAX_DEFINITION_BYTES: usize = 1024 * 1024;
/// The maximum number of steps in a transaction.
pub const MAX_TRANSACTION_STEPS: usize = 128;

/// The maximum size of a migration cursor, which consists of two numbers, in bytes.
const MAX_CURSOR_BYTES: usize = 48;

/// A command for the [`Registry`](crate::Registry).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Adds a version of a machine.
    Define {
        /// The definition in canonical form; see [`crate::Definition::canonical_json`].
        canonical_json: String,
        /// The hash of the definition. The registry verifies it.
        hash: Hash,
    },
    /// Creates an instance in the initial state of the newest version.
    Create {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// The context values that differ from the defaults: a JSON object of at most
        /// [`MAX_DATA_BYTES`] bytes.
        context: Option<String>,
    },
    /// Proposes a transition.
    Propose(ProposeCommand),
    /// Proposes a transition that a principal has signed.
    Signed(SignedProposal),
    /// Creates an instance in its present state, or records a change with its original time.
    Import(ImportCommand),
    /// Starts, ends or manages tasks.
    Task(TaskCommand),
    /// Applies several creations, proposals and completions of tasks atomically: at most
    /// [`MAX_TRANSACTION_STEPS`] steps and 1 MiB.
    Transact(Vec<Command>),
    /// Deletes an instance with its history.
    Delete {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// Whether to delete the instance even if its state is not final.
        force: bool,
        /// Rejects the command unless the instance has this etag.
        etag: Option<Etag>,
    },
    /// Proposes an event to, or deletes, some of the instances that match a filter.
    Bulk(BulkCommand),
    /// Deletes a machine without instances, with all its versions.
    Drop {
        /// The machine's name.
        machine: String,
    },
    /// Moves some instances of older versions to the newest version.
    Migrate {
        /// The machine's name.
        machine: String,
        /// The cursor at which the previous `Migrate` command stopped; see
        /// [`Migrated::next`](crate::Migrated::next).
        after: Option<String>,
        /// Rejects the command unless this is the newest version.
        version: Option<u64>,
    },
    /// Changes the principals without an authorization check, for applications that embed the
    /// registry.
    Access(AccessChange),
    /// Changes the principals on behalf of a caller. Refused if the caller is no longer an operator
    /// when the command is applied, or if the change would lock out the caller or all operators.
    AccessBy {
        /// The change to apply.
        change: AccessChange,
        /// The caller, as the node that took the request has authenticated it.
        requester: Requester,
    },
    /// Changes a webhook.
    Webhook {
        /// The name of the webhook.
        name: String,
        /// The change to apply to the webhook.
        change: WebhookChange,
    },
    /// Changes the storage quota or the retention of the feed.
    Configure(StorageChange),
    /// Adopts the rules of time zones, unless the registry has the same release or a later one.
    UpdateTimeZones(Arc<TimeZones>),
}

/// A proposal to an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposeCommand {
    /// The machine's name.
    pub machine: String,
    /// The instance's id.
    pub id: String,
    /// The requested change of the instance: either an event or a target state.
    pub trigger: Trigger,
    /// A JSON object of at most [`MAX_DATA_BYTES`] bytes, kept in the history.
    pub data: Option<String>,
    /// A precondition. If it does not hold, the proposal is rejected with `conflict`.
    pub expect: Expect,
    /// The roles that the caller has for this machine. `None` if callers are not authenticated:
    /// then every caller has every role.
    pub roles: Option<Vec<String>>,
    /// If set, a missing instance is first created with these context values, as in
    /// [`Command::Create`]. A rejected proposal creates nothing.
    pub create: Option<String>,
}

/// The event or the target state of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// The name of the proposed event.
    Event(String),
    /// A target state. The events that lead there are tried in name order, and the first that
    /// succeeds is used.
    State(String),
    /// A target state that is set even if no transition leads there.
    Force(String),
}

impl Command {
    /// Validates names, ids, sizes and JSON, without looking at any state. Call this before
    /// proposing, to keep invalid commands out of the log; `apply` repeats it.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check(&self) -> Result<(), CheckError> {
        match self {
            Command::Define { canonical_json, .. } => {
                at_most("definition", canonical_json.len(), MAX_DEFINITION_BYTES)
            }
            Command::Create { machine, id, context } => {
                check_instance(machine, id)?;
                context.as_ref().map_or(Ok(()), |context| check_json("context", context))
            }
            Command::Propose(proposal) => proposal.check(),
            Command::Import(import) => import.check(),
            Command::Task(command) => command.check(),
            Command::Transact(steps) => check_steps(steps),
            Command::Bulk(bulk) => bulk.check(),
            Command::Delete { machine, id, .. } => check_instance(machine, id),
            Command::Drop { machine } if machine == BUILT_IN => Err(CheckError::Malformed {
                detail: format!("cannot delete the built-in machine {BUILT_IN:?}"),
            }),
            Command::Drop { machine } => check_machine(machine),
            Command::Migrate { machine, after, .. } => {
                check_machine(machine)?;
                at_most("cursor", after.as_ref().map_or(0, String::len), MAX_CURSOR_BYTES)
            }
            Command::Signed(signed) => signed.parse().map(|_| ()),
            Command::Access(change) | Command::AccessBy { change, .. } => change.check(),
            Command::Webhook { name, change } => change.check(name),
            Command::UpdateTimeZones(zones) => zones.check(),
            Command::Configure(_) => Ok(()),
        }
    }
}

impl ProposeCommand {
    /// Builds a proposal from the body of a request. `None` if the body names both an event and a
    /// target state, or neither, if it combines `force` with an event or with data, or if it has a
    /// `context` without `create`. The original time is for [`Command::proposal`].
    pub fn from_request(machine: String, id: String, propose: Propose) -> Option<ProposeCommand> {
        let Propose { event, to, force, data, expect, create, context, original_time_ms: _ } =
            propose;
        if context.is_some() && !create {
            return None;
        }
        let create =
            create.then(|| serde_json::Value::Object(context.unwrap_or_default()).to_string());
        let (trigger, data) = match (event, to, force) {
            (Some(event), None, None) => (Trigger::Event(event), data),
            (None, Some(state), None) => (Trigger::State(state), data),
            (None, Some(state), Some(reason)) if data.is_none() => (
                Trigger::Force(state),
                Some([("reason".to_owned(), reason.into())].into_iter().collect()),
            ),
            _ => return None,
        };
        let data =
            data.map(|data| serde_json::to_string(&data).expect("a JSON map always serializes"));
        Some(ProposeCommand {
            machine,
            id,
            trigger,
            data,
            expect: expect.unwrap_or_default(),
            roles: None,
            create,
        })
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_instance(&self.machine, &self.id)?;
        self.trigger.check()?;
        self.create.as_ref().map_or(Ok(()), |context| check_json("context", context))?;
        if let Some(state) = &self.expect.state {
            check_path(state).map_err(malformed("expect.state"))?;
        }
        self.data.as_ref().map_or(Ok(()), |data| check_json("data", data))
    }
}

impl Trigger {
    fn check(&self) -> Result<(), CheckError> {
        match self {
            Trigger::Event(name) => check_event(name).map_err(malformed("event")),
            Trigger::State(name) | Trigger::Force(name) => {
                check_path(name).map_err(malformed("to"))
            }
        }
    }
}

fn check_steps(steps: &[Command]) -> Result<(), CheckError> {
    if steps.is_empty() || steps.len() > MAX_TRANSACTION_STEPS {
        let detail = format!(
            "a transaction must have 1 to {MAX_TRANSACTION_STEPS} steps, found {}",
            steps.len()
        );
        return Err(CheckError::Malformed { detail });
    }
    let mut bytes = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let in_step = |error| match error {
            CheckError::Malformed { detail } => {
                CheckError::Malformed { detail: format!("step {index}: {detail}") }
            }
            too_large @ CheckError::TooLarge { .. } => too_large,
        };
        step.check().map_err(in_step)?;
        if !matches!(step, Command::Create { .. } | Command::Propose(_) | Command::Import(_))
            && !matches!(step, Command::Task(command) if command.is_step())
        {
            let detail =
                format!("step {index} must be a creation, a proposal or the completion of a task");
            return Err(CheckError::Malformed { detail });
        }
        step.encode(&mut bytes);
    }
    at_most("transaction", bytes.len(), MAX_DEFINITION_BYTES)
}

fn check_json(what: &'static str, text: &str) -> Result<(), CheckError> {
    at_most(what, text.len(), MAX_DATA_BYTES)?;
    check_object(text).map_err(malformed(what))
}

fn check_machine(machine: &str) -> Result<(), CheckError> {
    check_name(machine).map_err(malformed("machine"))
}

fn check_instance(machine: &str, id: &str) -> Result<(), CheckError> {
    check_machine(machine)?;
    check_id(id).map_err(malformed("id"))
}
