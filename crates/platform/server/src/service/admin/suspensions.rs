//! The machines that are suspended by an operator or after a panic (ADR 11), and the pause of a
//! restored cluster (ADR 21).

use quorate::ProposeError;
use quorate_api::access::Role;
use quorate_api::cluster::{ClusterResumed, PauseStatus, ReplayProgress};
use quorate_api::definition::{HOUSEKEEPING, MachineResumed, MachineSuspended};
use quorate_machine::{Command, QueryError, Reply, TableOutcome};

use super::cluster::status_timeout;
use crate::error::{ApiError, Result};
use crate::service::request::read::with_timeout;
use crate::service::{Read, RequestContext, Service};

/// What stands still, as far as this node has applied the log.
#[derive(Default)]
pub(super) struct Suspensions {
    pub(super) is_cluster_paused: bool,
    /// Those that the caller may monitor.
    pub(super) machines: Vec<String>,
    /// The time of the test clock, if there is one.
    pub(super) test_time_ms: Option<u64>,
}

impl Service {
    pub(crate) async fn get_pause_status(
        &self,
        context: &RequestContext,
    ) -> Result<Read<PauseStatus>> {
        self.authorize(context, Role::Reader)?;
        self.read(context, |registry, _| Ok(PauseStatus { paused: registry.is_paused() })).await
    }

    /// Ends the pause of a restored or quiesced cluster, if it has one.
    pub(crate) async fn resume_cluster(&self, context: &RequestContext) -> Result<ClusterResumed> {
        self.authorize(context, Role::Operator)?;
        // Only the leader is sure to know about the hold, because a restart ends it on a node.
        let members = self.node.cluster_status(status_timeout(None)).await;
        let was_quiesced = members.iter().flat_map(|it| &it.status).any(|it| it.upgrade.is_some());
        if was_quiesced {
            let resume = async {
                self.node.quiesce(false).await?;
                // The caller's next write must not meet this node's earlier status.
                drop(self.node.wait(|status| status.upgrade.is_none()).await);
                Ok(())
            };
            with_timeout(context.timeout, resume).await.unwrap_or(Err(ProposeError::TimedOut))?;
        }
        let Reply::Table(changed) = self.execute_admin(context, Command::ResumeCluster).await?
        else {
            return Err(ApiError::unexpected_reply());
        };
        Ok(ClusterResumed { was_paused: was_quiesced || changed.outcome == TableOutcome::Done })
    }

    /// Suspends a machine until it is resumed.
    pub(crate) async fn suspend_machine(
        &self,
        context: &RequestContext,
        machine: String,
    ) -> Result<MachineSuspended> {
        self.authorize_machine(context, Role::Operator, &machine)?;
        let command = Command::Suspend { machine: machine.clone() };
        let Reply::Table(changed) = self.execute_admin(context, command).await? else {
            return Err(ApiError::unexpected_reply());
        };
        if changed.outcome != TableOutcome::Done {
            return Err(QueryError::MachineNotFound { machine, suggestion: None }.into());
        }
        Ok(MachineSuspended { machine })
    }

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

    pub(super) async fn local_suspensions(&self, context: &RequestContext) -> Result<Suspensions> {
        let read = self
            .node
            .peek(|it| (it.is_paused(), it.suspended_machines(), it.test_time_ms()))
            .await?;
        let (is_cluster_paused, mut machines, test_time_ms) = read.value;
        machines.retain(|machine| context.may_monitor(machine));
        Ok(Suspensions { is_cluster_paused, machines, test_time_ms })
    }

    /// The progress of this node's recovery, or `None` if it is over. Only a sole voter counts as
    /// replaying, because it is sure to reach the end of its log by itself.
    pub(super) fn replay_progress(&self) -> Option<ReplayProgress> {
        if self.node.has_recovered() {
            return None;
        }
        let status = self.node.status();
        let members = self.node.members();
        let voters = members.iter().filter(|member| member.voter).map(|member| member.node);
        // Halfway through adding a second voter, a node still lists one, but cannot lead alone.
        let is_sole_voter = voters.eq([status.node]) && (status.is_leader() || members.len() == 1);
        let progress =
            ReplayProgress { applied: status.applied_index.0, last: status.last_index.0 };
        (is_sole_voter && !status.disk_full).then_some(progress)
    }
}
