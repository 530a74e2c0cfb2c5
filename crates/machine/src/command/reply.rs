//! The replies of the registry to its commands, and their binary form.

use bytes::Bytes;
use quorate_api::outcome::{Committed, Created, Ignored, Rejection};
use quorate_api::take::Deleted;
use quorate_replica::state_machine::{Codec, DecodeError};

use crate::command::{decode_all, encode_all};
use crate::hash::Hash;
use crate::reason::Reason;
use crate::table_outcome::TableOutcome;
use crate::wire::{Fields, Writer, fail};

/// The reply to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The reply to `Define`.
    Defined(Defined),
    /// Reply to `Create`: the instance was created.
    Created(Created),
    /// Reply to `Propose`: the instance has made a transition.
    Committed(Committed),
    /// Reply to `Propose`: the current state ignores the event.
    Ignored(Ignored),
    /// The command was rejected.
    Rejected(Rejected),
    /// The reply to an `Access` command, which changes the principals, or to a `Webhook` command, which changes a webhook.
    Table(TableChanged),
    /// Reply to `Take`: an instance was found and has made the transition.
    Taken(TakenReply),
    /// Reply to `Take`: no matching instance was found.
    NoMatch {
        /// The log index of the command.
        index: u64,
        /// The term of the log entry at `index`.
        term: u64,
    },
    /// Reply to `Delete`: the instance was deleted.
    Deleted(Deleted),
    /// The reply to `Transact`.
    Transacted(Transacted),
    /// Reply to `Drop`: the machine was deleted.
    Dropped {
        /// The log index of the command.
        index: u64,
        /// The term of the log entry at `index`.
        term: u64,
    },
    /// The reply to `Migrate`.
    Migrated(Migrated),
}

/// The answer to `Migrate`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migrated {
    /// The newest version, to which the instances have moved.
    pub version: u64,
    /// The number of instances that were migrated.
    pub moved: u64,
    /// The number of instances that could not be migrated.
    pub failed: u64,
    /// The id of the first instance that could not be migrated, and the reason.
    pub failure: Option<(String, Rejected)>,
    /// The cursor to pass as `after` in the next `Migrate` command. `None`: no instances are left to try.
    pub next: Option<String>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The answer to a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// The reply to each step of the transaction. If a step was rejected, the list holds only that rejection.
    pub replies: Vec<Reply>,
    /// The position of the rejected step, from 0. If it is set, the whole transaction was rolled back.
    pub failed: Option<u64>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The instance that a `Take` command has selected, and its transition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakenReply {
    /// The name of the machine.
    pub machine: String,
    /// The id of the instance.
    pub id: String,
    /// The transition that the instance has made.
    pub committed: Committed,
    /// The context after the transition, as a JSON object. `None`: the context is too large for a reply, and the caller must read it separately.
    pub context: Option<String>,
}

/// The reply to `Access` and `Webhook`, which change the table of principals and the table of webhooks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableChanged {
    /// Whether the command has changed the principals or webhooks, or why it has not.
    pub outcome: TableOutcome,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The answer to `Define`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Defined {
    /// Whether the definition was added, or why not.
    pub outcome: DefineOutcome,
    /// The name of the machine; empty if the definition is invalid.
    pub machine: String,
    /// The version of the definition; 0 if it is invalid.
    pub version: u64,
    /// The hash of the definition, as the caller gave it in the `Define` command.
    pub hash: Hash,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The outcome of `Define`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DefineOutcome {
    /// The definition was added. New instances use it.
    New,
    /// The registry already has exactly this definition, so nothing changed.
    Unchanged,
    /// The definition was not added, because the registry already has a different definition with the same machine name and version.
    VersionTaken {
        /// The hash of the existing definition.
        hash: Hash,
    },
    /// The definition was not added, because the registry already has a newer version of this machine.
    NotNewer {
        /// The newest version of the machine.
        latest: u64,
    },
    /// The hash in the command does not match the definition.
    HashMismatch {
        /// The hash that the registry computed from the definition's text.
        actual: Hash,
    },
    /// The text is not a definition in canonical form. [`Definition::from_canonical_json`](crate::Definition::from_canonical_json) returns the error.
    Invalid,
    /// `migrate.states` renames a state that the older version does not have.
    UnknownOldState {
        /// The first unknown name.
        state: String,
        /// The older version, from `migrate.from`.
        version: u64,
    },
    /// The registry has reached its limit of definitions.
    LimitReached {
        /// The maximum number of definitions.
        max_definitions: usize,
    },
    /// The instances and definitions have reached the memory limit.
    Full {
        /// The memory limit, in bytes.
        max_bytes: u64,
    },
}

/// The reply to a rejected command. It is kept small, because the cluster stores replies to answer retries.
/// To list the events that the instance's state allows, call [`Registry::allowed`](crate::Registry::allowed).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejected {
    /// The reason for the rejection.
    pub reason: Reason,
    /// The state of the instance, if it exists.
    pub instance: Option<InstanceState>,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

/// The instance that a rejected command addressed: its state, revision and version at the time of the rejection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceState {
    /// The current state of the instance.
    pub state: String,
    /// The revision of the instance: 1 at the creation, one more for each transition.
    pub revision: u64,
    /// The version of the definition.
    pub version: u64,
}

impl From<Rejected> for Rejection {
    fn from(rejected: Rejected) -> Rejection {
        let Rejected { reason, instance, index, term } = rejected;
        let mut rejection = Rejection::new(reason.code(), reason.detail());
        (rejection.index, rejection.term) = (Some(index), Some(term));
        if let Some(InstanceState { state, revision, version }) = instance {
            (rejection.state, rejection.revision, rejection.version) =
                (Some(state), Some(revision), Some(version));
        }
        rejection
    }
}

impl Codec for Reply {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Reply::Defined(defined) => encode_defined(defined, out),
            Reply::Created(created) => {
                let mut writer = Writer::new(out, KIND_CREATED);
                writer.number(1, created.index).number(2, created.term);
                writer.text(3, &created.machine).text(4, &created.id).text(5, &created.state);
                writer.number(6, created.revision).number(7, created.version);
            }
            Reply::Committed(committed) => {
                put_committed(&mut Writer::new(out, KIND_COMMITTED), committed);
            }
            Reply::Taken(TakenReply { machine, id, committed, context }) => {
                let mut writer = Writer::new(out, KIND_TAKEN);
                put_committed(&mut writer, committed);
                writer.text(8, machine).text(9, id);
                if let Some(context) = context {
                    writer.text(10, context);
                }
            }
            Reply::NoMatch { index, term } => {
                Writer::new(out, KIND_NOTHING).number(1, *index).number(2, *term);
            }
            Reply::Transacted(Transacted { replies, failed, index, term }) => {
                let mut writer = Writer::new(out, KIND_TRANSACTED);
                writer.number(1, *index).number(2, *term).bytes(3, &encode_all(replies));
                if let Some(failed) = failed {
                    writer.number(4, *failed);
                }
            }
            Reply::Dropped { index, term } => {
                Writer::new(out, KIND_DROPPED).number(1, *index).number(2, *term);
            }
            Reply::Migrated(Migrated { version, moved, failed, failure, next, index, term }) => {
                let mut writer = Writer::new(out, KIND_MIGRATED);
                writer.number(1, *index).number(2, *term).number(3, *version);
                writer.number(4, *moved).number(5, *failed);
                if let Some((id, rejected)) = failure {
                    let mut why = Vec::new();
                    encode_rejected(rejected, &mut why);
                    writer.text(6, id).bytes(7, &why);
                }
                if let Some(next) = next {
                    writer.text(8, next);
                }
            }
            Reply::Deleted(deleted) => {
                let mut writer = Writer::new(out, KIND_DELETED);
                writer.number(1, deleted.index).number(2, deleted.term);
                writer.text(3, &deleted.machine).text(4, &deleted.id).text(5, &deleted.state);
                writer.number(6, deleted.revision);
            }
            Reply::Ignored(ignored) => {
                let mut writer = Writer::new(out, KIND_IGNORED);
                writer.number(1, ignored.index).number(2, ignored.term);
                writer.text(3, &ignored.event).text(4, &ignored.state);
                writer.number(6, ignored.revision).number(7, ignored.version);
            }
            Reply::Rejected(rejected) => encode_rejected(rejected, out),
            Reply::Table(changed) => encode_access(changed, out),
        }
    }

    fn decode(bytes: &Bytes) -> Result<Reply, DecodeError> {
        let (kind, mut fields) = Fields::read(bytes)?;
        let (index, term) = (fields.number(1)?, fields.number(2)?);
        let reply = match kind {
            KIND_DEFINED => Reply::Defined(decode_defined(&mut fields, index, term)?),
            KIND_CREATED => Reply::Created(Created {
                machine: fields.string(3)?,
                id: fields.string(4)?,
                state: fields.string(5)?,
                revision: fields.number(6)?,
                version: fields.number(7)?,
                index,
                term,
            }),
            KIND_COMMITTED => Reply::Committed(take_committed(&mut fields, index, term)?),
            KIND_TAKEN => Reply::Taken(TakenReply {
                machine: fields.string(8)?,
                id: fields.string(9)?,
                committed: take_committed(&mut fields, index, term)?,
                context: fields.optional_string(10)?,
            }),
            KIND_NOTHING => Reply::NoMatch { index, term },
            KIND_TRANSACTED => {
                let replies = decode_all(fields.bytes(3)?, KIND_TRANSACTED)?;
                Reply::Transacted(Transacted { replies, failed: fields.optional_number(4)?, index, term })
            }
            KIND_DROPPED => Reply::Dropped { index, term },
            KIND_MIGRATED => Reply::Migrated(decode_migrated(&mut fields, index, term)?),
            KIND_DELETED => Reply::Deleted(Deleted {
                machine: fields.string(3)?,
                id: fields.string(4)?,
                state: fields.string(5)?,
                revision: fields.number(6)?,
                index,
                term,
            }),
            KIND_IGNORED => Reply::Ignored(Ignored {
                event: fields.string(3)?,
                state: fields.string(4)?,
                revision: fields.number(6)?,
                version: fields.number(7)?,
                index,
                term,
            }),
            KIND_REJECTED => Reply::Rejected(decode_rejected(&mut fields, index, term)?),
            KIND_ACCESS => Reply::Table(decode_access(&mut fields, index, term)?),
            other => return Err(fail(format!("reply kind {other} is not known to this version"))),
        };
        fields.end()?;
        Ok(reply)
    }
}

fn put_committed(writer: &mut Writer<'_>, committed: &Committed) {
    writer.number(1, committed.index).number(2, committed.term);
    writer.text(3, &committed.event).text(4, &committed.from).text(5, &committed.to);
    writer.number(6, committed.revision).number(7, committed.version);
}

fn take_committed(fields: &mut Fields<'_>, index: u64, term: u64) -> Result<Committed, DecodeError> {
    Ok(Committed {
        event: fields.string(3)?,
        from: fields.string(4)?,
        to: fields.string(5)?,
        revision: fields.number(6)?,
        version: fields.number(7)?,
        index,
        term,
    })
}

fn encode_defined(defined: &Defined, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out, KIND_DEFINED);
    writer.number(1, defined.index).number(2, defined.term);
    writer.text(3, &defined.machine).number(4, defined.version).bytes(5, &defined.hash.0);
    match &defined.outcome {
        DefineOutcome::New => writer.number(6, 0),
        DefineOutcome::Unchanged => writer.number(6, 1),
        DefineOutcome::VersionTaken { hash } => writer.number(6, 2).bytes(7, &hash.0),
        DefineOutcome::NotNewer { latest } => writer.number(6, 3).number(8, *latest),
        DefineOutcome::HashMismatch { actual } => writer.number(6, 4).bytes(7, &actual.0),
        DefineOutcome::Invalid => writer.number(6, 5),
        DefineOutcome::LimitReached { max_definitions } => {
            writer.number(6, 6).number(8, *max_definitions as u64)
        }
        DefineOutcome::Full { max_bytes } => writer.number(6, 7).number(8, *max_bytes),
        DefineOutcome::UnknownOldState { state, version } => {
            writer.number(6, 8).number(8, *version).text(9, state)
        }
    };
}

fn decode_defined(fields: &mut Fields<'_>, index: u64, term: u64) -> Result<Defined, DecodeError> {
    Ok(Defined {
        machine: fields.string(3)?,
        version: fields.number(4)?,
        hash: Hash::read(fields.bytes(5)?)?,
        outcome: match fields.number(6)? {
            0 => DefineOutcome::New,
            1 => DefineOutcome::Unchanged,
            2 => DefineOutcome::VersionTaken { hash: Hash::read(fields.bytes(7)?)? },
            3 => DefineOutcome::NotNewer { latest: fields.number(8)? },
            4 => DefineOutcome::HashMismatch { actual: Hash::read(fields.bytes(7)?)? },
            5 => DefineOutcome::Invalid,
            6 => DefineOutcome::LimitReached {
                max_definitions: usize::try_from(fields.number(8)?)
                    .map_err(|_| fail("a limit is too large"))?,
            },
            7 => DefineOutcome::Full { max_bytes: fields.number(8)? },
            8 => DefineOutcome::UnknownOldState { version: fields.number(8)?, state: fields.string(9)? },
            other => {
                return Err(fail(format!("answer {other} to a definition is not known to this version")));
            }
        },
        index,
        term,
    })
}

fn decode_migrated(fields: &mut Fields<'_>, index: u64, term: u64) -> Result<Migrated, DecodeError> {
    Ok(Migrated {
        version: fields.number(3)?,
        moved: fields.number(4)?,
        failed: fields.number(5)?,
        failure: match (fields.optional_string(6)?, fields.optional(7)) {
            (Some(id), Some(why)) => {
                let (kind, mut why) = Fields::read(why)?;
                let (index, term) = (why.number(1)?, why.number(2)?);
                let rejected = decode_rejected(&mut why, index, term)?;
                why.end()?;
                if kind != KIND_REJECTED {
                    return Err(fail("the reason of a migration is no rejection"));
                }
                Some((id, rejected))
            }
            (None, None) => None,
            _ => return Err(fail("a failed migration has an id and a reason")),
        },
        next: fields.optional_string(8)?,
        index,
        term,
    })
}

fn encode_access(changed: &TableChanged, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out, KIND_ACCESS);
    writer.number(1, changed.index).number(2, changed.term);
    match changed.outcome {
        TableOutcome::Done => writer.number(3, 0),
        TableOutcome::AlreadyExists => writer.number(3, 1),
        TableOutcome::Unknown => writer.number(3, 2),
        TableOutcome::LimitReached { max_len } => writer.number(3, 3).number(4, max_len as u64),
        TableOutcome::Invalid => writer.number(3, 4),
        TableOutcome::Forbidden => writer.number(3, 5),
        TableOutcome::NoOperator => writer.number(3, 6),
        TableOutcome::Lockout => writer.number(3, 7),
    };
}

fn decode_access(fields: &mut Fields<'_>, index: u64, term: u64) -> Result<TableChanged, DecodeError> {
    let outcome = match fields.number(3)? {
        0 => TableOutcome::Done,
        1 => TableOutcome::AlreadyExists,
        2 => TableOutcome::Unknown,
        3 => TableOutcome::LimitReached {
            max_len: usize::try_from(fields.number(4)?).map_err(|_| fail("a limit is too large"))?,
        },
        4 => TableOutcome::Invalid,
        5 => TableOutcome::Forbidden,
        6 => TableOutcome::NoOperator,
        7 => TableOutcome::Lockout,
        other => {
            return Err(fail(format!("answer {other} about a principal is not known to this version")));
        }
    };

    Ok(TableChanged { outcome, index, term })
}

fn encode_rejected(rejected: &Rejected, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out, KIND_REJECTED);
    writer.number(1, rejected.index).number(2, rejected.term);
    rejected.reason.encode(&mut writer);
    if let Some(instance) = &rejected.instance {
        writer.text(5, &instance.state).number(6, instance.revision).number(7, instance.version);
    }
}

fn decode_rejected(fields: &mut Fields<'_>, index: u64, term: u64) -> Result<Rejected, DecodeError> {
    let reason = Reason::decode(fields)?;
    let instance = match fields.optional_string(5)? {
        None => None,
        Some(state) => {
            let (revision, version) = (fields.number(6)?, fields.number(7)?);
            Some(InstanceState { state, revision, version })
        }
    };
    Ok(Rejected { reason, instance, index, term })
}

const KIND_DEFINED: u8 = 1;
const KIND_CREATED: u8 = 2;
const KIND_COMMITTED: u8 = 3;
const KIND_IGNORED: u8 = 4;
const KIND_REJECTED: u8 = 5;
const KIND_ACCESS: u8 = 6;
const KIND_TAKEN: u8 = 7;
const KIND_NOTHING: u8 = 8;
const KIND_DELETED: u8 = 9;
const KIND_TRANSACTED: u8 = 10;
const KIND_DROPPED: u8 = 11;
const KIND_MIGRATED: u8 = 12;
