//! The commands of a group share the budget of their log entry.
//!
//! The tests run the real applier, and count the bytes that wait for a checkpoint: a measure that
//! does not depend on the meter under test.

use std::path::Path;

use bytes::Bytes;
use quorate_machine::task::{Operation, TaskCommand};
use quorate_machine::{BulkCommand, Command, Limits, MigrateCommand, Registry, Reply};
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::types::EntryId;
use quorate_replica::apply::Applier;
use quorate_replica::effect::{ApplyBatch, Waiter};
use quorate_replica::error::ProposeError;
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Codec, OnDisk};
use quorate_replica::wire::group::{MAX_GROUP_LEN, decode_results, encode_command};
use quorate_store::MemoryStore;

use crate::support::{definition, propose, summary};

const MIB: u64 = 1 << 20;

struct Node(Applier<Registry>);

impl Node {
    /// A node with the machine `m`, whose context has 250 KB. In `Loop`, a timer is always overdue.
    fn new() -> Node {
        let mut registry = Registry::with_store(MemoryStore::new(), 0, Limits::default());
        registry.open(Path::new("")).unwrap();
        let mut node = Node(Applier::new(registry, Level::FIRST, SessionLimits::default()));
        node.apply(&[define_large(1)]);
        node
    }

    /// Applies one entry, and returns the replies to the commands that fitted in it.
    fn apply(&mut self, commands: &[Command]) -> Vec<Reply> {
        let mut body = Vec::new();
        for command in commands {
            let mut bytes = Vec::new();
            command.encode(&mut bytes);
            body.extend(encode_command(None, &bytes).unwrap());
        }
        let group = CommandEnvelope {
            kind: CommandKind::Group,
            body: body.into(),
            ..CommandEnvelope::default()
        };
        let results = decode_results(&self.apply_entry(&group)).unwrap();
        let fitted = results.into_iter().filter(|result| *result != Err(ProposeError::EntryFull));
        fitted.map(|result| Reply::decode(&result.unwrap()).unwrap()).collect()
    }

    fn apply_entry(&mut self, envelope: &CommandEnvelope) -> Bytes {
        let id = EntryId::new(1, self.0.applied().index.0 + 1);
        let payload = Payload::Command(envelope.encode().unwrap());
        let entry = Entry { id, timestamp_ms: 1_000, uptime_ms: 0, payload };
        let waiter = Waiter {
            index: id.index,
            ticket: Ticket(1),
            forwarded: false,
            resent: false,
            trace: None,
        };
        let mut applied = self.0.apply(ApplyBatch { entries: vec![entry], waiters: vec![waiter] });
        applied.responses.remove(0).outcome.unwrap()
    }

    /// Like `apply`. Returns how many commands fitted, and by how many bytes memory has grown.
    fn measure(&mut self, commands: &[Command]) -> (usize, u64) {
        let before = self.0.state().unsaved_bytes();
        let feed_before = self.0.state().storage_usage().feed_bytes;
        let fitted = self.apply(commands).len();
        // Small events are in the open block, which is not among the unsaved changes yet.
        let event_bytes = self.0.state().storage_usage().feed_bytes - feed_before;
        (fitted, event_bytes.max(self.0.state().unsaved_bytes() - before))
    }
}

fn define(text: &str) -> Command {
    let definition = definition(text);
    Command::force_define(&definition)
}

fn define_large(version: u64) -> Command {
    let text = "x".repeat(250_000);
    define(&format!(
        r#"
        format = 1
        machine = "m"
        version = {version}
        initial = "Idle"
        context.text = {{ type = "list", items = "string", default = ["{text}"] }}
        states.Idle.on.touch = "Idle"
        states.Idle.on.go = "Loop"
        states.Loop.on.stop = "Idle"
        states.Loop.after.0ms = {{ target = "Loop", reenter = true }}
        "#
    ))
}

fn bulk(event: &str) -> Command {
    Command::Bulk(BulkCommand { machine: "m".into(), ..super::bulk::propose(event) })
}

fn migrate() -> Command {
    Command::Migrate(MigrateCommand::new("m"))
}

fn create(machine: &str, id: usize) -> Command {
    Command::Create { machine: machine.to_owned(), id: id.to_string(), context: None }
}

/// Regression test: each line had a full budget, so this entry of 6 KB wrote hundreds of megabytes.
///
/// Threat: a client exhausts the nodes' memory with commands that make large changes.
#[test]
fn lines_that_find_a_timer_overdue_end_their_entry() {
    let mut node = Node::new();
    node.apply(&[create("m", 0)]);
    let lines = [propose("m/0 go"), propose("m/0 stop")].into_iter().cycle();
    let (fitted, bytes) = node.measure(&lines.take(MAX_GROUP_LEN).collect::<Vec<_>>());
    assert!(bytes < 8 * MIB, "{bytes} bytes");
    assert_eq!(fitted, 2);
}

#[test]
fn lines_that_write_large_contexts_end_their_entry() {
    let creations: Vec<_> = (0..MAX_GROUP_LEN).map(|id| create("m", id)).collect();
    let (fitted, bytes) = Node::new().measure(&creations);
    assert!(bytes < 8 * MIB, "{bytes} bytes");
    assert!(fitted > 1, "{fitted}");
}

#[test]
fn ordinary_lines_share_one_entry_even_after_a_full_one() {
    let mut node = Node::new();
    let creations: Vec<_> = (0..MAX_GROUP_LEN).map(|id| create("lifecycle", id)).collect();
    assert_eq!(node.apply(&creations).len(), MAX_GROUP_LEN);
}

#[test]
fn a_line_that_starts_within_the_budget_is_not_cut_short() {
    let mut node = Node::new();
    let transaction =
        |ids: std::ops::Range<usize>| Command::Transact(ids.map(|id| create("m", id)).collect());
    let replies = node.apply(&[transaction(0..10), transaction(10..20), transaction(20..30)]);
    let created: Vec<_> = replies.iter().map(|it| summary(it).matches("created").count()).collect();
    assert_eq!(created, [10, 10]);
}

/// The server puts no such commands into groups, but the log may contain anything.
#[test]
fn a_command_with_a_budget_of_its_own_ends_its_entry() {
    let mut node = Node::new();
    for command in [
        define("format = 1\nmachine = 'other'\nversion = 1\ninitial = 'A'\n[states.A]"),
        Command::Drop { machine: "other".into(), force: true },
        bulk("touch"),
        migrate(),
        Command::Task(TaskCommand {
            machine: "m".into(),
            operation: Operation::Poll { reports: Vec::new(), request: None },
        }),
    ] {
        assert_eq!(node.apply(&[command.clone(), command.clone()]).len(), 1, "{command:?}");
    }
}

/// Changing each of the instances once would write 8 MB.
///
/// Threat: a client exhausts the nodes' memory with commands that make large changes.
#[test]
fn every_kind_of_entry_writes_a_bounded_amount() {
    const INSTANCES: usize = 32;
    let mut node = Node::new();
    for id in 0..INSTANCES {
        node.apply(&[create("m", id)]);
    }
    let touches: Vec<_> = (0..INSTANCES).map(|id| propose(&format!("m/{id} touch"))).collect();
    for (kind, commands) in [
        ("proposals", touches.clone()),
        ("transactions", vec![Command::Transact(touches[..8].to_vec()); 4]),
        ("definitions", vec![define_large(2); 2]),
        ("migration steps", vec![migrate(); 4]),
        ("bulk steps", vec![bulk("go"); 4]),
    ] {
        let (_, bytes) = node.measure(&commands);
        assert!((1..5 * MIB).contains(&bytes), "{kind}: {bytes} bytes");
    }
    let before = node.0.state().unsaved_bytes();
    node.apply_entry(&CommandEnvelope { kind: CommandKind::Wake, ..CommandEnvelope::default() });
    let bytes = node.0.state().unsaved_bytes() - before;
    assert!((1..5 * MIB).contains(&bytes), "timers: {bytes} bytes");
}
