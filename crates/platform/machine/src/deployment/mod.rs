//! Adds definitions and deletes machines without breaking the versions in use
//! (`docs/reference/deployments.md`, ADR 100).
//!
//! [`Database::decide`] changes nothing. The command carries out its decision, and a dry run describes
//! it.
//!
//! | file | contents |
//! |---|---|
//! | `command` | what enters and leaves the log |
//! | `usage` | which versions are in use, and which of them can meet |
//! | `check` | compares those pairs, and rates their misfits |
//! | `plan` | describes a decision for people |

mod check;
mod command;
mod plan;
mod usage;

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::Hash;
use quorate_definition::link::{Contact, Misfit};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use self::check::Finding;
pub use self::check::FindingSeverity;
pub use self::command::{CanonicalDefinition, DefineCommand, Defined};
use crate::catalog::{Catalog, DefineOutcome, verify_and_parse};
use crate::instance::Database;

/// The work that a deployment may spend on compiling its definitions, and again on checking them.
const BUDGET: usize = 2_000_000;

/// What a [`DefineCommand`] does, unless a single definition or a limit rules it out.
struct Decision {
    reply: Defined,
    /// In the order of the command.
    definitions: Vec<Arc<Definition>>,
    /// Those that are new, in the order in which they are added.
    added: Vec<Arc<Definition>>,
    findings: Vec<Finding>,
    /// Whether the budget has sufficed for all checks.
    is_complete: bool,
}

impl Database {
    /// Applies a valid command on behalf of `author`.
    pub(crate) fn deploy(
        &mut self,
        entry: &Context,
        command: &DefineCommand,
        author: Option<&str>,
    ) -> Defined {
        let Decision { reply, added, .. } = match self.decide(command, author) {
            Ok(decision) => decision,
            Err(refusal) => return *refusal,
        };
        if reply.outcome == DefineOutcome::New {
            added.iter().for_each(|definition| self.define(entry, definition, author));
        }
        reply
    }

    fn decide(
        &self,
        command: &DefineCommand,
        author: Option<&str>,
    ) -> Result<Decision, Box<Defined>> {
        let definitions = compile(command).map_err(|outcome| Defined::new(outcome, None))?;
        let mut order: Vec<_> = definitions.iter().enumerate().collect();
        order.sort_by_key(|(_, definition)| definition.version());
        let mut after = self.catalog.clone();
        let mut added = Vec::new();
        let mut created = vec![false; definitions.len()];
        for (position, definition) in order {
            if self.stage(&mut after, definition, author)? {
                created[position] = true;
                added.push(Arc::clone(definition));
            }
        }

        let meter = Meter::new(BUDGET);
        let findings = check::findings(self, &after, &definitions, &meter);
        let is_complete = !meter.is_exhausted();
        let count = |severity| findings.iter().filter(|it| it.severity == severity).count() as u64;
        let breaks = count(FindingSeverity::Break);
        let warnings = count(FindingSeverity::Warning) + u64::from(!is_complete);
        // Applying definitions again must succeed, whatever has become of the other machines.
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
        Ok(Decision { reply, definitions, added, findings, is_complete })
    }

    /// Adds a definition to a copy of the catalog, and returns whether it is new.
    fn stage(
        &self,
        catalog: &mut Catalog,
        definition: &Arc<Definition>,
        author: Option<&str>,
    ) -> Result<bool, Box<Defined>> {
        let outcome = self.check_definition(catalog, definition, author);
        if outcome == DefineOutcome::Unchanged {
            return Ok(false);
        }
        if outcome != DefineOutcome::New {
            return Err(Defined::new(outcome, Some(definition)).into());
        }
        catalog.add_in_memory(definition, author);
        Ok(true)
    }
}

impl Database {
    /// Implements [`check_deployment`](crate::check_deployment) on an empty database.
    pub(crate) fn check_deployment(&self, definitions: &[Arc<Definition>]) -> Vec<FileFinding> {
        let mut sorted = definitions.to_vec();
        sorted.sort_by_key(|definition| definition.version());
        let mut after = self.catalog.clone();
        let mut found = Vec::new();
        for definition in &sorted {
            let outcome = self.check_definition(&after, definition, None);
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
            let misfit = Misfit::new(path, Contact::Migration, message, "correct one of them");
            found.push(FileFinding {
                hash: definition.hash(),
                severity: FindingSeverity::Break,
                misfit,
            });
        }
        let findings = check::findings(self, &after, &sorted, &Meter::new(usize::MAX));
        let between_files = findings.into_iter().filter(|it| it.to.version.is_some());
        found.extend(between_files.filter_map(|Finding { severity, misfit, from, .. }| {
            let hash = after.known(&from.machine).definition(from.version?).hash();
            Some(FileFinding { hash, severity, misfit })
        }));
        found
    }
}

/// A finding about one of several definitions.
#[derive(Debug)]
pub struct FileFinding {
    /// The hash of that definition.
    pub hash: Hash,
    /// How serious it is.
    pub severity: FindingSeverity,
    /// The key, the problem and the way forward.
    pub misfit: Misfit,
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
