//! One instance: its state and its history.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::outcome::RejectionCode;
use quorate_replica::state_machine::{Context, DecodeError};

use crate::command::Trigger;
use crate::data::Data;
use crate::definition::StateId;
use crate::fields;
use crate::limits::Limits;
use crate::request_text::text_of;
use crate::signed::{Signed, SignedProposal};
use crate::wire::{exactly, fail, put_bytes, put_varint, take_bytes, take_text, take_varint};

/// One instance of a machine. To save memory, it refers to states and events by their positions in the definition, not by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Instance {
    /// The version of the definition.
    pub(crate) version: u64,
    pub(crate) state: StateId,
    /// The revision of the instance. It is 1 for a new instance, and each transition adds 1.
    pub(crate) revision: u64,
    pub(crate) created_ms: u64,
    /// The time at which the instance entered its state, in milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// The time from which the timeout or retention period counts. It differs from `since_ms` only if a migration started the timer.
    pub(crate) timer_ms: u64,
    /// The values of the fields that the definition declares.
    pub(crate) context: Box<[Data]>,
    /// The time at which the instance must leave its state, in milliseconds since 1970.
    pub(crate) deadline_ms: Option<u64>,
    /// The recent transitions, oldest first. Invariant: never empty. Their revisions are consecutive and end at `revision`.
    pub(crate) moves: VecDeque<Move>,
    /// The newest rejections, oldest first.
    pub(crate) refusals: VecDeque<Refusal>,
    pub(crate) refusals_forgotten: u64,
    /// The total size of the variable-length data in the history, in bytes. Invariant: the sum over `moves` and `refusals`.
    pub(crate) bytes: usize,
}

/// The new state, context and deadline that a transition gives an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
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
    /// The deadline is unchanged, because the instance stays in its state without entering it again.
    Stays,
    /// The new deadline, in milliseconds since 1970. `None`: the new state has no timeout.
    New(Option<u64>),
}

/// The cause of a transition.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The creation of the instance, which counts as a transition.
    Creation,
    /// A proposed event caused the transition. The value is the position of the event in the definition.
    Event(u16),
    /// The timeout of the state expired.
    Timeout,
    /// An operator has forced the instance into the state.
    Force,
    /// The instance was migrated from an older version of its machine. The history record has the new state in both `from` and `to`.
    Migration,
}

/// One transition in the history of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub(crate) from: StateId,
    pub(crate) to: StateId,
    pub(crate) cause: Cause,
    pub(crate) version: u64,
    pub(crate) stamp: Stamp,
}

/// One rejected proposal in the history of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Refusal {
    pub(crate) revision: u64,
    pub(crate) state: StateId,
    pub(crate) version: u64,
    pub(crate) trigger: Trigger,
    pub(crate) code: RejectionCode,
    pub(crate) stamp: Stamp,
}

/// The origin of a history record: timestamp, index and term of its log entry, and optional details of the proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    pub(crate) time_ms: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Actor, request id, data and signature. Most records have none of them, so a pointer saves memory.
    pub(crate) extra: Option<Arc<Extra>>,
}

/// The optional details of a proposal that the history keeps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Extra {
    pub(crate) actor: Option<String>,
    pub(crate) request_id: Option<String>,
    pub(crate) data: Option<String>,
    /// The proposal's text and signature, if the proposal was signed. In that case `actor`, `request_id` and `data` are `None`, because the text
    /// contains their values. The `Box` saves memory for unsigned proposals.
    pub(crate) signed: Option<Box<Signed>>,
}

impl Stamp {
    pub(crate) fn new(context: &Context, data: Option<String>) -> Stamp {
        let (actor, request_id) = (context.actor.clone(), context.request_id.as_ref().map(text_of));
        Stamp::with(context, Extra { actor, request_id, data, signed: None })
    }

    pub(crate) fn with(context: &Context, extra: Extra) -> Stamp {
        let empty = extra == Extra::default();
        Stamp {
            time_ms: context.timestamp_ms,
            index: context.entry.index.0,
            term: context.entry.term.0,
            extra: (!empty).then(|| Arc::new(extra)),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let length = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        self.extra.as_ref().map_or(0, |extra| {
            let signed = extra.signed.as_deref().map_or(0, Signed::bytes);
            length(&extra.actor) + length(&extra.request_id) + length(&extra.data) + signed
        })
    }
}

pub(crate) fn put_stamp(out: &mut Vec<u8>, stamp: &Stamp) {
    put_varint(out, stamp.time_ms);
    put_varint(out, stamp.index);
    put_varint(out, stamp.term);
    let parts = stamp.extra.as_deref().map(|extra| [&extra.actor, &extra.request_id, &extra.data]);
    let parts = parts.unwrap_or([&None, &None, &None]);
    let present = parts.iter().enumerate().map(|(bit, part)| u8::from(part.is_some()) << bit);
    let signed = stamp.extra.as_deref().and_then(|extra| extra.signed.as_deref());
    out.push(present.sum::<u8>() | if signed.is_some() { SIGNED } else { 0 });
    for part in parts.into_iter().flatten() {
        put_bytes(out, part.as_bytes());
    }
    if let Some(Signed { proposal, public_key }) = signed {
        put_bytes(out, proposal.text.as_bytes());
        put_bytes(out, &proposal.signature);
        put_bytes(out, public_key);
    }
}

pub(crate) fn take_stamp(rest: &mut &[u8]) -> Result<Stamp, DecodeError> {
    let (time_ms, index, term) = (take_varint(rest)?, take_varint(rest)?, take_varint(rest)?);
    let Some((present, after)) = rest.split_first() else { return Err(fail("a record ends early")) };
    *rest = after;
    if *present > 0b111 | SIGNED {
        return Err(fail("a record with parts that are not known to this version"));
    }
    let mut part = |bit: u8| -> Result<Option<String>, DecodeError> {
        let there = present & (1 << bit) != 0;
        if there { Ok(Some(take_text(rest)?.to_owned())) } else { Ok(None) }
    };
    let (actor, request_id, data) = (part(0)?, part(1)?, part(2)?);
    let signed = if present & SIGNED == 0 {
        None
    } else {
        let text = take_text(rest)?.to_owned();
        let signature = exactly(take_bytes(rest)?, "a signature")?;
        let public_key = exactly(take_bytes(rest)?, "a public key")?;
        Some(Signed { proposal: SignedProposal { text, signature }, public_key })
    };
    let extra = Extra { actor, request_id, data, signed: signed.map(Box::new) };
    let extra = (*present != 0).then(|| Arc::new(extra));
    Ok(Stamp { time_ms, index, term, extra })
}

/// Marks a record with a signed proposal (from feature level 2 on).
const SIGNED: u8 = 0b1000;

pub(crate) fn record(what: HistoryKind, revision: u64, version: u64, stamp: &Stamp) -> HistoryRecord<String> {
    let Stamp { time_ms, index, term, extra } = stamp.clone();
    let Extra { actor, request_id, data, signed } = extra.as_deref().cloned().unwrap_or_default();
    let signed = signed.map(|signed| Signed::into_proof(*signed));
    HistoryRecord { what, revision, version, index, term, time_ms, actor, request_id, data, signed }
}

impl Refusal {
    fn bytes(&self) -> usize {
        let (Trigger::Event(name) | Trigger::State(name) | Trigger::Force(name)) = &self.trigger;
        name.len() + self.stamp.bytes()
    }
}

impl Instance {
    /// A new instance in its initial state.
    pub(crate) fn create(
        version: u64,
        initial: StateId,
        (context, deadline_ms): (Vec<Data>, Option<u64>),
        stamp: Stamp,
    ) -> Instance {
        let (created_ms, bytes) = (stamp.time_ms, stamp.bytes());
        let creation = Move { from: initial, to: initial, cause: Cause::Creation, version, stamp };
        Instance {
            version,
            state: initial,
            revision: 1,
            created_ms,
            since_ms: created_ms,
            timer_ms: created_ms,
            context: context.into(),
            deadline_ms,
            moves: VecDeque::from([creation]),
            refusals: VecDeque::new(),
            refusals_forgotten: 0,
            bytes,
        }
    }

    /// Validates an instance that was read from a snapshot, and recomputes its size. `None` if its fields are inconsistent.
    pub(crate) fn restore(mut self) -> Option<Instance> {
        let last = self.moves.back()?;
        let kept = u64::try_from(self.moves.len()).ok()?;
        if last.to != self.state || self.revision < kept {
            return None;
        }
        let moves = self.moves.iter().map(|record| record.stamp.bytes()).sum::<usize>();
        self.bytes = moves + self.refusals.iter().map(Refusal::bytes).sum::<usize>();
        Some(self)
    }

    /// Applies a transition to the instance and records it in the history.
    pub(crate) fn go(&mut self, cause: Cause, step: Step, stamp: Stamp, limits: &Limits) {
        let Step { to, context, deadline } = step;
        if let Some(context) = context {
            self.context = context.into();
        }
        if let Deadline::New(deadline_ms) = deadline {
            (self.deadline_ms, self.since_ms, self.timer_ms) = (deadline_ms, stamp.time_ms, stamp.time_ms);
        }
        let from = std::mem::replace(&mut self.state, to);
        self.record(cause, from, stamp, limits);
    }

    /// Moves the instance to a newer version of its machine and records the migration in the history.
    pub(crate) fn migrate(
        &mut self,
        version: u64,
        MigratingInstance { state, context, timer_ms, deadline_ms }: MigratingInstance,
        stamp: Stamp,
        limits: &Limits,
    ) {
        (self.version, self.state, self.context) = (version, state, context);
        (self.timer_ms, self.deadline_ms) = (timer_ms, deadline_ms);
        self.record(Cause::Migration, state, stamp, limits);
    }

    /// Adds the transition that the instance has just made to its history, and increments the revision.
    fn record(&mut self, cause: Cause, from: StateId, stamp: Stamp, limits: &Limits) {
        let to = self.state;
        self.bytes += stamp.bytes();
        self.revision += 1;
        self.moves.push_back(Move { from, to, cause, version: self.version, stamp });
        if self.moves.len() > limits.max_transitions_per_instance.max(1) {
            self.forget_move();
        }
        self.keep_within(limits);
    }

    /// Adds a rejection to the history.
    pub(crate) fn refuse(&mut self, trigger: Trigger, code: RejectionCode, stamp: Stamp, limits: &Limits) {
        let refusal = Refusal {
            revision: self.revision,
            state: self.state,
            version: self.version,
            trigger,
            code,
            stamp,
        };
        self.bytes += refusal.bytes();
        self.refusals.push_back(refusal);
        if self.refusals.len() > limits.max_rejections_per_instance {
            self.forget_refusal();
        }
        self.keep_within(limits);
    }

    /// Whether the history already contains a signed proposal with this text.
    pub(crate) fn has_signed(&self, text: &str) -> bool {
        let moves = self.moves.iter().map(|record| &record.stamp);
        let mut stamps = moves.chain(self.refusals.iter().map(|record| &record.stamp));
        stamps.any(|stamp| {
            let signed = stamp.extra.as_ref().and_then(|extra| extra.signed.as_ref());
            signed.is_some_and(|signed| signed.proposal.text == text)
        })
    }

    /// The estimated memory of the instance, in bytes.
    pub(crate) fn size(&self) -> u64 {
        let records = MOVE_BYTES * self.moves.len() + REFUSAL_BYTES * self.refusals.len();
        (INSTANCE_BYTES + fields::bytes(&self.context) + records + self.bytes) as u64
    }

    /// The last transition.
    pub(crate) fn last_move(&self) -> &Move {
        self.moves.back().expect("an instance keeps at least its newest move")
    }

    /// The oldest revision that is still kept.
    pub(crate) fn oldest_revision(&self) -> u64 {
        self.revision + 1 - self.moves.len() as u64
    }

    /// Removes the oldest records until the history is within its limit. The last transition always stays.
    fn keep_within(&mut self, limits: &Limits) {
        while self.bytes > limits.max_history_bytes_per_instance {
            let oldest_move =
                self.moves.front().filter(|_| self.moves.len() > 1).map(|record| record.stamp.index);
            let oldest_refusal = self.refusals.front().map(|record| record.stamp.index);
            match (oldest_move, oldest_refusal) {
                (None, None) => return,
                (Some(moved), Some(refused)) if refused < moved => self.forget_refusal(),
                (None, Some(_)) => self.forget_refusal(),
                (Some(_), _) => self.forget_move(),
            }
        }
    }

    fn forget_move(&mut self) {
        if let Some(forgotten) = self.moves.pop_front() {
            self.bytes -= forgotten.stamp.bytes();
        }
    }

    fn forget_refusal(&mut self) {
        if let Some(forgotten) = self.refusals.pop_front() {
            self.bytes -= forgotten.bytes();
            self.refusals_forgotten += 1;
        }
    }
}

/// The estimated memory of an instance in bytes, including its id and its index entries, but not its context and its history.
const INSTANCE_BYTES: usize = 450;
/// The estimated memory use of one transition record in a history, in bytes, without its strings.
const MOVE_BYTES: usize = 48;
/// The estimated memory use of one rejection record in a history, in bytes, without its strings.
const REFUSAL_BYTES: usize = 88;
