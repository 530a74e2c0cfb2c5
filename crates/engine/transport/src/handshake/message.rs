//! The handshake: the connecting node names both nodes, the cluster and the versions it supports;
//! the accepting node accepts or rejects it. docs/internals/wire-format.md describes the bytes.
//!
//! ```text
//!  0       8      9       10       12        16
//!  ┌───────┬──────┬───────┬────────┬─────────┬─────────────────────────────────────┐
//!  │ magic │ kind │ zero  │ length │ CRC-32C │ body: fixed fields, optional fields │
//!  └───────┴──────┴───────┴────────┴─────────┴─────────────────────────────────────┘
//! ```
//! This layout and the fixed fields are the same in all versions, so that two builds without a
//! common version can still report it. Later versions add optional fields (tag u16, length u16,
//! bytes). Unknown tags are skipped.

use std::ops::RangeInclusive;

use quorate_raft::baseline::Baseline;
use quorate_raft::bootstrap::{ClusterRecord, Probe, ProbeReply};
use quorate_raft::types::{ClusterId, GroupId, MAX_NUMBER, NodeId, StartId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::{HandshakeError, HandshakeRejection, LinkError, RejectionCode};
use crate::frame::MIN_WIRE_VERSION;
use crate::handshake::endpoint::{Identity, StorageIdentity};

/// The handshake request, sent by the connecting node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// The oldest wire version the sender supports.
    pub min_version: u16,
    /// The newest wire version the sender supports.
    pub max_version: u16,
    /// The sender's identity.
    pub from: Identity,
    /// The sender's current start, for detecting a rollback of its data directory.
    pub start: StartId,
    /// The node the sender expects to reach.
    pub to: NodeId,
    /// What the connection will carry.
    pub class: ConnectionClass,
    /// Whether the caller neither votes nor counts, because it has lost data.
    pub rolled_back: bool,
    /// Set if the sender has no cluster yet. The response is then [`HandshakeResponse::Probed`] or
    /// a rejection.
    pub probe: Option<Probe>,
    /// The baseline of the sender's cluster.
    pub baseline: Baseline,
}

/// The purpose of a connection. A node opens one connection of each kind to each peer, so that a
/// large transfer never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConnectionClass {
    /// The connection for latency-sensitive messages, such as heartbeats and votes.
    Messages,
    /// The connection for what can be large: entries, forwarded proposals and snapshots.
    Bulk,
}

/// Accepts a handshake. The connecting node may now send frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandshakeAck {
    /// The version for this connection: the newest one that both sides speak.
    pub version: u16,
    /// The id of the node that accepts the connection.
    pub node: NodeId,
    /// The incarnation (the id of the data directory) and the `StartId` of the node that accepts
    /// the connection.
    pub storage: StorageIdentity,
    /// The baseline of its cluster. Release 0.2.0 accepts any, so the connecting node checks it too.
    pub baseline: Baseline,
}

/// The response to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandshakeResponse {
    /// The handshake is accepted. The connecting node can now send frames.
    Accepted(HandshakeAck),
    /// The handshake is rejected, and the connection closed.
    Rejected(HandshakeRejection),
    /// The reply to a bootstrap probe. The connection is closed.
    Probed(ProbeReply),
}

impl Hello {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(HELLO_BYTES);
        body.extend_from_slice(&self.min_version.to_le_bytes());
        body.extend_from_slice(&self.max_version.to_le_bytes());
        body.extend_from_slice(&self.from.cluster.0);
        body.extend_from_slice(&self.from.group.0.to_le_bytes());
        body.extend_from_slice(&self.from.node.get().to_le_bytes());
        body.extend_from_slice(&self.to.get().to_le_bytes());
        body.extend_from_slice(&self.from.incarnation.to_le_bytes());
        put_start(&mut body, self.start);
        if self.class == ConnectionClass::Bulk {
            put_optional(&mut body, TAG_CLASS, &[CLASS_BULK]);
        }
        if self.rolled_back {
            put_optional(&mut body, TAG_ROLLED_BACK, &[]);
        }
        if let Some(Probe { token, members, round, confirm }) = self.probe {
            let fields = [
                &token.to_le_bytes()[..],
                &members.to_le_bytes(),
                &round.to_le_bytes(),
                &[u8::from(confirm)],
            ];
            put_optional(&mut body, TAG_PROBE, &fields.concat());
        }
        put_baseline(&mut body, &self.baseline);
        encode_envelope(KIND_HELLO, &body)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`HandshakeError::Incomplete`] when more bytes are needed; all others are final.
    pub fn decode(bytes: &[u8]) -> Result<Hello, HandshakeError> {
        let (kind, body) = decode_envelope(bytes)?;
        if kind != KIND_HELLO {
            return Err(HandshakeError::Malformed { what: "expected a hello, found a response" });
        }
        let mut fields = HandshakeFields { rest: body };
        let hello = Hello {
            min_version: fields.u16()?,
            max_version: fields.u16()?,
            from: Identity {
                cluster: ClusterId(fields.array()?),
                group: GroupId(u32::from_le_bytes(fields.array()?)),
                node: fields.node()?,
                incarnation: 0,
            },
            start: StartId { number: 0, value: 0 },
            to: fields.node()?,
            class: ConnectionClass::Messages,
            rolled_back: false,
            probe: None,
            baseline: Baseline::default(),
        };
        let incarnation = u128::from_le_bytes(fields.array()?);
        let start = fields.start()?;
        let mut class = ConnectionClass::Messages;
        let mut rolled_back = false;
        let mut probe = None;
        let baseline = fields.baseline()?;
        fields.optional(|tag, value| match tag {
            TAG_CLASS if value == [CLASS_BULK] => class = ConnectionClass::Bulk,
            TAG_ROLLED_BACK => rolled_back = true,
            TAG_PROBE => probe = Some(HandshakeFields { rest: value }.probe()),
            _ => {}
        })?;
        let probe = probe.transpose()?;
        if hello.min_version > hello.max_version {
            return Err(HandshakeError::Malformed {
                what: "the oldest version is above the newest",
            });
        }
        Ok(Hello {
            from: Identity { incarnation, ..hello.from },
            start,
            class,
            rolled_back,
            probe,
            baseline,
            ..hello
        })
    }

    /// Checks the versions, cluster, group and node ids against `local`, and returns the negotiated
    /// version.
    ///
    /// # Errors
    ///
    /// Returns the rejection to send to the peer.
    pub fn validate(&self, local: &Identity, max_version: u16) -> Result<u16, HandshakeRejection> {
        let caller = self.from.node;
        let node = local.node;
        let theirs = self.min_version..=self.max_version;
        let Some(version) = newest_common_version(&theirs, &(MIN_WIRE_VERSION..=max_version))
        else {
            let text = format!(
                "{node} speaks versions {MIN_WIRE_VERSION} to {max_version} of the wire format, {caller} speaks {} to {}: \
                 upgrade the older of the two nodes",
                self.min_version, self.max_version
            );
            return Err(HandshakeRejection {
                code: RejectionCode::NoCommonVersion,
                text,
                known_start: None,
            });
        };
        if self.probe.is_none()
            && local.cluster != ClusterId::NIL
            && self.from.cluster != local.cluster
        {
            // Leave out the cluster id, which an attacker could use to connect.
            let text = format!(
                "{node} belongs to a different cluster than {caller}: check the address that {caller} uses for {}. If it is correct, \
                 one of the two was started with the data directory or the cluster token of another cluster",
                self.to
            );
            return Err(HandshakeRejection {
                code: RejectionCode::WrongCluster,
                text,
                known_start: None,
            });
        }
        if self.from.group != local.group {
            let text = format!(
                "{node} serves group {}, {caller} wants group {}",
                local.group.0, self.from.group.0
            );
            return Err(HandshakeRejection {
                code: RejectionCode::WrongGroup,
                text,
                known_start: None,
            });
        }
        if self.to != node || caller == node {
            let text = format!(
                "this is {node}, but {caller} expected {}: correct the address of {} in the configuration of {caller}, the \
                 order of its peers, or the ids if two nodes have the same one",
                self.to, self.to
            );
            return Err(HandshakeRejection {
                code: RejectionCode::WrongNode,
                text,
                known_start: None,
            });
        }
        Ok(version)
    }
}

impl HandshakeResponse {
    /// Encodes the response, truncating the text of a rejection to 900 bytes.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            HandshakeResponse::Accepted(ack) => {
                let mut body = Vec::with_capacity(ACK_BYTES);
                body.extend_from_slice(&ack.version.to_le_bytes());
                body.extend_from_slice(&ack.node.get().to_le_bytes());
                body.extend_from_slice(&ack.storage.incarnation.to_le_bytes());
                put_start(&mut body, ack.storage.start);
                if ack.storage.rolled_back {
                    put_optional(&mut body, TAG_ROLLED_BACK, &[]);
                }
                put_baseline(&mut body, &ack.baseline);
                encode_envelope(KIND_ACCEPTED, &body)
            }
            HandshakeResponse::Probed(reply) => encode_envelope(KIND_PROBED, &encode_reply(reply)),
            HandshakeResponse::Rejected(rejection) => {
                let mut body = vec![rejection.code.number()];
                put_text(&mut body, &rejection.text);
                if let Some(known) = rejection.known_start {
                    body.extend_from_slice(&TAG_KNOWN_START.to_le_bytes());
                    body.extend_from_slice(&16u16.to_le_bytes());
                    put_start(&mut body, known);
                }
                encode_envelope(KIND_REJECTED, &body)
            }
        }
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`HandshakeError::Incomplete`] when more bytes are needed; all others are final.
    pub fn decode(bytes: &[u8]) -> Result<HandshakeResponse, HandshakeError> {
        let (kind, body) = decode_envelope(bytes)?;
        let mut fields = HandshakeFields { rest: body };
        let mut response = match kind {
            KIND_ACCEPTED => HandshakeResponse::Accepted(HandshakeAck {
                version: fields.u16()?,
                node: fields.node()?,
                storage: StorageIdentity {
                    incarnation: u128::from_le_bytes(fields.array()?),
                    start: fields.start()?,
                    rolled_back: false,
                },
                baseline: fields.baseline()?,
            }),
            KIND_PROBED => HandshakeResponse::Probed(fields.reply()?),
            KIND_REJECTED => {
                let [number] = fields.array()?;
                let text = fields.text()?;
                HandshakeResponse::Rejected(HandshakeRejection {
                    code: RejectionCode::from_number(number),
                    text,
                    known_start: None,
                })
            }
            _ => {
                return Err(HandshakeError::Malformed {
                    what: "expected a response, found a hello",
                });
            }
        };
        fields.optional(|tag, value| match (&mut response, tag) {
            (HandshakeResponse::Rejected(rejection), TAG_KNOWN_START) => {
                rejection.known_start = HandshakeFields { rest: value }.start().ok()
            }
            (HandshakeResponse::Accepted(ack), TAG_ROLLED_BACK) => ack.storage.rolled_back = true,
            _ => {}
        })?;
        Ok(response)
    }
}

impl RejectionCode {
    fn number(self) -> u8 {
        match self {
            RejectionCode::NoCommonVersion => 1,
            RejectionCode::WrongCluster => 2,
            RejectionCode::WrongGroup => 3,
            RejectionCode::WrongNode => 4,
            RejectionCode::UnknownNode => 5,
            RejectionCode::OtherIncarnation => 6,
            RejectionCode::CheckFailed => 7,
            RejectionCode::StaleStart => 8,
            RejectionCode::WrongCertificate => 9,
            RejectionCode::NoCluster => 10,
            RejectionCode::OtherBaseline => 11,
            RejectionCode::Other(number) => number,
        }
    }

    fn from_number(number: u8) -> RejectionCode {
        match number {
            1 => RejectionCode::NoCommonVersion,
            2 => RejectionCode::WrongCluster,
            3 => RejectionCode::WrongGroup,
            4 => RejectionCode::WrongNode,
            5 => RejectionCode::UnknownNode,
            6 => RejectionCode::OtherIncarnation,
            7 => RejectionCode::CheckFailed,
            8 => RejectionCode::StaleStart,
            9 => RejectionCode::WrongCertificate,
            10 => RejectionCode::NoCluster,
            11 => RejectionCode::OtherBaseline,
            other => RejectionCode::Other(other),
        }
    }
}

/// Reads one handshake message into a fixed buffer, so that an unauthenticated peer cannot cause
/// allocations.
pub(crate) async fn read_message<T>(
    stream: &mut (impl AsyncRead + Unpin),
    decode: fn(&[u8]) -> Result<T, HandshakeError>,
) -> Result<T, LinkError> {
    const OPERATION: &str = "reading the handshake";
    let mut buffer = [0u8; HEADER_BYTES + MAX_BODY_BYTES];
    let mut filled = 0;
    loop {
        match decode(&buffer[..filled]) {
            Ok(message) => return Ok(message),
            Err(HandshakeError::Incomplete) => {}
            Err(error) => return Err(error.into()),
        }
        let count = stream
            .read(&mut buffer[filled..])
            .await
            .map_err(|source| LinkError::Io { operation: OPERATION, source })?;
        if count == 0 {
            return Err(LinkError::Closed { operation: OPERATION });
        }
        filled += count;
    }
}

/// Like [`read_message`], on the connecting side, where HTTP means that the address is wrong.
pub(crate) async fn read_response<T>(
    stream: &mut (impl AsyncRead + Unpin),
    decode: fn(&[u8]) -> Result<T, HandshakeError>,
) -> Result<T, LinkError> {
    read_message(stream, decode).await.map_err(|error| {
        let http = matches!(error, LinkError::Handshake(HandshakeError::Http));
        if http { LinkError::ApiPort } else { error }
    })
}

/// Writes and flushes one encoded handshake message.
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> Result<(), LinkError> {
    let failed = |source| LinkError::Io { operation: "sending the handshake", source };
    stream.write_all(message).await.map_err(failed)?;
    stream.flush().await.map_err(failed)
}

/// The newest version of the wire format that is in both `one` and `other`.
fn newest_common_version(one: &RangeInclusive<u16>, other: &RangeInclusive<u16>) -> Option<u16> {
    let newest = *one.end().min(other.end());
    (one.contains(&newest) && other.contains(&newest)).then_some(newest)
}

/// Encodes a message: header, then body.
pub(super) fn encode_envelope(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len()).expect("handshake bodies are built here and are short");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(MAGIC);
    bytes.push(kind);
    bytes.push(0);
    bytes.extend_from_slice(&length.to_le_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&sum.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Validates a handshake message, and returns its kind and body. Wrong magic bytes cause an error
/// even before the header is complete.
pub(super) fn decode_envelope(bytes: &[u8]) -> Result<(u8, &[u8]), HandshakeError> {
    let common = bytes.len().min(MAGIC.len());
    if bytes[..common] != MAGIC[..common] {
        // Detect HTTP by the first four bytes of an HTTP/1 request, an HTTP/1 response or the
        // HTTP/2 preface.
        let words: [&[u8]; 10] = [
            b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"PATC", b"OPTI", b"CONN", b"PRI ",
            b"HTTP",
        ];
        if bytes.len() < 4 && words.iter().any(|word| word.starts_with(bytes)) {
            return Err(HandshakeError::Incomplete);
        }
        let http = words.iter().any(|word| bytes.starts_with(word));
        return Err(match bytes {
            _ if http => HandshakeError::Http,
            // A TLS record begins with its type (alert or handshake) and the major version 3.
            [0x15 | 0x16, 3, ..] => HandshakeError::Tls,
            [0x15 | 0x16] => HandshakeError::Incomplete,
            _ => HandshakeError::WrongMagic,
        });
    }
    let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
        return Err(HandshakeError::Incomplete);
    };
    let length = usize::from(u16::from_le_bytes([head[10], head[11]]));
    if length > MAX_BODY_BYTES {
        return Err(HandshakeError::TooLarge { len_bytes: length, max_bytes: MAX_BODY_BYTES });
    }
    let body = &bytes[HEADER_BYTES..];
    if body.len() < length {
        return Err(HandshakeError::Incomplete);
    }
    if body.len() > length {
        return Err(HandshakeError::Malformed {
            what: "unexpected bytes before the handshake response",
        });
    }
    let found = u32::from_le_bytes([head[12], head[13], head[14], head[15]]);
    if found != crc32c::crc32c_append(crc32c::crc32c(&head[..12]), body) {
        return Err(HandshakeError::Corrupt);
    }
    Ok((head[8], body))
}

/// Decodes the fields of a body one after the other.
pub(super) struct HandshakeFields<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> HandshakeFields<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], HandshakeError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(HandshakeError::Malformed { what: "truncated field" })?;
        self.rest = rest;
        Ok(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], HandshakeError> {
        let taken = self.take(N)?;
        Ok(taken.try_into().expect("take returns N bytes"))
    }

    fn u16(&mut self) -> Result<u16, HandshakeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub(super) fn node(&mut self) -> Result<NodeId, HandshakeError> {
        NodeId::checked(u64::from_le_bytes(self.array()?))
            .ok_or(HandshakeError::Malformed { what: "a node id is out of range" })
    }

    fn start(&mut self) -> Result<StartId, HandshakeError> {
        let [number, value] = [self.array()?, self.array()?].map(u64::from_le_bytes);
        let start = StartId { number, value };
        let is_valid = number <= MAX_NUMBER;
        is_valid
            .then_some(start)
            .ok_or(HandshakeError::Malformed { what: "the start number is out of range" })
    }

    pub(super) fn u64(&mut self) -> Result<u64, HandshakeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Decodes a term or an index.
    pub(super) fn number(&mut self) -> Result<u64, HandshakeError> {
        let number = Some(self.u64()?).filter(|number| *number <= MAX_NUMBER);
        number.ok_or(HandshakeError::Malformed { what: "a number is out of range" })
    }

    pub(super) fn text(&mut self) -> Result<String, HandshakeError> {
        let length = usize::from(self.u16()?);
        Ok(String::from_utf8_lossy(self.take(length)?).into_owned())
    }

    /// Decodes a record, which must end the fixed fields.
    pub(super) fn record(&mut self) -> Result<ClusterRecord, HandshakeError> {
        let mut record = ClusterRecord::joined(ClusterId(self.array()?));
        for _ in 0..self.u16()? {
            record.founders.insert(self.node()?, self.u64()?);
        }
        Ok(ClusterRecord { baseline: self.baseline()?, ..record })
    }

    /// Finds the baseline among the optional fields, without consuming them.
    fn baseline(&self) -> Result<Baseline, HandshakeError> {
        let mut baseline = Some(Baseline::default());
        HandshakeFields { rest: self.rest }.optional(|tag, value| {
            if tag == TAG_BASELINE {
                baseline = Baseline::from_bytes(value);
            }
        })?;
        baseline.ok_or(HandshakeError::Malformed { what: "invalid baseline" })
    }

    fn probe(&mut self) -> Result<Probe, HandshakeError> {
        let token = u128::from_le_bytes(self.array()?);
        Ok(Probe { token, members: self.u64()?, round: self.u64()?, confirm: self.array()? != [0] })
    }

    fn reply(&mut self) -> Result<ProbeReply, HandshakeError> {
        match self.array()? {
            [0] => Ok(ProbeReply::Empty { incarnation: self.u64()?, init_requested: false }),
            [1] => self.record().map(ProbeReply::Member),
            [2] => Ok(ProbeReply::Busy),
            [3] => Ok(ProbeReply::Mismatch),
            [4] => Ok(ProbeReply::Empty { incarnation: self.u64()?, init_requested: true }),
            _ => Err(HandshakeError::Malformed { what: "unknown reply to a bootstrap probe" }),
        }
    }

    /// Passes each optional field to `take`.
    pub(super) fn optional(
        &mut self,
        mut take: impl FnMut(u16, &[u8]),
    ) -> Result<(), HandshakeError> {
        while !self.rest.is_empty() {
            let tag = self.u16()?;
            let length = usize::from(self.u16()?);
            take(tag, self.take(length)?);
        }
        Ok(())
    }
}

fn encode_reply(reply: &ProbeReply) -> Vec<u8> {
    match reply {
        ProbeReply::Empty { incarnation, init_requested } => {
            let state = if *init_requested { 4 } else { 0 };
            [&[state][..], &incarnation.to_le_bytes()].concat()
        }
        ProbeReply::Member(record) => {
            let mut body = vec![1];
            put_record(&mut body, record);
            body
        }
        ProbeReply::Busy => vec![2],
        ProbeReply::Mismatch => vec![3],
    }
}

/// Appends a record, which must end the fixed fields.
pub(super) fn put_record(body: &mut Vec<u8>, record: &ClusterRecord) {
    let ClusterRecord { id, founders, baseline } = record;
    let len = u16::try_from(founders.len()).expect("a cluster has few initial members");
    body.extend_from_slice(&id.0);
    body.extend_from_slice(&len.to_le_bytes());
    for (node, incarnation) in founders {
        body.extend_from_slice(&node.get().to_le_bytes());
        body.extend_from_slice(&incarnation.to_le_bytes());
    }
    put_baseline(body, baseline);
}

fn put_baseline(body: &mut Vec<u8>, baseline: &Baseline) {
    if *baseline != Baseline::default() {
        put_optional(body, TAG_BASELINE, &baseline.to_bytes());
    }
}

/// Appends `text` with its length, truncated to `MAX_TEXT_BYTES`.
pub(super) fn put_text(body: &mut Vec<u8>, text: &str) {
    let mut end = text.len().min(MAX_TEXT_BYTES);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let length = u16::try_from(end).expect("MAX_TEXT_BYTES fits 16 bits");
    body.extend_from_slice(&length.to_le_bytes());
    body.extend_from_slice(&text.as_bytes()[..end]);
}

pub(super) fn put_optional(body: &mut Vec<u8>, tag: u16, value: &[u8]) {
    body.extend_from_slice(&tag.to_le_bytes());
    body.extend_from_slice(
        &u16::try_from(value.len()).expect("optional fields are short").to_le_bytes(),
    );
    body.extend_from_slice(value);
}

fn put_start(body: &mut Vec<u8>, start: StartId) {
    body.extend_from_slice(&start.number.to_le_bytes());
    body.extend_from_slice(&start.value.to_le_bytes());
}

/// The tag of the optional field that carries `HandshakeRejection::known_start`.
const TAG_KNOWN_START: u16 = 1;
/// The optional field with the purpose of a connection, one byte.
const TAG_CLASS: u16 = 1;
const CLASS_BULK: u8 = 1;
/// The empty optional field of a node that was rolled back.
const TAG_ROLLED_BACK: u16 = 2;
/// The optional field with a bootstrap probe.
const TAG_PROBE: u16 = 3;
/// The optional field with a baseline other than the default.
const TAG_BASELINE: u16 = 4;
const MAGIC: &[u8; 8] = b"QUORPEER";
const HEADER_BYTES: usize = 16;
const MAX_BODY_BYTES: usize = 1024;
const MAX_TEXT_BYTES: usize = 900;
const HELLO_BYTES: usize = 72;
const ACK_BYTES: usize = 42;
const KIND_HELLO: u8 = 1;
const KIND_ACCEPTED: u8 = 2;
const KIND_REJECTED: u8 = 3;
const KIND_PROBED: u8 = 4;
pub(super) const KIND_INQUIRY: u8 = 5;
pub(super) const KIND_INQUIRY_REPLY: u8 = 6;

#[cfg(test)]
mod tests {
    use super::newest_common_version;

    /// Compares `newest_common_version` with a brute-force search, for all pairs of version ranges
    /// within 0 to 3.
    #[test]
    fn the_newest_common_version_is_chosen() {
        let ranges = || (0..4u16).flat_map(|min| (min..4).map(move |max| min..=max));
        for (one, other) in ranges().flat_map(|one| ranges().map(move |other| (one.clone(), other)))
        {
            let newest =
                (0..4).rev().find(|version| one.contains(version) && other.contains(version));
            assert_eq!(newest_common_version(&one, &other), newest, "{one:?} and {other:?}");
        }
    }
}
