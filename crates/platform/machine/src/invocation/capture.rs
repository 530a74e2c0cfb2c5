//! Captures: copies of an instance's data, from which a run evaluates its items' inputs later.
//!
//! One transition can open hundreds of runs. They share one capture, which is deleted when the last
//! of them releases it.
//!
//! | key | value |
//! |---|---|
//! | `CAPTURE` number | a [`Capture`] |
//! | `CAPTURE_USAGE` number | its [`Usage`] |

use std::sync::Arc;

use quorate_definition::expr::{Data, Scope};
use quorate_definition::field;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use serde::{Deserialize, Serialize};

use super::record::{Run, definition_of};
use crate::cost::{LOOKUP_COST, record_cost};
use crate::instance::Apply;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};
use crate::task::Template;
use crate::time_zone::TimeZones;

/// A copy of an instance's data from when it entered an invoking state. The invocation's
/// expressions read the copy, so that items that start late do not see later changes.
#[derive(Debug, Serialize, Deserialize)]
struct Capture {
    state: String,
    id: String,
    now_ms: u64,
    created_ms: u64,
    /// The length of each of the instance's streams.
    streams: Vec<u64>,
    #[serde(with = "crate::storage::values")]
    context: Box<[Data]>,
    /// The event that the arguments of a spawn read.
    #[serde(with = "crate::storage::values")]
    event: Box<[Data]>,
    /// The current time zone rules. They are not stored, but filled in when the capture is read.
    #[serde(skip)]
    zones: Arc<TimeZones>,
}

/// The reference count and size of a `Capture`. It is a separate record, so that updating the count
/// does not rewrite the captured context.
#[derive(Debug, Serialize, Deserialize)]
struct Usage {
    runs: usize,
    bytes: u64,
}

impl Capture {
    fn scope<'a>(&'a self, actor: Option<&'a str>, meter: &'a Meter) -> Scope<'a> {
        Scope {
            context: &self.context,
            event: &self.event,
            state: &self.state,
            id: &self.id,
            actor,
            now_ms: self.now_ms,
            created_ms: self.created_ms,
            streams: &self.streams,
            zones: &*self.zones,
            meter,
        }
    }
}

fn capture_key(number: u64) -> Key {
    Key::new(kind::CAPTURE).number(number)
}

fn usage_key(number: u64) -> Key {
    Key::new(kind::CAPTURE_USAGE).number(number)
}

fn read_usage(storage: &Storage, number: u64) -> Usage {
    decode(
        &storage
            .get(&usage_key(number))
            .unwrap_or_else(|| broken_invariant("a capture is missing")),
    )
}

/// Gives `run` a stored copy of `scope`, from which to start items later. The first call stores the
/// copy and sets `shared` to its number, so that further runs share it.
pub(super) fn capture_scope(
    apply: &mut Apply<'_>,
    run: &mut Run,
    scope: &Scope<'_>,
    shared: &mut Option<u64>,
) {
    let number = *shared.get_or_insert_with(|| insert_capture(apply, scope));
    let mut usage = read_usage(&apply.db.storage, number);
    usage.runs += 1;
    apply.db.storage.put(usage_key(number), to_slice(&usage));
    run.capture = Some(number);
}

fn insert_capture(apply: &mut Apply<'_>, scope: &Scope<'_>) -> u64 {
    let number = apply.db.next_capture_number();
    let record = to_slice(&Capture {
        state: scope.state.to_owned(),
        id: scope.id.to_owned(),
        now_ms: scope.now_ms,
        created_ms: scope.created_ms,
        streams: scope.streams.to_vec(),
        context: scope.context.into(),
        event: scope.event.into(),
        zones: Arc::clone(&apply.db.zones),
    });
    apply.meter.charge(record_cost(record.len()));
    let usage = Usage { runs: 0, bytes: record.len() as u64 };
    apply.db.quota.resize(0, usage.bytes);
    apply.db.storage.insert(capture_key(number), record);
    apply.db.storage.insert(usage_key(number), to_slice(&usage));
    number
}

/// Calls `work` with a run's invocation and the expression scope that was saved when the run
/// opened. Panics if the run has no saved scope, or its machine was deleted.
pub(super) fn with_capture<T>(
    apply: &mut Apply<'_>,
    run: &mut Run,
    work: impl FnOnce(&mut Apply<'_>, &mut Run, Template<'_>) -> T,
) -> T {
    let (Some(definition), Some(number)) = (definition_of(apply, run).cloned(), run.capture) else {
        broken_invariant("a run has no template")
    };
    let (capture, actor) = (read_capture(apply, number), run.actor.clone());
    let scope = capture.scope(actor.as_deref(), apply.meter);
    let declared = definition.invocation(run.declaration.id);
    work(apply, run, Template { definition: &definition, declared, scope })
}

fn read_capture(apply: &Apply<'_>, number: u64) -> Capture {
    let record = apply
        .db
        .storage
        .get(&capture_key(number))
        .unwrap_or_else(|| broken_invariant("a capture is missing"));
    let capture = Capture { zones: Arc::clone(&apply.db.zones), ..decode(&record) };
    apply.meter.charge(
        LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT + field::size_cost(&capture.context),
    );
    capture
}

pub(super) fn release_capture(apply: &mut Apply<'_>, run: &mut Run) {
    let Some(number) = run.capture.take() else { return };
    apply.meter.charge(LOOKUP_COST);
    let mut usage = read_usage(&apply.db.storage, number);
    usage.runs -= 1;
    if usage.runs > 0 {
        return apply.db.storage.put(usage_key(number), to_slice(&usage));
    }
    apply.db.quota.resize(usage.bytes, 0);
    apply.db.storage.delete(capture_key(number));
    apply.db.storage.delete(usage_key(number));
}

pub(super) fn audit_captures(storage: &Storage, runs: &[Run], audit: &mut Audit) {
    let mut numbers: Vec<u64> = runs.iter().filter_map(|run| run.capture).collect();
    numbers.sort_unstable();
    for users in numbers.chunk_by(|a, b| a == b) {
        let usage = read_usage(storage, users[0]);
        audit.compare("runs of a capture", usage.runs, users.len());
        audit.quota_bytes += usage.bytes;
        audit.expect_key(capture_key(users[0]));
        audit.expect_key(usage_key(users[0]));
    }
}
