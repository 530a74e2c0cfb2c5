//! `Define`: adds a version of a machine.

use std::sync::Arc;

use quorate_definition::{Definition, Hash};
use quorate_replica::state_machine::Context;

use crate::command::reply::{DefineOutcome, Defined, Reply};
use crate::limits::MAX_STATES_IN_USE;
use crate::registry::Registry;
use crate::store::event::{Details, Event, EventKind};
use crate::store::principals::principal_of;

impl Registry {
    pub(crate) fn define(&mut self, context: &Context, canonical_json: &str, hash: Hash) -> Reply {
        let (outcome, machine, version) = match verify_and_parse(canonical_json, hash) {
            Ok(definition) => {
                let (name, version) = (definition.name().to_owned(), definition.version());
                let author = context.actor.as_deref().map(principal_of);
                let outcome = self.outcome_of(&definition, author);
                if outcome == DefineOutcome::New {
                    let definition = Arc::new(definition);
                    self.view.add_version(&definition, author);
                    let event = Event::new(context, &definition, EventKind::Defined);
                    let details = Details::of(context, None);
                    self.view.append(Event { details, ..event }, |bytes| bytes);
                    self.view.plan_indexes(&name);
                }
                (outcome, name, version)
            }
            Err(outcome) => (outcome, String::new(), 0),
        };
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Defined(Defined { outcome, machine, version, hash, index, term })
    }

    /// Decides whether a valid definition can be added.
    fn outcome_of(&self, definition: &Definition, author: Option<&str>) -> DefineOutcome {
        if let Some(machine) = self.head.machines.get(definition.name()) {
            if let Some(existing) = machine.find_definition(definition.version()) {
                return if existing.hash() == definition.hash() {
                    DefineOutcome::Unchanged
                } else {
                    DefineOutcome::VersionTaken { hash: existing.hash() }
                };
            }
            let latest = machine.latest().version();
            if definition.version() < latest {
                return DefineOutcome::NotNewer { latest };
            }
            let in_use: usize = machine.versions_in_use().map(|old| old.state_count()).sum();
            if in_use + definition.state_count() > MAX_STATES_IN_USE {
                return DefineOutcome::TooManyStatesInUse;
            }
        }
        if let Some((state, version)) = self.unknown_old_state(definition) {
            return DefineOutcome::UnknownOldState { state, version };
        }
        let definitions: usize =
            self.head.machines.values().map(|machine| machine.versions.len()).sum();
        if definitions >= self.limits.max_definitions {
            return DefineOutcome::LimitReached { max_definitions: self.limits.max_definitions };
        }
        let versions = self.head.machines.values().flat_map(|machine| machine.versions.values());
        let held = versions.filter(|it| author.is_some() && it.author.as_deref() == author).count();
        if held >= self.limits.max_definitions - definitions {
            return DefineOutcome::ShareReached { held };
        }
        for (bytes, max_bytes) in [
            (self.head.used_bytes(), self.head.settings.quota_bytes),
            (self.head.totals.definitions_bytes, self.limits.max_definitions_bytes),
        ] {
            if bytes >= max_bytes {
                return DefineOutcome::Full { max_bytes };
            }
        }
        DefineOutcome::New
    }

    /// Returns the first state in `migrate.states` that the old version lacks, and that version.
    fn unknown_old_state(&self, definition: &Definition) -> Option<(String, u64)> {
        let migration = definition.migration()?;
        let old = self.head.machines.get(definition.name())?.find_definition(migration.from)?;
        let unknown = migration.states.keys().find(|state| old.state(state).is_none())?;
        Some((unknown.clone(), migration.from))
    }
}

/// Checks that `hash` is the hash of `canonical_json`, then parses that text as a definition.
fn verify_and_parse(canonical_json: &str, hash: Hash) -> Result<Definition, DefineOutcome> {
    let actual = Hash::of(&[canonical_json.as_bytes()]);
    if actual != hash {
        return Err(DefineOutcome::HashMismatch { actual });
    }
    Definition::from_canonical_json(canonical_json).map_err(|_| DefineOutcome::Invalid)
}
