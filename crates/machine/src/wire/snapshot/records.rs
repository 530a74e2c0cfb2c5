//! The messages in a snapshot, and their conversion to and from the store.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use prost::{Message, Oneof};
use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::Data;
use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::DecodeError;

use crate::command::signed::SignedRecord;
use crate::store::feed::{EventKind, FeedEvent};
use crate::store::instance::{
    Cause, Instance, RecordMeta, RejectionRecord, RequestDetails, TransitionRecord,
};
use crate::store::machine::Machine;
use crate::wire::command::{SignedProto, TriggerKind};
use crate::wire::tables::{PlaceProto, PrincipalProto, WebhookProto};
use crate::wire::{array, required, variant};

#[derive(Clone, PartialEq, Message)]
pub(super) struct RecordProto {
    #[prost(oneof = "RecordKind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub(super) kind: Option<RecordKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum RecordKind {
    /// Canonical JSON.
    #[prost(string, tag = "1")]
    Definition(String),
    /// The name of the machine to which the following instances belong.
    #[prost(string, tag = "2")]
    Machine(String),
    #[prost(message, tag = "3")]
    Instance(InstanceProto),
    /// Belongs to the preceding instance.
    #[prost(message, tag = "4")]
    Transition(TransitionProto),
    /// Belongs to the preceding instance.
    #[prost(message, tag = "5")]
    Rejection(RejectionProto),
    #[prost(message, tag = "6")]
    Principal(PrincipalProto),
    #[prost(message, tag = "7")]
    FeedStart(FeedStartProto),
    #[prost(message, tag = "8")]
    FeedEvent(FeedEventProto),
    #[prost(message, tag = "9")]
    Webhook(WebhookProto),
    #[prost(message, tag = "10")]
    End(EndProto),
    /// Belongs to the preceding machine.
    #[prost(message, tag = "11")]
    Author(AuthorProto),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AuthorProto {
    #[prost(uint64, tag = "1")]
    pub(super) version: u64,
    #[prost(string, tag = "2")]
    pub(super) principal: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FeedStartProto {
    #[prost(message, optional, tag = "1")]
    pub(super) start: Option<PlaceProto>,
    #[prost(uint64, tag = "2")]
    pub(super) created_ms: u64,
}

/// Its fields are fixed-size and always present, so that it can be read from the end of a file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct EndProto {
    #[prost(fixed64, required, tag = "1")]
    pub(super) definitions: u64,
    #[prost(fixed64, required, tag = "2")]
    pub(super) instances: u64,
    /// The number of records before this one.
    #[prost(fixed64, required, tag = "3")]
    pub(super) records: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct InstanceProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(uint32, tag = "3")]
    state: u32,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(uint64, tag = "5")]
    created_ms: u64,
    #[prost(uint64, tag = "6")]
    since_ms: u64,
    /// Absent if equal to `since_ms`.
    #[prost(uint64, optional, tag = "7")]
    timer_ms: Option<u64>,
    #[prost(uint64, optional, tag = "8")]
    deadline_ms: Option<u64>,
    #[prost(uint64, tag = "9")]
    evicted_rejections: u64,
    /// One value per declared field, in name order.
    #[prost(message, repeated, tag = "10")]
    context: Vec<ValueProto>,
}

/// An optional field that is not set has no `kind`.
#[derive(Clone, PartialEq, Message)]
struct ValueProto {
    #[prost(oneof = "ValueKind", tags = "1, 2, 3, 4")]
    kind: Option<ValueKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum ValueKind {
    #[prost(bool, tag = "1")]
    Bool(bool),
    #[prost(sint64, tag = "2")]
    Int(i64),
    #[prost(string, tag = "3")]
    String(String),
    #[prost(message, tag = "4")]
    List(ListProto),
}

/// At most one of the fields is used. `ValueProto` is not nested, so decoding does not recurse.
#[derive(Clone, PartialEq, Message)]
struct ListProto {
    #[prost(bool, repeated, tag = "1")]
    bools: Vec<bool>,
    #[prost(sint64, repeated, tag = "2")]
    ints: Vec<i64>,
    #[prost(string, repeated, tag = "3")]
    strings: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TransitionProto {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(uint32, tag = "2")]
    from: u32,
    #[prost(uint32, tag = "3")]
    to: u32,
    #[prost(message, optional, tag = "4")]
    meta: Option<MetaProto>,
    #[prost(oneof = "CauseKind", tags = "5, 6, 7, 8, 9")]
    cause: Option<CauseKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum CauseKind {
    #[prost(message, tag = "5")]
    Creation(()),
    #[prost(uint32, tag = "6")]
    Event(u32),
    #[prost(message, tag = "7")]
    Timeout(()),
    #[prost(message, tag = "8")]
    Force(()),
    #[prost(message, tag = "9")]
    Migration(()),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RejectionProto {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint32, tag = "3")]
    state: u32,
    #[prost(uint32, tag = "4")]
    code: u32,
    #[prost(message, optional, tag = "5")]
    meta: Option<MetaProto>,
    #[prost(oneof = "TriggerKind", tags = "7, 8, 9")]
    trigger: Option<TriggerKind>,
}

#[derive(Clone, PartialEq, Message)]
struct MetaProto {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(string, optional, tag = "4")]
    actor: Option<String>,
    #[prost(string, optional, tag = "5")]
    request_id: Option<String>,
    #[prost(string, optional, tag = "6")]
    data: Option<String>,
    #[prost(message, optional, tag = "7")]
    signed: Option<SignedProto>,
    /// Set if and only if `signed` is.
    #[prost(bytes = "vec", tag = "8")]
    public_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FeedEventProto {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    machine: String,
    #[prost(string, tag = "3")]
    id: String,
    #[prost(string, optional, tag = "4")]
    event: Option<String>,
    #[prost(string, optional, tag = "5")]
    from: Option<String>,
    #[prost(string, optional, tag = "6")]
    to: Option<String>,
    #[prost(uint64, tag = "7")]
    revision: u64,
    #[prost(uint64, tag = "8")]
    version: u64,
    #[prost(message, optional, tag = "9")]
    meta: Option<MetaProto>,
}

const EVENT_KINDS: [EventKind; 7] = {
    use EventKind::{Committed, Created, Defined, Deleted, Forced, Migrated, TimedOut};
    [Created, Committed, TimedOut, Forced, Migrated, Deleted, Defined]
};

impl InstanceProto {
    pub(super) fn new(id: &str, instance: &Instance) -> InstanceProto {
        InstanceProto {
            id: id.to_owned(),
            version: instance.version,
            state: instance.state.0.into(),
            revision: instance.revision,
            created_ms: instance.created_ms,
            since_ms: instance.since_ms,
            timer_ms: Some(instance.timer_ms).filter(|timer_ms| *timer_ms != instance.since_ms),
            deadline_ms: instance.deadline_ms,
            evicted_rejections: instance.evicted_rejections,
            context: instance.context.iter().map(ValueProto::from).collect(),
        }
    }

    /// Returns the id and the instance, still without its history. The context is validated,
    /// because expressions rely on the declared types.
    pub(super) fn into_entry(self, machine: &Machine) -> Result<(String, Instance), DecodeError> {
        let definition = definition(machine, self.version)?;
        if self.context.len() != definition.context().len() {
            return Err(DecodeError::new("context does not match its definition"));
        }
        let context = definition.context().iter().zip(self.context).map(|(field, value)| {
            let value = Data::try_from(value)?;
            field
                .check(&value)
                .map_err(|kind| DecodeError::new(format!("context {}", field.error(kind))))?;
            Ok(value)
        });
        let instance = Instance {
            version: self.version,
            state: state(definition, self.state)?,
            revision: self.revision,
            created_ms: self.created_ms,
            since_ms: self.since_ms,
            timer_ms: self.timer_ms.unwrap_or(self.since_ms),
            context: context.collect::<Result<_, DecodeError>>()?,
            deadline_ms: self.deadline_ms,
            transitions: VecDeque::new(),
            rejections: VecDeque::new(),
            evicted_rejections: self.evicted_rejections,
            bytes: 0,
        };
        Ok((self.id, instance))
    }
}

impl From<&Data> for ValueProto {
    fn from(value: &Data) -> ValueProto {
        let kind = match value {
            Data::Null => None,
            Data::Bool(value) => Some(ValueKind::Bool(*value)),
            Data::Int(value) => Some(ValueKind::Int(*value)),
            Data::String(value) => Some(ValueKind::String(value.to_string())),
            Data::List(items) => {
                let mut list = ListProto::default();
                for item in items.iter() {
                    match item {
                        Data::Bool(value) => list.bools.push(*value),
                        Data::Int(value) => list.ints.push(*value),
                        Data::String(value) => list.strings.push(value.to_string()),
                        Data::Null | Data::List(_) => unreachable!("lists hold only scalars"),
                    }
                }
                Some(ValueKind::List(list))
            }
        };
        ValueProto { kind }
    }
}

impl TryFrom<ValueProto> for Data {
    type Error = DecodeError;

    fn try_from(value: ValueProto) -> Result<Data, DecodeError> {
        Ok(match value.kind {
            None => Data::Null,
            Some(ValueKind::Bool(value)) => Data::Bool(value),
            Some(ValueKind::Int(value)) => Data::Int(value),
            Some(ValueKind::String(value)) => Data::String(value.into()),
            Some(ValueKind::List(ListProto { bools, ints, strings })) => {
                let items =
                    bools.into_iter().map(Data::Bool).chain(ints.into_iter().map(Data::Int));
                let items =
                    items.chain(strings.into_iter().map(|value| Data::String(value.into())));
                Data::list(items.collect()).ok_or_else(|| DecodeError::new("list mixes types"))?
            }
        })
    }
}

impl TransitionProto {
    pub(super) fn new(record: &TransitionRecord) -> TransitionProto {
        let cause = match record.cause {
            Cause::Creation => CauseKind::Creation(()),
            Cause::Event(event) => CauseKind::Event(event.into()),
            Cause::Timeout => CauseKind::Timeout(()),
            Cause::Force => CauseKind::Force(()),
            Cause::Migration => CauseKind::Migration(()),
        };
        TransitionProto {
            version: record.version,
            from: record.from.0.into(),
            to: record.to.0.into(),
            meta: Some((&record.meta).into()),
            cause: Some(cause),
        }
    }

    pub(super) fn into_record(self, machine: &Machine) -> Result<TransitionRecord, DecodeError> {
        let definition = definition(machine, self.version)?;
        let cause = match required(self.cause, "cause")? {
            CauseKind::Creation(()) => Cause::Creation,
            CauseKind::Event(event) => {
                Cause::Event(index(event, definition.event_count(), "event")?)
            }
            CauseKind::Timeout(()) => Cause::Timeout,
            CauseKind::Force(()) => Cause::Force,
            CauseKind::Migration(()) => Cause::Migration,
        };
        Ok(TransitionRecord {
            from: state(definition, self.from)?,
            to: state(definition, self.to)?,
            cause,
            version: self.version,
            meta: required(self.meta, "metadata")?.try_into()?,
        })
    }
}

impl RejectionProto {
    pub(super) fn new(record: &RejectionRecord) -> RejectionProto {
        RejectionProto {
            version: record.version,
            revision: record.revision,
            state: record.state.0.into(),
            code: record.code.number().into(),
            meta: Some((&record.meta).into()),
            trigger: Some(record.trigger.clone().into()),
        }
    }

    pub(super) fn into_record(self, machine: &Machine) -> Result<RejectionRecord, DecodeError> {
        let code = u8::try_from(self.code).ok().and_then(RejectionCode::from_number);
        Ok(RejectionRecord {
            revision: self.revision,
            state: state(definition(machine, self.version)?, self.state)?,
            version: self.version,
            trigger: required(self.trigger, "event or target state")?.into(),
            code: code
                .ok_or_else(|| DecodeError::new(format!("unknown rejection code {}", self.code)))?,
            meta: required(self.meta, "metadata")?.try_into()?,
        })
    }
}

impl From<&RecordMeta> for MetaProto {
    fn from(meta: &RecordMeta) -> MetaProto {
        let RequestDetails { actor, request_id, data, signed } =
            meta.details.as_deref().cloned().unwrap_or_default();
        MetaProto {
            time_ms: meta.time_ms,
            index: meta.index,
            term: meta.term,
            actor,
            request_id,
            data,
            public_key: signed.as_ref().map_or_else(Vec::new, |signed| signed.public_key.to_vec()),
            signed: signed.map(|signed| (&signed.proposal).into()),
        }
    }
}

impl TryFrom<MetaProto> for RecordMeta {
    type Error = DecodeError;

    fn try_from(meta: MetaProto) -> Result<RecordMeta, DecodeError> {
        let MetaProto { time_ms, index, term, actor, request_id, data, signed, public_key } = meta;
        let signed = match signed {
            Some(signed) => {
                let public_key = array(&public_key, "public key")?;
                Some(Box::new(SignedRecord { proposal: signed.try_into()?, public_key }))
            }
            None => None,
        };
        let details = RequestDetails { actor, request_id, data, signed };
        let details = (details != RequestDetails::default()).then(|| Arc::new(details));
        Ok(RecordMeta { time_ms, index, term, details })
    }
}

impl FeedEventProto {
    pub(super) fn new(change: &FeedEvent) -> FeedEventProto {
        let [event, from, to] =
            change.names.each_ref().map(|name| name.as_deref().map(str::to_owned));
        FeedEventProto {
            kind: change.kind as u32,
            machine: change.machine.to_string(),
            id: change.id.to_string(),
            event,
            from,
            to,
            revision: change.revision,
            version: change.version,
            meta: Some((&change.meta).into()),
        }
    }

    /// `names` interns the names of machines, states and events, which many events share.
    pub(super) fn into_event(
        self,
        names: &mut BTreeSet<Arc<str>>,
    ) -> Result<FeedEvent, DecodeError> {
        let mut intern = |name: String| {
            names.get(name.as_str()).cloned().unwrap_or_else(|| {
                let name = Arc::<str>::from(name);
                names.insert(Arc::clone(&name));
                name
            })
        };
        Ok(FeedEvent {
            sub: 0,
            machine: intern(self.machine),
            id: self.id.into(),
            kind: variant(&EVENT_KINDS, self.kind, "feed event kind")?,
            names: [self.event, self.from, self.to].map(|name| name.map(&mut intern)),
            revision: self.revision,
            version: self.version,
            meta: required(self.meta, "metadata")?.try_into()?,
        })
    }
}

fn definition(machine: &Machine, version: u64) -> Result<&Definition, DecodeError> {
    let definition = machine.versions.get(&version).map(AsRef::as_ref);
    definition.ok_or_else(|| DecodeError::new(format!("unknown version {version}")))
}

fn state(definition: &Definition, state: u32) -> Result<StateId, DecodeError> {
    index(state, definition.state_count(), "state").map(StateId)
}

fn index(index: u32, count: usize, name: &str) -> Result<u16, DecodeError> {
    let valid = u16::try_from(index).ok().filter(|index| usize::from(*index) < count);
    valid.ok_or_else(|| DecodeError::new(format!("unknown {name} {index}")))
}
