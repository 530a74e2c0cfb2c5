//! The body of a [`Group`](crate::request::CommandKind::Group) envelope, and its reply (ADR 8).
//!
//! In the fixed-layout encoding, the body is a sequence of (optional request id, command), and the
//! reply is a sequence of results, one for each command. Neither starts with a count.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::entry::{Entry, Payload};

use crate::effect::ProposeResult;
use crate::error::{CommandError, ProposeError};
use crate::request::{CommandEnvelope, CommandKind, RequestId};
use crate::state_machine::DecodeError;
use crate::wire::MAX_KEY_BYTES;
use crate::wire::fixed::{Reader, Wire, Writer};

/// The maximum number of commands in a group.
pub const MAX_GROUP_LEN: usize = 128;
/// No further command of a group is applied once the results so far have this size, in bytes. The
/// reply to a group is cached, and even a retry, which does no work, adds its old reply to it.
///
/// This holds only with `Digest::Replies`, which promises that all releases give the same bytes.
pub const MAX_GROUP_REPLY_BYTES: usize = 256 << 10;
/// Without that promise, the commands beyond this size are applied, but their replies are left out.
pub const MAX_KEPT_REPLY_BYTES: usize = 1 << 20;
/// The same limit for a [`Pack`](CommandKind::Pack).
pub const MAX_PACK_REPLY_BYTES: usize = 512 << 20;

/// Encodes one command of a group. The body of the group is the concatenation of its commands.
///
/// # Errors
/// If the request key is empty or too long.
pub fn encode_command(
    request_id: Option<&RequestId>,
    command: &[u8],
) -> Result<Bytes, DecodeError> {
    let mut out = Writer(BytesMut::with_capacity(MAX_OVERHEAD_BYTES + command.len()));
    out.put(&request_id.is_some());
    if let Some(id) = request_id {
        if let RequestId::Key(key) = id {
            check_key(key)?;
        }
        out.put(id);
    }
    out.put(&command.len()).rest(command);
    Ok(out.0.freeze())
}

/// Encodes the body of a group whose commands have no request ids.
pub fn encode_pack<'a>(commands: impl Iterator<Item = &'a [u8]> + Clone) -> Bytes {
    let bytes = commands.clone().map(|command| MAX_OVERHEAD_BYTES + command.len()).sum();
    let mut out = Writer(BytesMut::with_capacity(bytes));
    for command in commands {
        out.put(&false).put(&command.len()).rest(command);
    }
    out.0.freeze()
}

/// Decodes the body of a group. The commands share its memory.
pub(crate) fn decode_commands(
    body: &Bytes,
) -> Result<Vec<(Option<RequestId>, Bytes)>, DecodeError> {
    decode_all(body)
}

/// The number of commands in an entry: those of its group, or else one.
pub(crate) fn count_commands(entry: &Entry) -> usize {
    const KINDS: [u8; 2] = [CommandKind::Group as u8, CommandKind::Pack as u8];
    let group = match &entry.payload {
        Payload::Command(bytes) if bytes.get(1).is_some_and(|kind| KINDS.contains(kind)) => bytes,
        Payload::Command(_) | Payload::Noop { .. } | Payload::Membership(_) => return 1,
    };
    let commands = CommandEnvelope::decode(group).and_then(|group| decode_commands(&group.body));
    commands.map_or(1, |commands| commands.len().max(1))
}

/// Appends the result of one command to the reply of its group.
///
/// That reply is cached, and is part of the state hash. The message of an invalid command may
/// differ between releases, so it is left out.
pub(crate) fn put_result(out: &mut Writer, result: Result<&[u8], ProposeError>) {
    out.put(&result.is_ok());
    match result {
        Ok(reply) => out.put(&reply.len()).rest(reply),
        Err(ProposeError::InvalidCommand(_)) => out.put(&ProposeError::from(CommandError::Skipped)),
        Err(error) => out.put(&error),
    };
}

/// Decodes the reply to a group.
///
/// # Errors
/// If `reply` is not the reply to a group.
pub fn decode_results(reply: &Bytes) -> Result<Vec<ProposeResult>, DecodeError> {
    decode_all(reply)
}

fn decode_all<T: Wire>(bytes: &Bytes) -> Result<Vec<T>, DecodeError> {
    let mut from = Reader(bytes.clone());
    let mut items = Vec::new();
    while !from.0.is_empty() {
        if items.len() == MAX_GROUP_LEN {
            return Err(DecodeError::new(format!("a group has at most {MAX_GROUP_LEN} commands")));
        }
        items.push(from.take()?);
    }
    Ok(items)
}

fn check_key(key: &[u8]) -> Result<(), DecodeError> {
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(DecodeError::new(format!("a request key has 1 to {MAX_KEY_BYTES} bytes")));
    }
    Ok(())
}

impl Wire for RequestId {
    fn put(&self, out: &mut Writer) {
        match self {
            RequestId::Session { session, sequence, acknowledged } => {
                out.variant(0).0.put_u128_le(*session);
                out.put(sequence).put(acknowledged)
            }
            RequestId::Key(key) => out.variant(1).put(key),
        };
    }

    fn take(from: &mut Reader) -> Result<RequestId, DecodeError> {
        match from.variant()? {
            0 => {
                let session = from.0.try_get_u128_le();
                let session = session.map_err(|_| DecodeError::new("truncated message"))?;
                let (sequence, acknowledged) = from.take()?;
                Ok(RequestId::Session { session, sequence, acknowledged })
            }
            1 => {
                let key: Bytes = from.take()?;
                check_key(&key)?;
                // A state machine that keeps the key must not keep the whole entry alive.
                Ok(RequestId::Key(Bytes::copy_from_slice(&key)))
            }
            other => Err(DecodeError::new(format!("RequestId has no variant {other}"))),
        }
    }
}

/// The most bytes that a group adds to one command: two tags, two lengths and the longest key.
pub const MAX_OVERHEAD_BYTES: usize = 2 + 2 * 8 + MAX_KEY_BYTES;
