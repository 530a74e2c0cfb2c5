//! Adds definitions and deletes machines without breaking the versions in use
//! (`docs/reference/deployments.md`, ADR 20).
//!
//! `decide_deployment` computes the effect of a deployment without changing anything. The command
//! then applies that effect, whereas a dry run only describes it.
//!
//! | file | contents |
//! |---|---|
//! | `command` | what enters and leaves the log |
//! | `usage` | which versions are in use, and which of them can interact |
//! | `check` | compares those pairs, and rates their incompatibilities |
//! | `plan` | describes a deployment for a dry run |

mod check;
mod command;
mod plan;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::Hash;
use quorate_definition::link::{Contact, Incompatibility};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use self::check::Finding;
pub use self::check::FindingSeverity;
pub(crate) use self::check::incompatible_messages;
pub use self::command::{CanonicalDefinition, DefineCommand, Defined};
pub(crate) use self::plan::plan_deployment;
pub(crate) use self::usage::{check_unneeded, dependents, versions_in_use};
use crate::catalog::{Catalog, DefineOutcome, verify_and_parse};
use crate::instance::Database;

/// The budget for compiling a deployment's definitions. Their compatibility checks have as much.
const BUDGET: usize = 2_000_000;

/// The computed effect of a [`DefineCommand`] whose definitions are each valid and within limits.
struct Decision {
    reply: Defined,
    /// All definitions, in the order of the command.
    definitions: Vec<Arc<Definition>>,
    /// The new definitions, in the order in which they are added.
    added: Vec<Arc<Definition>>,
    /// The old versions of each machine that leave memory.
    retired: BTreeMap<String, Vec<u64>>,
    findings: Vec<Finding>,
    /// Whether all compatibility checks finished within the budget.
    is_complete: bool,
}

/// Adds the definitions of a validated `command` on behalf of the principal `author`: all or none.
pub(crate) fn deploy(
    db: &mut Database,
    entry: &Context,
    command: &DefineCommand,
    author: Option<&str>,
) -> Defined {
    let Decision { reply, added, retired, .. } = match decide_deployment(db, command, author) {
        Ok(decision) => decision,
        Err(refusal) => return *refusal,
    };
    if reply.outcome == DefineOutcome::New {
        for (machine, versions) in retired {
            db.catalog.retire(&machine, &versions);
            db.catalog.prune(&mut db.storage, &machine);
        }
        added.iter().for_each(|definition| db.define(entry, definition, author));
    }
    reply
}

fn decide_deployment(
    db: &Database,
    command: &DefineCommand,
    author: Option<&str>,
) -> Result<Decision, Box<Defined>> {
    let definitions = compile(command).map_err(|outcome| Defined::new(outcome, None))?;
    let mut order: Vec<_> = definitions.iter().enumerate().collect();
    order.sort_by_key(|(_, definition)| definition.version());
    let mut after = db.catalog.clone();
    let retired = usage::retirable(db, &definitions);
    retired.iter().for_each(|(machine, versions)| after.retire(machine, versions));
    let mut added = Vec::new();
    let mut created = vec![false; definitions.len()];
    for (position, definition) in order {
        if stage_definition(db, &mut after, definition, author)? {
            created[position] = true;
            added.push(Arc::clone(definition));
        }
    }

    let meter = Meter::new(BUDGET);
    let findings = check::findings(db, &after, &definitions, &meter);
    let is_complete = !meter.is_exhausted();
    let count = |severity| findings.iter().filter(|it| it.severity == severity).count() as u64;
    let breaks = count(FindingSeverity::Break);
    let warnings = count(FindingSeverity::Warning) + u64::from(!is_complete);
    // Reapplying existing definitions always succeeds, even if other machines have changed.
    let outcome = if added.is_empty() {
        DefineOutcome::Unchanged
    } else if command.force || (breaks == 0 && is_complete) {
        DefineOutcome::New
    } else {
        created.clear();
        if breaks > 0 { DefineOutcome::Incompatible } else { DefineOutcome::TooExpensive }
    };
    let first = Some(&*definitions[0]);
    let reply = Defined { created, breaks, warnings, ..Defined::new(outcome, first) };
    Ok(Decision { reply, definitions, added, retired, findings, is_complete })
}

/// Adds a definition to a copy of the catalog, and returns whether it is new.
fn stage_definition(
    db: &Database,
    catalog: &mut Catalog,
    definition: &Arc<Definition>,
    author: Option<&str>,
) -> Result<bool, Box<Defined>> {
    let outcome = db.check_definition(catalog, definition, author);
    if outcome == DefineOutcome::Unchanged {
        return Ok(false);
    }
    if outcome != DefineOutcome::New {
        return Err(Defined::new(outcome, Some(definition)).into());
    }
    catalog.add_in_memory(definition, author);
    Ok(true)
}

/// Implements [`check_deployment`](crate::check_deployment) on an empty database.
pub(crate) fn check_definitions(
    db: &Database,
    definitions: &[Arc<Definition>],
) -> Vec<FileFinding> {
    let mut sorted = definitions.to_vec();
    sorted.sort_by_key(|definition| definition.version());
    let mut after = db.catalog.clone();
    let mut found = Vec::new();
    for definition in &sorted {
        let outcome = db.check_definition(&after, definition, None);
        let (path, message) = if let DefineOutcome::VersionTaken { .. } = outcome {
            ("version", "another definition has the same machine and version".to_owned())
        } else if let DefineOutcome::UnknownOldState { state, version } = outcome {
            ("migrate", format!("{state:?} is not a state of version {version}"))
        } else {
            if outcome != DefineOutcome::Unchanged {
                after.add_in_memory(definition, None);
            }
            continue;
        };
        let incompatibility =
            Incompatibility::new(path, Contact::Migration, message, "correct one of them");
        found.push(FileFinding {
            hash: definition.hash(),
            severity: FindingSeverity::Break,
            incompatibility,
        });
    }
    let findings = check::findings(db, &after, &sorted, &Meter::new(usize::MAX));
    let between_files = findings.into_iter().filter(|it| it.to.version.is_some());
    found.extend(between_files.filter_map(
        |Finding { severity, incompatibility, from, .. }| {
            let hash = after.known(&from.machine).definition(from.version?).hash();
            Some(FileFinding { hash, severity, incompatibility })
        },
    ));
    found
}

/// An incompatibility found in one of several definitions that are checked together.
#[derive(Debug)]
pub struct FileFinding {
    /// The hash of the definition that has the incompatibility.
    pub hash: Hash,
    /// How serious the incompatibility is.
    pub severity: FindingSeverity,
    /// The location in the definition, the problem, and a hint for fixing it.
    pub incompatibility: Incompatibility,
}

fn compile(command: &DefineCommand) -> Result<Vec<Arc<Definition>>, DefineOutcome> {
    let meter = Meter::new(BUDGET);
    let compile = |CanonicalDefinition { canonical_json, hash }: &CanonicalDefinition| {
        if meter.is_exhausted() {
            return Err(DefineOutcome::TooExpensive);
        }
        verify_and_parse(canonical_json, *hash, &meter).map(Arc::new)
    };
    command.definitions.iter().map(compile).collect()
}
