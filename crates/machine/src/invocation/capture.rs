//! The copy of an instance from which its fan-outs create their items.
//!
//! One transition can start hundreds of fan-outs. They share one copy, which goes with the last.
//!
//! | key | value |
//! |---|---|
//! | `SNAPSHOT` instance, revision | a [`Snapshot`] |
//! | `SNAPSHOT_USAGE` instance, revision | its [`Usage`] |

use quorate_definition::expr::Data;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, JSON_BYTES_PER_UNIT};
use quorate_definition::{StateId, field};
use serde::{Deserialize, Serialize};

use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::events::Origin;
use crate::instance::Apply;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

/// What the expressions of a fan-out read: the parent as it was when it entered the state. Items
/// can start much later, and must not depend on what has happened to it since.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) leaf: StateId,
    pub(crate) actor: Option<String>,
    pub(crate) now_ms: u64,
    pub(crate) created_ms: u64,
    #[serde(with = "crate::storage::values")]
    pub(crate) context: Box<[Data]>,
}

/// It is stored apart, so that counting down does not rewrite the context.
#[derive(Debug, Serialize, Deserialize)]
struct Usage {
    /// The number of fan-outs that have not ended, including those that are yet to start.
    fan_outs: usize,
    /// What the snapshot adds to the storage quota.
    bytes: u64,
}

fn key_of(kind: u8, parent: &Origin) -> Key {
    Key::new(kind).number(parent.instance.created.0).number(parent.revision)
}

impl Apply<'_> {
    /// Stores the snapshot for the `fan_outs` that one revision of a parent starts.
    pub(super) fn insert_snapshot(
        &mut self,
        parent: &Origin,
        snapshot: &Snapshot,
        fan_outs: usize,
    ) {
        // Unlike a passing copy, it takes memory until the next checkpoint. So it costs as much as the
        // same data does in the event log.
        self.meter
            .charge(2 * INDEX_ENTRY_COST + field::bytes(&snapshot.context) / JSON_BYTES_PER_UNIT);
        let record = to_slice(snapshot);
        let usage = Usage { fan_outs, bytes: record.len() as u64 };
        self.db.quota.resize(0, usage.bytes);
        self.db.storage.insert(key_of(kind::SNAPSHOT, parent), record);
        self.db.storage.insert(key_of(kind::SNAPSHOT_USAGE, parent), to_slice(&usage));
    }

    pub(crate) fn read_snapshot(&self, parent: &Origin) -> Snapshot {
        let record = self.db.storage.get(&key_of(kind::SNAPSHOT, parent));
        let record = record.unwrap_or_else(|| broken_invariant("a snapshot is missing"));
        let snapshot: Snapshot = decode(&record);
        let size_cost = field::size_cost(&snapshot.context);
        self.meter.charge(LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT + size_cost);
        snapshot
    }

    /// Notes that one fan-out no longer needs its snapshot.
    pub(crate) fn release_snapshot(&mut self, parent: &Origin) {
        self.meter.charge(LOOKUP_COST);
        let mut usage = snapshot_usage(&self.db.storage, parent);
        usage.fan_outs -= 1;
        if usage.fan_outs > 0 {
            return self.db.storage.put(key_of(kind::SNAPSHOT_USAGE, parent), to_slice(&usage));
        }
        self.db.quota.resize(usage.bytes, 0);
        self.db.storage.delete(key_of(kind::SNAPSHOT, parent));
        self.db.storage.delete(key_of(kind::SNAPSHOT_USAGE, parent));
    }
}

fn snapshot_usage(storage: &Storage, parent: &Origin) -> Usage {
    let record = storage.get(&key_of(kind::SNAPSHOT_USAGE, parent));
    decode(&record.unwrap_or_else(|| broken_invariant("a snapshot is missing")))
}

/// `parents` has the origin of each fan-out that has not ended.
pub(crate) fn audit_snapshots(storage: &Storage, mut parents: Vec<Origin>, audit: &mut Audit) {
    let id = |parent: &Origin| (parent.instance.created, parent.revision);
    parents.sort_by_key(id);
    for users in parents.chunk_by(|a, b| id(a) == id(b)) {
        let usage = snapshot_usage(storage, &users[0]);
        audit.compare("fan-outs of a snapshot", usage.fan_outs, users.len());
        audit.quota_bytes += usage.bytes;
        audit.expect_key(key_of(kind::SNAPSHOT, &users[0]));
        audit.expect_key(key_of(kind::SNAPSHOT_USAGE, &users[0]));
    }
}
