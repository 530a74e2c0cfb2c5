//! Request ids, and the envelope in which a command is sent and logged.

use bytes::Bytes;

/// The id that makes a proposal exactly-once: a repeated proposal with the same id gets the first answer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RequestId {
    /// A request of a session. The session must be open.
    Session {
        /// The session id. The client chooses it at random or derives it from its input; for example, an import derives it from the imported file.
        session: u128,
        /// The number of the request in its session, from 1. Requests may arrive in any order. Each number is used for one command only.
        sequence: u64,
        /// The client has received all replies up to this sequence, so the cluster may delete them. 0: none.
        acknowledged: u64,
    },
    /// A key of 1 to 64 bytes, for clients without a session. The cluster keeps a limited number of keys.
    Key(Bytes),
}

/// Identifies an authenticated caller, so that the tables of idempotency keys and sessions can give each caller a fair share.
///
/// The application chooses the numbers, for example a hash of the caller's name. The default, 0, is shared by anonymous callers and the nodes. All
/// attempts of a request must carry the same id. Eviction takes time linear in the number of principals, so use at most a few thousand.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct PrincipalId(pub u64);

/// The kind of a command.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum CommandKind {
    /// A command for the application's state machine.
    #[default]
    User,
    /// Opens a client session. The command's request id names the session and must have sequence 0. A session that is already open stays open and
    /// keeps its replies.
    OpenSession,
    /// Raises the feature level to the level in the body (four bytes, `Level::to_bytes`). Only leaders propose this command.
    RaiseLevel,
    /// Wakes the state machine if its timer is due. The body is empty. Only leaders propose it.
    Wake,
}

/// A command as it is stored in the log: the body and its metadata. All fields but the body are optional. A version that does not know a field
/// skips it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommandEnvelope {
    /// The kind of the command.
    pub kind: CommandKind,
    /// The id that lets the cluster recognise retries, so that the command is applied only once. If this is `None`, the node generates an id from its
    /// own session.
    pub request_id: Option<RequestId>,
    /// The principal whose share of the tables holds the key or session of this request.
    pub principal: PrincipalId,
    /// The user or system that sent the proposal. The state machine gets this name and can record it in a history.
    pub actor: Option<String>,
    /// The W3C trace context (`traceparent`) of a sampled proposal.
    pub trace: Option<String>,
    /// The W3C baggage of a sampled proposal.
    pub baggage: Option<String>,
    /// For requests with a key: the time between the client's first attempt and this attempt, in milliseconds; 0 for the first attempt. The age tells
    /// the cluster whether an earlier attempt may have been applied and its key evicted since.
    pub age_ms: u64,
    /// Whether a node generated the request id because the caller gave none. The state machine does not see a generated id.
    pub node_session: bool,
    /// The encoded command of the application.
    pub body: Bytes,
}
