//! The Python and Node.js programs that make the calls.
//!
//! A program gets its job as a JSON argument. Each line of its input is the duration of a round in
//! seconds, and it responds with a [`Round`] on one line. It checks the result of every call, and
//! exits if one is wrong.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::json;

use super::ClientsArgs;
use super::rows::{Language, Operation, Row, SAGA_STEPS, TOKENS_PER_ANSWER};
use super::servers::statement;
use crate::harness::process::Process;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Side<'a> {
    Quorate,
    Postgres,
    /// The server and the client of another checkout.
    Baseline(&'a Path),
}

impl Side<'_> {
    pub(super) fn library(self, row: Row) -> &'static str {
        match self {
            Side::Quorate => "Quorate",
            Side::Postgres => row.other_library(),
            Side::Baseline(_) => "baseline",
        }
    }
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Round {
    pub(super) calls: u64,
    /// The time until the last call had returned.
    pub(super) seconds: f64,
    /// The user and system time of all threads of the program.
    pub(super) cpu_seconds: f64,
    /// A latency includes the time in a queue, or waiting for a connection of the pool.
    pub(super) p99_seconds: f64,
    /// How often the threads of Quorate's servers woke up. The benchmark counts this itself.
    #[serde(skip)]
    pub(super) wake_ups: u64,
}

impl Round {
    pub(super) fn rate(&self) -> f64 {
        self.calls as f64 / self.seconds
    }
}

pub(super) struct Program(Process);

impl Program {
    pub(super) fn start(
        args: &ClientsArgs,
        row: Row,
        side: Side,
        address: &str,
    ) -> Result<Program> {
        let repository = Path::new(REPOSITORY);
        let checkout = if let Side::Baseline(checkout) = side { checkout } else { repository };
        let job = json!({
            "library": side.library(row),
            "checkout": checkout,
            "address": address,
            "operation": row.operation,
            "callers": row.callers,
            "orders": args.orders,
            "data": {"note": "x".repeat(100)},
            "statement": statement(row.operation),
            "pool_size": args.pool_size,
            "steps": SAGA_STEPS,
            "tokens": TOKENS_PER_ANSWER,
        });
        let (interpreter, script) = match (row.language, row.operation) {
            (Language::Python, Operation::Saga) => (args.python.as_path(), "python/bench/sagas.py"),
            (Language::Python, Operation::Stream) => {
                (args.python.as_path(), "python/bench/tokens.py")
            }
            (Language::Python, _) => (args.python.as_path(), "python/bench/calls.py"),
            (Language::Node, _) => (Path::new("node"), "typescript/bench/calls.js"),
        };
        // Python would ignore a missing directory, and measure the installed client instead.
        let python_path = checkout
            .join("clients/python/src")
            .canonicalize()
            .with_context(|| format!("{} is not a checkout of Quorate", checkout.display()))?;
        let mut command = Command::new(interpreter);
        command.arg(repository.join("clients").join(script)).arg(job.to_string());
        Process::start(command.env("PYTHONPATH", python_path)).map(Program)
    }

    pub(super) fn run(&mut self, seconds: u32) -> Result<Round> {
        let line = self.0.request(&seconds.to_string())?;
        serde_json::from_str(&line).with_context(|| format!("unexpected output: {line}"))
    }
}
