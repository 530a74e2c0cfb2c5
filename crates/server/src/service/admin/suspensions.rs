//! The machines that are suspended because their background work panics (ADR 92).

use quorate_api::access::Role;
use quorate_api::definition::{HOUSEKEEPING, MachineResumed};
use quorate_machine::{Command, Reply, TableOutcome};

use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

impl Service {
    /// Ends the suspension of a machine, if it has one.
    pub(crate) async fn resume_machine(
        &self,
        context: &RequestContext,
        machine: String,
    ) -> Result<MachineResumed> {
        self.authorize_machine(context, Role::Operator, &machine)?;
        let command = Command::Resume { machine: machine.clone() };
        let Reply::Table(changed) = self.execute_admin(context, command).await? else {
            return Err(ApiError::unexpected_reply());
        };
        let was_suspended = changed.outcome == TableOutcome::Done;
        if !was_suspended && machine != HOUSEKEEPING {
            // For a misspelled name, "not suspended" would read as an all-clear.
            let name = machine.clone();
            self.scan(context, move |view, _| view.definition(&name, None)).await?;
        }
        Ok(MachineResumed { machine, was_suspended })
    }

    /// The suspended machines that the caller may monitor, as far as this node has applied the log.
    pub(super) async fn local_suspensions(&self, context: &RequestContext) -> Result<Vec<String>> {
        let read = self.node.read_stale(|registry| registry.suspended_machines());
        let mut machines = read.await?.value;
        machines.retain(|machine| context.may_monitor(machine));
        Ok(machines)
    }
}
