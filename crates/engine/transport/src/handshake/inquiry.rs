//! Inquiries: single questions to the node at an address, in place of a handshake. A node uses them
//! to find and join its cluster, so they need neither its own id nor that of the other node.

use std::collections::BTreeMap;

use quorate_raft::bootstrap::ClusterRecord;
use quorate_raft::level::Level;
use quorate_raft::membership::MAX_ADDRESS_BYTES;
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_raft::upgrade::{Consent, Report, Standing};
use quorate_tls::{Stream, Tls};
use tokio::sync::{mpsc, oneshot};

use super::message::{
    HandshakeFields, Hello, KIND_INQUIRY, KIND_INQUIRY_REPLY, decode_envelope, encode_envelope,
    put_optional, put_record, put_text, read_response, write_message,
};
use crate::config::TransportConfig;
use crate::error::{HandshakeError, LinkError};
use crate::socket;

/// A question to a node, from a node that may not be a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inquiry {
    /// A hash of the sender's cluster token.
    pub token: u128,
    /// What the sender wants.
    pub question: Question,
}

/// The content of an [`Inquiry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    /// Asks which cluster the node belongs to.
    Cluster,
    /// Asks at which address the node currently reaches a member.
    AddressOf(NodeId),
    /// Asks for the sender to become a member, unless it is one.
    Join(JoinRequest),
}

/// A node that wants to be a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// Its id, or `None` if the cluster may choose one.
    pub id: Option<NodeId>,
    /// Its peer address (`host:port`), of at most 255 bytes.
    pub address: String,
    /// The highest feature level that its binary supports.
    pub max_level: Level,
}

/// The reply to an [`Inquiry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InquiryReply {
    /// `node` is a member of `cluster`. It is the sender for [`Question::Join`], and the receiver
    /// for [`Question::Cluster`].
    Member {
        /// The id of the member.
        node: NodeId,
        /// Its cluster.
        cluster: ClusterRecord,
        /// Where the receiver stands in an upgrade.
        standing: Standing,
    },
    /// The address that [`Question::AddressOf`] asks for.
    Address(String),
    /// The receiver cannot answer yet, for this reason. Ask again, or ask another node.
    Unavailable(String),
    /// The receiver refuses, for a reason that needs an operator.
    Refused(String),
}

/// Receives each inquiry that a listener accepts, with a channel for the reply.
pub type InquirySender = mpsc::Sender<(Inquiry, oneshot::Sender<InquiryReply>)>;

/// The first message on an accepted connection.
pub(crate) enum Opening {
    Hello(Hello),
    Inquiry(Inquiry),
}

impl Opening {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Opening, HandshakeError> {
        match decode_envelope(bytes)? {
            (KIND_INQUIRY, _) => Inquiry::decode(bytes).map(Opening::Inquiry),
            _ => Hello::decode(bytes).map(Opening::Hello),
        }
    }
}

impl Inquiry {
    /// Sends this inquiry to `address` (`host:port`) on a new connection, and returns the reply.
    ///
    /// A rejected certificate or a wrong protocol yields [`InquiryReply::Refused`], and any other
    /// failure [`InquiryReply::Unavailable`]. The caller must set a timeout.
    pub async fn send(&self, address: &str, tls: Option<&Tls>) -> InquiryReply {
        match self.exchange(address, tls).await {
            Ok(reply) => reply,
            Err(error) if error.is_rejection() => InquiryReply::Refused(error.to_string()),
            Err(error) => InquiryReply::Unavailable(error.to_string()),
        }
    }

    async fn exchange(&self, address: &str, tls: Option<&Tls>) -> Result<InquiryReply, LinkError> {
        let stream = socket::connect(address, &TransportConfig::default()).await?;
        let unencrypted = |source| LinkError::Io { operation: "encrypting the connection", source };
        let mut stream = match tls {
            Some(tls) => tls.connect_node(stream).await.map_err(unencrypted)?.0,
            None => Stream::Plain(stream),
        };
        write_message(&mut stream, &self.encode()).await?;
        read_response(&mut stream, InquiryReply::decode).await
    }

    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = self.token.to_le_bytes().to_vec();
        match &self.question {
            Question::Cluster => body.push(0),
            Question::AddressOf(node) => {
                body.push(1);
                body.extend_from_slice(&node.get().to_le_bytes());
            }
            Question::Join(JoinRequest { id, address, max_level }) => {
                body.push(2);
                body.extend_from_slice(&id.map_or(0, NodeId::get).to_le_bytes());
                body.extend_from_slice(&max_level.to_bytes());
                put_text(&mut body, address);
            }
        }
        encode_envelope(KIND_INQUIRY, &body)
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`HandshakeError::Incomplete`] when more bytes are needed; all others are final.
    pub fn decode(bytes: &[u8]) -> Result<Inquiry, HandshakeError> {
        let (KIND_INQUIRY, rest) = decode_envelope(bytes)? else { return Err(MALFORMED) };
        let mut fields = HandshakeFields { rest };
        let token = u128::from_le_bytes(fields.array()?);
        let question = match fields.array()? {
            [0] => Question::Cluster,
            [1] => Question::AddressOf(fields.node()?),
            [2] => {
                let id = match fields.u64()? {
                    0 => None,
                    id => Some(NodeId::checked(id).ok_or(MALFORMED)?),
                };
                let max_level = Level::from_bytes(fields.array()?);
                let address = fields.text()?;
                if address.len() > MAX_ADDRESS_BYTES {
                    return Err(MALFORMED);
                }
                Question::Join(JoinRequest { id, address, max_level })
            }
            _ => return Err(MALFORMED),
        };
        fields.optional(|_, _| {})?;
        Ok(Inquiry { token, question })
    }
}

impl InquiryReply {
    /// Encodes the reply, truncating a text to 900 bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let mut text = |tag, text| {
            body.push(tag);
            put_text(&mut body, text);
        };
        match self {
            InquiryReply::Member { node, cluster, standing } => {
                body.push(0);
                body.extend_from_slice(&node.get().to_le_bytes());
                put_record(&mut body, cluster);
                put_standing(&mut body, standing);
            }
            InquiryReply::Address(address) => text(1, address),
            InquiryReply::Unavailable(reason) => text(2, reason),
            InquiryReply::Refused(reason) => text(3, reason),
        }
        encode_envelope(KIND_INQUIRY_REPLY, &body)
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`HandshakeError::Incomplete`] when more bytes are needed; all others are final.
    pub fn decode(bytes: &[u8]) -> Result<InquiryReply, HandshakeError> {
        let (KIND_INQUIRY_REPLY, rest) = decode_envelope(bytes)? else { return Err(MALFORMED) };
        let mut fields = HandshakeFields { rest };
        let reply = match fields.array()? {
            [0] => {
                let (node, cluster) = (fields.node()?, fields.record()?);
                let standing = take_standing(&mut fields, &cluster)?;
                InquiryReply::Member { node, cluster, standing }
            }
            [1] => InquiryReply::Address(fields.text()?),
            [2] => InquiryReply::Unavailable(fields.text()?),
            [3] => InquiryReply::Refused(fields.text()?),
            _ => return Err(MALFORMED),
        };
        fields.optional(|_, _| {})?;
        Ok(reply)
    }
}

/// Appends optional fields. The baseline of a running node is in its cluster's record.
fn put_standing(body: &mut Vec<u8>, standing: &Standing) {
    let numbers = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    match standing {
        Standing::Running { last: EntryId::ZERO, .. } => {}
        Standing::Running { last, .. } => {
            put_optional(body, TAG_LAST, &numbers(&[last.term.0, last.index.0]));
        }
        Standing::Waiting { level, report, consent } => {
            let without = numbers(&Vec::from_iter(consent.without.iter().map(|it| it.get())));
            let value = [&level.to_bytes()[..], &[consent.replay.into()], &without];
            put_optional(body, TAG_WAITING, &value.concat());
            let Some(report) = report else { return };
            let Report { checkpoint, saved_command: saved, last_command, last, .. } = report;
            let indexes = [
                checkpoint.0,
                saved.term.0,
                saved.index.0,
                last_command.0,
                last.term.0,
                last.index.0,
            ];
            let level = report.checkpoint_level.to_bytes();
            let value = [&level[..], &[report.is_voter.into()], &numbers(&indexes)];
            put_optional(body, TAG_REPORT, &value.concat());
        }
    }
}

fn take_standing(
    fields: &mut HandshakeFields<'_>,
    cluster: &ClusterRecord,
) -> Result<Standing, HandshakeError> {
    let mut values = BTreeMap::new();
    fields.optional(|tag, value| drop(values.insert(tag, value.to_vec())))?;
    let field = |tag| values.get(&tag).map(|value| HandshakeFields { rest: value });
    let id = |from: &mut HandshakeFields<'_>| Ok(EntryId::new(from.number()?, from.number()?));
    let Some(mut waiting) = field(TAG_WAITING) else {
        let last = field(TAG_LAST).map_or(Ok(EntryId::ZERO), |mut from| id(&mut from))?;
        return Ok(Standing::Running { baseline: cluster.baseline, last });
    };
    let level = Level::from_bytes(waiting.array()?);
    let mut consent = Consent { replay: waiting.array()? == [1], ..Consent::default() };
    while !waiting.rest.is_empty() {
        consent.without.insert(waiting.node()?);
    }
    let report = field(TAG_REPORT).map(|mut from| {
        Ok(Report {
            checkpoint_level: Level::from_bytes(from.array()?),
            is_voter: from.array()? == [1],
            checkpoint: Index(from.number()?),
            saved_command: id(&mut from)?,
            last_command: Index(from.number()?),
            last: id(&mut from)?,
        })
    });
    Ok(Standing::Waiting { level, report: report.transpose()?, consent })
}

/// The optional fields of [`InquiryReply::Member`], besides the baseline.
const TAG_LAST: u16 = 5;
const TAG_WAITING: u16 = 6;
const TAG_REPORT: u16 = 7;
const MALFORMED: HandshakeError = HandshakeError::Malformed { what: "invalid inquiry or reply" };
