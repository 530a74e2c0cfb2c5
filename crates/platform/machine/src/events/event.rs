//! An event: the record of one change, as the history and the feed show it.

use std::borrow::Cow;
use std::fmt::Write as _;

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::incident::{IncidentAction, WorkKind};
use quorate_api::outcome::RejectionCode;
use quorate_api::signed::Proof;
use quorate_definition::{Definition, is_within_path};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::blocks::EventId;
use super::context::{Base, StoredContext};
use super::ended_task::{EndedTask, SentMessage, SpawnedWork};
use super::origin::Origin;
use crate::storage::{Storage, broken_invariant};

/// One stored record of the event log. It holds names instead of numeric ids, because it can
/// outlive its machine. The names repeat within a block, so they compress well.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event<'a> {
    pub(crate) index: u64,
    /// The sequence number of this event among the events of the same log entry.
    pub(super) sub: u32,
    term: u64,
    pub(super) time_ms: u64,
    pub(crate) machine: &'a str,
    /// The id of the instance, or empty if the event is about the machine itself.
    pub(crate) id: &'a str,
    pub(crate) version: u64,
    pub(crate) revision: u64,
    /// The event with the previous revision of the instance.
    pub(super) previous: EventId,
    /// If the history's seek index points to this event: the instance's creation event (its key).
    pub(super) skip_pointer: Option<EventId>,
    #[serde(borrow)]
    pub(crate) kind: EventKind<'a>,
    #[serde(borrow)]
    pub(super) context: StoredContext<'a>,
    /// The number of bytes that this event has written to the instance's context snapshot.
    pub(super) added_base_bytes: u64,
    /// The context snapshot that only earlier events use. Retention deletes it with this event.
    pub(super) released_base: Option<Base>,
    /// This field is last, so that `Details` can gain fields without breaking the encoding.
    #[serde(borrow)]
    details: Details<'a>,
}

/// The kind of change that an event records. Variants are stored by number, so add new ones last.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(crate) enum EventKind<'a> {
    Created {
        to: &'a str,
    },
    Committed {
        event: &'a str,
        from: &'a str,
        to: &'a str,
    },
    TimedOut {
        timer: &'a str,
        from: &'a str,
        to: &'a str,
    },
    Forced {
        from: &'a str,
        to: &'a str,
    },
    Migrated {
        to: &'a str,
    },
    Deleted {
        from: &'a str,
    },
    Defined,
    /// A rejected proposal. It is stored outside the event log, and only the newest are kept,
    /// because any caller can cause rejections.
    Rejected {
        event: Option<&'a str>,
        to: Option<&'a str>,
        state: &'a str,
        code: u8,
    },
    /// A purge, which hides all earlier events with the same machine and instance id.
    Purged {
        from: &'a str,
    },
    /// A change to an incident. It creates no revision, so the history stores it with the
    /// rejections.
    Incident {
        action: IncidentAction,
        incident: u64,
        work: WorkKind,
        name: &'a str,
        code: &'a str,
    },
    /// An outcome of spawned work that no transition has handled. The API shows it as committed.
    Recorded {
        event: &'a str,
        state: &'a str,
    },
}

/// Who asked for a change, and with which data.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Details<'a> {
    pub(crate) actor: Option<&'a str>,
    #[serde(borrow)]
    pub(crate) request_id: Option<Cow<'a, str>>,
    pub(crate) data: Option<&'a str>,
    pub(crate) created_ms: Option<u64>,
    /// Set for a signed proposal. Its text replaces the separate actor, request id and data fields.
    #[serde(borrow)]
    pub(crate) signed: Option<Signature<'a>>,
    /// The tasks that the change has ended or cancelled.
    pub(crate) tasks: Vec<EndedTask>,
    /// The instance that caused the change, by sending a message or invoking a child.
    pub(crate) origin: Option<Box<Origin>>,
    /// If the event was deferred, the time of its arrival and its sequence number.
    pub(crate) deferred: Option<(u64, u64)>,
    pub(crate) sent: Vec<SentMessage>,
    pub(crate) spawned: Vec<SpawnedWork>,
    /// In a rejection, the code of the guard's `error`.
    pub(crate) error_code: Option<&'a str>,
}

/// The text and signature of a signed proposal, with the public key that its principal had then.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Signature<'a> {
    pub(crate) text: &'a str,
    pub(crate) signature: &'a [u8],
    pub(crate) public_key: &'a [u8],
}

impl<'a> EventKind<'a> {
    /// The state of the instance after the event, if the event has changed an instance.
    pub(crate) fn target(self) -> Option<&'a str> {
        match self {
            EventKind::Created { to }
            | EventKind::Committed { to, .. }
            | EventKind::TimedOut { to, .. }
            | EventKind::Forced { to, .. }
            | EventKind::Migrated { to }
            | EventKind::Recorded { state: to, .. } => Some(to),
            EventKind::Deleted { .. }
            | EventKind::Purged { .. }
            | EventKind::Incident { .. }
            | EventKind::Defined
            | EventKind::Rejected { .. } => None,
        }
    }
}

impl<'a> Details<'a> {
    pub(crate) fn of(entry: &'a Context, data: Option<&'a str>) -> Details<'a> {
        let request_id = entry.request_id.as_ref().map(format_request_id);
        Details { actor: entry.actor.as_deref(), request_id, data, ..Details::default() }
    }

    /// The size of the proposal's data, or of its signed text.
    pub(crate) fn data_bytes(&self) -> usize {
        self.data.or(self.signed.map(|signed| signed.text)).map_or(0, str::len)
    }
}

impl<'a> Event<'a> {
    /// Creates an event without an instance id. Its sequence numbers are assigned on append.
    pub(crate) fn new(
        entry: &Context,
        definition: &'a Definition,
        kind: EventKind<'a>,
        details: Details<'a>,
    ) -> Event<'a> {
        Event {
            index: entry.entry.index.0,
            sub: 0,
            term: entry.entry.term.0,
            time_ms: entry.timestamp_ms,
            machine: definition.name(),
            id: "",
            version: definition.version(),
            revision: 0,
            previous: EventId::default(),
            skip_pointer: None,
            kind,
            context: StoredContext::None,
            added_base_bytes: 0,
            released_base: None,
            details,
        }
    }

    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { index: self.index, sub: self.sub }
    }

    pub(crate) fn is_revision(&self) -> bool {
        self.kind.target().is_some()
    }

    pub(super) fn is_deletion(&self) -> bool {
        matches!(self.kind, EventKind::Deleted { .. })
    }

    pub(crate) fn is_incident(&self) -> bool {
        matches!(self.kind, EventKind::Incident { .. })
    }

    pub(crate) fn matches(&self, filter: &EventFilter) -> bool {
        // No state matches a recorded outcome, or a consumer would see an instance end several times.
        let to = self.kind.target().filter(|_| !matches!(self.kind, EventKind::Recorded { .. }));
        (!filter.incidents || self.is_incident())
            && matches_filter(filter, self.machine, self.id, to.unwrap_or_default())
    }

    /// The size of the user-supplied parts (context, data, tasks and messages), in bytes.
    pub(crate) fn payload_bytes(&self) -> usize {
        let tasks: usize = self.details.tasks.iter().map(EndedTask::payload_bytes).sum();
        let sent: usize = self.details.sent.iter().map(SentMessage::payload_bytes).sum();
        self.context.bytes() + self.details.data_bytes() + tasks + sent
    }

    /// Reads the snapshot that the event's context is a delta against, if any is still stored.
    pub(crate) fn read_base(&self, storage: &Storage) -> Option<Slice> {
        self.context.base()?.read(storage)
    }

    /// Returns the context after the event as a JSON object, unless retention has removed a part of it.
    pub(crate) fn context_text(&self, storage: &Storage) -> Option<Cow<'a, str>> {
        match self.context {
            StoredContext::None => Some("{}".into()),
            StoredContext::Whole(json) => Some(json.into()),
            StoredContext::Difference { .. } => {
                let context = self.context.to_json(Some(&self.read_base(storage)?))?;
                Some(serde_json::Value::Object(context).to_string().into())
            }
        }
    }

    /// Returns the event without its context and details.
    pub(super) fn stripped(&self) -> Event<'a> {
        Event { context: StoredContext::None, details: Details::default(), ..*self }
    }

    /// Converts the event to its API type. `base` is the snapshot that its context refers to.
    pub(crate) fn to_record(&self, base: Option<&[u8]>) -> HistoryRecord<String> {
        let Event { index, term, time_ms, version, revision, .. } = *self;
        let Details {
            actor, request_id, data, created_ms, signed, tasks, origin, deferred, ..
        } = &self.details;
        let context = self.context.to_json(base);
        let signed = signed.map(|signed| Proof {
            text: signed.text.to_owned(),
            signature: hex::encode(signed.signature),
            public_key: hex::encode(signed.public_key),
        });
        HistoryRecord {
            kind: self.kind.into(),
            revision,
            version,
            index,
            term,
            time_ms,
            created_ms: *created_ms,
            actor: actor.map(str::to_owned),
            request_id: request_id.as_deref().map(str::to_owned),
            data: data.map(str::to_owned),
            context,
            signed,
            tasks: tasks.iter().map(EndedTask::describe).collect(),
            sent: self.details.sent.iter().map(SentMessage::describe).collect(),
            spawned: self.details.spawned.iter().map(SpawnedWork::describe).collect(),
            error_code: self.details.error_code.map(str::to_owned),
            cause: origin.as_deref().map(Origin::describe),
            deferred_ms: deferred.map(|(time_ms, _)| time_ms),
            deferred_sequence: deferred.map(|(_, sequence)| sequence),
        }
    }
}

/// Whether `filter` selects an event of the instance `id` whose target state is `to`.
fn matches_filter(filter: &EventFilter, machine: &str, id: &str, to: &str) -> bool {
    let matches =
        |expected: &Option<String>, found| expected.as_deref().is_none_or(|it| it == found);
    matches(&filter.machine, machine)
        && matches(&filter.id, id)
        && filter.state.as_deref().is_none_or(|state| is_within_path(to, state))
}

impl From<EventKind<'_>> for HistoryKind {
    fn from(kind: EventKind<'_>) -> HistoryKind {
        match kind {
            EventKind::Created { to } => HistoryKind::Created { to: to.into() },
            EventKind::Committed { event, from, to } => {
                HistoryKind::Committed { event: event.into(), from: from.into(), to: to.into() }
            }
            EventKind::Recorded { event, state } => {
                HistoryKind::Committed { event: event.into(), from: state.into(), to: state.into() }
            }
            EventKind::TimedOut { timer, from, to } => {
                HistoryKind::TimedOut { timer: timer.into(), from: from.into(), to: to.into() }
            }
            EventKind::Forced { from, to } => {
                HistoryKind::Forced { from: from.into(), to: to.into() }
            }
            EventKind::Migrated { to } => HistoryKind::Migrated { to: to.into() },
            EventKind::Deleted { from } => {
                HistoryKind::Deleted { from: from.into(), purged: false }
            }
            EventKind::Purged { from } => HistoryKind::Deleted { from: from.into(), purged: true },
            EventKind::Defined => HistoryKind::Defined,
            EventKind::Incident { action, incident, work, name, code } => HistoryKind::Incident {
                action,
                incident,
                work,
                name: name.into(),
                code: code.into(),
            },
            EventKind::Rejected { event, to, state, code } => HistoryKind::Rejected {
                event: event.map(Into::into),
                to: to.map(Into::into),
                state: state.into(),
                code: RejectionCode::from_number(code)
                    .unwrap_or_else(|| broken_invariant("unknown rejection code")),
            },
        }
    }
}

/// Formats a request id for the history. A session request becomes `<32 hex digits>:<sequence>`; an
/// idempotency key is used as it is.
fn format_request_id(request: &RequestId) -> Cow<'_, str> {
    match request {
        RequestId::Session { session, sequence, .. } => {
            // Encode the session with `hex`: this runs for every command, and `{:032x}` is slow.
            let mut digits = [0; 32];
            hex::encode_to_slice(session.to_be_bytes(), &mut digits)
                .expect("16 bytes are 32 digits");
            let mut text = String::with_capacity(digits.len() + 1 + MAX_SEQUENCE_DIGITS);
            text.push_str(std::str::from_utf8(&digits).expect("hex digits are ASCII"));
            write!(text, ":{sequence}").expect("writing to a string cannot fail");
            text.into()
        }
        RequestId::Key(key) => String::from_utf8_lossy(key),
    }
}

const MAX_SEQUENCE_DIGITS: usize = 20;

#[cfg(test)]
mod tests {
    use quorate_replica::request::RequestId;

    use super::format_request_id;

    #[test]
    fn formats_sessions_as_hex_and_keys_verbatim() {
        for (session, sequence) in [(0, 0), (0xab, 2), (u128::MAX, u64::MAX), (1 << 127, 10_000)] {
            let request = RequestId::Session { session, sequence, acknowledged: 0 };
            assert_eq!(format_request_id(&request), format!("{session:032x}:{sequence}"));
        }
        assert_eq!(format_request_id(&RequestId::Key("k1".into())), "k1");
    }
}
