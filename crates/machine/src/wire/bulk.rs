//! The encoding of the command and the reply of a bulk operation.

use prost::Message;
use quorate_api::bulk::BulkCounts;
use quorate_replica::state_machine::DecodeError;

use super::command::TriggerKind;
use super::reason::ReasonProto;
use super::{Strings, required};
use crate::command::bulk::{BulkAction, BulkCommand, BulkReply};

#[derive(Clone, PartialEq, Message)]
pub(super) struct BulkProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, optional, tag = "2")]
    state: Option<String>,
    #[prost(string, optional, tag = "3")]
    condition: Option<String>,
    #[prost(uint64, tag = "4")]
    min_age_ms: u64,
    #[prost(bool, tag = "5")]
    dry_run: bool,
    #[prost(uint32, tag = "6")]
    limit: u32,
    /// Absent for a deletion.
    #[prost(oneof = "TriggerKind", tags = "7, 8, 9")]
    trigger: Option<TriggerKind>,
    #[prost(string, optional, tag = "10")]
    data: Option<String>,
    #[prost(message, optional, tag = "11")]
    roles: Option<Strings>,
    /// For a deletion: whether it is forced.
    #[prost(bool, optional, tag = "12")]
    delete: Option<bool>,
    #[prost(string, optional, tag = "13")]
    cursor: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct BulkReplyProto {
    #[prost(uint64, tag = "1")]
    scanned: u64,
    #[prost(uint64, tag = "2")]
    matched: u64,
    #[prost(uint64, tag = "3")]
    committed: u64,
    #[prost(uint64, tag = "4")]
    ignored: u64,
    #[prost(uint64, tag = "5")]
    rejected: u64,
    #[prost(message, repeated, tag = "6")]
    rejections: Vec<SampleProto>,
    #[prost(uint64, tag = "7")]
    total: u64,
    #[prost(string, optional, tag = "8")]
    cursor: Option<String>,
    #[prost(uint64, tag = "9")]
    skipped: u64,
}

#[derive(Clone, PartialEq, Message)]
struct SampleProto {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "2")]
    reason: Option<ReasonProto>,
}

impl From<BulkCommand> for BulkProto {
    fn from(command: BulkCommand) -> BulkProto {
        let BulkCommand { machine, state, condition, min_age_ms, action, dry_run, limit, cursor } =
            command;
        let (trigger, data, roles, delete) = match action {
            BulkAction::Propose { trigger, data, roles } => {
                (Some(trigger.into()), data, roles.map(|items| Strings { items }), None)
            }
            BulkAction::Delete { force } => (None, None, None, Some(force)),
        };
        BulkProto {
            machine,
            state,
            condition,
            min_age_ms,
            dry_run,
            limit,
            trigger,
            data,
            roles,
            delete,
            cursor,
        }
    }
}

impl TryFrom<BulkProto> for BulkCommand {
    type Error = DecodeError;

    fn try_from(proto: BulkProto) -> Result<BulkCommand, DecodeError> {
        let BulkProto { machine, state, condition, min_age_ms, dry_run, limit, cursor, .. } = proto;
        let action = match (proto.trigger, proto.data, proto.roles, proto.delete) {
            (Some(trigger), data, roles, None) => {
                let roles = roles.map(|roles| roles.items);
                BulkAction::Propose { trigger: trigger.into(), data, roles }
            }
            (None, None, None, Some(force)) => BulkAction::Delete { force },
            _ => return Err(DecodeError::new("a bulk command needs exactly one action")),
        };
        Ok(BulkCommand { machine, state, condition, min_age_ms, action, dry_run, limit, cursor })
    }
}

impl From<BulkReply> for BulkReplyProto {
    fn from(BulkReply { counts, rejections, total, cursor, .. }: BulkReply) -> BulkReplyProto {
        let BulkCounts { scanned, matched, committed, ignored, rejected, skipped } = counts;
        let rejections = (rejections.into_iter())
            .map(|(id, reason)| SampleProto { id, reason: Some(reason.into()) })
            .collect();
        BulkReplyProto {
            scanned,
            matched,
            committed,
            ignored,
            rejected,
            rejections,
            total,
            cursor,
            skipped,
        }
    }
}

impl BulkReplyProto {
    pub(super) fn at(self, index: u64, term: u64) -> Result<BulkReply, DecodeError> {
        let BulkReplyProto {
            scanned, matched, committed, ignored, rejected, skipped, total, ..
        } = self;
        let counts = BulkCounts { scanned, matched, committed, ignored, rejected, skipped };
        let sample = |SampleProto { id, reason }| Ok((id, required(reason, "reason")?.try_into()?));
        let rejections = self.rejections.into_iter().map(sample);
        let rejections = rejections.collect::<Result<_, DecodeError>>()?;
        Ok(BulkReply { counts, rejections, total, cursor: self.cursor, index, term })
    }
}
