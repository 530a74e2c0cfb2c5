//! Converts a message to and from a frame's kind and body.

use bytes::{Bytes, BytesMut};
use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::message::Envelope;
use quorate_raft::snapshot::SnapshotId;

use crate::admin::{AdminRequest, ClusterError};
use crate::apply::divergence::{StateChecksum, VersionedHash};
use crate::effect::ProposalResponse;
use crate::error::{CommandError, ProposeError, ReplyError};
use crate::state_machine::DecodeError;
use crate::trace::{Step, StepKind};
use crate::wire::fixed::{Reader, Wire, Writer, wire};
use crate::wire::{ForwardResponse, PeerMessage};

/// Encodes a message. Returns the kind of the frame and its body.
pub fn encode(message: &PeerMessage) -> (u8, Bytes) {
    let mut out = Writer(BytesMut::with_capacity(TYPICAL_BODY_BYTES));
    message.put(&mut out);
    let mut body = out.0.freeze();
    let kind = body.split_to(1)[0];
    (kind, body)
}

/// Decodes a message. Commands, replies and statuses share the memory of `body`.
///
/// # Errors
///
/// Fails if the kind is unknown, or the body is invalid or has trailing bytes.
pub fn decode(kind: u8, body: Bytes) -> Result<PeerMessage, DecodeError> {
    let mut from = Reader(body);
    let message = match kind {
        1 => {
            let envelope = Envelope::decode(&mut from.0);
            PeerMessage::Raft(envelope.map_err(|error| DecodeError::new(error.to_string()))?)
        }
        2 => PeerMessage::Forward { proposals: from.take()? },
        3 => PeerMessage::ForwardResponses { responses: from.take()? },
        4 => PeerMessage::ForwardRead { ticket: from.take()? },
        5 => PeerMessage::AdminRequest { ticket: from.take()?, request: from.take()? },
        6 => PeerMessage::StatusRequest { ticket: from.take()? },
        7 => PeerMessage::StatusResponse { ticket: from.take()?, status: from.rest() },
        8 => PeerMessage::SnapshotChunkRequest { last: from.take()?, chunk: from.take()? },
        9 => PeerMessage::SnapshotChunk {
            name: from.take()?,
            chunk: from.take()?,
            bytes: from.rest(),
        },
        10 => PeerMessage::SnapshotGone { last: from.take()? },
        11 => PeerMessage::SnapshotInUse { last: from.take()? },
        12 => PeerMessage::StateChecksums { checksums: from.take()? },
        13 => PeerMessage::MemberAddresses { members: from.take()? },
        14 => PeerMessage::ScanRequest {
            ticket: from.take()?,
            index: from.take()?,
            from: from.take()?,
            to: from.take()?,
        },
        15 => PeerMessage::ScanResponse { ticket: from.take()?, entries: from.take()? },
        16 => PeerMessage::SnapshotReleased { last: from.take()? },
        17 => PeerMessage::ChecksumRequest { round: from.take()?, index: from.take()? },
        18 => PeerMessage::ChecksumResponse { round: from.take()?, checksum: from.take()? },
        _ => return Err(DecodeError::new(format!("unknown message kind {kind}"))),
    };
    if from.0.is_empty() { Ok(message) } else { Err(DecodeError::new("trailing bytes")) }
}

impl PeerMessage {
    /// Appends the kind and the body of the message to `out`.
    fn put(&self, out: &mut Writer) {
        match self {
            PeerMessage::Raft(envelope) => {
                envelope.encode(&mut out.variant(1).0);
                out
            }
            PeerMessage::Forward { proposals } => {
                let bytes =
                    proposals.iter().map(|(_, command, _)| command.len() + FORWARD_OVERHEAD_BYTES);
                out.0.reserve(bytes.sum());
                out.variant(2).put(proposals)
            }
            PeerMessage::ForwardResponses { responses } => out.variant(3).put(responses),
            PeerMessage::ForwardRead { ticket } => out.variant(4).put(ticket),
            PeerMessage::AdminRequest { ticket, request } => {
                out.variant(5).put(ticket).put(request)
            }
            PeerMessage::StatusRequest { ticket } => out.variant(6).put(ticket),
            PeerMessage::StatusResponse { ticket, status } => {
                out.variant(7).put(ticket).rest(status)
            }
            PeerMessage::SnapshotChunkRequest { last, chunk } => {
                out.variant(8).put(last).put(chunk)
            }
            PeerMessage::SnapshotChunk { name, chunk, bytes } => {
                out.variant(9).put(name).put(chunk).rest(bytes)
            }
            PeerMessage::SnapshotGone { last } => out.variant(10).put(last),
            PeerMessage::SnapshotInUse { last } => out.variant(11).put(last),
            PeerMessage::SnapshotReleased { last } => out.variant(16).put(last),
            PeerMessage::StateChecksums { checksums } => out.variant(12).put(checksums),
            PeerMessage::ChecksumRequest { round, index } => out.variant(17).put(round).put(index),
            PeerMessage::ChecksumResponse { round, checksum } => {
                out.variant(18).put(round).put(checksum)
            }
            PeerMessage::MemberAddresses { members } => out.variant(13).put(members),
            PeerMessage::ScanRequest { ticket, index, from, to } => {
                out.variant(14).put(ticket).put(index).put(from).put(to)
            }
            PeerMessage::ScanResponse { ticket, entries } => {
                out.variant(15).put(ticket).put(entries)
            }
        };
    }
}

impl ProposeError {
    /// The error's number on the wire and in the state hash. Numbers never change and are never
    /// reused.
    pub(crate) fn number(&self) -> u8 {
        let mut out = Writer(BytesMut::new());
        self.put(&mut out);
        out.0[0]
    }
}

wire! { struct StateChecksum { index, replies, digest } }
wire! { struct VersionedHash { version, hash } }
wire! { struct SnapshotId { last, bytes, checksum } }
wire! { struct ProposalResponse { outcome, index, trace } }
wire! { struct Step { node, at_us, kind } }

wire! { enum StepKind {
    0 => Accepted,
    1 => Forwarded { leader },
    2 => Appended { entry },
    3 => Acknowledged { by },
    4 => Committed,
    5 => Applied,
} }

wire! { enum ForwardResponse {
    0 => Proposal(response),
    1 => ReadIndex { index, time_ms },
    2 => Admin(result),
    3 => NotLeader,
    4 => Overloaded,
} }

wire! { enum ProposeError {
    0 => NoLeader { leader },
    1 => Overloaded,
    2 => TooLarge { bytes, max_bytes },
    3 => TimedOut,
    4 => RequestIdExpired,
    5 => SessionUnknown,
    6 => IdempotencyConflict,
    7 => InvalidCommand(error),
    8 => Stopped { sent },
    9 => InvalidReply(error),
    10 => DiskFull,
    11 => Removed,
    12 => EntryFull,
    13 => LevelTooLow { required, level },
    14 => TermChanged { expected, current },
} }

wire! { enum CommandError {
    0 => Decode(error),
    1 => Check { message },
    2 => Skipped,
    3 => LeaderCannotDecode(error),
} }

wire! { enum ReplyError {
    0 => Decode(error),
    1 => TooLarge { bytes, max_bytes },
} }

wire! { struct DecodeError { message } }
wire! { struct Level { engine, machine } }

wire! { extensible enum AdminRequest {
    0 => Transfer { to },
    1 => Change(change),
    2 => Join { change, max_level },
    3 => ConfirmTime { time_ms },
    4 => RaiseLevel { level },
} }

wire! { extensible enum Change {
    0 => Add { node, address, voter, replaces },
    1 => Promote { node },
    2 => Remove { node },
    3 => Demote { node },
} }

wire! { extensible enum ClusterError {
    0 => NoLeader { leader },
    1 => Removed,
    2 => Overloaded,
    3 => Refused(refusal),
    4 => ImplicitInit,
    5 => TimedOut,
    6 => Stopped { sent },
} }

wire! { extensible enum AdminRefusal {
    0 => NotLeader { leader },
    1 => LeaderNotReady,
    2 => ChangeInProgress,
    3 => InvalidId,
    4 => IdUsed { node, next },
    5 => AlreadyMember(node),
    6 => AddressUsed { by },
    7 => InvalidAddress,
    8 => NotMember(node),
    9 => LastVoter,
    10 => TooManyMembers,
    11 => NoQuorum { silent },
    12 => LevelTooLow { level, max_level },
    13 => NotVoter(node),
    14 => TransferInProgress { to },
    15 => NoSuccessor,
    16 => TransferTimedOut { to },
    17 => TimeMismatch { ahead_ms },
    18 => LevelUnsupported { level, members },
    19 => Replaying(node),
    20 => OtherLeader(node),
    21 => AlreadyVoter(node),
    22 => AlreadyLearner(node),
    23 => CannotReplace(node),
} }

/// The initial capacity of the encoding buffer, in bytes. It is enough for most messages.
const TYPICAL_BODY_BYTES: usize = 192;
/// The encoded size of a forwarded proposal without its command, in bytes.
const FORWARD_OVERHEAD_BYTES: usize = 17;
