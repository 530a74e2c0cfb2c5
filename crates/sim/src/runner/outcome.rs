//! The result of a run, with the messages and exit codes that all subcommands of the simulator share.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::check::{Violation, ViolationKind};
use crate::world::format;
use crate::world::{Report, World};

/// The result of a simulation run.
#[derive(Clone, Debug)]
pub enum Ended {
    /// All rules held.
    Held(Report),
    /// A rule did not hold.
    Broken(Violation),
    /// The code under test panicked with this message.
    Panicked(String),
}

impl Ended {
    /// Returns the process exit code for this result: 0 if all rules held, 10 for a panic, 11 for a broken safety rule, 12 if the cluster made no progress.
    pub fn exit_code(&self) -> u8 {
        match self {
            Ended::Held(_) => 0,
            Ended::Panicked(_) => 10,
            Ended::Broken(violation) => match violation.kind {
                ViolationKind::Safety => 11,
                ViolationKind::Liveness => 12,
            },
        }
    }

    /// The name of the broken rule, or the panic message. Shrinking uses it to recognise the same failure.
    pub fn rule(&self) -> &str {
        match self {
            Ended::Held(_) => "",
            Ended::Broken(violation) => violation.rule,
            Ended::Panicked(message) => message,
        }
    }

    /// The full description of the run's result.
    pub fn story(&self) -> String {
        match self {
            Ended::Held(_) => "all rules held".into(),
            Ended::Broken(violation) => violation.to_string(),
            Ended::Panicked(message) => format!("panic: {message}"),
        }
    }
}

/// Runs a simulation to its end. A panic in the code under test is caught and returned as `Ended::Panicked`.
pub fn attempt(world: &mut World) -> Ended {
    match catch_unwind(AssertUnwindSafe(|| world.run())) {
        Ok(Ok(report)) => Ended::Held(report),
        Ok(Err(violation)) => Ended::Broken(violation),
        Err(panic) => Ended::Panicked(format::panic(panic.as_ref())),
    }
}
