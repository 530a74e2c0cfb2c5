//! What is compared.

use serde::Serialize;

use self::Language::{Node, Python};
use self::Operation::{Get, Propose, Saga, Stream};
use self::Setup::{Orders, OrdersWithLeases, Sagas, Streams};

pub(super) const SAGA_STEPS: u64 = 5;
pub(super) const TOKENS_PER_ANSWER: u64 = 50;

/// Neighbors with the same setup share their servers.
pub(super) const ROWS: [Row; 13] = [
    Row::new("python-64-propose", Python, 64, Propose, Orders),
    Row::new("node-64-propose", Node, 64, Propose, Orders),
    Row::new("python-64-get", Python, 64, Get, Orders),
    Row::new("node-64-get", Node, 64, Get, Orders),
    Row::new("python-1-propose", Python, 1, Propose, Orders),
    Row::new("node-1-propose", Node, 1, Propose, Orders),
    Row::new("python-1-get", Python, 1, Get, Orders),
    Row::new("node-1-get", Node, 1, Get, Orders),
    Row::new("python-1-get-lease", Python, 1, Get, OrdersWithLeases),
    Row::new("node-1-get-lease", Node, 1, Get, OrdersWithLeases),
    Row::new("python-64-saga", Python, 64, Saga, Sagas),
    Row::new("python-1-saga", Python, 1, Saga, Sagas),
    Row::new("python-100-tokens", Python, 100, Stream, Streams),
];

#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) language: Language,
    pub(super) callers: u32,
    pub(super) operation: Operation,
    pub(super) setup: Setup,
}

#[derive(Clone, Copy)]
pub(super) enum Language {
    Python,
    Node,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    Propose,
    Get,
    Saga,
    /// One step that writes an answer to a stream, token by token.
    Stream,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Setup {
    /// Three servers on each side, filled with orders.
    Orders,
    /// The same, but Quorate's leader relies on a lease for reads.
    OrdersWithLeases,
    /// One empty server on each side.
    Sagas,
    /// The same, with a machine that has a stream.
    Streams,
}

impl Row {
    const fn new(
        name: &'static str,
        language: Language,
        callers: u32,
        operation: Operation,
        setup: Setup,
    ) -> Row {
        Row { name, language, callers, operation, setup }
    }

    /// The library with which an application would do the same on PostgreSQL.
    pub(super) fn other_library(self) -> &'static str {
        match self.language {
            Python if matches!(self.operation, Saga | Stream) => "DBOS",
            Python if self.callers == 1 => "psycopg",
            Python => "asyncpg",
            Node => "pg",
        }
    }

    /// Whether the README's chart shows this row. It has one language and the default settings.
    pub(super) fn is_charted(self) -> bool {
        matches!((self.language, self.setup), (Python, Orders | Sagas))
    }

    /// The operation and the number of callers, such as `Writes, 64 callers`.
    pub(super) fn workload(self) -> String {
        let operation = match self.operation {
            Propose => "Writes",
            Get if self.setup == OrdersWithLeases => "Lease reads",
            Get => "Reads",
            Saga => "Sagas",
            Stream => "Streams",
        };
        let callers = if self.callers == 1 { "caller" } else { "callers" };
        format!("{operation}, {} {callers}", self.callers)
    }

    pub(super) fn label(self) -> String {
        let language = match self.language {
            Python => "Python",
            Node => "Node.js",
        };
        format!("{}, {language}", self.workload())
    }
}

impl Operation {
    /// The transitions, finished steps or tokens that one call must leave in the database.
    pub(super) fn changes_per_call(self) -> u64 {
        match self {
            Propose => 1,
            Get => 0,
            Saga => SAGA_STEPS,
            Stream => TOKENS_PER_ANSWER,
        }
    }
}
