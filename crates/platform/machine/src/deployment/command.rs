//! The command that adds definitions, and its reply.

use quorate_api::deployment::MAX_DEFINITIONS;
use quorate_definition::{Definition, Hash};
use serde::{Deserialize, Serialize};

use crate::catalog::{DefineOutcome, MAX_DEFINITION_BYTES};
use crate::error::{CheckError, at_most, malformed};

/// The command that adds versions of machines atomically: all of them, or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DefineCommand {
    /// 1 to [`MAX_DEFINITIONS`] definitions in any order, of at most [`MAX_DEFINITION_BYTES`]
    /// together.
    pub definitions: Vec<CanonicalDefinition>,
    /// Whether to add the definitions even if they are incompatible with the versions in use.
    pub force: bool,
}

/// A definition in the form in which the Raft log stores it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CanonicalDefinition {
    /// The text of the definition, as [`Definition::canonical_json`] returns it.
    pub canonical_json: String,
    /// The hash of the definition. The registry verifies it.
    pub hash: Hash,
}

/// The reply to a [`DefineCommand`]. [`View::plan_deployment`](crate::View::plan_deployment) has
/// the details.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Defined {
    /// Whether the definitions were added, or why not.
    pub outcome: DefineOutcome,
    /// The machine name of the definition that was refused, or else of the command's first
    /// definition. Empty if a definition could not be parsed.
    pub machine: String,
    /// The version of the definition that `machine` refers to, or 0 if `machine` is empty.
    pub version: u64,
    /// Whether each definition was added, in the order of the command. Empty after a refusal.
    pub created: Vec<bool>,
    /// The number of breaking incompatibilities, which refuse the deployment unless it is forced.
    pub breaks: u64,
    /// The number of warnings.
    pub warnings: u64,
    /// The log index of the command.
    pub index: u64,
    /// The term of the log entry at `index`.
    pub term: u64,
}

impl DefineCommand {
    /// Builds the command from compiled definitions.
    pub fn new<'a>(definitions: impl IntoIterator<Item = &'a Definition>, force: bool) -> Self {
        let definitions = definitions.into_iter().map(|definition| CanonicalDefinition {
            canonical_json: definition.canonical_json().to_owned(),
            hash: definition.hash(),
        });
        DefineCommand { definitions: definitions.collect(), force }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        if !(1..=MAX_DEFINITIONS).contains(&self.definitions.len()) {
            return Err(malformed("definitions")(format!("must be 1 to {MAX_DEFINITIONS}")));
        }
        let bytes = self.definitions.iter().map(|it| it.canonical_json.len()).sum();
        at_most("deployment", bytes, MAX_DEFINITION_BYTES)
    }
}

impl Defined {
    /// Builds a reply that reports no added definitions. The caller sets its log index and term.
    pub(crate) fn new(outcome: DefineOutcome, about: Option<&Definition>) -> Defined {
        Defined {
            outcome,
            machine: about.map_or("", Definition::name).to_owned(),
            version: about.map_or(0, Definition::version),
            created: Vec::new(),
            breaks: 0,
            warnings: 0,
            index: 0,
            term: 0,
        }
    }
}
