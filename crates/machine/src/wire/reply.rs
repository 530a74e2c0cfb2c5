//! The encoding of replies, as they are cached for retries and sent between nodes.

use bytes::Bytes;
use prost::{Message, Oneof};
use quorate_api::deletion::Deleted;
use quorate_api::outcome::{Committed, Created, Ignored};
use quorate_api::token::Etag;
use quorate_replica::state_machine::{Codec, DecodeError};

use super::bulk::BulkReplyProto;
use super::reason::ReasonProto;
use super::{
    Strings, TokenProto, decode, decode_derived, decode_steps, encode, encode_derived, hash,
    required, size,
};
use crate::command::reply::{
    DefineOutcome, Defined, InstanceState, Migrated, Rejected, Reply, TableChanged, Transacted,
};
use crate::command::table_outcome::TableOutcome;

#[derive(Clone, PartialEq, Message)]
struct ReplyProto {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(oneof = "ReplyKind", tags = "3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 16")]
    kind: Option<ReplyKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum ReplyKind {
    #[prost(message, tag = "3")]
    Defined(DefinedProto),
    #[prost(message, tag = "4")]
    Created(CreatedProto),
    #[prost(message, tag = "5")]
    Committed(CommittedProto),
    #[prost(message, tag = "6")]
    Ignored(IgnoredProto),
    #[prost(message, tag = "7")]
    Rejected(Box<RejectedProto>),
    #[prost(message, tag = "8")]
    Table(TableProto),
    #[prost(bytes = "vec", tag = "9")]
    Task(Vec<u8>),
    #[prost(message, tag = "11")]
    Deleted(DeletedProto),
    #[prost(message, tag = "12")]
    Transacted(TransactedProto),
    #[prost(message, tag = "13")]
    Dropped(()),
    #[prost(message, tag = "14")]
    Migrated(Box<MigratedProto>),
    #[prost(message, tag = "16")]
    Bulk(BulkReplyProto),
}

#[derive(Clone, PartialEq, Message)]
struct DefinedProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(bytes = "vec", tag = "3")]
    hash: Vec<u8>,
    #[prost(oneof = "DefineKind", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14")]
    outcome: Option<DefineKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum DefineKind {
    #[prost(message, tag = "4")]
    New(()),
    #[prost(message, tag = "5")]
    Unchanged(()),
    #[prost(bytes = "vec", tag = "6")]
    VersionTaken(Vec<u8>),
    #[prost(uint64, tag = "7")]
    NotNewer(u64),
    #[prost(bytes = "vec", tag = "8")]
    HashMismatch(Vec<u8>),
    #[prost(message, tag = "9")]
    Invalid(()),
    #[prost(message, tag = "10")]
    UnknownOldState(OldStateProto),
    #[prost(uint64, tag = "11")]
    LimitReached(u64),
    #[prost(uint64, tag = "12")]
    Full(u64),
    #[prost(uint64, tag = "13")]
    ShareReached(u64),
    #[prost(message, tag = "14")]
    TooManyStatesInUse(()),
}

#[derive(Clone, PartialEq, Message)]
struct OldStateProto {
    #[prost(string, tag = "1")]
    state: String,
    #[prost(uint64, tag = "2")]
    version: u64,
}

#[derive(Clone, PartialEq, Message)]
struct CreatedProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, tag = "3")]
    state: String,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(uint64, tag = "5")]
    version: u64,
    #[prost(message, optional, tag = "6")]
    etag: Option<TokenProto>,
}

#[derive(Clone, PartialEq, Message)]
struct CommittedProto {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(string, tag = "2")]
    from: String,
    #[prost(string, tag = "3")]
    to: String,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(uint64, tag = "5")]
    version: u64,
    #[prost(message, optional, tag = "6")]
    etag: Option<TokenProto>,
    #[prost(bool, tag = "7")]
    created: bool,
    #[prost(string, repeated, tag = "8")]
    started_tasks: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct IgnoredProto {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(string, tag = "2")]
    state: String,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(uint64, tag = "4")]
    version: u64,
    #[prost(message, optional, tag = "5")]
    etag: Option<TokenProto>,
    #[prost(bool, tag = "6")]
    created: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RejectedProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(message, optional, tag = "2")]
    reason: Option<ReasonProto>,
    #[prost(message, optional, tag = "3")]
    instance: Option<InstanceStateProto>,
}

#[derive(Clone, PartialEq, Message)]
struct InstanceStateProto {
    #[prost(string, tag = "1")]
    state: String,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint64, tag = "3")]
    version: u64,
    #[prost(message, optional, tag = "4")]
    allowed: Option<Strings>,
}

#[derive(Clone, PartialEq, Message)]
struct TableProto {
    #[prost(oneof = "TableKind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    outcome: Option<TableKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum TableKind {
    #[prost(message, tag = "1")]
    Done(()),
    #[prost(message, tag = "2")]
    AlreadyExists(()),
    #[prost(message, tag = "3")]
    Unknown(()),
    #[prost(uint64, tag = "4")]
    LimitReached(u64),
    #[prost(message, tag = "5")]
    Invalid(()),
    #[prost(message, tag = "6")]
    Forbidden(()),
    #[prost(message, tag = "7")]
    NoOperator(()),
    #[prost(message, tag = "8")]
    Lockout(()),
    #[prost(uint64, tag = "9")]
    Selected(u64),
}

#[derive(Clone, PartialEq, Message)]
struct DeletedProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(string, tag = "3")]
    state: String,
    #[prost(uint64, tag = "4")]
    revision: u64,
}

#[derive(Clone, PartialEq, Message)]
struct TransactedProto {
    /// Each is an encoded `ReplyProto`.
    #[prost(bytes = "vec", repeated, tag = "1")]
    replies: Vec<Vec<u8>>,
    #[prost(uint64, optional, tag = "2")]
    failed: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct MigratedProto {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(uint64, tag = "2")]
    moved: u64,
    #[prost(uint64, tag = "3")]
    failed: u64,
    #[prost(message, optional, tag = "4")]
    failure: Option<FailureProto>,
    #[prost(string, optional, tag = "5")]
    next: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct FailureProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "2")]
    rejected: Option<RejectedProto>,
}

impl Codec for Reply {
    fn encode(&self, out: &mut Vec<u8>) {
        encode(&ReplyProto::from(self.clone()), out);
    }

    fn decode(bytes: &Bytes) -> Result<Reply, DecodeError> {
        decode::<ReplyProto>(bytes)?.try_into()
    }
}

impl From<Reply> for ReplyProto {
    fn from(reply: Reply) -> ReplyProto {
        let (index, term, kind) = match reply {
            Reply::Defined(Defined { outcome, machine, version, hash, index, term }) => {
                let (hash, outcome) = (hash.0.to_vec(), Some(outcome.into()));
                (index, term, ReplyKind::Defined(DefinedProto { machine, version, hash, outcome }))
            }
            Reply::Created(Created {
                machine,
                id,
                state,
                revision,
                version,
                index,
                term,
                etag,
            }) => {
                let etag = Some(TokenProto::new(etag.0, index));
                let created = CreatedProto { machine, id, state, revision, version, etag };
                (index, term, ReplyKind::Created(created))
            }
            Reply::Committed(committed) => {
                (committed.index, committed.term, ReplyKind::Committed(committed.into()))
            }
            Reply::Ignored(Ignored {
                event,
                state,
                revision,
                created,
                version,
                index,
                term,
                etag,
            }) => {
                let etag = Some(TokenProto::new(etag.0, index));
                (
                    index,
                    term,
                    ReplyKind::Ignored(IgnoredProto {
                        event,
                        state,
                        revision,
                        created,
                        version,
                        etag,
                    }),
                )
            }
            Reply::Rejected(rejected) => {
                (rejected.index, rejected.term, ReplyKind::Rejected(Box::new(rejected.into())))
            }
            Reply::Table(TableChanged { outcome, index, term }) => {
                (index, term, ReplyKind::Table(TableProto { outcome: Some(outcome.into()) }))
            }
            Reply::Deleted(Deleted { machine, id, state, revision, index, term }) => {
                (index, term, ReplyKind::Deleted(DeletedProto { machine, id, state, revision }))
            }
            Reply::Transacted(Transacted { replies, failed, index, term }) => {
                let replies = replies
                    .into_iter()
                    .map(|reply| ReplyProto::from(reply).encode_to_vec())
                    .collect();
                (index, term, ReplyKind::Transacted(TransactedProto { replies, failed }))
            }
            Reply::Task(reply) => (0, 0, ReplyKind::Task(encode_derived(&reply))),
            Reply::Bulk(bulk) => (bulk.index, bulk.term, ReplyKind::Bulk(bulk.into())),
            Reply::Dropped { index, term } => (index, term, ReplyKind::Dropped(())),
            Reply::Migrated(Migrated { version, moved, failed, failure, next, index, term }) => {
                let failure = failure
                    .map(|(id, rejected)| FailureProto { id, rejected: Some(rejected.into()) });
                (
                    index,
                    term,
                    ReplyKind::Migrated(Box::new(MigratedProto {
                        version,
                        moved,
                        failed,
                        failure,
                        next,
                    })),
                )
            }
        };
        ReplyProto { index, term, kind: Some(kind) }
    }
}

impl TryFrom<ReplyProto> for Reply {
    type Error = DecodeError;

    fn try_from(ReplyProto { index, term, kind }: ReplyProto) -> Result<Reply, DecodeError> {
        Ok(match required(kind, "reply")? {
            ReplyKind::Defined(DefinedProto { machine, version, hash: bytes, outcome }) => {
                let outcome = required(outcome, "outcome")?.try_into()?;
                Reply::Defined(Defined {
                    outcome,
                    machine,
                    version,
                    hash: hash(&bytes)?,
                    index,
                    term,
                })
            }
            ReplyKind::Created(CreatedProto { machine, id, state, revision, version, etag }) => {
                let etag = Etag(required(etag, "etag")?.at(index));
                Reply::Created(Created { machine, id, state, revision, version, index, term, etag })
            }
            ReplyKind::Committed(committed) => Reply::Committed(committed.at(index, term)?),
            ReplyKind::Ignored(IgnoredProto { event, state, revision, created, version, etag }) => {
                let etag = Etag(required(etag, "etag")?.at(index));
                Reply::Ignored(Ignored {
                    event,
                    state,
                    revision,
                    created,
                    version,
                    index,
                    term,
                    etag,
                })
            }
            ReplyKind::Rejected(rejected) => Reply::Rejected(rejected.at(index, term)?),
            ReplyKind::Table(table) => Reply::Table(TableChanged {
                outcome: required(table.outcome, "outcome")?.try_into()?,
                index,
                term,
            }),
            ReplyKind::Deleted(DeletedProto { machine, id, state, revision }) => {
                Reply::Deleted(Deleted { machine, id, state, revision, index, term })
            }
            ReplyKind::Transacted(TransactedProto { replies, failed }) => {
                let replies = decode_steps::<ReplyProto>(&replies)?;
                if replies.iter().any(|reply| matches!(reply.kind, Some(ReplyKind::Transacted(_))))
                {
                    return Err(DecodeError::new("nested transaction"));
                }
                let replies = replies.into_iter().map(Reply::try_from).collect::<Result<_, _>>()?;
                Reply::Transacted(Transacted { replies, failed, index, term })
            }
            ReplyKind::Task(bytes) => Reply::Task(decode_derived(&bytes)?),
            ReplyKind::Bulk(bulk) => Reply::Bulk(bulk.at(index, term)?),
            ReplyKind::Dropped(()) => Reply::Dropped { index, term },
            ReplyKind::Migrated(migrated) => {
                let MigratedProto { version, moved, failed, failure, next } = *migrated;
                let failure = match failure {
                    Some(FailureProto { id, rejected }) => {
                        Some((id, required(rejected, "rejection")?.at(index, term)?))
                    }
                    None => None,
                };
                Reply::Migrated(Migrated { version, moved, failed, failure, next, index, term })
            }
        })
    }
}

impl From<Committed> for CommittedProto {
    fn from(committed: Committed) -> CommittedProto {
        let Committed {
            event,
            from,
            to,
            revision,
            created,
            version,
            index,
            term: _,
            etag,
            started_tasks,
        } = committed;
        let etag = Some(TokenProto::new(etag.0, index));
        CommittedProto { event, from, to, revision, created, version, etag, started_tasks }
    }
}

impl CommittedProto {
    fn at(self, index: u64, term: u64) -> Result<Committed, DecodeError> {
        let CommittedProto { event, from, to, revision, created, version, etag, started_tasks } =
            self;
        let etag = Etag(required(etag, "etag")?.at(index));
        Ok(Committed {
            event,
            from,
            to,
            revision,
            created,
            version,
            index,
            term,
            etag,
            started_tasks,
        })
    }
}

impl From<Rejected> for RejectedProto {
    fn from(Rejected { machine, reason, instance, .. }: Rejected) -> RejectedProto {
        let instance = instance.map(|InstanceState { state, revision, version, allowed }| {
            InstanceStateProto {
                state,
                revision,
                version,
                allowed: allowed.map(|items| Strings { items }),
            }
        });
        RejectedProto { machine, reason: Some(reason.into()), instance }
    }
}

impl RejectedProto {
    fn at(self, index: u64, term: u64) -> Result<Rejected, DecodeError> {
        let reason = required(self.reason, "rejection reason")?.try_into()?;
        let instance =
            self.instance.map(|InstanceStateProto { state, revision, version, allowed }| {
                InstanceState {
                    state,
                    revision,
                    version,
                    allowed: allowed.map(|allowed| allowed.items),
                }
            });
        Ok(Rejected { machine: self.machine, reason, instance, index, term })
    }
}

impl From<DefineOutcome> for DefineKind {
    fn from(outcome: DefineOutcome) -> DefineKind {
        match outcome {
            DefineOutcome::New => DefineKind::New(()),
            DefineOutcome::Unchanged => DefineKind::Unchanged(()),
            DefineOutcome::Invalid => DefineKind::Invalid(()),
            DefineOutcome::NotNewer { latest } => DefineKind::NotNewer(latest),
            DefineOutcome::Full { max_bytes } => DefineKind::Full(max_bytes),
            DefineOutcome::ShareReached { held } => DefineKind::ShareReached(held as u64),
            DefineOutcome::TooManyStatesInUse => DefineKind::TooManyStatesInUse(()),
            DefineOutcome::UnknownOldState { state, version } => {
                DefineKind::UnknownOldState(OldStateProto { state, version })
            }
            DefineOutcome::VersionTaken { hash } => DefineKind::VersionTaken(hash.0.to_vec()),
            DefineOutcome::HashMismatch { actual } => DefineKind::HashMismatch(actual.0.to_vec()),
            DefineOutcome::LimitReached { max_definitions } => {
                DefineKind::LimitReached(max_definitions as u64)
            }
        }
    }
}

impl TryFrom<DefineKind> for DefineOutcome {
    type Error = DecodeError;

    fn try_from(outcome: DefineKind) -> Result<DefineOutcome, DecodeError> {
        Ok(match outcome {
            DefineKind::New(()) => DefineOutcome::New,
            DefineKind::Unchanged(()) => DefineOutcome::Unchanged,
            DefineKind::Invalid(()) => DefineOutcome::Invalid,
            DefineKind::NotNewer(latest) => DefineOutcome::NotNewer { latest },
            DefineKind::Full(max_bytes) => DefineOutcome::Full { max_bytes },
            DefineKind::ShareReached(held) => DefineOutcome::ShareReached { held: size(held)? },
            DefineKind::TooManyStatesInUse(()) => DefineOutcome::TooManyStatesInUse,
            DefineKind::UnknownOldState(OldStateProto { state, version }) => {
                DefineOutcome::UnknownOldState { state, version }
            }
            DefineKind::VersionTaken(bytes) => DefineOutcome::VersionTaken { hash: hash(&bytes)? },
            DefineKind::HashMismatch(bytes) => {
                DefineOutcome::HashMismatch { actual: hash(&bytes)? }
            }
            DefineKind::LimitReached(limit) => {
                DefineOutcome::LimitReached { max_definitions: size(limit)? }
            }
        })
    }
}

impl From<TableOutcome> for TableKind {
    fn from(outcome: TableOutcome) -> TableKind {
        match outcome {
            TableOutcome::Done => TableKind::Done(()),
            TableOutcome::AlreadyExists => TableKind::AlreadyExists(()),
            TableOutcome::Unknown => TableKind::Unknown(()),
            TableOutcome::Invalid => TableKind::Invalid(()),
            TableOutcome::Forbidden => TableKind::Forbidden(()),
            TableOutcome::NoOperator => TableKind::NoOperator(()),
            TableOutcome::Lockout => TableKind::Lockout(()),
            TableOutcome::Selected { len } => TableKind::Selected(len as u64),
            TableOutcome::LimitReached { max_len } => TableKind::LimitReached(max_len as u64),
        }
    }
}

impl TryFrom<TableKind> for TableOutcome {
    type Error = DecodeError;

    fn try_from(outcome: TableKind) -> Result<TableOutcome, DecodeError> {
        Ok(match outcome {
            TableKind::Done(()) => TableOutcome::Done,
            TableKind::AlreadyExists(()) => TableOutcome::AlreadyExists,
            TableKind::Unknown(()) => TableOutcome::Unknown,
            TableKind::Invalid(()) => TableOutcome::Invalid,
            TableKind::Forbidden(()) => TableOutcome::Forbidden,
            TableKind::NoOperator(()) => TableOutcome::NoOperator,
            TableKind::Lockout(()) => TableOutcome::Lockout,
            TableKind::Selected(len) => TableOutcome::Selected { len: size(len)? },
            TableKind::LimitReached(limit) => TableOutcome::LimitReached { max_len: size(limit)? },
        })
    }
}
