//! Queries about children and messages.

use std::sync::Arc;

use quorate_api::deployment::Deployment;
use quorate_api::relations::ChildList;
use quorate_definition::Definition;

use super::View;
use crate::access::principal_of;
use crate::deployment::{DefineCommand, Defined, dependents, plan_deployment, versions_in_use};
use crate::error::{QueryError, reading};
use crate::invocation::list_items;

impl View {
    /// Returns the in-use definitions of other machines that invoke `machine` or send it messages.
    pub fn dependents(&self, machine: &str) -> Vec<Arc<Definition>> {
        dependents(&self.db, machine)
    }

    /// Returns the latest version of each machine, and those with unfinished instances or work.
    pub fn versions_in_use(&self) -> Vec<Arc<Definition>> {
        versions_in_use(&self.db)
    }

    /// Dry-runs the deployment `command` as `actor`. Returns the reply that it would receive (with
    /// index and term 0), and a plan that omits the machines for which `may_read` is false. The
    /// plan is empty if the command fails because of a single definition or a limit.
    pub fn plan_deployment(
        &self,
        command: &DefineCommand,
        actor: Option<&str>,
        may_read: &dyn Fn(&str) -> bool,
    ) -> (Defined, Deployment) {
        plan_deployment(&self.db, command, actor.map(principal_of), may_read)
    }

    /// Returns at most `limit` children and tasks that an instance's invocations have started.
    /// `invocation` selects a single run by its number. `cursor` comes from the previous page.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, the cursor is not valid, or the store fails.
    pub fn children(
        &self,
        machine: &str,
        id: &str,
        invocation: Option<u64>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ChildList, QueryError> {
        let parse = |cursor: &str| {
            let (number, index) = cursor.split_once('.')?;
            Some((number.parse().ok()?, index.parse().ok()?))
        };
        let from = cursor.map_or(Some((0, 0)), parse).ok_or(QueryError::InvalidCursor)?;
        reading(|| Ok(list_items(&self.db, &self.db.find(machine, id)?, invocation, from, limit)))
    }

    /// Returns each machine that has queued jobs, with the number of jobs. Jobs deliver messages,
    /// and start, cancel and remove the tasks and children of invocations.
    pub fn queued_jobs(&self) -> Vec<(String, u64)> {
        self.db
            .jobs
            .machines()
            .map(|machine| (machine.to_string(), self.db.jobs.len_of(machine)))
            .collect()
    }
}
