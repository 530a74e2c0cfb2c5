//! Cluster status, membership changes, and the health of single nodes.

use quorate_api::cluster::{
    AddMember, ClusterInitialized, ClusterStatus, ConfirmTime, Health, LeadershipTransferred,
    MemberAdded, MemberChanged, NodeConfig, NodeId, TimeConfirmed, Transfer,
};
use quorate_api::log::{LogLevel, LogLevelChanged};
use quorate_api::monitoring::{ElectionList, FindingList, RecentMetrics};
use serde_json::Value;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// The cluster.
impl Client {
    /// Returns the status of every member. If the first node cannot reach the leader, the client
    /// asks the other endpoints too and returns the most complete view.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors). A member that does not respond is not an error; it is
    /// listed in `failed`.
    pub async fn cluster(&self) -> Result<ClusterStatus, ClientError> {
        self.best_status().await.map(|(_, status)| status)
    }

    /// Forms a new cluster from the initial members, once all of them are running and empty. With
    /// TLS, this needs the certificate of a node, or one that `access.operators` lists.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the cluster exists already, so the call is safe to repeat.
    /// [`ClientError::Unknown`] if an initial member does not respond in time. See also the
    /// [common errors](Client#errors).
    pub async fn init_cluster(&self) -> Result<ClusterInitialized, ClientError> {
        // Not hedged, because a second attempt would be refused if the first one succeeds.
        self.call(&Operation::post(&["v1", "cluster", "init"])).await
    }

    /// Returns the recent elections, newest first.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn elections(&self) -> Result<ElectionList, ClientError> {
        self.call(&Operation::get(&["v1", "cluster", "elections"]).without_timeout()).await
    }

    /// Returns what the responding node has measured in the last hour, or only the samples after
    /// `after_ms`, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn recent_metrics(
        &self,
        after_ms: Option<u64>,
    ) -> Result<RecentMetrics, ClientError> {
        let operation = Operation::get(&["v1", "cluster", "metrics"]).without_timeout();
        self.call(&operation.query("after_ms", after_ms)).await
    }

    /// Returns the problems that `quorate doctor` would report, as the responding node sees them.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn findings(&self) -> Result<FindingList, ClientError> {
        self.call(&Operation::get(&["v1", "cluster", "findings"]).without_timeout()).await
    }

    /// Transfers leadership to a voter. Check the response: another node may win the election.
    ///
    /// With `None`, the leader chooses the voter that can take over soonest, and the call is not
    /// retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if the node is not a voter, or no voter can take over. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn transfer_leadership(
        &self,
        to: Option<NodeId>,
    ) -> Result<LeadershipTransferred, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "transfer"]).json(&Transfer { to })?;
        self.call_admin(&Operation { idempotent: to.is_some(), ..operation }).await
    }

    /// Confirms that it is now `time_ms`, in milliseconds since the Unix epoch, so that log time
    /// follows the clocks again after they have leapt ahead. All timers up to that time then fire.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if the clocks of the cluster show another time. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn confirm_time(&self, time_ms: u64) -> Result<TimeConfirmed, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "confirm-time"]).idempotent();
        self.call_admin(&operation.json(&ConfirmTime { time_ms })?).await
    }

    /// Adds a node. It is retried after an unknown outcome only if `member.id` is set. Adding a
    /// learner again with the same id and address succeeds; adding a voter again is refused.
    ///
    /// # Errors
    ///
    /// Refused with `invalid_argument` if the address is malformed. Refused with `refused` if the
    /// id or the address is in use, the cluster is full, or an earlier change is not complete. See
    /// also the [common errors](Client#errors); it needs the role `operator`.
    pub async fn add_member(&self, member: &AddMember) -> Result<MemberAdded, ClientError> {
        let operation = Operation::post(&["v1", "cluster", "members"]).json(member)?;
        self.call_admin(&Operation { idempotent: member.id.is_some(), ..operation }).await
    }

    /// Makes a learner a voter as soon as it has caught up.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if the node is not a member, or the change is not safe now. See also
    /// the [common errors](Client#errors); it needs the role `operator`.
    pub async fn promote_member(&self, node: NodeId) -> Result<MemberChanged, ClientError> {
        self.call_admin(
            &Operation::post(&["v1", "cluster", "members", &node.to_string(), "promote"])
                .idempotent(),
        )
        .await
    }

    /// Removes a node permanently. Not retried after an unknown outcome.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if the node is not a member or is the last voter, or if the remaining
    /// voters would have no quorum. See also the [common errors](Client#errors); it needs the role
    /// `operator`.
    pub async fn remove_member(&self, node: NodeId) -> Result<MemberChanged, ClientError> {
        self.call_admin(&Operation::delete(&["v1", "cluster", "members", &node.to_string()])).await
    }

    /// Returns the settings of the responding node, with secrets masked.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `operator`.
    pub async fn config(&self) -> Result<NodeConfig, ClientError> {
        self.call(&Operation::get(&["v1", "config"]).without_timeout()).await
    }

    /// Sets the log level or filter of the responding node until it restarts, e.g. `debug`.
    ///
    /// # Errors
    ///
    /// Refused with `invalid_argument` if `level` cannot be parsed. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn set_log_level(&self, level: &str) -> Result<LogLevelChanged, ClientError> {
        let operation = Operation::put(&["v1", "log-level"]).without_timeout();
        self.call(&operation.json(&LogLevel { level: level.to_owned() })?).await
    }

    /// Returns the `version`, the `node` id and the `routes` of the responding node.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn routes(&self) -> Result<Value, ClientError> {
        self.call(&Operation::get(&[""]).without_timeout()).await
    }

    /// Returns the OpenAPI document of the responding node.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn openapi(&self) -> Result<Value, ClientError> {
        self.call(&Operation::get(&["openapi.json"]).without_timeout()).await
    }

    /// Returns the metrics of the responding node in the Prometheus text format.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.call_text(&Operation::get(&["metrics"]).without_timeout()).await
    }

    /// Runs the liveness checks.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotAccepted`] if no endpoint is live.
    pub async fn live(&self) -> Result<Health, ClientError> {
        self.call(&Operation::get(&["livez"]).query("verbose", Some(true)).without_timeout()).await
    }

    /// Runs the readiness checks.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotAccepted`] if no endpoint is ready.
    pub async fn ready(&self) -> Result<Health, ClientError> {
        self.call(&Operation::get(&["readyz"]).query("verbose", Some(true)).without_timeout()).await
    }
}
