//! Decides whether a definition can be added.

use quorate_definition::meter::Meter;
use quorate_definition::{Definition, Hash};
use serde::{Deserialize, Serialize};

use super::Catalog;
use super::machine::Machine;
use crate::limits::{Limits, MAX_STATES_IN_USE};

/// The maximum size of the definitions of one command in canonical form, in bytes.
pub const MAX_DEFINITION_BYTES: usize = 1024 * 1024;

/// The outcome of a command that adds definitions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DefineOutcome {
    /// At least one definition was added. New instances use it.
    New,
    /// The registry already has exactly these definitions, so nothing changed.
    Unchanged,
    /// The definition was not added, because the registry already has a different definition with
    /// the same machine name and version.
    VersionTaken {
        /// The hash of the existing definition.
        hash: Hash,
    },
    /// The definition was not added, because the registry already has a newer version of this
    /// machine.
    NotNewer {
        /// The newest version of the machine.
        latest: u64,
    },
    /// The hash in the command does not match the definition.
    HashMismatch {
        /// The hash that the registry computed from the definition's text.
        actual: Hash,
    },
    /// The text is not a definition in canonical form.
    /// [`Definition::from_canonical_json`](crate::Definition::from_canonical_json) returns the
    /// error.
    Invalid,
    /// `migrate.states` renames a state that the older version does not have.
    UnknownOldState {
        /// The first unknown name.
        state: String,
        /// The older version, from `migrate.from`.
        version: u64,
    },
    /// The registry has reached its limit of definitions.
    LimitReached {
        /// The maximum number of definitions.
        max_definitions: usize,
    },
    /// The principal has used its fair share of the limit on the number or memory of definitions.
    ShareReached {
        /// The number of definitions that the principal has added.
        held: usize,
    },
    /// The new version and the versions that have instances would together exceed
    /// [`MAX_STATES_IN_USE`](crate::MAX_STATES_IN_USE).
    TooManyStatesInUse,
    /// The storage quota is used up, or the definitions have reached their total size limit.
    Full {
        /// The limit that was reached, in bytes.
        max_bytes: u64,
    },
    /// The free disk space in the cluster is below the watermark.
    DiskSpaceLow,
    /// The definitions are incompatible with a version in use, or with each other.
    Incompatible,
    /// Compiling or checking the definitions exceeds the budget of one log entry.
    TooExpensive,
}

/// Checks that `hash` is the hash of `canonical_json`, then parses that text as a definition.
pub(crate) fn verify_and_parse(
    canonical_json: &str,
    hash: Hash,
    meter: &Meter,
) -> Result<Definition, DefineOutcome> {
    let actual = Hash::of(&[canonical_json.as_bytes()]);
    if actual != hash {
        return Err(DefineOutcome::HashMismatch { actual });
    }
    Definition::from_canonical_json_metered(canonical_json, meter)
        .map_err(|_| DefineOutcome::Invalid)
}

impl Catalog {
    /// Decides whether a valid definition can be added. `states_in_use` is the number of states in
    /// the machine's versions that have instances.
    pub(crate) fn check(
        &self,
        definition: &Definition,
        author: Option<&str>,
        states_in_use: usize,
        limits: &Limits,
    ) -> DefineOutcome {
        if let Some(machine) = self.get(definition.name()) {
            if let Some(hash) = machine.hash_of(definition.version()) {
                if hash == definition.hash() {
                    return DefineOutcome::Unchanged;
                }
                return DefineOutcome::VersionTaken { hash };
            }
            let latest = machine.latest().version();
            if definition.version() < latest {
                return DefineOutcome::NotNewer { latest };
            }
            if states_in_use + definition.state_count() > MAX_STATES_IN_USE {
                return DefineOutcome::TooManyStatesInUse;
            }
            if let Some((state, version)) = unknown_old_state(machine, definition) {
                return DefineOutcome::UnknownOldState { state, version };
            }
        }
        self.check_limits(definition, author, limits)
    }

    /// Checks the limits on the number and memory of definitions. For fairness, one principal may
    /// not use more than is currently free, so about as much remains for other principals.
    fn check_limits(
        &self,
        definition: &Definition,
        author: Option<&str>,
        limits: &Limits,
    ) -> DefineOutcome {
        let free_definitions = limits.max_definitions.saturating_sub(self.total.definitions);
        let free_bytes = limits.max_definitions_bytes.saturating_sub(self.total.memory_bytes);
        if free_definitions == 0 {
            return DefineOutcome::LimitReached { max_definitions: limits.max_definitions };
        }
        if definition.footprint() > free_bytes {
            return DefineOutcome::Full { max_bytes: limits.max_definitions_bytes };
        }
        let held =
            author.and_then(|author| self.by_author.get(author)).copied().unwrap_or_default();
        if held.definitions + 1 > free_definitions
            || held.memory_bytes + definition.footprint() > free_bytes
        {
            return DefineOutcome::ShareReached { held: held.definitions };
        }
        DefineOutcome::New
    }
}

/// Returns the first state in `migrate.states` that the old version lacks, and that version.
fn unknown_old_state(machine: &Machine, definition: &Definition) -> Option<(String, u64)> {
    definition.migrations().iter().find_map(|migration| {
        let old = &machine.version(migration.from)?.definition;
        let unknown = migration.states.keys().find(|state| old.state(state).is_none())?;
        Some((unknown.clone(), migration.from))
    })
}
