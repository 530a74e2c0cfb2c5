//! The tables of sessions and keys, tested through the applier: requests are applied once, the
//! tables are bounded, and they depend on the log alone.

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::apply::{Applier, SkippedEntry};
use quorate_replica::effect::{ApplyBatch, ProposeResult, Waiter};
use quorate_replica::error::{CommandError, ProposeError, WasApplied};
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, PrincipalId, RequestId};
use quorate_replica::session::{KEY_DELAY_MS, SessionLimits};
use quorate_replica::state_machine::DecodeError;

use crate::apply::applier::{Tally, envelope};

/// A test fixture that gives commands to an `Applier`, one at a time, and returns their outcomes.
pub(crate) struct Script {
    pub(crate) applier: Applier<Tally>,
    /// The principal of the next commands.
    principal: PrincipalId,
}

/// A command in a test script.
#[derive(Clone, Debug)]
pub(crate) enum CallKind {
    Open(u128),
    /// Adds an amount to the state machine's sum, as a request in a session. Fields: session,
    /// sequence, acknowledged sequence, amount.
    Add(u128, u64, u64, u64),
    /// Adds an amount to the state machine's sum, as a request with a key. Fields: key, amount.
    Key(&'static str, u64),
    /// A retry of a request with a key. Fields: key, amount, milliseconds since the first attempt.
    Again(&'static str, u64, u64),
    /// A command whose body does not decode, and whose entry is skipped. Fields: session, sequence.
    Bad(u128, u64),
}

use CallKind::{Add, Again, Bad, Key, Open};

impl Script {
    pub(crate) fn new(limits: SessionLimits) -> Script {
        Script {
            applier: Applier::new(Tally::default(), Level::FIRST, limits),
            principal: PrincipalId(0),
        }
    }

    fn by(&mut self, principal: u64) -> &mut Script {
        self.principal = PrincipalId(principal);
        self
    }

    /// Replaces the applier by one that is restored from its snapshot.
    fn restart(&mut self, limits: &SessionLimits) {
        let index = self.applier.applied().index.next();
        let at_ms = self.applier.read_time_ms(0);
        let members = Entry::bootstrap(Membership::from_voters([NodeId::new(1)]));
        let entry = Entry {
            id: EntryId { term: Term(1), index },
            timestamp_ms: at_ms,
            uptime_ms: at_ms,
            ..members
        };
        self.applier.apply(ApplyBatch { entries: vec![entry], waiters: vec![] });
        let (meta, write) = self.applier.snapshot(Term(1));
        let mut written = Vec::new();
        write(&mut written).unwrap();
        let mut restored = Applier::new(Tally::default(), Level::FIRST, limits.clone());
        restored.restore(&meta, &mut &written[..]).unwrap();
        assert_eq!(restored.sessions(), self.applier.sessions());
        self.applier = restored;
    }

    /// Sends `count` requests with new keys. Returns how many were applied.
    fn flood(&mut self, at_ms: u64, count: u64) -> usize {
        let first = self.applier.applied().index.0;
        (first..first + count)
            .filter(|key| self.ask(at_ms, &Key(key.to_string().leak(), 0)).is_ok())
            .count()
    }

    /// Applies one command whose entry has `at_ms` as both its uptime and its timestamp.
    pub(crate) fn ask(&mut self, at_ms: u64, ask: &CallKind) -> ProposeResult {
        self.ask_by(at_ms, at_ms, ask)
    }

    /// Applies one command at uptime `uptime_ms`, when the wall clock shows `timestamp_ms`.
    pub(crate) fn ask_by(
        &mut self,
        timestamp_ms: u64,
        uptime_ms: u64,
        ask: &CallKind,
    ) -> ProposeResult {
        let command = match ask {
            Open(session) => CommandEnvelope {
                kind: CommandKind::OpenSession,
                request_id: Some(RequestId::Session {
                    session: *session,
                    sequence: 0,
                    acknowledged: 0,
                }),
                ..CommandEnvelope::default()
            },
            Add(session, sequence, acknowledged, amount) => {
                let id = RequestId::Session {
                    session: *session,
                    sequence: *sequence,
                    acknowledged: *acknowledged,
                };
                envelope(Some(id), *amount)
            }
            Key(key, amount) => keyed(key, *amount),
            Again(key, amount, age_ms) => {
                CommandEnvelope { age_ms: *age_ms, ..keyed(key, *amount) }
            }
            Bad(session, sequence) => CommandEnvelope {
                request_id: Some(RequestId::Session {
                    session: *session,
                    sequence: *sequence,
                    acknowledged: 0,
                }),
                body: Bytes::from_static(b"bad"),
                ..CommandEnvelope::default()
            },
        };
        let index = self.applier.applied().index.next();
        let entry = Entry {
            id: EntryId { term: quorate_raft::types::Term(1), index },
            timestamp_ms,
            uptime_ms,
            payload: Payload::Command(
                CommandEnvelope { principal: self.principal, ..command }.encode().unwrap(),
            ),
        };
        if matches!(ask, Bad(..)) {
            self.applier.skip(vec![SkippedEntry::new(entry.id, 0, &Bytes::from_static(b"bad"))]);
        }
        let waiting =
            vec![Waiter { index, ticket: Ticket(7), forwarded: false, resent: false, trace: None }];
        let mut applied = self.applier.apply(ApplyBatch { entries: vec![entry], waiters: waiting });
        assert_eq!(applied.responses.len(), 1, "each waiter gets one response");
        applied.responses.remove(0).outcome
    }

    /// Runs `script`, whose steps are (time, command, expected response). At the end, the applied
    /// amounts must add up to `sum`.
    fn check(limits: SessionLimits, sum: u64, script: &[(u64, CallKind, ProposeResult)]) -> Script {
        let mut run = Script::new(limits);
        for (step, (at_ms, ask, expected)) in script.iter().enumerate() {
            assert_eq!(run.ask(*at_ms, ask), *expected, "step {step}: {ask:?}");
        }
        assert_eq!(run.applier.state().sum, sum, "the state is the sum of the expected commands");
        run
    }
}

fn keyed(key: &'static str, amount: u64) -> CommandEnvelope {
    envelope(Some(RequestId::Key(Bytes::from_static(key.as_bytes()))), amount)
}

fn ok(reply: u64) -> ProposeResult {
    Ok(Bytes::copy_from_slice(&reply.to_le_bytes()))
}

fn opened() -> ProposeResult {
    Ok(Bytes::new())
}

/// If the log contains the same request twice, the request is applied once, and both copies get the
/// first response.
#[test]
fn a_retry_gets_the_cached_reply_and_changes_nothing() {
    Script::check(
        SessionLimits::default(),
        17,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 5), ok(5)),
            (0, Add(1, 2, 0, 7), ok(12)),
            (0, Add(1, 1, 0, 5), ok(5)),
            (0, Key("k", 5), ok(17)),
            (0, Key("k", 5), ok(17)),
            (0, Add(1, 2, 1, 7), ok(12)),
        ],
    );
}

#[test]
fn requests_of_a_session_may_come_in_any_order() {
    Script::check(
        SessionLimits::default(),
        6,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 9, 0, 1), ok(1)),
            (0, Add(1, 2, 0, 2), ok(3)),
            (0, Add(1, 5, 0, 3), ok(6)),
            (0, Add(1, 9, 0, 1), ok(1)),
        ],
    );
}

/// Regression test: a client received `applied: no`, and another copy of its proposal was applied
/// later.
#[test]
fn acknowledged_requests_expire_and_are_never_reapplied() {
    assert_eq!(ProposeError::RequestIdExpired.applied(), WasApplied::Unknown);
    Script::check(
        SessionLimits::default(),
        3,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Add(1, 2, 1, 1), ok(2)),
            (0, Add(1, 1, 0, 1), Err(ProposeError::RequestIdExpired)),
            // The acknowledged sequence never decreases, and a request cannot acknowledge its own
            // sequence or a later one.
            (0, Add(1, 2, 99, 1), ok(2)),
            (0, Add(1, 3, 99, 1), ok(3)),
            (0, Add(1, 3, 0, 1), ok(3)),
        ],
    );
}

#[test]
fn a_request_id_with_another_command_is_refused() {
    Script::check(
        SessionLimits::default(),
        12,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 5), ok(5)),
            (0, Add(1, 1, 0, 6), Err(ProposeError::IdempotencyConflict)),
            (0, Key("k", 7), ok(12)),
            (0, Key("k", 8), Err(ProposeError::IdempotencyConflict)),
            (0, Key("k", 7), ok(12)),
        ],
    );
}

#[test]
fn a_session_that_is_not_open_is_refused() {
    Script::check(
        SessionLimits::default(),
        1,
        &[
            (0, Add(1, 1, 0, 5), Err(ProposeError::SessionUnknown)),
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Add(2, 1, 0, 5), Err(ProposeError::SessionUnknown)),
        ],
    );
}

#[test]
fn a_skipped_command_is_rejected_the_same_way_on_retry() {
    let skipped = Err(CommandError::Skipped.into());
    Script::check(
        SessionLimits::default(),
        0,
        &[
            (0, Open(1), opened()),
            (0, Bad(1, 1), skipped.clone()),
            (0, Bad(1, 1), skipped),
            (0, Add(1, 1, 0, 5), Err(ProposeError::IdempotencyConflict)),
            (
                0,
                Add(1, 0, 0, 5),
                Err(CommandError::Decode(DecodeError::new("session sequence numbers start at 1"))
                    .into()),
            ),
        ],
    );
}

#[test]
fn the_least_recently_used_session_is_evicted() {
    let limits = SessionLimits { max_sessions_len: 2, ..SessionLimits::default() };
    Script::check(
        limits,
        4,
        &[
            (0, Open(1), opened()),
            (0, Open(2), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Open(3), opened()),
            (0, Add(2, 1, 0, 1), Err(ProposeError::SessionUnknown)),
            (0, Add(1, 2, 0, 1), ok(2)),
            (0, Open(4), opened()),
            (0, Add(3, 1, 0, 1), Err(ProposeError::SessionUnknown)),
            (0, Add(1, 3, 0, 1), ok(3)),
            (0, Add(4, 1, 0, 1), ok(4)),
        ],
    );
}

/// A client opens its session again after the cluster has closed it, and repeats its requests. They
/// must not be applied again.
#[test]
fn an_evicted_session_cannot_be_reopened() {
    let limits = SessionLimits {
        max_sessions_len: 1,
        max_closed_sessions_len: 2,
        ..SessionLimits::default()
    };
    let forgotten = || Err(ProposeError::RequestIdExpired);
    Script::check(
        limits,
        2,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Open(2), opened()),
            (0, Open(1), forgotten()),
            (0, Add(1, 1, 0, 1), Err(ProposeError::SessionUnknown)),
            (0, Open(2), opened()),
            (0, Open(3), opened()),
            (0, Open(1), forgotten()),
            (0, Open(2), forgotten()),
            // The list of closed session ids is full, so the oldest id (session 1) is dropped, and
            // that session can be opened again.
            (0, Open(4), opened()),
            (0, Open(2), forgotten()),
            (0, Open(3), forgotten()),
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(2)),
        ],
    );
}

#[test]
fn a_full_session_evicts_its_lowest_sequence() {
    let limits = SessionLimits { max_session_replies_len: 2, ..SessionLimits::default() };
    Script::check(
        limits,
        3,
        &[
            (0, Open(1), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Add(1, 2, 0, 1), ok(2)),
            (0, Add(1, 3, 0, 1), ok(3)),
            (0, Add(1, 1, 0, 1), Err(ProposeError::RequestIdExpired)),
            (0, Add(1, 2, 0, 1), ok(2)),
            (0, Add(1, 3, 0, 1), ok(3)),
        ],
    );
}

/// If a client never acknowledges its replies, they are evicted at the byte limits. The replies of
/// other clients are kept.
#[test]
fn replies_are_bounded_in_bytes_in_each_session_and_in_all() {
    let one = 104;
    let limits = SessionLimits {
        max_session_bytes: 3 * one,
        max_sessions_bytes: 4 * one,
        ..SessionLimits::default()
    };
    Script::check(
        limits,
        8,
        &[
            (0, Open(1), opened()),
            (0, Open(2), opened()),
            (0, Open(3), opened()),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Add(2, 1, 0, 1), ok(2)),
            (0, Add(2, 2, 0, 1), ok(3)),
            (0, Add(2, 3, 0, 1), ok(4)),
            // The next two commands exceed the byte limit of one session, then that of all
            // sessions. Each time, session 2 loses a reply.
            (0, Add(2, 4, 0, 1), ok(5)),
            (0, Add(3, 1, 0, 1), ok(6)),
            (0, Add(1, 1, 0, 1), ok(1)),
            (0, Add(2, 2, 0, 1), Err(ProposeError::RequestIdExpired)),
            (0, Add(2, 4, 0, 1), ok(5)),
            // With the next command, the stored replies exceed their total byte limit, so an old
            // reply is evicted. Repeat the command to check that its own reply was kept.
            (0, Add(3, 2, 0, 1), ok(7)),
            (0, Add(3, 2, 0, 1), ok(7)),
            (0, Add(2, 5, 4, 1), ok(8)),
        ],
    );
}

/// If a client retries a request after its stored response was evicted, the request is not applied
/// again.
#[test]
fn a_request_with_a_key_that_may_have_been_evicted_is_refused_and_not_applied() {
    let forgotten = || Err(ProposeError::RequestIdExpired);
    let start = 100_000;
    let limits = SessionLimits { max_keys_len: 2, ..SessionLimits::default() };
    Script::check(
        limits,
        5,
        &[
            (start, Key("a", 1), ok(1)),
            (start + 10, Key("b", 1), ok(2)),
            (start + 20, Key("c", 1), ok(3)),
            (start + 20, Key("b", 1), ok(2)),
            (start + 20, Key("a", 1), forgotten()),
            // The new key "d" is refused, because it could be a retry of an evicted key. A
            // request may be delayed by up to `KEY_DELAY_MS`, and an evicted key ("a") was
            // logged exactly that long ago.
            (start + KEY_DELAY_MS, Key("d", 1), forgotten()),
            (start + KEY_DELAY_MS, Key("c", 1), ok(3)),
            (start + KEY_DELAY_MS + 1, Key("d", 1), ok(4)),
            // An unknown key is accepted only if its first attempt was certainly sent after the
            // newest evicted key ("b") was logged. The next two requests test this boundary:
            // the first is refused, and the second, 1 ms later, is accepted.
            (start + KEY_DELAY_MS + 15, Again("e", 1, 5), forgotten()),
            (start + KEY_DELAY_MS + 16, Again("e", 1, 5), ok(5)),
            (start + KEY_DELAY_MS + 16, Again("d", 1, 99), ok(4)),
        ],
    );
}

/// The age of request keys is measured by the monotonic cluster uptime. Wall-clock timestamps may
/// jump by years or stand still.
#[test]
fn wall_clock_jumps_do_not_affect_key_eviction() {
    let year_ms = 365 * 24 * 60 * 60 * 1_000;
    let limits = SessionLimits { max_keys_len: 2, ..SessionLimits::default() };
    let mut run = Script::new(limits);
    assert_eq!(run.ask_by(1, 1, &Key("a", 1)), ok(1));
    assert_eq!(
        run.ask_by(year_ms, 3_000, &Again("a", 1, 2_999)),
        ok(1),
        "a wall clock jump evicts no key"
    );
    for (key, at_ms) in [("b", 10_000), ("c", 50_000), ("d", 90_000), ("e", 130_000)] {
        assert!(
            run.ask_by(year_ms, at_ms, &Key(key, 1)).is_ok(),
            "{key}: keys are accepted while log time is frozen"
        );
    }
    assert_eq!(run.applier.state().sum, 5);
}

/// A snapshot includes the session tables, so a repeated request gets its original response after a
/// restore.
#[test]
fn the_tables_are_part_of_the_snapshot() {
    let limits = SessionLimits { max_sessions_len: 3, max_keys_len: 2, ..SessionLimits::default() };
    let mut run = Script::new(limits.clone());
    let members = Membership::from_voters([1, 2, 3].map(NodeId::new));
    run.applier.apply(ApplyBatch { entries: vec![Entry::bootstrap(members)], waiters: vec![] });
    let asks = [
        Open(1),
        Open(2),
        Add(1, 1, 0, 1),
        Add(1, 2, 0, 2),
        Add(2, 5, 3, 3),
        Bad(2, 6),
        Key("a", 4),
        Key("b", 5),
        Key("c", 6),
        Open(3),
        Open(4),
    ];
    for (step, ask) in asks.iter().enumerate() {
        let _ = run.ask(step as u64, ask);
    }
    let mut written = Vec::new();
    let (meta, write) = run.applier.snapshot(Term(3));
    assert!(
        (meta.last, meta.term, meta.membership_index) == (run.applier.applied(), Term(3), Index(1))
    );
    write(&mut written).unwrap();
    let restore = |bytes: &[u8]| {
        let mut applier = Applier::new(Tally::default(), Level::FIRST, limits.clone());
        applier.restore(&meta, &mut &*bytes).map(|()| applier)
    };
    let applier = restore(&written).unwrap();
    assert_eq!(applier.snapshot(Term(3)).0, meta);
    assert_eq!(applier.state().sum, run.applier.state().sum);
    assert_eq!(applier.sessions(), run.applier.sessions());
    assert_eq!(applier.applied(), run.applier.applied());
    assert_eq!(applier.state_hash(), run.applier.state_hash());
    let mut restored = Script { applier, principal: PrincipalId(0) };
    let after = [
        Add(1, 1, 0, 1),
        Bad(2, 6),
        Add(2, 3, 0, 9),
        Key("a", 4),
        Key("b", 5),
        Open(4),
        Add(1, 1, 0, 1),
        Add(3, 1, 0, 1),
    ];
    for ask in &after {
        assert_eq!(restored.ask(106, ask), run.ask(106, ask), "{ask:?}");
    }
    assert_eq!(restored.applier.state_hash(), run.applier.state_hash());
    for end in 0..written.len() {
        assert!(restore(&written[..end]).is_err(), "a state cut at byte {end} is refused");
    }
    written.push(0);
    assert!(restore(&written).is_err(), "a state that is not read to its end is refused");
}

const HOUR_MS: u64 = 3_600_000;

/// Regression test: one principal overflowed the table of keys, and the first attempts of all
/// others were rejected as expired.
///
/// Threat: one principal evicts the others' idempotency keys.
#[test]
fn a_principal_that_floods_the_table_of_keys_harms_only_itself() {
    let limits = SessionLimits { max_keys_len: 100, ..SessionLimits::default() };
    let mut run = Script::new(limits.clone());
    assert_eq!(run.by(1).ask(HOUR_MS, &Key("old", 1)), ok(1));
    assert_eq!(run.by(2).flood(2 * HOUR_MS, 40), 40);
    assert_eq!(run.by(3).ask(2 * HOUR_MS, &Key("evicted", 1)), ok(2));
    assert!(run.flood(2 * HOUR_MS, 500) < 70);
    run.restart(&limits);
    assert_eq!(
        run.ask(2 * HOUR_MS, &Key("evicted", 1)),
        Err(ProposeError::RequestIdExpired),
        "a retry with an evicted key is rejected, not applied twice"
    );
    assert_eq!(
        run.by(1).ask(2 * HOUR_MS, &Again("old", 1, HOUR_MS)),
        ok(1),
        "a principal within its reserve keeps its key"
    );
    assert_eq!(
        run.by(2).ask(2 * HOUR_MS, &Again("late", 1, HOUR_MS)),
        ok(3),
        "a principal that lost no key can still submit a late retry"
    );
    assert_eq!(
        run.by(4).ask(2 * HOUR_MS, &Key("first", 1)),
        ok(4),
        "a new principal's key is accepted after the flood"
    );
}

#[test]
fn idle_principals_keep_only_their_reserve_of_keys() {
    let mut run = Script::new(SessionLimits { max_keys_len: 160, ..SessionLimits::default() });
    (1..=3).for_each(|principal| assert_eq!(run.by(principal).flood(HOUR_MS, 50), 50));
    // Each of the four principals has a reserve of 10 keys. The last request is applied, and evicts
    // a key of its own principal.
    assert_eq!(run.by(4).flood(2 * HOUR_MS, 200), 160 - 3 * 10 + 1);
}

#[test]
fn a_principal_that_has_lost_its_share_gets_no_request_applied_twice() {
    let limits = SessionLimits { max_principals_len: 2, ..SessionLimits::default() };
    let mut run = Script::new(limits.clone());
    for (principal, key) in [(1, "a"), (2, "b"), (3, "c")] {
        assert_eq!(run.by(principal).ask(principal * HOUR_MS, &Key(key, 1)), ok(principal));
    }
    run.restart(&limits);
    let retry = Again("a", 1, 2 * HOUR_MS);
    assert_eq!(run.by(1).ask(3 * HOUR_MS, &retry), Err(ProposeError::RequestIdExpired));
    assert_eq!(run.ask(3 * HOUR_MS, &Key("d", 1)), ok(4));
    assert_eq!(
        run.ask(3 * HOUR_MS, &retry),
        Err(ProposeError::RequestIdExpired),
        "the retry is still rejected after the principal gets a new share"
    );
}

/// Threat: one principal evicts the others' sessions.
#[test]
fn a_principal_that_floods_the_table_of_sessions_harms_only_itself() {
    let limits = SessionLimits {
        max_sessions_len: 10,
        max_closed_sessions_len: 10,
        max_sessions_bytes: 8 * 104,
        ..SessionLimits::default()
    };
    let mut run = Script::new(limits.clone());
    // Principal 1 fills the table alone, which closes its session 0. Session 10 is its newest, and
    // the largest of all sessions.
    (0..=10).for_each(|session| assert_eq!(run.by(1).ask(0, &Open(session)), opened()));
    (1..=3).for_each(|sequence| assert_eq!(run.ask(0, &Add(10, sequence, 0, 1)), ok(sequence)));
    (100..200).for_each(|session| assert_eq!(run.by(2).ask(0, &Open(session)), opened()));
    for session in 196..200 {
        (1..=2).for_each(|sequence| assert_eq!(run.ask(0, &Add(session, sequence, 0, 0)), ok(3)));
    }
    run.restart(&limits);
    assert_eq!(
        run.by(1).ask(0, &Add(10, 1, 0, 1)),
        ok(1),
        "the session is open and has its replies"
    );
    assert_eq!(
        run.ask(0, &Open(4)),
        Err(ProposeError::RequestIdExpired),
        "a closed session cannot be reopened"
    );
}

#[test]
fn principals_that_heed_their_delays_lose_no_key_too_early() {
    // Both tables have capacity for 360 keys, and so can keep ten new ones a second.
    for limits in [
        SessionLimits { max_keys_len: 360, ..SessionLimits::default() },
        SessionLimits { max_keys_bytes: 360 * 120, ..SessionLimits::default() },
    ] {
        let mut script = Script::new(limits);
        let mut ready_at_ms = [0; 3];
        let mut writes = [0; 3];
        for now_ms in (0..100_000).step_by(10) {
            // Two write as fast as they may, and the third once a second.
            for writer in 0..if now_ms % 1_000 == 0 { 3 } else { 2 } {
                if now_ms < ready_at_ms[writer] {
                    continue;
                }
                let key = Key(format!("{writer}-{now_ms:06}").leak(), 1);
                assert!(script.by(writer as u64).ask(now_ms, &key).is_ok(), "at {now_ms} ms");
                writes[writer] += 1;
                for (principal, delay) in script.applier.key_delays() {
                    ready_at_ms[usize::try_from(principal.0).unwrap()] =
                        now_ms + u64::try_from(delay.as_millis()).unwrap();
                }
            }
        }
        assert!(matches!(writes, [400..=480, 400..=480, 100]), "{writes:?}");
    }
}

#[test]
fn a_flood_of_bytes_evicts_the_replies_of_its_principal_and_no_key() {
    let limits = SessionLimits { max_keys_bytes: 11_000, ..SessionLimits::default() };
    let mut run = Script::new(limits.clone());
    assert_eq!(run.by(1).ask(HOUR_MS, &Key("old", 1)), ok(1));
    assert_eq!(run.by(2).ask(HOUR_MS, &Key("evicted", 1)), ok(2));
    assert_eq!(run.flood(HOUR_MS, 500), 500);
    run.restart(&limits);
    assert_eq!(run.ask(2 * HOUR_MS, &Key("evicted", 1)), Err(ProposeError::RequestIdExpired));
    assert_eq!(run.by(1).ask(2 * HOUR_MS, &Key("old", 1)), ok(1));
}

/// Regression test: a release with longer replies forgot requests sooner than its peers, and then
/// refused commands that they applied, or applied a retry again.
#[test]
fn the_length_of_replies_does_not_decide_what_is_applied() {
    use quorate_replica::session::{CachedReply, Sessions};

    let limits = SessionLimits {
        max_session_replies_len: 20,
        max_session_bytes: 2_000,
        max_sessions_bytes: 4_000,
        max_keys_len: 30,
        max_keys_bytes: 4_000,
        ..SessionLimits::default()
    };
    let applied_steps = |reply_len: usize| {
        let mut table = Sessions::new(limits.clone());
        assert!((0..3).all(|id| table.open(id.into(), PrincipalId(id), 0)));
        let is_applied = |step: &u64| {
            // The numbers rise, but out of order and with repetitions.
            let number = 1 + step / 8 + step * step % 37;
            let principal = PrincipalId(step % 3);
            let request = if step.is_multiple_of(2) {
                RequestId::Key(number.to_string().into())
            } else {
                RequestId::Session {
                    session: principal.0.into(),
                    sequence: number,
                    acknowledged: 0,
                }
            };
            let is_new = table.look_up(&request, principal, 0, step * 1_000, 0) == Ok(None);
            if is_new {
                let reply = CachedReply::Reply(vec![0; reply_len].into());
                table.record(&request, principal, 0, step * 1_000, reply);
            }
            is_new
        };
        (0..3_000).filter(is_applied).collect::<Vec<_>>()
    };
    let short = applied_steps(1);
    assert!((300..2_700).contains(&short.len()), "{}", short.len());
    assert_eq!(short, applied_steps(300));
    assert_eq!(short, applied_steps(5_000));
}

#[test]
fn a_new_session_evicts_the_replies_of_one_that_has_been_idle_for_ten_minutes() {
    let mut script = Script::new(SessionLimits::default());
    script.ask(0, &Open(1)).unwrap();
    let reply = script.ask(0, &Add(1, 2, 0, 5));
    script.ask(600_000, &Open(2)).unwrap();
    assert_eq!(script.ask(600_000, &Add(1, 2, 0, 5)), reply);
    script.ask(1_200_001, &Open(3)).unwrap();
    // Only a floor is left, so a number that was never used has expired too.
    for sequence in [1, 2] {
        let retry = script.ask(1_200_001, &Add(1, sequence, 0, 5));
        assert_eq!(retry, Err(ProposeError::RequestIdExpired));
    }
    assert!(script.ask(1_200_001, &Add(1, 3, 0, 1)).is_ok());
    assert_eq!(script.applier.state().sum, 6);
}
