//! The applier with its state on disk: idempotency keys in checkpoints, and erased replies.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index, Term};
use quorate_replica::apply::Applier;
use quorate_replica::effect::{ApplyBatch, Waiter};
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, Maintenance, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Context, KeyValue, OnDisk, Snapshot, StateMachine};
use quorate_replica::wire::group::{decode_results, encode_command};
use quorate_store::{MemoryStore, Reader, Table};

const SECRET: &str = "a secret";
/// These commands erase the secret. The second also asks for a compaction.
const ERASE: [&str; 2] = ["erase", "purge"];

/// Replies with each command.
struct Echo {
    table: Table,
    applied: u64,
    compaction_index: u64,
}

impl StateMachine for Echo {
    type Command = String;
    type Reply = String;

    fn apply(&mut self, context: &Context, command: String) -> String {
        self.applied += 1;
        if ERASE.contains(&&*command) {
            self.table.put("erased".into(), "".into());
        }
        if command == ERASE[1] {
            self.compaction_index = context.entry.index.0;
        }
        command
    }

    fn compaction_index(&self) -> Index {
        Index(self.compaction_index)
    }

    fn redact(&self, reply: &mut String) -> bool {
        let is_erased = reply == SECRET && self.table.get(b"erased").unwrap().is_some();
        if is_erased {
            "gone".clone_into(reply);
        }
        is_erased
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        self.table.snapshot()
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.table.restore(source)
    }

    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        Some(&mut self.table)
    }
}

struct Node {
    applier: Applier<Echo>,
    store: MemoryStore,
}

/// The file of a checkpoint.
type File = (SnapshotMeta, Vec<u8>);

impl Node {
    fn open(store: MemoryStore) -> Node {
        let machine = Echo { table: Table::new(store.clone(), 0), applied: 0, compaction_index: 0 };
        let limits = SessionLimits { max_keys_len: 2_000, ..SessionLimits::default() };
        let mut applier = Applier::new(machine, Level::FIRST, limits);
        applier.open(Path::new(""), 1 << 30, false).unwrap();
        Node { applier, store }
    }

    fn new() -> Node {
        let mut node = Node::open(MemoryStore::new());
        node.applier.clear().unwrap();
        let entries = vec![node.entry(Payload::Membership(Membership::default().into()))];
        node.applier.apply(ApplyBatch { entries, waiters: Vec::new() });
        node
    }

    fn restart(&self, (meta, bytes): &File) -> Node {
        let mut node = Node::open(self.store.clone());
        node.applier.resume(meta, &mut &bytes[..]).unwrap();
        node
    }

    fn entry(&self, payload: Payload) -> Entry {
        let id = EntryId::new(1, self.applier.applied().index.0 + 1);
        Entry { id, timestamp_ms: 0, uptime_ms: id.index.0 * 1_000, payload }
    }

    fn apply(&mut self, command: &CommandEnvelope) -> Bytes {
        let entry = self.entry(Payload::Command(command.encode().unwrap()));
        let waiter = Waiter {
            index: entry.id.index,
            ticket: Ticket(1),
            forwarded: false,
            resent: false,
            trace: None,
        };
        let mut result =
            self.applier.apply(ApplyBatch { entries: vec![entry], waiters: vec![waiter] });
        result.responses.remove(0).outcome.unwrap()
    }

    /// Returns the file, and the number of bytes in the records that have changed.
    fn checkpoint(&mut self) -> (File, usize) {
        let addresses = |store: &MemoryStore| -> Vec<_> {
            store.range(b"\0r", b"\0s").map(|entry| entry.unwrap().1).collect()
        };
        // A record that is saved again has a new allocation, even if its bytes are the same.
        let before = addresses(&self.store);
        let checkpoint = self.applier.checkpoint(Term(1));
        let mut bytes = Vec::new();
        (checkpoint.write)(&mut bytes).unwrap();
        (checkpoint.save)().unwrap();
        self.applier.on_checkpoint_finished(true);
        let mut written = addresses(&self.store);
        written.retain(|new| !before.iter().any(|old| old.as_ptr() == new.as_ptr()));
        ((checkpoint.meta, bytes), written.iter().map(|value| value.len()).sum())
    }

    fn records(&self) -> Vec<KeyValue> {
        Table::new(self.store.clone(), 0).records().unwrap()
    }

    fn stores_secret(&self) -> bool {
        self.records().iter().any(|(_, chunk)| String::from_utf8_lossy(chunk).contains(SECRET))
    }
}

fn keyed(key: u64, body: &str) -> CommandEnvelope {
    let request_id = Some(RequestId::Key(key.to_string().into()));
    CommandEnvelope { request_id, body: body.to_owned().into(), ..CommandEnvelope::default() }
}

#[test]
fn a_checkpoint_writes_only_the_idempotency_keys_that_have_changed() {
    let mut node = Node::new();
    let body = "x".repeat(100);
    (0..2_000).for_each(|key| drop(node.apply(&keyed(key, &body))));
    let ((_, file), written) = node.checkpoint();
    assert!(written > 200_000 && file.len() < 1_000, "{written} and {}", file.len());
    let chunks = node.records().len();

    // Each new key evicts an old one. Some rounds start a chunk, and some drop one.
    for round in 0..20 {
        let keys = 2_000 + round * 10..2_000 + (round + 1) * 10;
        keys.for_each(|key| drop(node.apply(&keyed(key, &body))));
        let (file, written) = node.checkpoint();
        assert!((1_000..10_000).contains(&written), "{written}");
        assert!(node.records().len() <= chunks + 1);
        let restarted = node.restart(&file);
        assert!(restarted.applier.sessions() == node.applier.sessions());
        if round % 2 == 0 {
            node = restarted;
        }
    }
    let applied = node.applier.state().applied;
    assert_eq!(node.apply(&keyed(1_000, &body)), body);
    assert_eq!(node.applier.state().applied, applied);
    assert_eq!(node.checkpoint().1, 0);
}

#[test]
fn erased_data_leaves_retries_immediately_and_the_storage_at_a_compaction() {
    for erase in ERASE {
        let mut node = Node::new();
        let body = [SECRET, "other"].map(|body| encode_command(None, body.as_bytes()).unwrap());
        let kind = CommandKind::Group;
        let body = body.concat().into();
        let single = keyed(1, SECRET);
        let group = CommandEnvelope { kind, body, ..keyed(2, "") };
        let assert_replies = |node: &mut Node, reply: &'static str| {
            assert_eq!(node.apply(&single), reply);
            let results = decode_results(&node.apply(&group)).unwrap();
            assert_eq!(results, [Ok(reply.into()), Ok("other".into())]);
        };
        assert_replies(&mut node, SECRET);
        assert_replies(&mut node, SECRET);
        node.checkpoint();
        assert!(node.stores_secret());

        node.apply(&keyed(3, erase));
        if erase == ERASE[0] {
            assert_replies(&mut node, "gone");
            node.apply(&Maintenance::Compact.command());
        }
        let index = node.applier.applied().index;
        assert!(node.applier.is_held(), "the checkpoint is at exactly this entry");
        let (file, _) = node.checkpoint();
        assert!(!node.applier.is_held() && !node.stores_secret());

        let mut node = node.restart(&file);
        assert_eq!(node.applier.compaction(), index);
        assert_replies(&mut node, "gone");
        assert_eq!(node.applier.state().applied, 0, "the requests still count as applied");
    }
}
