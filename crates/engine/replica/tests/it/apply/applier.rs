//! Tests of the applier: the order of entries, the responses to callers, and the state hash.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::types::{EntryId, Index};
use quorate_replica::apply::{Applier, UndecodableCommand};
use quorate_replica::effect::{ApplyBatch, Waiter};
use quorate_replica::error::ProposeError;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Context, Digest, Snapshot, StateMachine};
use quorate_replica::wire::group::{MAX_GROUP_LEN, encode_command};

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
        if amount == BUSY {
            return BUSY;
        }
        self.sum += amount;
        self.seen.push(context.clone());
        self.sum
    }

    fn is_transient(reply: &u64) -> bool {
        *reply == BUSY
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

    fn digest(&self) -> Option<Digest> {
        Some(Digest::Replies)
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
/// The amount that [`Tally`] rejects with the same number as a transient reply.
pub(crate) const BUSY: u64 = TIMER - 1;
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
    Waiter { index: Index(index), ticket: Ticket(ticket), forwarded, resent: false, trace: None }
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
        wake_time: _,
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
    let request_ids: Vec<_> =
        applier.state().seen.iter().map(|context| context.request_id.clone()).collect();
    assert_eq!(
        request_ids,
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
    assert_eq!(unknown_sessions, [5], "only the local proposal's unknown session is reported");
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
        assert!(stopped.is_err(), "the applier must panic on {what}");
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
        "the state hash depends on the order of the replies"
    );
    assert_ne!(
        base,
        hash(vec![add(1, 1, 0, 5), add(1, 2, 0, 6)]),
        "the state hash depends on the log indices"
    );
    let unknown = RequestId::Session { session: 9, sequence: 1, acknowledged: 0 };
    let refused = entry(1, 3, 0, Payload::Command(envelope(Some(unknown), 6).encode().unwrap()));
    assert_ne!(
        base,
        hash(vec![noop(), add(1, 2, 0, 5), refused]),
        "the state hash distinguishes a rejected command from an applied one"
    );
}

#[test]
fn a_committed_command_that_does_not_decode_stops_the_applier_unless_it_is_skipped() {
    let encode = |kind, body: &[u8]| {
        let body = Bytes::copy_from_slice(body);
        CommandEnvelope { kind, body, ..CommandEnvelope::default() }.encode().unwrap()
    };
    let key = RequestId::Key("key".into());
    let valid = encode_command(None, &1_u64.to_le_bytes()).unwrap();
    for command in [
        encode(CommandKind::User, b"bad"),
        encode(CommandKind::Group, &encode_command(None, b"bad").unwrap()),
        encode(CommandKind::Group, &encode_command(Some(&key), b"bad").unwrap()),
        encode(CommandKind::Group, &valid.repeat(2)[..valid.len() + 9]),
        encode(CommandKind::Group, &valid.repeat(MAX_GROUP_LEN + 1)),
        Bytes::from_static(b"not an envelope"),
    ] {
        let entries =
            vec![add(1, 1, 0, 5), entry(1, 2, 0, Payload::Command(command)), add(1, 3, 0, 6)];
        let batch = || ApplyBatch { entries: entries.clone(), waiters: vec![] };
        let mut applier = fresh();
        let cause = catch_unwind(AssertUnwindSafe(|| applier.apply(batch()))).unwrap_err();
        let cause = cause.downcast::<UndecodableCommand>().unwrap();
        assert_eq!(cause.entry, EntryId::new(1, 2));
        assert_eq!(applier.state().sum, 5);

        let mut applier = fresh();
        applier.skip(vec![cause.name.parse().unwrap()]);
        applier.apply(batch());
        assert_eq!(applier.state().sum, 11);
    }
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

#[test]
fn a_transient_reply_leaves_the_outcome_of_a_resent_proposal_unknown() {
    let waiters = [1, 2].map(|index| Waiter { resent: true, ..waiting(index, index, false) });
    let entries = vec![add(1, 1, 0, BUSY), add(1, 2, 0, 5)];
    let responses = fresh().apply(ApplyBatch { entries, waiters: waiters.into() }).responses;
    assert_eq!(responses[0].outcome, Err(ProposeError::TimedOut));
    assert!(responses[1].outcome.is_ok());
}
