//! Applies the steps of a transaction.

use quorate_replica::state_machine::Context;

use super::command::Command;
use super::reply::{Reply, Transacted};
use crate::error::{Applied, Reason, Rejected};
use crate::instance::{Apply, Database, ImportCommand};
use crate::transition::Source;

/// Rejects a command if `machine` is suspended.
pub(super) fn check_running(db: &Database, entry: &Context, machine: Option<&str>) -> Applied<()> {
    let Some(machine) = machine else { return Ok(()) };
    db.suspensions.check_running(machine).map_err(|reason| Rejected::new(entry, machine, reason))
}

impl Apply<'_> {
    /// Applies the steps in order. If a step is rejected, all earlier steps are rolled back.
    pub(super) fn transact(&mut self, steps: Vec<Command>) -> Transacted {
        let Apply { entry, meter, .. } = *self;
        let mut replies = Vec::new();
        let result = self.atomically(|apply| {
            for step in steps {
                if meter.is_exhausted() {
                    return Err(Rejected::new(entry, "", Reason::OverBudget));
                }
                check_running(apply.db, entry, step.machine_that_must_run())?;
                let reply = apply.apply_step(step);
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

    /// Applies a command that can be a step of a transaction. If a proposal is rejected, the caller
    /// must roll back.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`Command::check` refuses other steps")]
    pub(super) fn apply_step(&mut self, step: Command) -> Reply {
        let proposal = match step {
            Command::Propose(proposal) => proposal,
            Command::Task(command) => {
                return self.apply_task_command(command).into();
            }
            Command::Append(append) => return self.append(&append).map(Reply::Appended).into(),
            Command::Import(ImportCommand::Records { machine, id, stream, offset, records }) => {
                let imported = self.import_records((&machine, &id), &stream, offset, records);
                return imported.map(Reply::Appended).into();
            }
            other => {
                let malformed = || Rejected::new(self.entry, "", Reason::Malformed);
                let new = other.new_instance().ok_or_else(malformed);
                return new.and_then(|new| self.create(new)).into();
            }
        };
        if self.must_create(&proposal) {
            return self.create_and_propose(&proposal, Source::Transaction).into();
        }
        self.propose(&proposal, Source::Transaction).into()
    }
}
