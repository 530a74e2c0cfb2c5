// Generated from the OpenAPI document by `cargo xtask generate`. Do not edit.

use quorate_api::{
    access::*, bulk::*, cluster::*, definition::*, incident::*, log::*, monitoring::*,
    statistics::*, storage::*, task::*, time_zones::*,
};

use crate::http::Operation;
use crate::{Client, ClientError, Machine};

/// Administration.
impl Client {
    /// Adds a node.
    ///
    /// Adding a member again succeeds only with the same id, address and role.
    ///
    /// It needs the role `operator`. Without `id`, it is not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Fails with `invalid_argument` if the address is malformed. Fails with `refused` if the id or
    /// the address is in use, the cluster is full, or an earlier change is not complete. See also
    /// the [common errors](Client#errors).
    pub async fn add_member(&self, request: &AddMember) -> Result<MemberAdded, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "members"])
            .json(request)?
            .idempotent_if(request.id.is_some());
        self.call_admin(&operation).await
    }

    /// Lets an upgrade begin that is not exact.
    ///
    /// Send it to any node that waits for one. With TLS, it needs the certificate of a node, or one
    /// that `access.operators` lists.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the nodes wait for more than the request allows. See also the
    /// [common errors](Client#errors).
    pub async fn begin_upgrade(&self, request: &BeginUpgrade) -> Result<UpgradeBegun, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "upgrade"]).json(request)?.idempotent();
        self.call_admin(&operation).await
    }

    /// Starts removing deleted and purged data from the files of all nodes.
    ///
    /// In `GET /v1/cluster`, `storage.compacting` is true at first. After that, a node is done when
    /// its `storage.compacted_index` has reached the cluster's `storage.compaction_index`.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn compact_storage(&self) -> Result<MaintenanceStarted, ClientError> {
        let operation = Operation::post(&["v1", "storage", "compact"]).random_key()?;
        self.call(&operation).await
    }

    /// Confirms the time after a clock jump.
    ///
    /// Log time then follows the clocks again, and all timers up to the new time fire. If the
    /// clocks have not jumped, nothing changes.
    ///
    /// It needs the role `operator`.
    ///
    /// `time_ms`: The current time, in milliseconds since the Unix epoch. The clocks of the cluster
    /// must be within `limits.max_clock_leap` of it.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the clocks of the cluster show another time. See also the [common
    /// errors](Client#errors).
    pub async fn confirm_time(&self, time_ms: u64) -> Result<TimeConfirmed, ClientError> {
        let request = &ConfirmTime { time_ms };
        let operation =
            Operation::post(&["v1", "cluster", "confirm-time"]).json(request)?.idempotent();
        self.call_admin(&operation).await
    }

    /// Demotes a voter to a learner.
    ///
    /// For a learner, this only cancels a pending promotion.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the node is not a member or is the last voter, or if the remaining
    /// voters would have no quorum. See also the [common errors](Client#errors).
    pub async fn demote_member(&self, node: NodeId) -> Result<MemberChanged, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "members", &node.to_string(), "demote"])
            .idempotent();
        self.call_admin(&operation).await
    }

    /// Lists the recent elections, newest first.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn elections(&self) -> Result<ElectionList, ClientError> {
        let operation = Operation::get(&["v1", "cluster", "elections"]).without_timeout();
        self.call(&operation).await
    }

    /// Lists the problems of the cluster, errors first.
    ///
    /// Applies the rules of `quorate doctor` to the status that the responding node collects.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn findings(&self) -> Result<FindingList, ClientError> {
        let operation = Operation::get(&["v1", "cluster", "findings"]).without_timeout();
        self.call(&operation).await
    }

    /// Initializes a new cluster.
    ///
    /// Waits until all initial members are running and empty. With TLS, it needs the certificate of
    /// a node, or one that `access.operators` lists.
    ///
    /// It needs the role `operator`, and is not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the cluster exists, or `timed_out` if an initial member is missing.
    /// See also the [common errors](Client#errors).
    pub async fn init_cluster(&self) -> Result<ClusterInitialized, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "init"]);
        self.call(&operation).await
    }

    /// Returns the responding node's metrics of the last hour.
    ///
    /// Each node has samples of its own: check `node` before you join two responses.
    ///
    /// It needs the role `reader`.
    ///
    /// `after_ms`: Only samples after this time, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn recent_metrics(
        &self,
        after_ms: Option<u64>,
    ) -> Result<RecentMetrics, ClientError> {
        let operation = Operation::get(&["v1", "cluster", "metrics"])
            .query("after_ms", after_ms)
            .without_timeout();
        self.call(&operation).await
    }

    /// Returns whether the cluster is paused after a restore.
    ///
    /// Unlike the status of the cluster, this is a linearizable read by default.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn pause_status(&self) -> Result<PauseStatus, ClientError> {
        let operation = Operation::get(&["v1", "cluster", "pause"]);
        self.call(&operation).await
    }

    /// Promotes a learner to a voter as soon as it has caught up.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the node is not a member, or the change is not safe now. See also
    /// the [common errors](Client#errors).
    pub async fn promote_member(&self, node: NodeId) -> Result<MemberChanged, ClientError> {
        let operation =
            Operation::post(&["v1", "cluster", "members", &node.to_string(), "promote"])
                .idempotent();
        self.call_admin(&operation).await
    }

    /// Brings all nodes to one checkpoint before an upgrade.
    ///
    /// Writes and timers then wait until the nodes are restarted, or the cluster is resumed. Reads
    /// continue.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn quiesce_cluster(&self) -> Result<ClusterQuiesced, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "quiesce"]).idempotent();
        self.call_admin(&operation).await
    }

    /// Removes a node permanently.
    ///
    /// It needs the role `operator`, and is not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the node is not a member or is the last voter, or if the remaining
    /// voters would have no quorum. See also the [common errors](Client#errors).
    pub async fn remove_member(&self, node: NodeId) -> Result<MemberChanged, ClientError> {
        let operation = Operation::delete(&["v1", "cluster", "members", &node.to_string()]);
        self.call_admin(&operation).await
    }

    /// Resumes a cluster that is paused after a restore, or quiesced.
    ///
    /// Overdue timers then fire, and tasks start, even those that the old cluster has run since the
    /// backup. Queues that an operator has paused stay paused.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn resume_cluster(&self) -> Result<ClusterResumed, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "resume"]).random_key()?;
        self.call(&operation).await
    }

    /// Changes the storage quota or the retention of the feed.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `invalid_argument` if a setting is 0. See also the [common
    /// errors](Client#errors).
    pub async fn set_storage(&self, request: &StorageChange) -> Result<StorageUsage, ClientError> {
        let operation = Operation::put(&["v1", "storage"]).json(request)?.random_key()?;
        self.call(&operation).await
    }

    /// Returns the storage settings and usage.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn storage(&self) -> Result<StorageUsage, ClientError> {
        let operation = Operation::get(&["v1", "storage"]);
        self.call(&operation).await
    }

    /// Returns the release of the time zone rules.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn time_zones(&self) -> Result<TimeZoneRules, ClientError> {
        let operation = Operation::get(&["v1", "time-zones"]);
        self.call(&operation).await
    }

    /// Transfers the leadership.
    ///
    /// It needs the role `operator`. Without `to`, it is not retried after an unknown outcome.
    ///
    /// `to`: The next leader; if it is absent, the current leader chooses.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if the node is not a voter, is still replaying its log or loses the
    /// election, or if no voter can take over. See also the [common errors](Client#errors).
    pub async fn transfer_leadership(
        &self,
        to: Option<NodeId>,
    ) -> Result<LeadershipTransferred, ClientError> {
        let request = &Transfer { to };
        let operation = Operation::post(&["v1", "cluster", "transfer"])
            .json(request)?
            .idempotent_if(request.to.is_some());
        self.call_admin(&operation).await
    }

    /// Updates the time zone rules.
    ///
    /// The cluster adopts the newest rules that the responding node has, unless its own are as new.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// Fails with `internal` if the time zone database of the node's host is damaged. See also the
    /// [common errors](Client#errors).
    pub async fn update_time_zones(&self) -> Result<TimeZoneRules, ClientError> {
        let operation = Operation::post(&["v1", "time-zones", "update"]).idempotent();
        self.call(&operation).await
    }

    /// Starts verifying the files of all nodes.
    ///
    /// Each node reads its whole state at one log index, and repairs any damage from its peers. It
    /// is done when `storage.verification.index` in its entry of `GET /v1/cluster` has reached
    /// `index`.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn verify_storage(&self) -> Result<MaintenanceStarted, ClientError> {
        let operation = Operation::post(&["v1", "storage", "verify"]).idempotent();
        self.call(&operation).await
    }

    /// Counts the incidents and the waiting work of all machines.
    ///
    /// Covers only the machines that the caller may read.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn incident_summary(&self) -> Result<IncidentSummary, ClientError> {
        let operation = Operation::get(&["v1", "incidents"]);
        self.call(&operation).await
    }

    /// Cancels a bulk job.
    ///
    /// Its changes remain. This has no effect on a job that has ended, and needs the role that
    /// starts a job of its kind.
    ///
    /// It needs the role `proposer`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `job_not_found` if there is no such job, or if it ended long ago. See also the
    /// [common errors](Client#errors).
    pub async fn cancel_bulk_job(&self, id: u64) -> Result<BulkJob, ClientError> {
        let operation =
            Operation::post(&["v1", "bulk-jobs", &id.to_string(), "cancel"]).random_key()?;
        self.call(&operation).await
    }

    /// Returns a bulk job.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// Fails with `job_not_found` if there is no such job, or if it ended long ago. See also the
    /// [common errors](Client#errors).
    pub async fn bulk_job(&self, id: u64) -> Result<BulkJob, ClientError> {
        let operation = Operation::get(&["v1", "bulk-jobs", &id.to_string()]);
        self.call(&operation).await
    }

    /// Lists bulk jobs.
    ///
    /// It needs the role `reader`.
    ///
    /// `machine`: Only this machine. By default, all machines that the caller may read.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn bulk_jobs(&self, machine: Option<&str>) -> Result<BulkJobList, ClientError> {
        let operation = Operation::get(&["v1", "bulk-jobs"]).query("machine", machine);
        self.call(&operation).await
    }

    /// Resumes a suspended machine.
    ///
    /// If it was suspended after a panic whose cause is still there, all nodes stop again.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if the name is neither suspended nor that of a machine. See
    /// also the [common errors](Client#errors).
    pub async fn resume_machine(
        &self,
        machine: impl Machine,
    ) -> Result<MachineResumed, ClientError> {
        let operation =
            Operation::post(&["v1", "machines", machine.name(), "resume"]).random_key()?;
        self.call(&operation).await
    }

    /// Returns the statistics of a machine.
    ///
    /// Returns the instances in each state, and how often and after how long each transition was
    /// taken.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if there is no such machine. See also the [common
    /// errors](Client#errors).
    pub async fn statistics(&self, machine: impl Machine) -> Result<Statistics, ClientError> {
        let operation = Operation::get(&["v1", "machines", machine.name(), "statistics"]);
        self.call(&operation).await
    }

    /// Suspends a machine.
    ///
    /// Until it is resumed, its timers, tasks, messages and children wait, and it rejects
    /// proposals. Use it to stop a runaway machine. Reads still work.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if there is no such machine. See also the [common
    /// errors](Client#errors).
    pub async fn suspend_machine(
        &self,
        machine: impl Machine,
    ) -> Result<MachineSuspended, ClientError> {
        let operation =
            Operation::post(&["v1", "machines", machine.name(), "suspend"]).random_key()?;
        self.call(&operation).await
    }

    /// Returns the settings of the responding node, with secrets masked.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn config(&self) -> Result<NodeConfig, ClientError> {
        let operation = Operation::get(&["v1", "config"]).without_timeout();
        self.call(&operation).await
    }

    /// Lists all routes.
    ///
    /// The response also has the id and the version of the responding node.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn routes(&self) -> Result<serde_json::Value, ClientError> {
        let operation = Operation::get(&[""]).without_timeout();
        self.call(&operation).await
    }

    /// Returns the metrics of the responding node.
    ///
    /// They are in the OpenMetrics text format.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let operation = Operation::get(&["metrics"]).without_timeout();
        self.call_text(&operation).await
    }

    /// Returns the OpenAPI document.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn openapi(&self) -> Result<serde_json::Value, ClientError> {
        let operation = Operation::get(&["openapi.json"]).without_timeout();
        self.call(&operation).await
    }

    /// Sets the log level of the responding node until it restarts.
    ///
    /// It needs the role `operator`.
    ///
    /// `level`: A log level such as `debug`, or a log filter such as `quorate=debug,info`.
    ///
    /// # Errors
    ///
    /// Fails with `invalid_argument` if `level` cannot be parsed. See also the [common
    /// errors](Client#errors).
    pub async fn set_log_level(&self, level: &str) -> Result<LogLevelChanged, ClientError> {
        let request = &LogLevel { level: level.to_owned() };
        let operation =
            Operation::put(&["v1", "log-level"]).json(request)?.without_timeout().idempotent();
        self.call(&operation).await
    }

    /// Adds a principal.
    ///
    /// Grants roles to a token or to a client certificate.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `invalid_argument` if a role or the hash is malformed, or with `limit_reached`.
    /// Fails with `refused` if the name or the token is in use, the node has no certificates, or
    /// the change would lock the caller out. See also the [common errors](Client#errors).
    pub async fn add_principal(
        &self,
        name: &str,
        request: &AddPrincipal,
    ) -> Result<PrincipalChanged, ClientError> {
        let operation = Operation::put(&["v1", "principals", name]).json(request)?.random_key()?;
        self.call(&operation).await
    }

    /// Exchanges an authorization code for a user's tokens.
    ///
    /// The node forwards the code to the identity provider, with the client secret if it has one.
    ///
    /// It needs no credentials, and is not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Fails with `unauthenticated` if the provider refuses, with `not_ready` if the node cannot
    /// reach it, and with `refused` if the node has no `oidc.issuer`. See also the [common
    /// errors](Client#errors).
    pub async fn finish_sign_in(
        &self,
        request: &FinishSignIn,
    ) -> Result<SignInTokens, ClientError> {
        let operation =
            Operation::post(&["v1", "sign-in", "code"]).json(request)?.without_timeout();
        self.call(&operation).await
    }

    /// Lists the principals with their roles.
    ///
    /// It needs the role `operator`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn principals(&self) -> Result<PrincipalList, ClientError> {
        let operation = Operation::get(&["v1", "principals"]);
        self.call(&operation).await
    }

    /// Returns the caller's name and roles.
    ///
    /// It needs the role `reader`.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn access(&self) -> Result<Access, ClientError> {
        let operation = Operation::get(&["v1", "access"]).without_timeout();
        self.call(&operation).await
    }

    /// Renews a user's tokens.
    ///
    /// The node forwards the request to the identity provider, with the client secret if it has
    /// one.
    ///
    /// It needs no credentials, and is not retried after an unknown outcome.
    ///
    /// `refresh_token`: The latest refresh token of the session.
    ///
    /// # Errors
    ///
    /// Fails with `unauthenticated` if the provider refuses, with `not_ready` if the node cannot
    /// reach it, and with `refused` if the node has no `oidc.issuer`. See also the [common
    /// errors](Client#errors).
    pub async fn refresh_sign_in(&self, refresh_token: &str) -> Result<SignInTokens, ClientError> {
        let request = &RefreshSignIn { refresh_token: refresh_token.to_owned() };
        let operation =
            Operation::post(&["v1", "sign-in", "refresh"]).json(request)?.without_timeout();
        self.call(&operation).await
    }

    /// Revokes a principal.
    ///
    /// Its open requests end within 5 seconds.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if there is no such principal, or no operator would be left. See also
    /// the [common errors](Client#errors).
    pub async fn revoke_principal(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        let operation = Operation::delete(&["v1", "principals", name]).random_key()?;
        self.call(&operation).await
    }

    /// Revokes a principal's public key.
    ///
    /// Signatures that are already in histories stay valid.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `refused` if there is no such principal. See also the [common
    /// errors](Client#errors).
    pub async fn revoke_key(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        let operation = Operation::delete(&["v1", "principals", name, "key"]).random_key()?;
        self.call(&operation).await
    }

    /// Returns the settings for signing in.
    ///
    /// It needs no credentials.
    ///
    /// # Errors
    ///
    /// Fails with `not_ready` if the node cannot reach the identity provider. See also the [common
    /// errors](Client#errors).
    pub async fn sign_in_settings(&self) -> Result<SignIn, ClientError> {
        let operation = Operation::get(&["v1", "sign-in"]).without_timeout();
        self.call(&operation).await
    }

    /// Pauses all tasks of a machine.
    ///
    /// This covers the tasks that later versions add. Running tasks can finish.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if there is no such machine. See also the [common
    /// errors](Client#errors).
    pub async fn pause_tasks(
        &self,
        machine: impl Machine,
    ) -> Result<TaskQueueUpdated, ClientError> {
        let operation =
            Operation::post(&["v1", "machines", machine.name(), "tasks", "pause"]).random_key()?;
        self.call(&operation).await
    }

    /// Lists task queues with their counts, limits and statistics.
    ///
    /// It needs the role `reader`.
    ///
    /// `machine`: Only this machine. By default, all machines that the caller may read.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if there is no such machine. See also the [common
    /// errors](Client#errors).
    pub async fn task_queues(&self, machine: Option<&str>) -> Result<TaskQueueList, ClientError> {
        let operation = Operation::get(&["v1", "task-queues"]).query("machine", machine);
        self.call(&operation).await
    }

    /// Resumes all tasks of a machine.
    ///
    /// This also ends the pauses of single queues.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` if there is no such machine. See also the [common
    /// errors](Client#errors).
    pub async fn resume_tasks(
        &self,
        machine: impl Machine,
    ) -> Result<TaskQueueUpdated, ClientError> {
        let operation =
            Operation::post(&["v1", "machines", machine.name(), "tasks", "resume"]).random_key()?;
        self.call(&operation).await
    }

    /// Immediatelies retry tasks that are in backoff.
    ///
    /// This ends their backoff, and lets suspects run concurrently again. They keep their inputs
    /// and their counts of attempts. To run a failed task, retry its incident.
    ///
    /// It needs the role `operator`. An idempotency key makes its retries safe.
    ///
    /// # Errors
    ///
    /// Fails with `machine_not_found` or `task_not_found` if a name is unknown. See also the
    /// [common errors](Client#errors).
    pub async fn retry_tasks(
        &self,
        machine: impl Machine,
        request: &RetryTasks,
    ) -> Result<TasksRetried, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine.name(), "tasks", "retry"])
            .json(request)?
            .random_key()?;
        self.call(&operation).await
    }

    /// Lists the workers that any node has heard from recently.
    ///
    /// It needs the role `reader`.
    ///
    /// `machine`: Only this machine. By default, all machines that the caller may read.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors).
    pub async fn workers(&self, machine: Option<&str>) -> Result<WorkerList, ClientError> {
        let operation =
            Operation::get(&["v1", "workers"]).query("machine", machine).without_timeout();
        self.call(&operation).await
    }
}
