//! The copy of an instance from which its runs start their items.
//!
//! One transition can open hundreds of runs. They share one capture, which goes with the last of them.
//!
//! | key | value |
//! |---|---|
//! | `CAPTURE` number | a [`Capture`] |
//! | `CAPTURE_USAGE` number | its [`Usage`] |

use std::sync::Arc;

use quorate_definition::expr::{Data, Scope};
use quorate_definition::invocation::Template;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, field};
use serde::{Deserialize, Serialize};

use super::record::Run;
use crate::catalog::{Routes, migration_of, renamed_state};
use crate::chart::fields::migrated_context;
use crate::cost::{LOOKUP_COST, VERSION_COST, record_cost};
use crate::instance::Apply;
use crate::job::Declaration;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

/// What the expressions of a run read: the parent as it was when it entered the state. Items can start
/// much later, and must not depend on what has happened to the parent since.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Capture {
    state: String,
    id: String,
    now_ms: u64,
    created_ms: u64,
    #[serde(with = "crate::storage::values")]
    context: Box<[Data]>,
}

/// It is stored apart, so that counting does not rewrite the context.
#[derive(Debug, Serialize, Deserialize)]
struct Usage {
    runs: usize,
    /// What the capture adds to the storage quota.
    bytes: u64,
}

impl Capture {
    pub(super) fn scope<'a>(&'a self, actor: Option<&'a str>, meter: &'a Meter) -> Scope<'a> {
        Scope {
            context: &self.context,
            event: &[],
            state: &self.state,
            id: &self.id,
            actor,
            now_ms: self.now_ms,
            created_ms: self.created_ms,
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

impl Apply<'_> {
    /// Gives a run a capture of `scope`. `shared` has the number of that capture once it is stored.
    pub(super) fn capture(&mut self, run: &mut Run, scope: &Scope<'_>, shared: &mut Option<u64>) {
        let number = *shared.get_or_insert_with(|| self.insert_capture(scope));
        let mut usage = read_usage(&self.db.storage, number);
        usage.runs += 1;
        self.db.storage.put(usage_key(number), to_slice(&usage));
        run.captures.push((number, run.declaration));
    }

    fn insert_capture(&mut self, scope: &Scope<'_>) -> u64 {
        let number = self.db.next_capture_number();
        let record = to_slice(&Capture {
            state: scope.state.to_owned(),
            id: scope.id.to_owned(),
            now_ms: scope.now_ms,
            created_ms: scope.created_ms,
            context: scope.context.into(),
        });
        self.meter.charge(record_cost(record.len()));
        let usage = Usage { runs: 0, bytes: record.len() as u64 };
        self.db.quota.resize(0, usage.bytes);
        self.db.storage.insert(capture_key(number), record);
        self.db.storage.insert(usage_key(number), to_slice(&usage));
        number
    }

    /// Calls `work` with a template for each capture of a run. The run's machine must exist.
    pub(super) fn with_captures<T>(
        &mut self,
        run: &mut Run,
        work: impl FnOnce(&mut Self, &mut Run, &[Template<'_>]) -> T,
    ) -> T {
        let read = |&(number, declaration): &(u64, Declaration)| {
            let (definition, _) = self.resolve(run, declaration);
            let stale_fields = run.stale_fields(definition, self.meter);
            (Arc::clone(definition), declaration.id, self.read_capture(number), stale_fields)
        };
        let captures: Vec<_> = run.captures.iter().map(read).collect();
        let meter = self.meter;
        let actor = run.actor.clone();
        let templates: Vec<_> = captures
            .iter()
            .map(|(definition, id, capture, stale_fields)| Template {
                definition,
                declared: definition.invocation(*id),
                scope: capture.scope(actor.as_deref(), meter),
                stale_fields,
            })
            .collect();
        work(self, run, &templates)
    }

    pub(super) fn read_capture(&self, number: u64) -> Capture {
        let record = self
            .db
            .storage
            .get(&capture_key(number))
            .unwrap_or_else(|| broken_invariant("a capture is missing"));
        let capture: Capture = decode(&record);
        self.meter.charge(
            LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT + field::size_cost(&capture.context),
        );
        capture
    }

    /// Returns the first capture of a run as a migration to `version` would leave it, or `None` if
    /// that fails. The run's machine must exist.
    pub(super) fn migrated_capture(&self, run: &Run, version: u64) -> Option<Capture> {
        let (number, declaration) = run.captures[0];
        let machine = self.db.catalog.known(&run.parent().machine);
        let mut old: &Definition = machine.definition(declaration.version);
        // It has a budget of its own, so that a retry does not fail because of its position in the step.
        let meter = Meter::default();
        let step = |capture: Capture, new| {
            meter.charge(LOOKUP_COST);
            if meter.is_exhausted() {
                return None;
            }
            let scope = capture.scope(None, &meter);
            let context = migrated_context(old, new, migration_of(old, new), &scope).ok()?;
            let state = renamed_state(old, new, &capture.state).into_owned();
            old = new;
            Some(Capture { state, context, ..capture })
        };
        let routes = Routes::new(machine, version);
        let migrated = routes.after(declaration.version).try_fold(self.read_capture(number), step);
        self.meter.charge(VERSION_COST * machine.versions().len() + meter.spent());
        migrated
    }

    pub(super) fn release_captures(&mut self, run: &mut Run) {
        for (number, _) in run.captures.drain(..) {
            self.release_capture(number);
        }
    }

    fn release_capture(&mut self, number: u64) {
        self.meter.charge(LOOKUP_COST);
        let mut usage = read_usage(&self.db.storage, number);
        usage.runs -= 1;
        if usage.runs > 0 {
            return self.db.storage.put(usage_key(number), to_slice(&usage));
        }
        self.db.quota.resize(usage.bytes, 0);
        self.db.storage.delete(capture_key(number));
        self.db.storage.delete(usage_key(number));
    }
}

pub(super) fn audit_captures(storage: &Storage, runs: &[Run], audit: &mut Audit) {
    let mut numbers: Vec<u64> =
        runs.iter().flat_map(|run| &run.captures).map(|(number, _)| *number).collect();
    numbers.sort_unstable();
    for users in numbers.chunk_by(|a, b| a == b) {
        let usage = read_usage(storage, users[0]);
        audit.compare("runs of a capture", usage.runs, users.len());
        audit.quota_bytes += usage.bytes;
        audit.expect_key(capture_key(users[0]));
        audit.expect_key(usage_key(users[0]));
    }
}
