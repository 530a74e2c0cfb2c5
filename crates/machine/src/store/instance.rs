//! One instance: its state and its history.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::Data;
use quorate_definition::{StateId, field};
use quorate_replica::state_machine::Context;

use crate::command::Trigger;
use crate::command::signed::SignedRecord;
use crate::limits::Limits;
use crate::store::request_id::format_request_id;

/// One instance of a machine. To save memory, it refers to states and events by their positions in
/// the definition, not by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Instance {
    /// The version of the definition.
    pub(crate) version: u64,
    pub(crate) state: StateId,
    /// The revision of the instance. It is 1 for a new instance, and each transition adds 1.
    pub(crate) revision: u64,
    pub(crate) created_ms: u64,
    /// The time at which the instance entered its state, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// The time from which the timeout or retention period counts. It differs from `since_ms` only
    /// if a migration started the timer.
    pub(crate) timer_ms: u64,
    /// The values of the fields that the definition declares.
    pub(crate) context: Box<[Data]>,
    /// The time at which the instance must leave its state, in milliseconds since the Unix epoch.
    pub(crate) deadline_ms: Option<u64>,
    /// The recent transitions, oldest first. Invariant: never empty. Their revisions are
    /// consecutive and end at `revision`.
    pub(crate) transitions: VecDeque<TransitionRecord>,
    /// The newest rejections, oldest first.
    pub(crate) rejections: VecDeque<RejectionRecord>,
    pub(crate) evicted_rejections: u64,
    /// The total size of the variable-length data in the history, in bytes. Invariant: the sum over
    /// `transitions` and `rejections`.
    pub(crate) bytes: usize,
}

/// The new state, context and deadline that a transition gives an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateChange {
    /// The state after the transition.
    pub to: StateId,
    /// The context after the transition; `None` if it is unchanged.
    pub(crate) context: Option<Vec<Data>>,
    pub(crate) deadline: Deadline,
}

/// The parts of an [`Instance`] that a migration changes.
pub(crate) struct MigratingInstance {
    pub(crate) state: StateId,
    pub(crate) context: Box<[Data]>,
    pub(crate) timer_ms: u64,
    pub(crate) deadline_ms: Option<u64>,
}

/// The time at which an instance must leave its state.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Deadline {
    /// The deadline is unchanged, because the instance stays in its state without entering it
    /// again.
    Unchanged,
    /// The new deadline, in milliseconds since the Unix epoch. `None`: the new state has no
    /// timeout.
    New(Option<u64>),
}

/// The cause of a transition.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The creation of the instance, which counts as a transition.
    Creation,
    /// A proposed event caused the transition. The value is the position of the event in the
    /// definition.
    Event(u16),
    /// The timeout of the state expired.
    Timeout,
    /// An operator has forced the instance into the state.
    Force,
    /// The instance was migrated from an older version of its machine. The history record has the
    /// new state in both `from` and `to`.
    Migration,
}

/// One transition in the history of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TransitionRecord {
    pub(crate) from: StateId,
    pub(crate) to: StateId,
    pub(crate) cause: Cause,
    pub(crate) version: u64,
    pub(crate) meta: RecordMeta,
}

/// One rejected proposal in the history of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RejectionRecord {
    pub(crate) revision: u64,
    pub(crate) state: StateId,
    pub(crate) version: u64,
    pub(crate) trigger: Trigger,
    pub(crate) code: RejectionCode,
    pub(crate) meta: RecordMeta,
}

/// The origin of a history record: timestamp, index and term of its log entry, and optional details
/// of the proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecordMeta {
    pub(crate) time_ms: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Actor, request id, data and signature. Most records have none of them, so a pointer saves
    /// memory.
    pub(crate) details: Option<Arc<RequestDetails>>,
}

/// The optional details of a proposal that the history keeps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct RequestDetails {
    pub(crate) actor: Option<String>,
    pub(crate) request_id: Option<String>,
    pub(crate) data: Option<String>,
    /// The proposal's text and signature, if the proposal was signed. In that case `actor`,
    /// `request_id` and `data` are `None`, because the text contains their values. The `Box` saves
    /// memory for unsigned proposals.
    pub(crate) signed: Option<Box<SignedRecord>>,
}

impl RecordMeta {
    pub(crate) fn new(context: &Context, data: Option<String>) -> RecordMeta {
        let (actor, request_id) =
            (context.actor.clone(), context.request_id.as_ref().map(format_request_id));
        RecordMeta::with(context, RequestDetails { actor, request_id, data, signed: None })
    }

    pub(crate) fn with(context: &Context, details: RequestDetails) -> RecordMeta {
        let empty = details == RequestDetails::default();
        RecordMeta {
            time_ms: context.timestamp_ms,
            index: context.entry.index.0,
            term: context.entry.term.0,
            details: (!empty).then(|| Arc::new(details)),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        self.details.as_ref().map_or(0, |details| {
            let signed = details.signed.as_deref().map_or(0, SignedRecord::bytes);
            length(&details.actor) + length(&details.request_id) + length(&details.data) + signed
        })
    }
}

pub(crate) fn history_record(
    kind: HistoryKind,
    revision: u64,
    version: u64,
    meta: &RecordMeta,
) -> HistoryRecord<String> {
    let RecordMeta { time_ms, index, term, details } = meta.clone();
    let RequestDetails { actor, request_id, data, signed } =
        details.as_deref().cloned().unwrap_or_default();
    let signed = signed.map(|signed| SignedRecord::into_proof(*signed));
    HistoryRecord { kind, revision, version, index, term, time_ms, actor, request_id, data, signed }
}

impl RejectionRecord {
    fn bytes(&self) -> usize {
        let (Trigger::Event(name) | Trigger::State(name) | Trigger::Force(name)) = &self.trigger;
        name.len() + self.meta.bytes()
    }
}

impl Instance {
    /// A new instance in its initial state.
    pub(crate) fn create(
        version: u64,
        initial: StateId,
        (context, deadline_ms): (Vec<Data>, Option<u64>),
        meta: RecordMeta,
    ) -> Instance {
        let (created_ms, bytes) = (meta.time_ms, meta.bytes());
        let creation =
            TransitionRecord { from: initial, to: initial, cause: Cause::Creation, version, meta };
        Instance {
            version,
            state: initial,
            revision: 1,
            created_ms,
            since_ms: created_ms,
            timer_ms: created_ms,
            context: context.into(),
            deadline_ms,
            transitions: VecDeque::from([creation]),
            rejections: VecDeque::new(),
            evicted_rejections: 0,
            bytes,
        }
    }

    /// Validates an instance that was read from a snapshot, and recomputes its size. `None` if its
    /// fields are inconsistent.
    pub(crate) fn restore(mut self) -> Option<Instance> {
        let last = self.transitions.back()?;
        let kept = u64::try_from(self.transitions.len()).ok()?;
        // The bound on the counters keeps them from overflowing later.
        let in_range = self.revision.max(self.evicted_rejections) <= u64::MAX / 2;
        if (last.version, last.to) != (self.version, self.state)
            || self.revision < kept
            || !in_range
        {
            return None;
        }
        let transitions = self.transitions.iter().map(|record| record.meta.bytes()).sum::<usize>();
        self.bytes =
            transitions + self.rejections.iter().map(RejectionRecord::bytes).sum::<usize>();
        Some(self)
    }

    /// Applies a transition to the instance and records it in the history.
    pub(crate) fn transition(
        &mut self,
        cause: Cause,
        step: StateChange,
        meta: RecordMeta,
        limits: &Limits,
    ) {
        let StateChange { to, context, deadline } = step;
        if let Some(context) = context {
            self.context = context.into();
        }
        if let Deadline::New(deadline_ms) = deadline {
            (self.deadline_ms, self.since_ms, self.timer_ms) =
                (deadline_ms, meta.time_ms, meta.time_ms);
        }
        let from = std::mem::replace(&mut self.state, to);
        self.record(cause, from, meta, limits);
    }

    /// Moves the instance to a newer version of its machine and records the migration in the
    /// history.
    pub(crate) fn migrate(
        &mut self,
        version: u64,
        MigratingInstance { state, context, timer_ms, deadline_ms }: MigratingInstance,
        meta: RecordMeta,
        limits: &Limits,
    ) {
        (self.version, self.state, self.context) = (version, state, context);
        (self.timer_ms, self.deadline_ms) = (timer_ms, deadline_ms);
        self.record(Cause::Migration, state, meta, limits);
    }

    /// Adds the transition that the instance has just made to its history, and increments the
    /// revision.
    fn record(&mut self, cause: Cause, from: StateId, meta: RecordMeta, limits: &Limits) {
        let to = self.state;
        self.bytes += meta.bytes();
        self.revision += 1;
        self.transitions.push_back(TransitionRecord {
            from,
            to,
            cause,
            version: self.version,
            meta,
        });
        if self.transitions.len() > limits.max_transitions_per_instance.max(1) {
            self.evict_transition();
        }
        self.evict_to_fit(limits);
    }

    /// Adds a rejection to the history.
    pub(crate) fn record_rejection(
        &mut self,
        trigger: Trigger,
        code: RejectionCode,
        meta: RecordMeta,
        limits: &Limits,
    ) {
        let rejection = RejectionRecord {
            revision: self.revision,
            state: self.state,
            version: self.version,
            trigger,
            code,
            meta,
        };
        self.bytes += rejection.bytes();
        self.rejections.push_back(rejection);
        if self.rejections.len() > limits.max_rejections_per_instance {
            self.evict_rejection();
        }
        self.evict_to_fit(limits);
    }

    /// Whether the history already contains a signed proposal with this text.
    pub(crate) fn has_signed(&self, text: &str) -> bool {
        let transitions = self.transitions.iter().map(|record| &record.meta);
        let mut stamps = transitions.chain(self.rejections.iter().map(|record| &record.meta));
        stamps.any(|meta| {
            let signed = meta.details.as_ref().and_then(|details| details.signed.as_ref());
            signed.is_some_and(|signed| signed.proposal.text == text)
        })
    }

    /// The estimated memory of the instance, in bytes.
    pub(crate) fn size(&self) -> u64 {
        let records =
            TRANSITION_BYTES * self.transitions.len() + REJECTION_BYTES * self.rejections.len();
        (INSTANCE_BYTES + field::bytes(&self.context) + records + self.bytes) as u64
    }

    /// The last transition.
    pub(crate) fn last_transition(&self) -> &TransitionRecord {
        self.transitions.back().expect("an instance keeps at least its last transition")
    }

    /// The oldest revision that is still kept.
    pub(crate) fn oldest_revision(&self) -> u64 {
        self.revision + 1 - self.transitions.len() as u64
    }

    /// Removes the oldest records until the history is within its limit. The last transition always
    /// stays.
    fn evict_to_fit(&mut self, limits: &Limits) {
        while self.bytes > limits.max_history_bytes_per_instance {
            let oldest_transition = self
                .transitions
                .front()
                .filter(|_| self.transitions.len() > 1)
                .map(|record| record.meta.index);
            let oldest_rejection = self.rejections.front().map(|record| record.meta.index);
            match (oldest_transition, oldest_rejection) {
                (None, None) => return,
                (Some(transition), Some(rejection)) if rejection < transition => {
                    self.evict_rejection()
                }
                (None, Some(_)) => self.evict_rejection(),
                (Some(_), _) => self.evict_transition(),
            }
        }
    }

    fn evict_transition(&mut self) {
        if let Some(evicted) = self.transitions.pop_front() {
            self.bytes -= evicted.meta.bytes();
        }
    }

    fn evict_rejection(&mut self) {
        if let Some(evicted) = self.rejections.pop_front() {
            self.bytes -= evicted.bytes();
            self.evicted_rejections += 1;
        }
    }
}

/// The estimated memory of an instance in bytes, including its id and its index entries, but not
/// its context and its history.
const INSTANCE_BYTES: usize = 450;
/// The estimated memory use of one transition record in a history, in bytes, without its strings.
const TRANSITION_BYTES: usize = 48;
/// The estimated memory use of one rejection record in a history, in bytes, without its strings.
const REJECTION_BYTES: usize = 88;
