//! Parses `MACHINE/ID`. The first `/` is the separator, so an id may contain more slashes.

use crate::error::CliError;

/// A parsed `MACHINE/ID` argument, which names one instance of a state machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) machine: String,
    pub(crate) id: String,
}

impl Target {
    /// Parses a command-line argument of the form `MACHINE/ID`.
    pub(crate) fn parse(text: &str) -> Result<Target, CliError> {
        match split(text)? {
            (machine, Some(id)) => Ok(Target { machine, id }),
            (machine, None) => Err(CliError::usage(format!("`{machine}` names a machine, but no instance"))
                .hint(format!("write MACHINE/ID, as in {machine}/42"))),
        }
    }
}

/// Reads `MACHINE` or `MACHINE/ID`.
pub(crate) fn split(text: &str) -> Result<(String, Option<String>), CliError> {
    let (machine, id) = match text.split_once('/') {
        Some((machine, id)) => (machine, Some(id)),
        None => (text, None),
    };
    let wrong = |why: String| {
        CliError::usage(format!("`{text}`: {why}")).hint("write MACHINE/ID, as in lifecycle/42")
    };
    quorate_machine::check_name(machine).map_err(wrong)?;
    if let Some(id) = id {
        quorate_machine::check_id(id).map_err(wrong)?;
    }
    Ok((machine.to_owned(), id.map(str::to_owned)))
}
