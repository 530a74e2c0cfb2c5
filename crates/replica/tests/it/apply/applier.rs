//! Tests of the applier: the order of entries, the responses to callers, and the state hash.

use std::io;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::apply::Applier;
use quorate_replica::effect::{ApplyBatch, ProposeResult, Waiter};
use quorate_replica::error::{CommandError, ProposeError};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Codec, Context, DecodeError, Snapshot, StateMachine};

/// A state machine that adds up amounts and replies with the sum. So a reply shows whether a
/// command was applied twice.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) sum: u64,
    pub(crate) seen: Vec<Context>,
    /// The time at which the state machine wants to be woken. The command [`TIMER`] + `at_ms` sets
    /// it to `at_ms`.
    timer_ms: Option<u64>,
    /// The `Context` argument of each call of `StateMachine::wake`, which runs when the timer
    /// fires.
    pub(crate) woken: Vec<Context>,
}

/// A command that brings the sum to a multiple of this uses up the budget of its entry.
pub(crate) const FULL_ENTRY_SUM: u64 = 7_000;

impl StateMachine for Tally {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, context: &Context, amount: u64) -> u64 {
        assert_ne!(amount, PANIC, "the state machine was asked to panic");
        if let Some(at_ms) = amount.checked_sub(TIMER) {
            self.timer_ms = Some(at_ms);
            return 0;
        }
        self.sum += amount;
        self.seen.push(context.clone());
        self.sum
    }

    fn is_entry_full(&self) -> bool {
        self.sum.is_multiple_of(FULL_ENTRY_SUM)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        self.timer_ms
    }

    fn wake(&mut self, context: &Context) {
        assert_ne!(self.timer_ms.take(), Some(PANIC), "the timer was asked to panic");
        self.woken.push(context.clone());
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let sum = self.sum;
        Box::new(move |out| out.write_all(&sum.to_le_bytes()))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        let mut sum = [0; 8];
        source.read_exact(&mut sum)?;
        *self = Tally { sum: u64::from_le_bytes(sum), ..Tally::default() };
        Ok(())
    }
}

/// The command `TIMER + at_ms` makes the test state machine [`Tally`] set its timer to `at_ms`.
pub(crate) const TIMER: u64 = 1 << 48;
/// The amount that makes [`Tally`] panic.
pub(crate) const PANIC: u64 = 666;

pub(crate) fn envelope(request_id: Option<RequestId>, amount: u64) -> CommandEnvelope {
    CommandEnvelope {
        request_id,
        body: Bytes::copy_from_slice(&amount.to_le_bytes()),
        ..CommandEnvelope::default()
    }
}

fn entry(term: u64, index: u64, timestamp_ms: u64, payload: Payload) -> Entry {
    Entry { id: EntryId::new(term, index), timestamp_ms, uptime_ms: 0, payload }
}

fn add(term: u64, index: u64, timestamp_ms: u64, amount: u64) -> Entry {
    entry(term, index, timestamp_ms, Payload::Command(envelope(None, amount).encode().unwrap()))
}

fn waiting(index: u64, ticket: u64, forwarded: bool) -> Waiter {
    Waiter { index: Index(index), ticket: Ticket(ticket), forwarded, trace: None }
}

fn fresh() -> Applier<Tally> {
    Applier::new(Tally::default(), Level::FIRST, SessionLimits::default())
}

#[test]
fn commands_are_applied_in_order_and_everything_else_is_skipped() {
    let mut applier = fresh();
    let bootstrap = entry(0, 1, 0, Payload::Membership(Membership::default().into()));
    let batch = ApplyBatch {
        entries: vec![
            bootstrap,
            entry(1, 2, 10, Payload::Noop { epoch: 1 }),
            add(1, 3, 11, 5),
            add(2, 4, 11, 7),
        ],
        waiters: vec![waiting(3, 30, false), waiting(4, 40, true)],
    };
    let applied = applier.apply(batch);
    assert_eq!(applied.responses.len(), 1);
    assert_eq!(applied.responses[0].ticket, Ticket(30));
    assert_eq!(applied.responses[0].outcome, Ok(Bytes::copy_from_slice(&5u64.to_le_bytes())));
    let Input::Applied {
        through,
        forwarded,
        unknown_sessions,
        checksums: _,
        level: _,
        wake_at_ms: None,
    } = applied.report
    else {
        panic!("the report is what was applied");
    };
    assert_eq!(through, Index(4));
    assert_eq!(forwarded, [(Ticket(40), Ok(Bytes::copy_from_slice(&12u64.to_le_bytes())))]);
    assert_eq!(unknown_sessions, []);
    let context = &applier.state().seen[1];
    assert_eq!((context.entry, context.timestamp_ms), (EntryId::new(2, 4), 11));
    assert_eq!(applier.applied(), EntryId::new(2, 4));
}

#[test]
fn the_state_machine_sees_only_request_ids_from_callers() {
    let mut applier = fresh();
    let key = CommandEnvelope {
        actor: Some("ann".into()),
        ..envelope(Some(RequestId::Key(Bytes::from_static(b"k1"))), 1)
    };
    let open = CommandEnvelope {
        kind: quorate_replica::request::CommandKind::OpenSession,
        request_id: Some(RequestId::Session { session: 0xab, sequence: 0, acknowledged: 0 }),
        ..CommandEnvelope::default()
    };
    let own = RequestId::Session { session: 0xab, sequence: 1, acknowledged: 0 };
    let given = RequestId::Session { session: 0xab, sequence: 2, acknowledged: 0 };
    let commands = [
        key,
        open,
        CommandEnvelope { node_session: true, ..envelope(Some(own), 1) },
        envelope(Some(given.clone()), 1),
        envelope(None, 1),
    ];
    let entries = commands
        .iter()
        .zip(1..)
        .map(|(command, index)| entry(1, index, 0, Payload::Command(command.encode().unwrap())));
    applier.apply(ApplyBatch { entries: entries.collect(), waiters: vec![] });
    let highest_seen: Vec<_> =
        applier.state().seen.iter().map(|context| context.request_id.clone()).collect();
    assert_eq!(
        highest_seen,
        [Some(RequestId::Key(Bytes::from_static(b"k1"))), None, Some(given), None]
    );
    assert_eq!(applier.state().seen[0].actor.as_deref(), Some("ann"));
}

#[test]
fn an_unknown_session_of_a_local_proposal_is_reported() {
    let mut applier = fresh();
    let id = RequestId::Session { session: 5, sequence: 1, acknowledged: 0 };
    let missing = |index| {
        entry(1, index, 0, Payload::Command(envelope(Some(id.clone()), 1).encode().unwrap()))
    };
    let batch = ApplyBatch {
        entries: vec![missing(1), missing(2)],
        waiters: vec![waiting(1, 1, true), waiting(2, 2, false)],
    };
    let applied = applier.apply(batch);
    let Input::Applied { unknown_sessions, forwarded, .. } = applied.report else {
        panic!("the report is what was applied");
    };
    assert_eq!(unknown_sessions, [5], "of the local one only: the peer sees its own response");
    assert_eq!(forwarded, [(Ticket(1), Err(ProposeError::SessionUnknown))]);
    assert_eq!(applied.responses[0].outcome, Err(ProposeError::SessionUnknown));
}

/// A node stops when a batch would make its state differ from that of other nodes.
#[test]
fn a_batch_out_of_order_stops_the_node() {
    let cases: Vec<(&str, ApplyBatch)> = vec![
        ("a gap", ApplyBatch { entries: vec![add(1, 3, 0, 1)], waiters: vec![] }),
        ("a repetition", ApplyBatch { entries: vec![add(1, 1, 0, 1)], waiters: vec![] }),
        ("a decreasing timestamp", ApplyBatch { entries: vec![add(1, 2, 99, 1)], waiters: vec![] }),
        ("a decreasing term", ApplyBatch { entries: vec![add(0, 2, 100, 1)], waiters: vec![] }),
        (
            "a non-member",
            ApplyBatch { entries: vec![add(1, 2, 100, 1)], waiters: vec![waiting(9, 9, false)] },
        ),
        (
            "a waiter for a no-op",
            ApplyBatch {
                entries: vec![entry(1, 2, 100, Payload::Noop { epoch: 1 })],
                waiters: vec![waiting(2, 2, false)],
            },
        ),
        (
            "a panic of the state machine",
            ApplyBatch { entries: vec![add(1, 2, 100, PANIC)], waiters: vec![] },
        ),
    ];
    for (what, batch) in cases {
        let stopped = std::panic::catch_unwind(move || {
            let mut applier = fresh();
            applier.apply(ApplyBatch { entries: vec![add(1, 1, 100, 1)], waiters: vec![] });
            applier.apply(batch);
        });
        assert!(stopped.is_err(), "{what} passes");
    }
}

#[test]
fn the_state_hash_covers_replies_and_indices() {
    let hash = |entries: Vec<Entry>| {
        let mut applier = fresh();
        applier.apply(ApplyBatch { entries, waiters: vec![] });
        applier.state_hash()
    };
    let noop = || entry(1, 1, 0, Payload::Noop { epoch: 1 });
    let base = hash(vec![noop(), add(1, 2, 0, 5), add(1, 3, 0, 6)]);
    assert_eq!(base, hash(vec![noop(), add(1, 2, 0, 5), add(1, 3, 0, 6)]));
    assert_ne!(
        base,
        hash(vec![noop(), add(1, 2, 0, 6), add(1, 3, 0, 5)]),
        "the order of the replies"
    );
    assert_ne!(base, hash(vec![add(1, 1, 0, 5), add(1, 2, 0, 6)]), "the places");
    let malformed = entry(1, 3, 0, Payload::Command(Bytes::from_static(b"\x09")));
    assert_ne!(base, hash(vec![noop(), add(1, 2, 0, 5), malformed]), "a refusal");
}

/// A command that never decodes. The error text depends on `BINARY`, to simulate different
/// releases.
#[derive(Clone, Debug)]
struct Worded<const BINARY: usize>;

impl<const BINARY: usize> Codec for Worded<BINARY> {
    fn encode(&self, _out: &mut Vec<u8>) {}

    fn decode(_bytes: &Bytes) -> Result<Self, DecodeError> {
        Err(DecodeError::new(format!("the words of binary {BINARY}")))
    }
}

impl<const BINARY: usize> StateMachine for Worded<BINARY> {
    type Command = Worded<BINARY>;
    type Reply = ();

    fn apply(&mut self, _context: &Context, _command: Self) {
        unreachable!("no command decodes")
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _source: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

/// Applies four commands that fail to decode: one in a session, its retry, one with a request key,
/// and one without a request id. Returns the state hash, the snapshot and the responses.
fn refusals_of<const BINARY: usize>() -> (u64, Vec<u8>, Vec<ProposeResult>) {
    let mut applier = Applier::new(Worded::<BINARY>, Level::FIRST, SessionLimits::default());
    let open = CommandEnvelope {
        kind: CommandKind::OpenSession,
        request_id: Some(RequestId::Session { session: 1, sequence: 0, acknowledged: 0 }),
        ..CommandEnvelope::default()
    };
    let numbered = RequestId::Session { session: 1, sequence: 1, acknowledged: 0 };
    let key = RequestId::Key(Bytes::from_static(b"k"));
    let commands = [
        open,
        envelope(Some(numbered.clone()), 1),
        envelope(Some(numbered), 1),
        envelope(Some(key), 1),
        envelope(None, 1),
    ];
    let commands = commands.map(|command| Payload::Command(command.encode().unwrap()));
    let bootstrap = Payload::Membership(Membership::from_voters([NodeId::new(1)]).into());
    let entries = [bootstrap].into_iter().chain(commands).zip(1..);
    let entries = entries.map(|(payload, index)| entry(1, index, 0, payload)).collect();
    let waiting = (3..7).map(|index| waiting(index, index, false)).collect();
    let applied = applier.apply(ApplyBatch { entries, waiters: waiting });
    let mut bytes = Vec::new();
    applier.snapshot(Term(1)).1(&mut bytes).unwrap();
    (
        applier.state_hash(),
        bytes,
        applied.responses.into_iter().map(|respond| respond.outcome).collect(),
    )
}

/// During a rolling upgrade two binaries run in one cluster. If they word a refusal differently,
/// their states are still equal, and no node may be stopped.
#[test]
fn error_messages_do_not_affect_the_state() {
    let (hash, bytes, responses) = refusals_of::<1>();
    let (other_hash, other_bytes, other_responses) = refusals_of::<2>();
    assert_eq!(hash, other_hash, "the running hash mixes the kind of a refusal, not its words");
    assert_eq!(bytes, other_bytes, "a snapshot holds no words of a binary");
    let highest_seen = |binary| {
        vec![
            Err(CommandError::Decode(DecodeError::new(format!("the words of binary {binary}")))
                .into());
            4
        ]
    };
    assert_eq!(
        (responses, other_responses),
        (highest_seen(1), highest_seen(2)),
        "each binary uses its own error message, also on a retry"
    );
}

#[test]
fn batch_boundaries_do_not_affect_the_state() {
    let entries: Vec<Entry> = (1..=20).map(|index| add(1, index, index, index)).collect();
    let mut whole = fresh();
    whole.apply(ApplyBatch { entries: entries.clone(), waiters: vec![] });
    let mut single = fresh();
    for entry in entries {
        single.apply(ApplyBatch { entries: vec![entry], waiters: vec![] });
    }
    assert_eq!(whole.state(), single.state());
    assert_eq!(whole.state_hash(), single.state_hash());
}

/// The applier can apply more entries between the confirmation of a read and the read itself.
#[test]
fn the_time_of_a_read_is_not_earlier_than_an_entry_that_the_read_sees() {
    let mut applier = fresh();
    let bootstrap = entry(0, 1, 0, Payload::Membership(Membership::default().into()));
    applier.apply(ApplyBatch { entries: vec![bootstrap, add(1, 2, 50, 5)], waiters: Vec::new() });
    assert_eq!([0, 49, 51].map(|leader_ms| applier.read_time_ms(leader_ms)), [50, 50, 51]);
}
