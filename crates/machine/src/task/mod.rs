//! Tasks: the work that a state invokes, and that workers carry out (`docs/reference/tasks.md`, ADR
//! 77).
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
//! apply(Command::Define { canonical_json: mail.canonical_json().into(), hash: mail.hash() });
//! apply(Command::Create { machine: "mail".into(), id: "1".into(), context: None });
//!
//! let mut send = |operation| {
//!     apply(Command::Task(TaskCommand { machine: "mail".into(), cluster: 0, operation }))
//! };
//! let request = LeaseRequest { worker: "w".into(), tasks: vec!["send".into()], max: 1, key: None };
//! let reply = send(Operation::Poll { reports: Vec::new(), request: Some(request) });
//! let Reply::Task(TaskReply::Polled { leases, .. }) = reply else { panic!("{reply:?}") };
//! send(Operation::Complete { lease: leases[0], output: Output::None });
//! assert_eq!(registry.instance("mail", "1")?.state, "Sent");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! No other module reads or writes the keys and records of tasks. The files, from the bottom up:
//!
//! | file | contents |
//! |---|---|
//! | `command`, `reply` | what enters and leaves the log |
//! | `keys`, `record`, `queue` | what is stored for a task, and for all tasks of one name |
//! | `rotation` | which task of which key is next |
//! | `write` | the one function that changes a task, with all its indexes and counts |
//! | `invoke` | creates and cancels tasks when an instance moves |
//! | `transition`, `stopped` | moves an instance: `onDone`, `onError` and `invoke.stopped` |
//! | `item` | the tasks of fan-outs, which report to those instead |
//! | `poll`, `report`, `resolve` | start an attempt, end one, and repair a failed task |
//! | `expiry` | what the passing of time does |
//! | `query` | reads |
//! | `audit` | recounts, for tests |

mod audit;
mod command;
mod expiry;
mod invoke;
mod item;
mod keys;
mod poll;
mod query;
mod queue;
mod record;
mod reply;
mod report;
mod resolve;
mod rotation;
mod stopped;
mod transition;
mod write;

use quorate_api::task::{Lease, TaskId};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

pub use self::command::{
    Action, FlowLimits, LeaseRequest, MAX_CODE_BYTES, MAX_DELAY_MS, MAX_MESSAGE_BYTES,
    MAX_STACK_BYTES, Operation, Output, RateLimit, Renewal, Report, Resolution, ResolveCursor,
    Selection, TaskCommand,
};
pub(crate) use self::invoke::TaskForecast;
pub(crate) use self::item::NewItem;
pub use self::query::{TaskChanges, Turn};
pub(crate) use self::queue::Tasks;
pub use self::reply::{RenewalResult, ReportResult, Resolved, Skipped, TaskReply};
pub(crate) use self::stopped::StoppedItem;
pub(crate) use self::transition::Decided;
use crate::error::{Applied, Rejected};
pub use crate::error::{Failure, HandlerError, MAX_OUTPUT_BYTES};
use crate::instance::{Committed, Database, Savepoint, Writer};

/// A piece of work that the registry picks by itself, for a
/// [`StateObserver`](crate::StateObserver).
///
/// The rules of tasks leave open how many of these an entry does, and partly in which order. The
/// simulator's model follows the steps, and checks that each is allowed and that none is starved.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum TaskStep<'a> {
    /// Fires the overdue timers of an instance, including `invoke.stopped`.
    FireTimers {
        /// The machine's name.
        machine: &'a str,
        /// The id of the instance.
        id: &'a str,
    },
    /// Ends the lease or the delay of the task with this number.
    Expire(u64),
    /// Starts an attempt.
    Start(Lease),
    /// Looks at a task that an operator has selected.
    Resolve(TaskId),
}

/// The machine and the cluster that a command or a query is about. A lease is valid only for those
/// in which it was granted, which also keeps a worker within the machine of its role.
#[derive(Copy, Clone, Debug)]
struct Target<'a> {
    machine: &'a str,
    cluster: u32,
}

/// The reply to a [`TaskCommand`].
#[derive(Debug)]
pub(crate) enum TaskApplied {
    Reply(TaskReply),
    /// The command was a step of a transaction, which replies like a proposal.
    Committed(Committed),
}

/// Reads tasks.
#[derive(Copy, Clone)]
pub(crate) struct TaskReader<'a> {
    pub(crate) tasks: &'a Tasks,
    pub(crate) db: &'a Database,
}

/// Changes tasks, and moves their instances.
pub(crate) struct TaskWriter<'a> {
    pub(crate) tasks: &'a mut Tasks,
    pub(crate) db: &'a mut Database,
    pub(crate) on_step: &'a dyn Fn(TaskStep<'_>),
}

impl<'a> TaskWriter<'a> {
    /// Creates a writer for work that has no [`TaskStep`]s.
    fn new(tasks: &'a mut Tasks, db: &'a mut Database) -> TaskWriter<'a> {
        TaskWriter { tasks, db, on_step: &|_| {} }
    }

    pub(crate) fn reborrow(&mut self) -> TaskWriter<'_> {
        TaskWriter { tasks: self.tasks, db: self.db, on_step: self.on_step }
    }

    pub(crate) fn read(&self) -> TaskReader<'_> {
        TaskReader { tasks: self.tasks, db: self.db }
    }

    pub(crate) fn instances<'b>(&'b mut self, entry: &'b Context, meter: &'b Meter) -> Writer<'b> {
        Writer { db: self.db, invoker: self.tasks, entry, meter }
    }

    /// Runs a change to instances and tasks, and undoes it if it fails. Calls must not be nested.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Applied<T>,
    ) -> Applied<T> {
        let savepoint = self.savepoint();
        let result = change(self);
        self.end_savepoint(savepoint, result.is_ok());
        result
    }

    /// Begins a transaction, which must end with [`end_savepoint`](Self::end_savepoint).
    pub(crate) fn savepoint(&mut self) -> (Savepoint, Tasks) {
        (self.db.savepoint(), self.tasks.clone())
    }

    pub(crate) fn end_savepoint(&mut self, (db, tasks): (Savepoint, Tasks), commits: bool) {
        if commits {
            self.db.commit();
        } else {
            self.db.roll_back(db);
            *self.tasks = tasks;
        }
    }

    /// Applies a command that has passed [`TaskCommand::check`].
    pub(crate) fn apply(
        &mut self,
        entry: &Context,
        command: TaskCommand,
        meter: &Meter,
    ) -> Applied<TaskApplied> {
        let target = Target { machine: &command.machine, cluster: command.cluster };
        let result = match command.operation {
            Operation::Identify => {
                self.tasks.identify(target.cluster);
                Ok(TaskReply::Done)
            }
            _ if self.db.catalog.get(target.machine).is_none() => {
                return Err(Rejected::machine_not_found(entry, target.machine));
            }
            Operation::Complete { lease, output } => {
                let committed = self.complete_or_reject(entry, target, lease, &output, meter);
                return committed.map(TaskApplied::Committed);
            }
            Operation::Poll { reports, request } => {
                self.poll(entry, target, reports, request.as_ref())
            }
            Operation::Renew(renewals) => {
                let results = renewals.iter().map(|renewal| self.renew(target, renewal, meter));
                Ok(TaskReply::Renewed(results.collect()))
            }
            Operation::Resolve { resolution, selection, cursor } => {
                self.resolve(entry, target.machine, &resolution, &selection, cursor)
            }
            Operation::Update { task, paused, overrides } => {
                self.update_queue(entry, target, &task, paused, overrides)
            }
        };
        result
            .map(TaskApplied::Reply)
            .map_err(|reason| Rejected::new(entry, target.machine, reason))
    }
}
