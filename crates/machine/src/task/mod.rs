//! Tasks: the work that a state invokes, and that workers carry out (`docs/tasks.md`, ADR 77).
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
//! | `poll`, `report`, `resolve` | start an attempt, end one, and repair a failed task |
//! | `expiry` | what the passing of time does |
//! | `query` | reads |

mod command;
mod expiry;
mod invoke;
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
    Action, FlowLimits, HandlerError, LeaseRequest, MAX_CODE_BYTES, MAX_DELAY_MS,
    MAX_MESSAGE_BYTES, MAX_OUTPUT_BYTES, MAX_STACK_BYTES, Operation, Output, RateLimit, Renewal,
    Report, Resolution, ResolveCursor, Selection, TaskCommand,
};
pub(crate) use self::invoke::{InstanceTasks, Movement, TaskForecast, invocation, started_by};
pub use self::query::{TaskChanges, Turn};
pub(crate) use self::queue::Tasks;
pub(crate) use self::record::EndedTask;
pub use self::reply::{Failure, RenewalResult, ReportResult, Resolved, Skipped, TaskReply};
use crate::apply::{machine_not_found, reject};
use crate::command::reply::Reply;
use crate::registry::Registry;

/// A piece of work that the registry picks by itself, for a [`StateObserver`](crate::StateObserver).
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

impl Registry {
    /// Applies a command that has passed [`TaskCommand::check`].
    pub(crate) fn apply_task_command(
        &mut self,
        context: &Context,
        command: TaskCommand,
        meter: &Meter,
    ) -> Reply {
        let target = Target { machine: &command.machine, cluster: command.cluster };
        let result = match command.operation {
            Operation::Identify => {
                self.view.head.tasks.identify(target.cluster);
                Ok(TaskReply::Done)
            }
            _ if !self.head.machines.contains_key(target.machine) => {
                return machine_not_found(context, target.machine);
            }
            Operation::Complete { lease, output } => {
                return self.complete_or_reject(context, target, lease, &output, meter);
            }
            Operation::Poll { reports, request } => {
                self.poll(context, target, reports, request.as_ref())
            }
            Operation::Renew(renewals) => {
                let results = renewals.iter().map(|it| self.view.renew(target, it, meter));
                Ok(TaskReply::Renewed(results.collect()))
            }
            Operation::Resolve { resolution, selection, cursor } => {
                self.resolve(context, target.machine, &resolution, &selection, cursor)
            }
            Operation::Update { task, paused, overrides } => {
                self.update_queue(context, target, &task, paused, overrides)
            }
        };
        result.map_or_else(|reason| reject(context, target.machine, reason, None), Reply::Task)
    }
}
