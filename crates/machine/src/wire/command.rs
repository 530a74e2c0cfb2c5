//! The encoding of commands, as they are stored in the log.

use bytes::Bytes;
use prost::{Message, Oneof};
use quorate_api::proposal::Expect;
use quorate_api::storage::StorageChange;
use quorate_api::token::Etag;
use quorate_replica::state_machine::{Codec, DecodeError};

use super::bulk::BulkProto;
use super::tables::AccessProto;
use super::webhook::WebhookChangeProto;
use super::{
    Strings, TokenProto, array, decode, decode_derived, decode_steps, encode, encode_derived, hash,
    required,
};
use crate::command::import::ImportCommand;
use crate::command::signed::SignedProposal;
use crate::command::{Command, ProposeCommand, Trigger};
use crate::time_zone::TimeZones;

#[derive(Clone, PartialEq, Message)]
struct CommandProto {
    #[prost(oneof = "CommandKind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 30")]
    kind: Option<CommandKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum CommandKind {
    #[prost(message, tag = "1")]
    Define(DefineProto),
    #[prost(message, tag = "2")]
    Create(CreateProto),
    #[prost(message, tag = "3")]
    Propose(ProposeProto),
    #[prost(message, tag = "4")]
    Signed(SignedProto),
    #[prost(bytes = "vec", tag = "5")]
    Task(Vec<u8>),
    #[prost(message, tag = "6")]
    Transact(TransactProto),
    #[prost(message, tag = "7")]
    Delete(DeleteProto),
    #[prost(string, tag = "8")]
    Drop(String),
    #[prost(message, tag = "9")]
    Migrate(MigrateProto),
    #[prost(message, tag = "10")]
    Access(AccessProto),
    #[prost(message, tag = "11")]
    Webhook(WebhookChangeProto),
    #[prost(message, tag = "12")]
    Configure(ConfigureProto),
    #[prost(message, tag = "13")]
    Bulk(BulkProto),
    #[prost(message, tag = "14")]
    ImportInstance(ImportInstanceProto),
    #[prost(message, tag = "15")]
    ImportEvent(ImportEventProto),
    #[prost(bytes = "vec", tag = "30")]
    UpdateTimeZones(Vec<u8>),
}

#[derive(Clone, PartialEq, Message)]
struct ImportInstanceProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, optional, tag = "3")]
    context: Option<String>,
    #[prost(string, optional, tag = "4")]
    state: Option<String>,
    #[prost(uint64, optional, tag = "5")]
    original_time_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct ImportEventProto {
    #[prost(message, optional, tag = "1")]
    proposal: Option<ProposeProto>,
    #[prost(uint64, tag = "2")]
    original_time_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ConfigureProto {
    #[prost(uint64, optional, tag = "1")]
    quota_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    feed_max_age_ms: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    feed_max_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct DefineProto {
    #[prost(string, tag = "1")]
    canonical_json: String,
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct CreateProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, optional, tag = "3")]
    context: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ProposeProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, optional, tag = "3")]
    data: Option<String>,
    #[prost(uint64, optional, tag = "4")]
    expect_revision: Option<u64>,
    #[prost(string, optional, tag = "5")]
    expect_state: Option<String>,
    #[prost(message, optional, tag = "6")]
    roles: Option<Strings>,
    #[prost(oneof = "TriggerKind", tags = "7, 8, 9")]
    trigger: Option<TriggerKind>,
    #[prost(message, optional, tag = "11")]
    expect_etag: Option<TokenProto>,
    #[prost(string, optional, tag = "12")]
    create: Option<String>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum TriggerKind {
    #[prost(string, tag = "7")]
    Event(String),
    #[prost(string, tag = "8")]
    State(String),
    #[prost(string, tag = "9")]
    Force(String),
}

#[derive(Clone, PartialEq, Message)]
struct SignedProto {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(bytes = "vec", tag = "2")]
    signature: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct TransactProto {
    /// Each is an encoded `CommandProto`.
    #[prost(bytes = "vec", repeated, tag = "1")]
    steps: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct DeleteProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(bool, tag = "3")]
    force: bool,
    #[prost(message, optional, tag = "4")]
    etag: Option<TokenProto>,
}

#[derive(Clone, PartialEq, Message)]
struct MigrateProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, optional, tag = "2")]
    after: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    version: Option<u64>,
}

impl Codec for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        encode(&CommandProto::from(self), out);
    }

    fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
        decode::<CommandProto>(bytes)?.try_into()
    }
}

impl From<&Command> for CommandProto {
    fn from(command: &Command) -> CommandProto {
        let kind = match command {
            Command::Define { canonical_json, hash } => CommandKind::Define(DefineProto {
                canonical_json: canonical_json.clone(),
                hash: hash.0.to_vec(),
            }),
            Command::Create { machine, id, context } => CommandKind::Create(CreateProto {
                machine: machine.clone(),
                id: id.clone(),
                context: context.clone(),
            }),
            Command::Propose(proposal) => CommandKind::Propose(proposal.clone().into()),
            Command::Import(import) => match import.clone() {
                ImportCommand::Instance { machine, id, context, state, original_time_ms } => {
                    CommandKind::ImportInstance(ImportInstanceProto {
                        machine,
                        id,
                        context,
                        state,
                        original_time_ms,
                    })
                }
                ImportCommand::Event { proposal, original_time_ms } => {
                    let proposal = Some(proposal.into());
                    CommandKind::ImportEvent(ImportEventProto { proposal, original_time_ms })
                }
            },
            Command::Signed(signed) => CommandKind::Signed(signed.into()),
            Command::Task(command) => CommandKind::Task(encode_derived(command)),
            Command::Transact(steps) => {
                let steps =
                    steps.iter().map(|step| CommandProto::from(step).encode_to_vec()).collect();
                CommandKind::Transact(TransactProto { steps })
            }
            Command::Delete { machine, id, force, etag } => CommandKind::Delete(DeleteProto {
                machine: machine.clone(),
                id: id.clone(),
                force: *force,
                etag: etag.map(|etag| TokenProto::new(etag.0, 0)),
            }),
            &Command::Configure(StorageChange { quota_bytes, feed_max_age_ms, feed_max_bytes }) => {
                CommandKind::Configure(ConfigureProto {
                    quota_bytes,
                    feed_max_age_ms,
                    feed_max_bytes,
                })
            }
            Command::UpdateTimeZones(zones) => CommandKind::UpdateTimeZones(zones.to_bytes()),
            Command::Bulk(bulk) => CommandKind::Bulk(bulk.clone().into()),
            Command::Drop { machine } => CommandKind::Drop(machine.clone()),
            Command::Migrate { machine, after, version } => CommandKind::Migrate(MigrateProto {
                machine: machine.clone(),
                after: after.clone(),
                version: *version,
            }),
            Command::Access(change) => CommandKind::Access(AccessProto::new(change, None)),
            Command::AccessBy { change, requester } => {
                CommandKind::Access(AccessProto::new(change, Some(requester)))
            }
            Command::Webhook { name, change } => {
                CommandKind::Webhook(WebhookChangeProto::new(name, change))
            }
        };
        CommandProto { kind: Some(kind) }
    }
}

impl TryFrom<CommandProto> for Command {
    type Error = DecodeError;

    fn try_from(command: CommandProto) -> Result<Command, DecodeError> {
        Ok(match required(command.kind, "command")? {
            CommandKind::Define(define) => {
                Command::Define { canonical_json: define.canonical_json, hash: hash(&define.hash)? }
            }
            CommandKind::Create(CreateProto { machine, id, context }) => {
                Command::Create { machine, id, context }
            }
            CommandKind::Propose(proposal) => Command::Propose(proposal.try_into()?),
            CommandKind::ImportInstance(ImportInstanceProto {
                machine,
                id,
                context,
                state,
                original_time_ms,
            }) => Command::Import(ImportCommand::Instance {
                machine,
                id,
                context,
                state,
                original_time_ms,
            }),
            CommandKind::ImportEvent(ImportEventProto { proposal, original_time_ms }) => {
                let proposal = required(proposal, "proposal")?.try_into()?;
                Command::Import(ImportCommand::Event { proposal, original_time_ms })
            }
            CommandKind::Signed(signed) => Command::Signed(signed.try_into()?),
            CommandKind::Task(bytes) => Command::Task(decode_derived(&bytes)?),
            CommandKind::Transact(transaction) => {
                let steps = decode_steps::<CommandProto>(&transaction.steps)?;
                if steps.iter().any(|step| matches!(step.kind, Some(CommandKind::Transact(_)))) {
                    return Err(DecodeError::new("nested transaction"));
                }
                Command::Transact(
                    steps.into_iter().map(Command::try_from).collect::<Result<_, _>>()?,
                )
            }
            CommandKind::Delete(DeleteProto { machine, id, force, etag }) => {
                Command::Delete { machine, id, force, etag: etag.map(|token| Etag(token.at(0))) }
            }
            CommandKind::Configure(ConfigureProto {
                quota_bytes,
                feed_max_age_ms,
                feed_max_bytes,
            }) => {
                Command::Configure(StorageChange { quota_bytes, feed_max_age_ms, feed_max_bytes })
            }
            CommandKind::UpdateTimeZones(bytes) => match TimeZones::from_bytes(&bytes) {
                Some(zones) => Command::UpdateTimeZones(zones.into()),
                None => return Err(DecodeError::new("invalid rules of time zones")),
            },
            CommandKind::Bulk(bulk) => Command::Bulk(bulk.try_into()?),
            CommandKind::Drop(machine) => Command::Drop { machine },
            CommandKind::Migrate(MigrateProto { machine, after, version }) => {
                Command::Migrate { machine, after, version }
            }
            CommandKind::Access(access) => match access.into_parts()? {
                (change, None) => Command::Access(change),
                (change, Some(requester)) => Command::AccessBy { change, requester },
            },
            CommandKind::Webhook(change) => {
                change.into_parts().map(|(name, change)| Command::Webhook { name, change })?
            }
        })
    }
}

impl From<ProposeCommand> for ProposeProto {
    fn from(proposal: ProposeCommand) -> ProposeProto {
        let ProposeCommand { machine, id, trigger, data, expect, roles, create } = proposal;
        ProposeProto {
            machine,
            id,
            data,
            expect_revision: expect.revision,
            expect_state: expect.state,
            expect_etag: expect.etag.map(|etag| TokenProto::new(etag.0, 0)),
            roles: roles.map(|items| Strings { items }),
            trigger: Some(trigger.into()),
            create,
        }
    }
}

impl TryFrom<ProposeProto> for ProposeCommand {
    type Error = DecodeError;

    fn try_from(proposal: ProposeProto) -> Result<ProposeCommand, DecodeError> {
        Ok(ProposeCommand {
            machine: proposal.machine,
            id: proposal.id,
            trigger: required(proposal.trigger, "event or target state")?.into(),
            data: proposal.data,
            expect: Expect {
                revision: proposal.expect_revision,
                state: proposal.expect_state,
                etag: proposal.expect_etag.map(|token| Etag(token.at(0))),
            },
            roles: proposal.roles.map(|roles| roles.items),
            create: proposal.create,
        })
    }
}

impl From<Trigger> for TriggerKind {
    fn from(trigger: Trigger) -> TriggerKind {
        match trigger {
            Trigger::Event(name) => TriggerKind::Event(name),
            Trigger::State(name) => TriggerKind::State(name),
            Trigger::Force(name) => TriggerKind::Force(name),
        }
    }
}

impl From<TriggerKind> for Trigger {
    fn from(trigger: TriggerKind) -> Trigger {
        match trigger {
            TriggerKind::Event(name) => Trigger::Event(name),
            TriggerKind::State(name) => Trigger::State(name),
            TriggerKind::Force(name) => Trigger::Force(name),
        }
    }
}

impl From<&SignedProposal> for SignedProto {
    fn from(signed: &SignedProposal) -> SignedProto {
        SignedProto { text: signed.text.clone(), signature: signed.signature.to_vec() }
    }
}

impl TryFrom<SignedProto> for SignedProposal {
    type Error = DecodeError;

    fn try_from(signed: SignedProto) -> Result<SignedProposal, DecodeError> {
        Ok(SignedProposal { signature: array(&signed.signature, "signature")?, text: signed.text })
    }
}
