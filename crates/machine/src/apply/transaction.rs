//! Transactions: several creations and proposals in one entry of the log, all or none.

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::propose::{Origin, Source};
use crate::apply::reject;
use crate::command::import::ImportCommand;
use crate::command::reason::Reason;
use crate::command::reply::{Reply, Transacted};
use crate::command::{Command, ProposeCommand};
use crate::registry::Registry;

impl Registry {
    /// Applies the steps in order. If a step is rejected, all earlier steps are rolled back.
    pub(crate) fn transact(
        &mut self,
        context: &Context,
        steps: Vec<Command>,
        meter: &Meter,
    ) -> Reply {
        let transacted = self.atomically(
            |registry| registry.apply_steps(context, steps, meter),
            |transacted| transacted.failed.is_none(),
        );
        Reply::Transacted(transacted)
    }

    /// Runs `change`, and undoes it unless its result `is_success`. Calls must not be nested.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Registry) -> T,
        is_success: impl FnOnce(&T) -> bool,
    ) -> T {
        let before = (self.head.clone(), self.next_deadlines.clone());
        self.view.table.savepoint();
        let result = change(self);
        if is_success(&result) {
            self.view.table.release();
        } else {
            self.view.table.rollback();
            (self.view.head, self.next_deadlines) = before;
        }
        result
    }

    fn apply_steps(&mut self, context: &Context, steps: Vec<Command>, meter: &Meter) -> Transacted {
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let mut replies = Vec::new();
        for (number, step) in (0..).zip(steps) {
            let reply = self.apply_step(context, step, meter);
            if matches!(reply, Reply::Rejected(_)) {
                return Transacted { replies: vec![reply], failed: Some(number), index, term };
            }
            replies.push(reply);
        }
        Transacted { replies, failed: None, index, term }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "`Command::check` refuses other steps")]
    fn apply_step(&mut self, context: &Context, step: Command, meter: &Meter) -> Reply {
        match step {
            _ if meter.is_exhausted() => reject(context, "", Reason::OverBudget, None),
            Command::Create { machine, id, context: given } => {
                self.create(context, machine, id, given.as_deref(), Origin::default(), meter)
            }
            Command::Import(ImportCommand::Instance {
                machine,
                id,
                context: given,
                state,
                original_time_ms,
            }) => {
                let origin = Origin { state: state.as_deref(), time_ms: original_time_ms };
                self.create(context, machine, id, given.as_deref(), origin, meter)
            }
            Command::Propose(proposal) => {
                self.propose_step(context, &proposal, Source::Caller, meter)
            }
            Command::Import(ImportCommand::Event { proposal, original_time_ms }) => {
                self.propose_step(context, &proposal, Source::Import(original_time_ms), meter)
            }
            Command::Task(command) => self.apply_task_command(context, command, meter),
            _ => reject(context, "", Reason::Malformed, None),
        }
    }

    fn propose_step(
        &mut self,
        context: &Context,
        proposal: &ProposeCommand,
        source: Source<'_>,
        meter: &Meter,
    ) -> Reply {
        if self.must_create(context, proposal, meter) {
            self.create_and_propose(context, proposal, source, meter)
        } else {
            self.propose(context, proposal, source, meter)
        }
    }
}
