//! The encoding of a command envelope, as forwarded to the leader and stored in the log.
//!
//! ```text
//!  0        1        2
//! +--------+--------+----------------------------+- - -+--------+------------------------+
//! | version| kind   | field: tag, length, value  | ... |  0     | body: all that remains |
//! |  u8    |  u8    |        u8   u16 LE         |     |  u8    |                        |
//! +--------+--------+----------------------------+- - -+--------+------------------------+
//! ```
//! All fields are optional. Tags are in ascending order. A binary skips fields with an unknown tag,
//! so a newer release can add fields that an older release may ignore. A field that an older
//! release must not ignore needs a new version: then every node of the older release rejects the
//! command. The body is the last part. After decoding, it shares the memory of the received bytes.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_raft::types::Term;

use crate::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use crate::state_machine::DecodeError;

impl CommandEnvelope {
    /// Checks the limits of all fields but the body. The limit for the body is
    /// `ReplicaConfig::max_command_bytes`.
    ///
    /// # Errors
    /// If a field is longer than its limit, or a request key is empty. Such a command is never sent
    /// or logged.
    pub fn check(&self) -> Result<(), DecodeError> {
        let len = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let key =
            if let Some(RequestId::Key(key)) = &self.request_id { Some(key.len()) } else { None };
        if key == Some(0) {
            return Err(DecodeError::new("empty request key"));
        }
        let fields = [
            ("request key", key.unwrap_or(0), MAX_KEY_BYTES),
            ("actor", len(&self.actor), MAX_ACTOR_BYTES),
            (
                "trace context with its baggage",
                len(&self.trace) + len(&self.baggage),
                MAX_TRACE_BYTES,
            ),
        ];
        match fields.iter().find(|(_, bytes, max_bytes)| bytes > max_bytes) {
            Some((what, bytes, max_bytes)) => Err(DecodeError::new(format!(
                "the {what} is {bytes} bytes, the limit is {max_bytes}"
            ))),
            None => Ok(()),
        }
    }

    /// Encodes the envelope.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn encode(&self) -> Result<Bytes, DecodeError> {
        self.encode_in(&mut BytesMut::new())
    }

    /// Encodes the envelope into the free capacity of the empty buffer `out`. The result shares
    /// that memory, and `out` is empty again.
    pub(crate) fn encode_in(&self, out: &mut BytesMut) -> Result<Bytes, DecodeError> {
        self.check()?;
        let texts = [&self.actor, &self.trace, &self.baggage].into_iter().flatten();
        let text_bytes = texts.map(String::len).sum::<usize>();
        out.reserve(MAX_FIXED_BYTES + text_bytes + self.body.len());
        out.put_u8(VERSION);
        out.put_u8(self.kind as u8);
        match &self.request_id {
            None => {}
            Some(RequestId::Session { session, sequence, acknowledged }) => {
                put_head(out, TAG_SESSION, SESSION_BYTES);
                out.put_u128_le(*session);
                out.put_u64_le(*sequence);
                out.put_u64_le(*acknowledged);
            }
            Some(RequestId::Key(key)) => put_field(out, TAG_KEY, key),
        }
        self.actor.iter().for_each(|actor| put_field(out, TAG_ACTOR, actor.as_bytes()));
        self.trace.iter().for_each(|trace| put_field(out, TAG_TRACE, trace.as_bytes()));
        if self.node_session {
            put_field(out, TAG_NODE_SESSION, &[]);
        }
        if self.age_ms > 0 {
            put_field(out, TAG_AGE, &self.age_ms.to_le_bytes());
        }
        self.baggage.iter().for_each(|baggage| put_field(out, TAG_BAGGAGE, baggage.as_bytes()));
        if self.principal != PrincipalId::default() {
            put_field(out, TAG_PRINCIPAL, &self.principal.0.to_le_bytes());
        }
        self.term.iter().for_each(|term| put_field(out, TAG_TERM, &term.0.to_le_bytes()));
        out.put_u8(TAG_BODY);
        out.put_slice(&self.body);
        Ok(out.split().freeze())
    }

    /// Decodes an envelope. The body shares the memory of `bytes`.
    ///
    /// # Errors
    /// If the bytes are not an envelope of this version, or a field is above its limit.
    pub fn decode(bytes: &Bytes) -> Result<CommandEnvelope, DecodeError> {
        let Some((&[version, kind], mut rest)) = bytes.split_first_chunk() else {
            return Err(DecodeError::new("envelope of less than two bytes"));
        };
        if version != VERSION {
            return Err(DecodeError::new(format!(
                "unsupported envelope version {version}, expected {VERSION}"
            )));
        }
        let known = KINDS.into_iter().find(|known| *known as u8 == kind);
        let kind = known.ok_or_else(|| DecodeError::new(format!("unknown command kind {kind}")))?;
        let mut envelope = CommandEnvelope { kind, ..CommandEnvelope::default() };
        let mut tag_before = TAG_BODY;
        loop {
            let (&tag, after) =
                rest.split_first().ok_or_else(|| DecodeError::new("envelope without a body"))?;
            if tag == TAG_BODY {
                envelope.body = bytes.slice_ref(after);
                envelope.check()?;
                return Ok(envelope);
            }
            if tag <= tag_before {
                return Err(DecodeError::new("envelope fields out of order"));
            }
            tag_before = tag;
            let field = after.split_first_chunk();
            let field = field
                .and_then(|(len, after)| after.split_at_checked(u16::from_le_bytes(*len).into()));
            let value;
            (value, rest) = field.ok_or_else(|| DecodeError::new("truncated field"))?;
            envelope.take_field(tag, value)?;
        }
    }

    /// Stores the value of one field. An unknown tag is skipped.
    fn take_field(&mut self, tag: u8, value: &[u8]) -> Result<(), DecodeError> {
        let text = || match std::str::from_utf8(value) {
            Ok(text) => Ok(Some(text.to_owned())),
            Err(_) => Err(DecodeError::new("invalid UTF-8 in a text field")),
        };
        let number = |name| match value.try_into() {
            Ok(bytes) => Ok(u64::from_le_bytes(bytes)),
            Err(_) => Err(DecodeError::new(format!("the {name} field must be 8 bytes"))),
        };
        match tag {
            TAG_SESSION => {
                let (&[low, high, sequence, acknowledged], []) = value.as_chunks() else {
                    return Err(DecodeError::new("the session field must be 32 bytes"));
                };
                let [low, high, sequence, acknowledged] =
                    [low, high, sequence, acknowledged].map(u64::from_le_bytes);
                let session = u128::from(high) << 64 | u128::from(low);
                self.request_id = Some(RequestId::Session { session, sequence, acknowledged });
            }
            TAG_KEY if self.request_id.is_some() => {
                return Err(DecodeError::new("two request ids"));
            }
            TAG_KEY => self.request_id = Some(RequestId::Key(Bytes::copy_from_slice(value))),
            TAG_ACTOR => self.actor = text()?,
            TAG_TRACE => self.trace = text()?,
            TAG_BAGGAGE => self.baggage = text()?,
            TAG_NODE_SESSION => self.node_session = true,
            TAG_AGE => self.age_ms = number("age")?,
            TAG_PRINCIPAL => self.principal = PrincipalId(number("principal")?),
            TAG_TERM => self.term = Some(Term(number("term")?)),
            _ => {}
        }
        Ok(())
    }
}

/// Appends a field: its tag, length and value.
fn put_field(out: &mut BytesMut, tag: u8, value: &[u8]) {
    put_head(out, tag, value.len());
    out.put_slice(value);
}

fn put_head(out: &mut BytesMut, tag: u8, len: usize) {
    out.put_u8(tag);
    out.put_u16_le(u16::try_from(len).expect("the limits of all fields fit sixteen bits"));
}

/// The version of the envelope format that this binary writes and reads.
const VERSION: u8 = 1;
const KINDS: [CommandKind; 9] = [
    CommandKind::User,
    CommandKind::OpenSession,
    CommandKind::RaiseLevel,
    CommandKind::Wake,
    CommandKind::Group,
    CommandKind::Maintenance,
    CommandKind::QueryLevel,
    CommandKind::Pack,
    CommandKind::Quiesce,
];
const TAG_BODY: u8 = 0;
const TAG_SESSION: u8 = 1;
const TAG_KEY: u8 = 2;
const TAG_ACTOR: u8 = 3;
const TAG_TRACE: u8 = 4;
const TAG_NODE_SESSION: u8 = 5;
const TAG_AGE: u8 = 6;
const TAG_BAGGAGE: u8 = 7;
const TAG_PRINCIPAL: u8 = 8;
const TAG_TERM: u8 = 9;
const SESSION_BYTES: usize = 32;
/// The longest request key, in bytes.
pub const MAX_KEY_BYTES: usize = 64;
/// The maximum length of the envelope's `actor` field (the name of the proposal's sender), in
/// bytes.
pub const MAX_ACTOR_BYTES: usize = 256;
/// The longest trace context with its baggage, in bytes.
pub const MAX_TRACE_BYTES: usize = 1024;
/// The most bytes that an envelope adds to its body.
pub const MAX_ENVELOPE_BYTES: usize = MAX_FIXED_BYTES + MAX_ACTOR_BYTES + MAX_TRACE_BYTES;
/// The most bytes that an envelope adds to its body, not counting the texts of actor, trace context
/// and baggage.
const MAX_FIXED_BYTES: usize = 2 + 9 * 3 + 3 * 8 + SESSION_BYTES + MAX_KEY_BYTES + 1;
