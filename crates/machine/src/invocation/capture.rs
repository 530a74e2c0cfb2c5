//! The copy of an instance from which its fan-outs create their items.
//!
//! One transition can start hundreds of fan-outs. They share one copy, which goes with the last.
//!
//! | key | value |
//! |---|---|
//! | `CAPTURE` instance, revision | a [`Capture`] |
//! | `CAPTURE_USAGE` instance, revision | its [`Usage`] |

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
pub(crate) struct Capture {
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
    /// What the capture adds to the storage quota.
    bytes: u64,
}

fn key_of(kind: u8, parent: &Origin) -> Key {
    Key::new(kind).number(parent.instance.created.0).number(parent.revision)
}

impl Apply<'_> {
    /// Stores the capture for the `fan_outs` that one revision of a parent starts.
    pub(super) fn insert_capture(&mut self, parent: &Origin, capture: &Capture, fan_outs: usize) {
        // Unlike a passing copy, it takes memory until the next checkpoint. So it costs as much as the
        // same data does in the event log.
        self.meter
            .charge(2 * INDEX_ENTRY_COST + field::bytes(&capture.context) / JSON_BYTES_PER_UNIT);
        let record = to_slice(capture);
        let usage = Usage { fan_outs, bytes: record.len() as u64 };
        self.db.quota.resize(0, usage.bytes);
        self.db.storage.insert(key_of(kind::CAPTURE, parent), record);
        self.db.storage.insert(key_of(kind::CAPTURE_USAGE, parent), to_slice(&usage));
    }

    pub(crate) fn read_capture(&self, parent: &Origin) -> Capture {
        let record = self.db.storage.get(&key_of(kind::CAPTURE, parent));
        let record = record.unwrap_or_else(|| broken_invariant("a capture is missing"));
        let capture: Capture = decode(&record);
        let size_cost = field::size_cost(&capture.context);
        self.meter.charge(LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT + size_cost);
        capture
    }

    /// Notes that one fan-out no longer needs its capture.
    pub(crate) fn release_capture(&mut self, parent: &Origin) {
        self.meter.charge(LOOKUP_COST);
        let mut usage = capture_usage(&self.db.storage, parent);
        usage.fan_outs -= 1;
        if usage.fan_outs > 0 {
            return self.db.storage.put(key_of(kind::CAPTURE_USAGE, parent), to_slice(&usage));
        }
        self.db.quota.resize(usage.bytes, 0);
        self.db.storage.delete(key_of(kind::CAPTURE, parent));
        self.db.storage.delete(key_of(kind::CAPTURE_USAGE, parent));
    }
}

fn capture_usage(storage: &Storage, parent: &Origin) -> Usage {
    let record = storage.get(&key_of(kind::CAPTURE_USAGE, parent));
    decode(&record.unwrap_or_else(|| broken_invariant("a capture is missing")))
}

/// `parents` has the origin of each fan-out that has not ended.
pub(crate) fn audit_captures(storage: &Storage, mut parents: Vec<Origin>, audit: &mut Audit) {
    let id = |parent: &Origin| (parent.instance.created, parent.revision);
    parents.sort_by_key(id);
    for users in parents.chunk_by(|a, b| id(a) == id(b)) {
        let usage = capture_usage(storage, &users[0]);
        audit.compare("fan-outs of a capture", usage.fan_outs, users.len());
        audit.quota_bytes += usage.bytes;
        audit.expect_key(key_of(kind::CAPTURE, &users[0]));
        audit.expect_key(key_of(kind::CAPTURE_USAGE, &users[0]));
    }
}
