//! The replies to commands that change one instance.
//!
//! Replies are cached for retries and hashed to compare nodes, so their encoding is part of the
//! replicated state. They are therefore separate from the types of the HTTP API, which may gain
//! fields in any release. Convert them with `From`.

use quorate_api::token::Etag;
use quorate_api::{deletion, outcome};
use serde::{Deserialize, Serialize};

/// A proposal that was not rejected.
#[derive(Debug)]
pub(crate) enum Accepted {
    Committed(Committed),
    Ignored(Ignored),
    Deferred(Deferred),
}

/// The reply to a command that created an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Created {
    /// The machine name.
    pub machine: String,
    /// The id of the instance: from the request, or chosen by the server.
    pub id: String,
    /// The definition version that the instance uses: the newest one.
    pub version: u64,
    /// The state of the new instance: the initial state of its definition.
    pub state: String,
    /// The revision of the new instance, which is always 1.
    pub revision: u64,
    /// The index of the log entry that created the instance.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

impl From<Created> for outcome::Created {
    fn from(reply: Created) -> outcome::Created {
        let Created { machine, id, version, state, revision, index, term, etag } = reply;
        outcome::Created { machine, id, version, state, revision, index, term, etag }
    }
}

/// The reply to a proposal that caused a transition, possibly back to the same state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Committed {
    /// The name of the event. If the proposal named a target state, the event chosen to reach it.
    pub event: String,
    /// The state before the transition.
    pub from: String,
    /// The state after the transition.
    pub to: String,
    /// The instance's revision after the transition: one more than before.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the leader that appended the proposal.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
    /// For a forced transition: the names of the tasks that it has started.
    pub started_tasks: Vec<String>,
}

impl From<Committed> for outcome::Committed {
    fn from(reply: Committed) -> outcome::Committed {
        let Committed {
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
        } = reply;
        outcome::Committed {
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
        }
    }
}

/// The reply to a proposal whose event the instance's current state ignores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ignored {
    /// The name of the ignored event.
    pub event: String,
    /// The instance's state, unchanged.
    pub state: String,
    /// The instance's revision, unchanged.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

impl From<Ignored> for outcome::Ignored {
    fn from(reply: Ignored) -> outcome::Ignored {
        let Ignored { event, state, revision, created, version, index, term, etag } = reply;
        outcome::Ignored { event, state, revision, created, version, index, term, etag }
    }
}

/// The reply to a proposal whose event the instance's current state defers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Deferred {
    /// The name of the deferred event.
    pub event: String,
    /// The sequence number of this event among the instance's deferred events, from 0.
    pub sequence: u64,
    /// The instance's state, unchanged.
    pub state: String,
    /// The instance's revision, unchanged.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

impl Deferred {
    pub(crate) fn new(unchanged: Ignored, sequence: u64) -> Deferred {
        let Ignored { event, state, revision, created, version, index, term, etag } = unchanged;
        Deferred { event, sequence, state, revision, created, version, index, term, etag }
    }
}

impl From<Deferred> for outcome::Deferred {
    fn from(reply: Deferred) -> outcome::Deferred {
        let Deferred { event, sequence, state, revision, created, version, index, term, etag } =
            reply;
        outcome::Deferred { event, sequence, state, revision, created, version, index, term, etag }
    }
}

/// The reply to a command that deleted an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Deleted {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The last state of the deleted instance.
    pub state: String,
    /// The last revision of the deleted instance.
    pub revision: u64,
    /// The log index of the deletion.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

impl From<Deleted> for deletion::Deleted {
    fn from(reply: Deleted) -> deletion::Deleted {
        let Deleted { machine, id, state, revision, index, term } = reply;
        deletion::Deleted { machine, id, state, revision, index, term }
    }
}
