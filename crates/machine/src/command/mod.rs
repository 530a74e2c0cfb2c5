//! The commands of `Registry`, the replicated state machine that holds all definitions and instances. This module also validates, encodes and decodes
//! the commands.

use bytes::Bytes;
use quorate_api::proposal::{Expect, Propose};
use quorate_replica::state_machine::{Codec, DecodeError};

use crate::any_object::AnyObject;
use crate::check_error::{CheckError, at_most};
use crate::definition::BUILT_IN;
use crate::expression::MAX_EXPRESSION_BYTES;
use crate::hash::Hash;
use crate::names::{MAX_ID_BYTES, check_id, check_name};
use crate::principals::{self, AccessChange, PublicKey, Requester};
use crate::signed::SignedProposal;
use crate::webhooks::WebhookChange;
use crate::wire::{Fields, Writer, exactly, fail, put_bytes, take_bytes};

/// The maximum size of the data of a proposal, in bytes.
pub const MAX_DATA_BYTES: usize = 64 * 1024;
/// The maximum size of a definition in canonical form, in bytes.
pub const MAX_DEFINITION_BYTES: usize = 1024 * 1024;
/// The maximum number of steps in a transaction.
pub const MAX_TRANSACTION_STEPS: usize = 128;

/// The maximum size of a migration cursor, in bytes. The cursor consists of a version, a timestamp and an instance id.
const MAX_CURSOR_BYTES: usize = MAX_ID_BYTES + 48;

/// A command for the `Registry`, the replicated state machine that holds all machine definitions and their instances.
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
        /// The context values that differ from the defaults: a JSON object of at most [`MAX_DATA_BYTES`] bytes.
        context: Option<String>,
    },
    /// Proposes a transition.
    Propose(ProposeCommand),
    /// Proposes a transition that a principal has signed.
    Signed(SignedProposal),
    /// Proposes an event to the oldest instance in a state.
    Take(TakeCommand),
    /// Applies several creations and proposals atomically: at most [`MAX_TRANSACTION_STEPS`](crate::MAX_TRANSACTION_STEPS) steps and 1 MiB.
    Transact(Vec<Command>),
    /// Deletes an instance with its history.
    Delete {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// Whether to delete the instance even if its state is not final.
        force: bool,
    },
    /// Deletes a machine without instances, with all its versions.
    Drop {
        /// The machine's name.
        machine: String,
    },
    /// Moves some instances of older versions to the newest version.
    Migrate {
        /// The machine's name.
        machine: String,
        /// The cursor at which the previous `Migrate` command stopped; see [`Migrated::next`](crate::Migrated::next).
        after: Option<String>,
    },
    /// Changes the table of principals unconditionally, for a program that embeds the registry.
    Access(AccessChange),
    /// Changes the table of principals for a caller of the server. The change is refused if, when it is applied, the caller is no longer an
    /// operator, or if it would lock out the caller or all operators.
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
}

/// A proposal to the instance that has been in a state for the longest time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeCommand {
    /// The machine's name.
    pub machine: String,
    /// The state from which an instance is taken.
    pub state: String,
    /// The event to propose to the instance.
    pub event: String,
    /// An expression that the instance must satisfy.
    pub condition: Option<String>,
    /// The data of the event: a JSON object, as in a [`ProposeCommand`].
    pub data: Option<String>,
    /// The roles that the caller has for the machine, as in a [`ProposeCommand`].
    pub roles: Option<Vec<String>>,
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
    /// The expected state of the instance. If it differs, the proposal is rejected with `conflict`.
    pub expect: Expect,
    /// The roles that the caller has for this machine. `None` if callers are not authenticated: then every caller has every role.
    pub roles: Option<Vec<String>>,
}

/// The event or the target state of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// The name of the proposed event.
    Event(String),
    /// The name of a target state. The instance gets an event that leads from its current state to the target state. If several events do, they are
    /// tried in the order of their names, and the first one that succeeds is used.
    State(String),
    /// A target state that is set even if no transition leads there.
    Force(String),
}

impl Command {
    /// Checks names, ids, sizes and the data, without the state of the registry. The caller runs this check before it proposes the command, so that an
    /// invalid command does not reach the log. The registry runs it again at apply.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(&self) -> Result<(), CheckError> {
        match self {
            Command::Define { canonical_json, .. } => {
                at_most("the definition", canonical_json.len(), MAX_DEFINITION_BYTES)
            }
            Command::Create { machine, id, context } => {
                check_place(machine, id)?;
                context.as_ref().map_or(Ok(()), |context| check_object("context", context))
            }
            Command::Propose(proposal) => proposal.check(),
            Command::Take(take) => take.check(),
            Command::Transact(steps) => check_steps(steps),
            Command::Delete { machine, id, .. } => check_place(machine, id),
            Command::Drop { machine } if machine == BUILT_IN => {
                Err(CheckError::Malformed { detail: format!("the machine {BUILT_IN} is built in") })
            }
            Command::Drop { machine } => check_machine(machine),
            Command::Migrate { machine, after } => {
                check_machine(machine)?;
                at_most("the cursor", after.as_ref().map_or(0, String::len), MAX_CURSOR_BYTES)
            }
            Command::Signed(signed) => signed.parse().map(|_| ()),
            Command::Access(change) | Command::AccessBy { change, .. } => change.check(),
            Command::Webhook { name, change } => change.check(name),
        }
    }
}

impl TakeCommand {
    fn check(&self) -> Result<(), CheckError> {
        for (what, name) in [("machine", &self.machine), ("state", &self.state), ("event", &self.event)] {
            check_name(name)
                .map_err(|detail| CheckError::Malformed { detail: format!("{what}: {detail}") })?;
        }
        at_most("where", self.condition.as_ref().map_or(0, String::len), MAX_EXPRESSION_BYTES)?;
        self.data.as_ref().map_or(Ok(()), |data| check_object("data", data))
    }
}

impl ProposeCommand {
    /// Builds a proposal from the body of a request. `None` if the body names both an event and a target state, or neither, or if it combines `force`
    /// with an event or with data.
    pub fn from_request(machine: String, id: String, propose: Propose) -> Option<ProposeCommand> {
        let Propose { event, to, force, data, expect } = propose;
        let (trigger, data) = match (event, to, force) {
            (Some(event), None, None) => (Trigger::Event(event), data),
            (None, Some(state), None) => (Trigger::State(state), data),
            (None, Some(state), Some(reason)) if data.is_none() => {
                (Trigger::Force(state), Some([("reason".to_owned(), reason.into())].into_iter().collect()))
            }
            _ => return None,
        };
        let data = data.map(|data| serde_json::to_string(&data).expect("each JSON object can be written"));
        Some(ProposeCommand { machine, id, trigger, data, expect: expect.unwrap_or_default(), roles: None })
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        let ProposeCommand { machine, id, trigger, data, expect, roles } = self;
        writer.text(1, machine).text(2, id);
        match trigger {
            Trigger::Event(name) => writer.text(3, name),
            Trigger::State(name) => writer.text(4, name),
            Trigger::Force(name) => writer.text(9, name),
        };
        if let Some(data) = data {
            writer.text(5, data);
        }
        if let Some(revision) = expect.revision {
            writer.number(6, revision);
        }
        if let Some(state) = &expect.state {
            writer.text(7, state);
        }
        put_roles(writer, roles.as_ref());
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_place(&self.machine, &self.id)?;
        let (what, name) = match &self.trigger {
            Trigger::Event(name) => ("event", name),
            Trigger::State(name) | Trigger::Force(name) => ("to", name),
        };
        check_name(name).map_err(|detail| CheckError::Malformed { detail: format!("{what}: {detail}") })?;
        if let Some(state) = &self.expect.state {
            let malformed = |detail| CheckError::Malformed { detail: format!("expect.state: {detail}") };
            check_name(state).map_err(malformed)?;
        }
        self.data.as_ref().map_or(Ok(()), |data| check_object("data", data))
    }
}

fn check_steps(steps: &[Command]) -> Result<(), CheckError> {
    if steps.is_empty() || steps.len() > MAX_TRANSACTION_STEPS {
        let detail = format!("a transaction has 1 to {MAX_TRANSACTION_STEPS} steps, not {}", steps.len());
        return Err(CheckError::Malformed { detail });
    }
    let mut bytes = Vec::new();
    for (place, step) in steps.iter().enumerate() {
        let in_step = |error| match error {
            CheckError::Malformed { detail } => {
                CheckError::Malformed { detail: format!("step {place}: {detail}") }
            }
            too_large @ CheckError::TooLarge { .. } => too_large,
        };
        step.check().map_err(in_step)?;
        if !matches!(step, Command::Create { .. } | Command::Propose(_)) {
            let detail = format!("step {place} is neither a creation nor a proposal");
            return Err(CheckError::Malformed { detail });
        }
        step.encode(&mut bytes);
    }
    at_most("the transaction", bytes.len(), MAX_DEFINITION_BYTES)
}

fn check_object(what: &'static str, text: &str) -> Result<(), CheckError> {
    at_most(what, text.len(), MAX_DATA_BYTES)?;
    match serde_json::from_str::<AnyObject>(text) {
        Ok(AnyObject) => Ok(()),
        Err(error) => Err(CheckError::Malformed { detail: format!("{what}: {error}") }),
    }
}

fn check_machine(machine: &str) -> Result<(), CheckError> {
    check_name(machine).map_err(|detail| CheckError::Malformed { detail: format!("machine: {detail}") })
}

fn check_place(machine: &str, id: &str) -> Result<(), CheckError> {
    check_machine(machine)?;
    check_id(id).map_err(|detail| CheckError::Malformed { detail: format!("id: {detail}") })
}

impl Codec for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Command::Define { canonical_json, hash } => {
                Writer::new(out, KIND_DEFINE).text(1, canonical_json).bytes(2, &hash.0);
            }
            Command::Create { machine, id, context } => {
                let mut writer = Writer::new(out, KIND_CREATE);
                writer.text(1, machine).text(2, id);
                if let Some(context) = context {
                    writer.text(3, context);
                }
            }
            Command::Propose(proposal) => proposal.encode(&mut Writer::new(out, KIND_PROPOSE)),
            Command::Take(take) => {
                let mut writer = Writer::new(out, KIND_TAKE);
                writer.text(1, &take.machine).text(2, &take.state).text(3, &take.event);
                for (field, text) in [(4, &take.condition), (5, &take.data)] {
                    if let Some(text) = text {
                        writer.text(field, text);
                    }
                }
                put_roles(&mut writer, take.roles.as_ref());
            }
            Command::Transact(steps) => {
                Writer::new(out, KIND_TRANSACT).bytes(1, &encode_all(steps));
            }
            Command::Delete { machine, id, force } => {
                Writer::new(out, KIND_DELETE).text(1, machine).text(2, id).number(3, u64::from(*force));
            }
            Command::Drop { machine } => {
                Writer::new(out, KIND_DROP).text(1, machine);
            }
            Command::Migrate { machine, after } => {
                let mut writer = Writer::new(out, KIND_MIGRATE);
                writer.text(1, machine);
                if let Some(after) = after {
                    writer.text(2, after);
                }
            }
            Command::Access(change) => encode_access(change, out),
            Command::AccessBy { change, requester } => {
                let mut encoded = Vec::new();
                encode_access(change, &mut encoded);
                requester.encode(Writer::new(out, KIND_ACCESS_BY).bytes(1, &encoded));
            }
            Command::Webhook { name, change } => change.encode(&mut Writer::new(out, KIND_WEBHOOK), name),
            Command::Signed(SignedProposal { text, signature }) => {
                Writer::new(out, KIND_SIGNED).text(1, text).bytes(2, signature);
            }
        }
    }

    fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
        let (kind, mut fields) = Fields::read(bytes)?;
        let command = match kind {
            KIND_DEFINE => {
                Command::Define { canonical_json: fields.string(1)?, hash: Hash::read(fields.bytes(2)?)? }
            }
            KIND_CREATE => Command::Create {
                machine: fields.string(1)?,
                id: fields.string(2)?,
                context: fields.optional_string(3)?,
            },
            KIND_PROPOSE => Command::Propose(ProposeCommand {
                machine: fields.string(1)?,
                id: fields.string(2)?,
                trigger: match [
                    fields.optional_string(3)?,
                    fields.optional_string(4)?,
                    fields.optional_string(9)?,
                ] {
                    [Some(event), None, None] => Trigger::Event(event),
                    [None, Some(state), None] => Trigger::State(state),
                    [None, None, Some(state)] => Trigger::Force(state),
                    _ => return Err(fail("a proposal names an event or a state, and not both")),
                },
                data: fields.optional_string(5)?,
                expect: Expect { revision: fields.optional_number(6)?, state: fields.optional_string(7)? },
                roles: take_roles(&mut fields)?,
            }),
            KIND_TAKE => Command::Take(TakeCommand {
                machine: fields.string(1)?,
                state: fields.string(2)?,
                event: fields.string(3)?,
                condition: fields.optional_string(4)?,
                data: fields.optional_string(5)?,
                roles: take_roles(&mut fields)?,
            }),
            KIND_TRANSACT => Command::Transact(decode_all(fields.bytes(1)?, KIND_TRANSACT)?),
            KIND_DELETE => Command::Delete {
                machine: fields.string(1)?,
                id: fields.string(2)?,
                force: fields.number(3)? > 0,
            },
            KIND_DROP => Command::Drop { machine: fields.string(1)? },
            KIND_MIGRATE => {
                Command::Migrate { machine: fields.string(1)?, after: fields.optional_string(2)? }
            }
            KIND_ADD_PRINCIPAL | KIND_REVOKE_PRINCIPAL | KIND_PRINCIPAL_KEY => {
                Command::Access(decode_access(kind, &mut fields)?)
            }
            KIND_ACCESS_BY => {
                let (kind, mut encoded) = Fields::read(fields.bytes(1)?)?;
                let change = decode_access(kind, &mut encoded)?;
                encoded.end()?;
                Command::AccessBy { change, requester: Requester::decode(&mut fields)? }
            }
            KIND_WEBHOOK => {
                let (name, change) = WebhookChange::decode(&mut fields)?;
                Command::Webhook { name, change }
            }
            KIND_SIGNED => Command::Signed(SignedProposal {
                text: fields.string(1)?,
                signature: exactly(fields.bytes(2)?, "a signature")?,
            }),
            other => return Err(fail(format!("command kind {other} is not known to this version"))),
        };
        fields.end()?;
        Ok(command)
    }
}

fn encode_access(change: &AccessChange, out: &mut Vec<u8>) {
    match change {
        AccessChange::Add { name, principal } => {
            principals::encode(&mut Writer::new(out, KIND_ADD_PRINCIPAL), name, principal);
        }
        AccessChange::Revoke { name } => {
            Writer::new(out, KIND_REVOKE_PRINCIPAL).text(1, name);
        }
        AccessChange::Key { name, key } => {
            let mut writer = Writer::new(out, KIND_PRINCIPAL_KEY);
            writer.text(1, name);
            if let Some(key) = key {
                key.encode(&mut writer);
            }
        }
    }
}

fn decode_access(kind: u8, fields: &mut Fields<'_>) -> Result<AccessChange, DecodeError> {
    match kind {
        KIND_ADD_PRINCIPAL => {
            principals::decode(fields).map(|(name, principal)| AccessChange::Add { name, principal })
        }
        KIND_REVOKE_PRINCIPAL => Ok(AccessChange::Revoke { name: fields.string(1)? }),
        KIND_PRINCIPAL_KEY => {
            Ok(AccessChange::Key { name: fields.string(1)?, key: PublicKey::decode(fields)? })
        }
        other => Err(fail(format!("command kind {other} is not a change of the principals"))),
    }
}

/// Encodes several values, each with a length prefix.
pub(crate) fn encode_all<T: Codec>(values: &[T]) -> Vec<u8> {
    let (mut all, mut one) = (Vec::new(), Vec::new());
    for value in values {
        one.clear();
        value.encode(&mut one);
        put_bytes(&mut all, &one);
    }
    all
}

/// Decodes the steps or replies of a transaction, as written by [`encode_all`]. `outer` is the message kind of the transaction itself.
/// Nested transactions are refused, so that hostile input cannot cause unbounded recursion.
pub(crate) fn decode_all<T: Codec>(mut rest: &[u8], outer: u8) -> Result<Vec<T>, DecodeError> {
    let mut values = Vec::new();
    while !rest.is_empty() {
        let bytes = take_bytes(&mut rest)?;
        if bytes.get(1) == Some(&outer) || values.len() == MAX_TRANSACTION_STEPS {
            return Err(fail("a transaction within a transaction, or one with too many steps"));
        }
        values.push(T::decode(&Bytes::copy_from_slice(bytes))?);
    }
    Ok(values)
}

/// Writes the roles of the caller as field 8.
fn put_roles(writer: &mut Writer<'_>, roles: Option<&Vec<String>>) {
    if let Some(roles) = roles {
        writer.text(8, &roles.join(","));
    }
}

fn take_roles(fields: &mut Fields<'_>) -> Result<Option<Vec<String>>, DecodeError> {
    let roles = fields.optional_string(8)?;
    Ok(roles.map(|roles| roles.split(',').filter(|role| !role.is_empty()).map(str::to_owned).collect()))
}

const KIND_DEFINE: u8 = 1;
const KIND_CREATE: u8 = 2;
const KIND_PROPOSE: u8 = 3;
const KIND_ADD_PRINCIPAL: u8 = 4;
const KIND_REVOKE_PRINCIPAL: u8 = 5;
const KIND_PRINCIPAL_KEY: u8 = 6;
const KIND_SIGNED: u8 = 7;
const KIND_TAKE: u8 = 8;
const KIND_DELETE: u8 = 9;
const KIND_TRANSACT: u8 = 10;
const KIND_DROP: u8 = 11;
const KIND_MIGRATE: u8 = 12;
const KIND_WEBHOOK: u8 = 13;
const KIND_ACCESS_BY: u8 = 14;
