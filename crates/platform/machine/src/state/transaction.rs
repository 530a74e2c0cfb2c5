//! Applies the steps of a transaction.

use quorate_replica::state_machine::Context;

use super::command::Command;
use super::reply::{Reply, Transacted};
use crate::append::{apply_append, import_records};
use crate::error::{Applied, Reason, Rejected};
use crate::instance::{Apply, Database, ImportCommand};
use crate::transition::{Source, create_instance, propose_or_create};
use crate::worker::apply_task_command;

/// Rejects a command if `machine` is suspended.
pub(super) fn check_running(db: &Database, entry: &Context, machine: Option<&str>) -> Applied<()> {
    let Some(machine) = machine else { return Ok(()) };
    db.suspensions.check_running(machine).map_err(|reason| Rejected::new(entry, machine, reason))
}

/// Applies the steps of a transaction in order, and rolls all of them back if one is rejected.
pub(super) fn transact(apply: &mut Apply<'_>, steps: Vec<Command>) -> Transacted {
    let Apply { entry, meter, .. } = *apply;
    let mut replies = Vec::new();
    let result = apply.atomically(|apply| {
        for step in steps {
            if meter.is_exhausted() {
                return Err(Rejected::new(entry, "", Reason::OverBudget));
            }
            check_running(apply.db, entry, step.machine_that_must_run())?;
            let reply = apply_step(apply, step);
            if let Reply::Rejected(rejected) = reply {
                return Err(Box::new(rejected));
            }
            replies.push(reply);
        }
        Ok(())
    });
    let mut failed = None;
    if let Err(rejected) = result {
        failed = Some(replies.len() as u64);
        replies = vec![Reply::Rejected(*rejected)];
    }
    Transacted { replies, failed, index: entry.entry.index.0, term: entry.entry.term.0 }
}

/// Applies a command that can be a step of a transaction.
#[expect(clippy::wildcard_enum_match_arm, reason = "`Command::check` refuses other steps")]
pub(super) fn apply_step(apply: &mut Apply<'_>, step: Command) -> Reply {
    match step {
        Command::Propose(proposal) => {
            propose_or_create(apply, &proposal, Source::Transaction).into()
        }
        Command::Task(command) => apply_task_command(apply, command).into(),
        Command::Append(append) => apply_append(apply, &append).map(Reply::Appended).into(),
        Command::Import(ImportCommand::Records { machine, id, stream, offset, records }) => {
            let imported = import_records(apply, (&machine, &id), &stream, offset, records);
            imported.map(Reply::Appended).into()
        }
        other => {
            let malformed = || Rejected::new(apply.entry, "", Reason::Malformed);
            let new = other.new_instance().ok_or_else(malformed);
            new.and_then(|new| create_instance(apply, new)).into()
        }
    }
}
