//! Tasks: work that a state asks a worker to do (`invoke`, section 6.4 of SCXML).
//!
//! A [`Task`] holds what `[tasks.NAME]` declares, and an
//! [`Invocation`](crate::invocation::Invocation) ties it to a state. This module also has what crosses
//! the border between a chart and a worker: the input of a new task, and the [`TaskEvent`] that guards
//! and assignments read.
//!
//! ```
//! use quorate_definition::{Format, meter::Meter, parse};
//!
//! let source = r#"
//!     format = 1
//!     machine = "payment"
//!     version = 1
//!     initial = "Charging"
//!     tasks.charge.output.id = { type = "string" }
//!     states.Charging.invoke = { task = "charge", onDone = "Paid" }
//!     states.Paid.type = "final"
//! "#;
//! let payment = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! let charge = payment.task("charge").ok_or("no such task")?;
//! assert_eq!(charge.retry.attempts, 5);
//!
//! let reported = r#"{"id": "ch_1", "fee": 30}"#;
//! let output = payment.invocations()[0].accept_output(reported, &Meter::default())?;
//! assert_eq!(output, r#"{"id":"ch_1"}"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod event;
pub(crate) mod input;

use std::sync::Arc;

pub use event::{OutputError, TaskEvent};
pub use input::{InputError, MAX_KEY_BYTES};

use crate::expr::Expression;
use crate::expr::field::Field;

/// The maximum number of different tasks in a definition.
pub const MAX_TASKS: usize = 256;
/// The upper bound of `retry.attempts`, and of each number in `concurrency` and `rate`.
pub const MAX_COUNT: u32 = 1_000_000;

pub(crate) const DEFAULT_RETRY: Retry =
    Retry { attempts: 5, delay_ms: 1_000, max_delay_ms: 5 * 60_000 };

pub(crate) const DEFAULT_TIMEOUT_MS: u64 = 10 * 60_000;

pub(crate) const DEFAULT_LEASE_MS: u64 = 30_000;

/// The settings of a task, with the defaults filled in. A task that is invoked but not declared
/// under `tasks` has the default settings.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Task {
    /// The name by which workers ask for the task.
    pub name: Arc<str>,
    /// The `description`.
    pub description: Option<String>,
    /// How often and how soon a failed attempt is repeated.
    pub retry: Retry,
    /// The longest that one attempt may run, in milliseconds.
    pub timeout_ms: u64,
    /// How long a worker keeps the task without renewing its lease, in milliseconds. A handler
    /// also has this long to stop after its timeout.
    pub lease_ms: u64,
    /// An integer expression; see [`Task::eval_priority`].
    pub priority: Option<Arc<Expression>>,
    /// A string or integer expression; see [`Task::eval_key`].
    pub key: Option<Arc<Expression>>,
    /// How many tasks of this name may run concurrently.
    pub concurrency: Option<Concurrency>,
    /// How many tasks of this name may start within a period.
    pub rate: Option<Rate>,
    /// Whether the tasks of one key run one at a time, in the order of their creation.
    pub ordered: bool,
    /// The fields under `input`, or `None` if their types follow from the invocations.
    pub(crate) declared_input: Option<Vec<Field>>,
    /// What a handler returns: an object called `output`.
    pub(crate) output: Field,
}

impl Task {
    /// Returns the declared fields of the output, sorted by name.
    pub fn output(&self) -> &[Field] {
        self.output.members()
    }
}

/// The `retry` policy of a task.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Retry {
    /// The number of attempts, including the first. At least 1.
    pub attempts: u32,
    /// The wait after the first failure, in milliseconds. It may be 0.
    pub delay_ms: u64,
    /// The longest wait, in milliseconds. At least `delay_ms`.
    pub max_delay_ms: u64,
}

impl Retry {
    /// Returns the wait after the failure of `attempt` (1 for the first), in milliseconds and
    /// before any jitter. It doubles with each attempt, up to `max_delay_ms`.
    pub fn delay_after(&self, attempt: u32) -> u64 {
        let factor = 2_u64.saturating_pow(attempt.saturating_sub(1));
        self.delay_ms.saturating_mul(factor).min(self.max_delay_ms)
    }
}

/// The `concurrency` of a task. At least one of the limits is set, and none is 0.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Concurrency {
    /// The limit over all keys and workers.
    pub max: Option<u32>,
    /// The limit for each key.
    pub per_key: Option<u32>,
}

/// The `rate` of a task. At least one of the limits is set, and none is 0.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Rate {
    /// The most starts in any period, over all keys and workers.
    pub max: Option<u32>,
    /// The most starts in any period for each key.
    pub per_key: Option<u32>,
    /// The length of the period, in milliseconds. At least 1.
    pub per_ms: u64,
}

/// The `input` of an invocation: the name of each field with its expression, sorted by name.
pub type Input = Vec<(String, Arc<Expression>)>;
