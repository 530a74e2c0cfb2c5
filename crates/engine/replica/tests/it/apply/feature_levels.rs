//! The feature level in the applier: it is replicated, never decreases, is part of the snapshot,
//! and stops a binary that does not understand it.

use std::io;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::LevelTooNew;
use quorate_raft::types::{EntryId, NodeId, Term};
use quorate_replica::apply::{Applier, ApplyResult};
use quorate_replica::effect::{ApplyBatch, Waiter};
use quorate_replica::error::ProposeError;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Context, Snapshot, StateMachine};

/// A state machine that understands feature levels up to the given number. It replies with the
/// current level of the cluster.
struct Release(u16);

impl StateMachine for Release {
    type Command = Bytes;
    type Reply = u64;

    fn max_feature_level(&self) -> u16 {
        self.0
    }

    fn apply(&mut self, context: &Context, _: Bytes) -> u64 {
        assert!(context.level <= self.0, "no command is applied at an unsupported level");
        u64::from(context.level)
    }

    fn snapshot(&self, level: u16) -> Snapshot {
        Box::new(move |out| out.write_all(&level.to_le_bytes()))
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        let mut level = [0; 2];
        source.read_exact(&mut level)?;
        assert_eq!(
            u16::from_le_bytes(level),
            2,
            "the snapshot is written for the level of the cluster"
        );
        Ok(())
    }
}

/// A feature level from its two parts: the level of the engine and the level of the state machine.
fn level(engine: u16, machine: u16) -> Level {
    Level { engine, machine }
}

fn raise(engine: u16, machine: u16) -> CommandEnvelope {
    raise_to(&level(engine, machine).to_bytes())
}

fn raise_to(bytes: &[u8]) -> CommandEnvelope {
    let body = Bytes::copy_from_slice(bytes);
    CommandEnvelope { kind: CommandKind::RaiseLevel, body, ..CommandEnvelope::default() }
}

fn command() -> CommandEnvelope {
    CommandEnvelope::default()
}

/// Creates an applier that understands feature levels up to `max_level`, and applies `commands` in
/// one batch, each with a waiting caller.
fn after(max_level: Level, commands: &[CommandEnvelope]) -> (Applier<Release>, ApplyResult) {
    let mut applier = Applier::new(Release(max_level.machine), max_level, SessionLimits::default());
    let bootstrap = Payload::Membership(Membership::from_voters([NodeId::new(1)]).into());
    let commands = commands.iter().map(|command| Payload::Command(command.encode().unwrap()));
    let entries: Vec<Entry> = [bootstrap]
        .into_iter()
        .chain(commands)
        .zip(1..)
        .map(|(payload, index)| Entry {
            id: EntryId::new(1, index),
            timestamp_ms: 0,
            uptime_ms: 0,
            payload,
        })
        .collect();
    let waiting = entries[1..].iter().map(|entry| {
        let index = entry.id.index;
        Waiter { index, ticket: Ticket(index.0), forwarded: false, resent: false, trace: None }
    });
    let waiting = waiting.collect();
    let applied = applier.apply(ApplyBatch { entries, waiters: waiting });
    (applier, applied)
}

/// Decodes the feature level from the reply to each command. `None` for a response without a level.
fn levels(applied: &ApplyResult) -> Vec<Option<u64>> {
    let level = |reply: &Bytes| reply[..].try_into().map(u64::from_le_bytes).ok();
    applied
        .responses
        .iter()
        .map(|response| response.outcome.as_ref().ok().and_then(level))
        .collect()
}

#[test]
fn a_command_sees_the_feature_level_at_its_index() {
    let commands =
        [command(), raise(1, 2), command(), raise(2, 1), command(), raise(1, 3), command()];
    let (applier, applied) = after(level(9, 9), &commands);
    assert_eq!(levels(&applied), [Some(1), None, Some(2), None, Some(2), None, Some(3)]);
    assert_eq!(
        (applier.level(), applied.too_new),
        (level(2, 3), None),
        "neither the engine level nor the machine level decreases"
    );
    let Input::Applied { level: reported, .. } = applied.report else { panic!("a report") };
    assert_eq!(reported, level(2, 3));
}

#[test]
fn an_invalid_feature_level_is_rejected() {
    let (applier, applied) =
        after(level(9, 9), &[raise_to(&[]), raise_to(&[2, 0]), raise_to(&[2, 0, 0, 0, 0])]);
    assert_eq!(applier.level(), Level::FIRST);
    let malformed =
        |outcome: &Result<Bytes, _>| matches!(outcome, Err(ProposeError::InvalidCommand(_)));
    assert!(applied.responses.iter().all(|response| malformed(&response.outcome)));
}

/// The applier must stop at a feature level that it does not understand, or members could apply a
/// command differently during an upgrade.
#[test]
fn applying_stops_at_an_unsupported_feature_level() {
    for (newer, understood) in [(level(1, 2), level(2, 1)), (level(2, 1), level(1, 2))] {
        let raised = raise(newer.engine, newer.machine);
        let (applier, applied) = after(understood, &[command(), raised, command(), command()]);
        assert_eq!(applied.too_new, Some(LevelTooNew { level: newer, max_level: understood }));
        assert_eq!(
            applier.applied(),
            EntryId::new(1, 3),
            "applying stops after the entry that raises the feature level"
        );
        assert_eq!(levels(&applied), [Some(1), None], "no later command gets a response");
    }
}

#[test]
fn a_snapshot_carries_the_level_and_an_older_binary_refuses_it() {
    // This binary understands level 3, but the cluster is at level 2. `Release::restore` checks the
    // level of the snapshot.
    let (applier, _) = after(level(1, 3), &[raise(1, 2), command()]);
    let (meta, write) = applier.snapshot(Term(1));
    let mut bytes = Vec::new();
    write(&mut bytes).unwrap();
    let restored = |max_level: Level| {
        let mut applier =
            Applier::new(Release(max_level.machine), max_level, SessionLimits::default());
        applier.restore(&meta, &mut &bytes[..]).map(|()| applier.level())
    };
    assert_eq!(restored(level(1, 2)).unwrap(), level(1, 2));
    assert_eq!(restored(level(2, 3)).unwrap(), level(1, 2));
    let refusal = restored(level(2, 1)).unwrap_err();
    assert_eq!(refusal.kind(), io::ErrorKind::Unsupported);
    assert!(refusal.to_string().contains("feature level 2"), "{refusal}");
}
