//! Tasks: the work that a state invokes, and that workers carry out (`docs/reference/tasks.md`, ADR
//! 18).
//!
//! ```text
//!   state entered ──▶ ready ──poll──▶ running ──▶ ends with onDone or onError
//!                     ▲   ▲            │ │ │
//!                     │   └─ scheduled ◀┘ │ └──▶ cancelling ──▶ ends with a report or the lease
//!                     └─operator─ failed ◀┘      (state exited)
//! ```
//!
//! Workers and operators send a [`TaskCommand`]. The queries are methods of [`View`](crate::View).
//!
//! ```
//! use quorate_machine::task::{LeaseRequest, Operation, Output, TaskCommand, TaskReply};
//! use quorate_machine::{Command, Format, Registry, Reply, parse};
//! use quorate_raft::types::EntryId;
//! use quorate_replica::state_machine::{Context, StateMachine};
//!
//! let source = r#"
//!     format = 1
//!     machine = "mail"
//!     version = 1
//!     initial = "Sending"
//!     states.Sending.invoke = { task = "send", onDone = "Sent" }
//!     states.Sent.type = "final"
//! "#;
//! let mail = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! let mut registry = Registry::new();
//! let mut apply = |command| registry.apply(&Context::new(EntryId::new(1, 1), 0), command);
//! apply(Command::force_define(&mail));
//! apply(Command::Create { machine: "mail".into(), id: "1".into(), context: None });
//!
//! let mut send = |operation| {
//!     apply(Command::Task(TaskCommand { machine: "mail".into(), operation }))
//! };
//! let request = LeaseRequest { worker: "w".into(), tasks: vec!["send".into()], max: 1, key: None };
//! let reply = send(Operation::Poll { reports: Vec::new(), request: Some(request) });
//! let Reply::Task(TaskReply::Polled { leases, .. }) = reply else { panic!("{reply:?}") };
//! send(Operation::Complete { lease: leases[0], output: Output::None, append_failed: false });
//! assert_eq!(registry.instance("mail", "1")?.state, "Sent");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This module is only queues and leases, and knows nothing about states or transitions. No other
//! module reads or writes its keys. The files, from the bottom up:
//!
//! | file | contents |
//! |---|---|
//! | `command`, `reply` | what enters and leaves the log |
//! | `keys`, `record`, `queue` | what is stored for a task, and for all tasks of one name |
//! | `clock` | keeps leases on real time if there is a test clock |
//! | `rotation` | which task of which key is next |
//! | `write` | the one function that changes a task, with all its indexes and counts |
//! | `lifecycle` | creates, cancels, retries and removes a task |
//! | `poll`, `attempt` | start an attempt, and end one |
//! | `lease` | when a lease ends, also after an outage |
//! | `streams` | remembers to which streams an attempt has appended |
//! | `retry` | lets an operator retry a waiting task immediately |
//! | `expiry` | expires leases, delays and rate windows |
//! | `query` | reads |
//! | `audit` | recounts, for tests |

mod attempt;
mod audit;
mod clock;
mod command;
mod expiry;
mod keys;
mod lease;
mod lifecycle;
mod poll;
mod query;
mod queue;
mod receipt;
mod record;
mod reply;
mod retry;
mod rotation;
mod streams;
mod write;

use quorate_definition::meter::Meter;

pub(crate) use self::attempt::Ending;
pub use self::command::{
    Action, FlowLimits, LeaseRequest, MAX_CODE_BYTES, MAX_DELAY_MS, MAX_MESSAGE_BYTES,
    MAX_STACK_BYTES, Operation, Output, RateLimit, Renewal, Report, TaskCommand,
};
pub(crate) use self::keys::QueueId;
pub(crate) use self::lifecycle::{Arguments, NewTask, Placement, Template};
pub use self::query::Turn;
pub(crate) use self::queue::Tasks;
pub(crate) use self::record::{TIMED_STATUSES, Task};
pub use self::reply::{RenewalResult, ReportResult, RetryStep, TaskReply};
pub use crate::error::{Failure, HandlerError, MAX_OUTPUT_BYTES};
use crate::quota::Quota;
use crate::storage::Storage;

#[derive(Copy, Clone)]
pub(crate) struct TaskReader<'a> {
    tasks: &'a Tasks,
    storage: &'a Storage,
    meter: &'a Meter,
}

/// Write access to tasks. It borrows only the parts of the state that this module may change.
pub(crate) struct TaskWriter<'a> {
    tasks: &'a mut Tasks,
    storage: &'a mut Storage,
    quota: &'a mut Quota,
    meter: &'a Meter,
}

impl Tasks {
    pub(crate) fn reader<'a>(&'a self, storage: &'a Storage, meter: &'a Meter) -> TaskReader<'a> {
        TaskReader { tasks: self, storage, meter }
    }

    pub(crate) fn writer<'a>(
        &'a mut self,
        storage: &'a mut Storage,
        quota: &'a mut Quota,
        meter: &'a Meter,
    ) -> TaskWriter<'a> {
        TaskWriter { tasks: self, storage, quota, meter }
    }
}

impl TaskWriter<'_> {
    fn reborrow(&mut self) -> TaskWriter<'_> {
        self.tasks.writer(self.storage, self.quota, self.meter)
    }

    fn read(&self) -> TaskReader<'_> {
        self.tasks.reader(self.storage, self.meter)
    }
}
