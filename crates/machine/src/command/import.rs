//! Creations and proposals that bring in records from another system.

use quorate_api::history::MAX_ORIGINAL_TIME_MS;
use quorate_definition::check_path;

use super::error::{CheckError, malformed};
use super::{Command, ProposeCommand, check_instance, check_json};

/// A creation or a proposal that repeats what happened in another system. It can bypass the
/// definition and backdate the history, so the server accepts it only from operators.
///
/// An original time is in milliseconds since the Unix epoch, up to the end of the year 9999. It is
/// recorded beside the log time. `now` and timers always use the log time.
///
/// ```
/// use quorate_machine::{Command, ImportCommand};
///
/// let import = ImportCommand::Instance {
///     machine: "lifecycle".into(),
///     id: "7".into(),
///     context: None,
///     state: Some("Stopped".into()),
///     original_time_ms: Some(1_704_164_645_000),
/// };
/// assert!(Command::Import(import).check().is_ok());
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImportCommand {
    /// Like [`Command::Create`].
    Instance {
        /// The machine's name.
        machine: String,
        /// The instance's id.
        id: String,
        /// The context values that differ from the defaults, as a JSON object.
        context: Option<String>,
        /// The present state. The instance rests there with exactly the given context: no
        /// assignment or eventless transition runs. Limits apply, and timers start.
        state: Option<String>,
        /// When the instance was created.
        original_time_ms: Option<u64>,
    },
    /// Like [`Command::Propose`].
    Event {
        /// The proposal. An instance that it creates has the same original time.
        proposal: ProposeCommand,
        /// When the event happened.
        original_time_ms: u64,
    },
}

impl Command {
    /// Builds a creation, which is an import if it has a `state` or an original time.
    pub fn creation(
        machine: String,
        id: String,
        context: Option<String>,
        state: Option<String>,
        original_time_ms: Option<u64>,
    ) -> Command {
        if state.is_none() && original_time_ms.is_none() {
            return Command::Create { machine, id, context };
        }
        Command::Import(ImportCommand::Instance { machine, id, context, state, original_time_ms })
    }

    /// Builds a proposal, which is an import if it has an original time.
    pub fn proposal(proposal: ProposeCommand, original_time_ms: Option<u64>) -> Command {
        match original_time_ms {
            Some(original_time_ms) => {
                Command::Import(ImportCommand::Event { proposal, original_time_ms })
            }
            None => Command::Propose(proposal),
        }
    }
}

impl ImportCommand {
    /// The machine's name.
    pub fn machine(&self) -> &str {
        match self {
            ImportCommand::Instance { machine, .. } => machine,
            ImportCommand::Event { proposal, .. } => &proposal.machine,
        }
    }

    pub(super) fn check(&self) -> Result<(), CheckError> {
        let time_ms = match self {
            ImportCommand::Instance { machine, id, context, state, original_time_ms } => {
                check_instance(machine, id)?;
                context.as_ref().map_or(Ok(()), |context| check_json("context", context))?;
                state.as_deref().map_or(Ok(()), check_path).map_err(malformed("state"))?;
                original_time_ms.unwrap_or_default()
            }
            ImportCommand::Event { proposal, original_time_ms } => {
                proposal.check()?;
                *original_time_ms
            }
        };
        if time_ms > MAX_ORIGINAL_TIME_MS {
            return Err(malformed("original_time_ms")("must be before the year 10000"));
        }
        Ok(())
    }
}
