//! Groups: several commands in one entry, each with its own request id and result.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::types::{EntryId, Term};
use quorate_replica::apply::{Applier, UndecodableCommand};
use quorate_replica::effect::{ApplyBatch, ProposeResult, Waiter};
use quorate_replica::error::{CommandError, ProposeError, WasApplied};
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Codec, Context, Digest, Snapshot, StateMachine};
use quorate_replica::wire::group::{
    MAX_GROUP_LEN, MAX_GROUP_REPLY_BYTES, decode_results, encode_command, encode_pack,
};

use super::applier::{BUSY, FULL_ENTRY_SUM, Tally, envelope};

const NODE_SESSION: u128 = 7;

fn in_session(session: u128, sequence: u64, acknowledged: u64) -> Option<RequestId> {
    Some(RequestId::Session { session, sequence, acknowledged })
}

fn key(text: &'static str) -> Option<RequestId> {
    Some(RequestId::Key(text.into()))
}

#[expect(clippy::needless_pass_by_value, reason = "shorter calls")]
fn add(request_id: Option<RequestId>, amount: u64) -> Bytes {
    encode_command(request_id.as_ref(), &amount.to_le_bytes()).unwrap()
}

/// A group with the given sequence of the node's session.
fn group(sequence: u64, commands: &[Bytes]) -> CommandEnvelope {
    CommandEnvelope {
        kind: CommandKind::Group,
        request_id: in_session(NODE_SESSION, sequence, 0),
        node_session: true,
        actor: Some("ann".to_owned()),
        body: commands.concat().into(),
        ..CommandEnvelope::default()
    }
}

fn apply<S: StateMachine>(applier: &mut Applier<S>, command: &CommandEnvelope) -> ProposeResult {
    let id = EntryId::new(1, applier.applied().index.0 + 1);
    let payload = Payload::Command(command.encode().unwrap());
    let batch = ApplyBatch {
        entries: vec![Entry { id, timestamp_ms: 0, uptime_ms: 0, payload }],
        waiters: vec![Waiter {
            index: id.index,
            ticket: Ticket(1),
            forwarded: false,
            resent: false,
            trace: None,
        }],
    };
    applier.apply(batch).responses.remove(0).outcome
}

fn sums(applier: &mut Applier<Tally>, group: &CommandEnvelope) -> Vec<Result<u64, ProposeError>> {
    let results = decode_results(&apply(applier, group).unwrap()).unwrap();
    results.into_iter().map(|result| Ok(u64::decode(&result?).unwrap())).collect()
}

fn with_open_session() -> Applier<Tally> {
    let mut applier = Applier::new(Tally::default(), Level::FIRST, SessionLimits::default());
    let kind = CommandKind::OpenSession;
    let request_id = in_session(NODE_SESSION, 0, 0);
    apply(&mut applier, &CommandEnvelope { kind, request_id, ..Default::default() }).unwrap();
    applier
}

#[test]
fn each_command_has_its_own_result_and_is_applied_once() {
    let mut applier = with_open_session();
    apply(&mut applier, &envelope(key("alone"), 1)).unwrap();
    let commands = [
        add(None, 10),
        add(key("alone"), 1),
        add(key("alone"), 2),
        add(in_session(99, 1, 0), 3),
        add(in_session(NODE_SESSION, 0, 0), 4),
        add(key("new"), 100),
    ];
    let expected = [
        Ok(11),
        Ok(1),
        Err(ProposeError::IdempotencyConflict),
        Err(ProposeError::SessionUnknown),
        Err(CommandError::Skipped.into()),
        Ok(111),
    ];
    // The second time, it is a copy that the node has forwarded again.
    for _ in 0..2 {
        assert_eq!(sums(&mut applier, &group(1, &commands)), expected);
    }
    assert_eq!(sums(&mut applier, &group(2, &[add(key("new"), 100)])), [Ok(111)]);

    let seen = applier.state().seen[1..].iter();
    let seen: Vec<_> = seen
        .map(|seen| (seen.entry.index.0, seen.actor.as_deref(), seen.request_id.clone()))
        .collect();
    assert_eq!(seen, [(3, Some("ann"), None), (3, Some("ann"), key("new"))]);
}

#[test]
fn a_command_that_takes_or_expires_the_id_of_its_group_does_not_stop_the_node() {
    for (inner, error) in [
        (in_session(NODE_SESSION, 1, 0), ProposeError::IdempotencyConflict),
        (in_session(NODE_SESSION, 5, 4), ProposeError::RequestIdExpired),
    ] {
        let mut applier = with_open_session();
        let group = group(1, &[add(None, 1), add(inner, 2)]);
        assert_eq!(sums(&mut applier, &group), [Ok(1), Ok(3)]);
        assert_eq!(apply(&mut applier, &group), Err(error));
        assert_eq!(applier.state().sum, 3);
    }
}

#[test]
fn a_group_of_the_greatest_length_is_applied() {
    let mut applier = with_open_session();
    let longest = group(1, &vec![add(None, 1); MAX_GROUP_LEN]);
    assert_eq!(sums(&mut applier, &longest).len(), MAX_GROUP_LEN);
}

#[test]
fn commands_that_do_not_fit_in_their_entry_are_neither_applied_nor_cached() {
    const FULL: u64 = FULL_ENTRY_SUM;
    let mut applier = with_open_session();
    let commands = [add(key("a"), FULL), add(key("b"), 1), add(None, 2)];
    let expected = [Ok(FULL), Err(ProposeError::EntryFull), Err(ProposeError::EntryFull)];
    // A copy of the group must not apply the rest, which its sender may have proposed again.
    for _ in 0..2 {
        assert_eq!(sums(&mut applier, &group(1, &commands)), expected);
    }
    // The machine still reports a full entry, but that was an earlier one.
    assert_eq!(sums(&mut applier, &group(2, &commands)), [Ok(FULL), Ok(FULL + 1), Ok(FULL + 3)]);
}

/// Replies with as many bytes as the command says.
struct Verbose(Option<Digest>);

impl StateMachine for Verbose {
    type Command = u64;
    type Reply = Vec<u8>;

    fn apply(&mut self, _: &Context, bytes: u64) -> Vec<u8> {
        vec![0; bytes.try_into().unwrap()]
    }

    fn digest(&self) -> Option<Digest> {
        self.0
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_length_of_replies_that_may_change_does_not_decide_what_is_applied() {
    let mut applier = Applier::new(Verbose(None), Level::FIRST, SessionLimits::default());
    let commands = vec![add(None, 100_000); MAX_GROUP_LEN];
    let group = CommandEnvelope { request_id: None, ..group(1, &commands) };
    let results = decode_results(&apply(&mut applier, &group).unwrap()).unwrap();
    assert!(results[..11].iter().all(Result::is_ok));
    assert!(results[11..].iter().all(|it| it.as_ref().unwrap_err().applied() == WasApplied::Yes));
}

#[test]
fn the_reply_to_a_group_is_bounded_even_if_its_commands_are_retries() {
    const REPLY_BYTES: usize = 100_000;
    let mut applier =
        Applier::new(Verbose(Some(Digest::Replies)), Level::FIRST, SessionLimits::default());
    let commands = vec![add(key("same"), REPLY_BYTES as u64); MAX_GROUP_LEN];
    let group = CommandEnvelope { request_id: None, ..group(1, &commands) };
    let reply = apply(&mut applier, &group).unwrap();
    assert!(reply.len() < MAX_GROUP_REPLY_BYTES + REPLY_BYTES, "{} bytes", reply.len());
    let results = decode_results(&reply).unwrap();
    assert!(results[..3].iter().all(Result::is_ok));
    assert_eq!(results[3..], vec![Err(ProposeError::EntryFull); MAX_GROUP_LEN - 3]);
}

#[test]
fn a_transient_reply_is_not_cached_under_the_id_of_its_caller() {
    let mut applier = with_open_session();
    apply(&mut applier, &envelope(key("alone"), BUSY)).unwrap();
    assert_eq!(sums(&mut applier, &group(1, &[add(key("line"), BUSY)])), [Ok(BUSY)]);
    let retries = group(2, &[add(key("alone"), 1), add(key("line"), 2)]);
    assert_eq!(sums(&mut applier, &retries), [Ok(1), Ok(3)]);
}

/// Otherwise a second copy of the group could apply a command whose caller was told that it has failed.
#[test]
fn a_transient_reply_is_cached_under_the_id_of_a_node() {
    let mut applier = with_open_session();
    let alone =
        CommandEnvelope { node_session: true, ..envelope(in_session(NODE_SESSION, 1, 0), BUSY) };
    for command in [alone, group(2, &[add(key("line"), BUSY)])] {
        apply(&mut applier, &command).unwrap();
        assert!(applier.has_reply(&command.request_id.unwrap()));
    }
}

#[test]
fn after_its_term_only_a_retry_succeeds_and_a_refused_key_stays_unused() {
    let mut applier = with_open_session();
    let late = |command| CommandEnvelope { term: Some(Term(0)), ..command };
    let refusal = ProposeError::TermChanged { expected: Term(0), current: Term(1) };
    let in_time = CommandEnvelope { term: Some(Term(1)), ..envelope(key("old"), 1) };
    let reply = apply(&mut applier, &in_time).unwrap();

    assert_eq!(apply(&mut applier, &late(in_time)), Ok(reply));
    assert_eq!(apply(&mut applier, &late(envelope(key("new"), 10))), Err(refusal.clone()));
    let commands = [add(None, 100), add(key("old"), 1), add(key("new"), 10)];
    assert_eq!(
        sums(&mut applier, &late(group(1, &commands))),
        [Err(refusal.clone()), Ok(1), Err(refusal.clone())]
    );
    let keyed =
        CommandEnvelope { request_id: key("group"), node_session: false, ..group(0, &commands) };
    assert_eq!(apply(&mut applier, &late(keyed.clone())), Err(refusal));
    assert_eq!(sums(&mut applier, &keyed), [Ok(101), Ok(1), Ok(111)]);
}

#[test]
fn equal_bad_commands_of_a_pack_are_named_and_skipped_one_by_one() {
    let commands: [&[u8]; 4] = [&1_u64.to_le_bytes(), b"bad", b"bad", &2_u64.to_le_bytes()];
    let body = encode_pack(commands.into_iter());
    let pack = CommandEnvelope { kind: CommandKind::Pack, body, ..CommandEnvelope::default() };
    let mut names = Vec::new();
    for _ in 0..2 {
        let mut applier = with_open_session();
        applier.skip(names.clone());
        let cause = catch_unwind(AssertUnwindSafe(|| sums(&mut applier, &pack))).unwrap_err();
        names.push(cause.downcast::<UndecodableCommand>().unwrap().name.parse().unwrap());
    }
    let mut applier = with_open_session();
    applier.skip(names);
    let skipped = || Err(CommandError::Skipped.into());
    assert_eq!(sums(&mut applier, &pack), [Ok(1), skipped(), skipped(), Ok(3)]);
    assert_eq!(Vec::from_iter(applier.state().seen.iter().map(|it| it.offset)), [0, 3]);
}
