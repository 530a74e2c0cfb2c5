//! Request ids, and the envelope in which a command is sent and logged.

use std::fmt;

use bytes::Bytes;
use quorate_raft::types::Term;

/// Makes a proposal idempotent: a retry with the same id gets the first attempt's reply and is not
/// applied again.
///
/// Keys are the simplest choice. Sessions suit high request rates, because acknowledged replies are
/// freed immediately.
///
/// # Examples
///
/// ```
/// # mod quorate { pub use quorate_replica::request::*; }
/// use quorate::RequestId;
///
/// let by_key = RequestId::Key("order-1042/pay".into());
/// // The third request of session 7, whose client has received the first two replies.
/// let by_session = RequestId::Session { session: 7, sequence: 3, acknowledged: 2 };
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RequestId {
    /// A request in an open session.
    Session {
        /// The session id. The client chooses it at random or derives it from its input; for
        /// example, an import derives it from the imported file.
        session: u128,
        /// The request's number within the session, starting at 1. Requests may arrive in any
        /// order.
        sequence: u64,
        /// The client has received all replies up to this sequence, so the cluster may delete them.
        /// 0: none.
        acknowledged: u64,
    },
    /// An idempotency key of 1 to 64 bytes. The cluster retains a limited number of keys.
    Key(Bytes),
}

/// Identifies an authenticated caller, so that the tables of idempotency keys and sessions can give
/// each caller a fair share.
///
/// The application chooses the numbers, for example a hash of the caller's name. The default, 0, is
/// shared by anonymous callers and the nodes. All attempts of a request must carry the same id.
/// Eviction takes time linear in the number of principals, so use at most a few thousand.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct PrincipalId(pub u64);

/// A span of a sampled trace, as named by a `traceparent` (W3C Trace Context, section 3.2).
///
/// # Examples
///
/// ```
/// # mod quorate { pub use quorate_replica::request::*; }
/// use quorate::TraceParent;
///
/// let text = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
/// assert_eq!(TraceParent::parse_sampled(text).unwrap().to_string(), text);
/// ```
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct TraceParent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    flags: u8,
}

impl TraceParent {
    const SAMPLED: u8 = 1;
    /// The flag which says that the trace id is random.
    const RANDOM: u8 = 2;

    /// Parses a `traceparent`. Returns `None` if it is invalid, or if its trace is not sampled.
    pub fn parse_sampled(text: &str) -> Option<TraceParent> {
        let mut fields = text.split('-');
        let mut next = |digits: usize| {
            let field = fields.next().filter(|field| field.len() == digits)?;
            let is_hex = field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(field, 16).ok().filter(|_| is_hex)
        };
        let (version, trace_id) = (next(2)?, next(32)?);
        let (span_id, flags) = (u64::try_from(next(16)?).ok()?, u8::try_from(next(2)?).ok()?);
        // Only a later version may have more fields.
        let has_valid_version =
            if version == 0 { fields.next().is_none() } else { version != 0xff };
        let is_valid = has_valid_version && trace_id != 0 && span_id != 0;
        (is_valid && flags & Self::SAMPLED != 0).then(|| TraceParent {
            trace_id: trace_id.to_be_bytes(),
            span_id: span_id.to_be_bytes(),
            flags: flags & (Self::SAMPLED | Self::RANDOM),
        })
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (trace_id, span_id) =
            (u128::from_be_bytes(self.trace_id), u64::from_be_bytes(self.span_id));
        write!(out, "00-{trace_id:032x}-{span_id:016x}-{:02x}", self.flags)
    }
}

/// The kind of a command.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum CommandKind {
    /// A command for the application's state machine.
    #[default]
    User,
    /// Opens a client session. The command's request id names the session and must have sequence 0.
    /// A session that is already open stays open and keeps its replies.
    OpenSession,
    /// Raises the feature level to the level in the body (four bytes, `Level::to_bytes`). Only
    /// leaders propose this command.
    RaiseLevel,
    /// Wakes the state machine if its timer is due. The body is empty. Only leaders propose it.
    Wake,
    /// Several commands for the application's state machine, which are applied in order. Each has
    /// its own request id and reply; see [`crate::wire::group`].
    Group,
    /// Makes every node with its state on disk take a checkpoint at exactly this entry. The body is
    /// one byte, a [`Maintenance`]. The reply is the index of the entry, as a little-endian `u64`.
    Maintenance,
    /// Asks for the state machine's feature level at this entry. The body is empty, and the reply is
    /// a little-endian `u64`.
    QueryLevel,
    /// A group that a node has made of the commands of unrelated callers. It keeps far longer replies,
    /// because those callers cannot know of each other.
    Pack,
    /// With the body `[1]`, makes the leader hold back all other commands and its timers, and with `[0]`
    /// lets it continue. Otherwise like `Maintenance`.
    Quiesce,
}

impl CommandKind {
    /// Whether the body holds several commands.
    pub fn is_group(self) -> bool {
        matches!(self, CommandKind::Group | CommandKind::Pack)
    }
}

/// What all nodes do with the checkpoint of a [`CommandKind::Maintenance`] entry (ADR 9).
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Maintenance {
    /// Keep it for a while, so that a damaged node can read the same state from the others.
    Repair = 0,
    /// Also read all of it, and report any damage and a hash of the state.
    Verify = 1,
    /// Remove all earlier versions of the data from the storage, the log and the cached replies.
    Compact = 2,
}

impl Maintenance {
    /// All values.
    pub const ALL: [Maintenance; 3] =
        [Maintenance::Repair, Maintenance::Verify, Maintenance::Compact];

    /// Returns the command that asks for this.
    pub fn command(self) -> CommandEnvelope {
        let body = Bytes::copy_from_slice(&[self as u8]);
        CommandEnvelope { kind: CommandKind::Maintenance, body, ..CommandEnvelope::default() }
    }
}

impl CommandEnvelope {
    /// Returns the [`CommandKind::Quiesce`] that begins or ends the hold.
    pub fn quiesce(holds: bool) -> CommandEnvelope {
        CommandEnvelope {
            kind: CommandKind::Quiesce,
            // A node could not open its session during the hold. The applier ignores this id.
            request_id: Some(RequestId::Key("quiesce".into())),
            body: Bytes::copy_from_slice(&[holds.into()]),
            ..CommandEnvelope::default()
        }
    }
}

/// A command as stored in the log: the application's bytes and optional metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommandEnvelope {
    /// The kind of the command.
    pub kind: CommandKind,
    /// The id for deduplicating retries. If `None`, the node assigns one from its own session.
    pub request_id: Option<RequestId>,
    /// The principal whose share of the tables holds the key or session of this request.
    pub principal: PrincipalId,
    /// The user or system that sent the proposal. The state machine gets this name and can record
    /// it in a history.
    pub actor: Option<String>,
    /// The W3C trace context (`traceparent`) of a sampled proposal.
    pub trace: Option<String>,
    /// The W3C baggage of a sampled proposal.
    pub baggage: Option<String>,
    /// For keyed requests, the milliseconds since the client's first attempt. It tells the cluster
    /// whether the key may have been evicted since.
    pub age_ms: u64,
    /// Whether a node generated the request id because the caller gave none. The state machine does
    /// not see a generated id.
    pub node_session: bool,
    /// The last term in which the command may enter the log. In an entry of a later term, the applier
    /// refuses it.
    pub term: Option<Term>,
    /// The feature level that the command needs; 0 and 1 mean any. It is not encoded, because the
    /// proposing node sends the command only once the cluster has that level.
    pub required_level: u16,
    /// The encoded command of the application.
    pub body: Bytes,
}
