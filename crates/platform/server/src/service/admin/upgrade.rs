//! An operator's part in an upgrade to a new feature level (ADR 12), and the stored definitions that
//! this release would refuse.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate::internal::Wait;
use quorate::{Index, ProposeError};
use quorate_api::access::Role;
use quorate_api::cluster::{BeginUpgrade, ClusterQuiesced, OutdatedVersion, UpgradeBegun};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_machine::{Definition, Format, Hash};
use tokio::sync::Mutex;

use super::cluster::{api_id, node_id, status_timeout};
use crate::error::{ApiError, Result};
use crate::query;
use crate::service::request::read::with_timeout;
use crate::service::{RequestContext, Service};

const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The first error of each version in use, by its hash. A check can take seconds, and never changes.
pub(in crate::service) type Verdicts = Arc<Mutex<HashMap<Hash, Option<String>>>>;

impl Service {
    /// Holds back all writes and timers, and waits until the members have saved the last one.
    pub(crate) async fn quiesce_cluster(
        &self,
        context: &RequestContext,
    ) -> Result<ClusterQuiesced> {
        self.authorize(context, Role::Operator)?;
        let quiesce = async {
            let index = self.node.quiesce(true).await?;
            tracing::warn!(index = index.0, "the cluster is quiesced, and accepts no writes");
            Ok(self.wait_for_checkpoints(index).await)
        };
        let interrupt = self.register_interrupt(context)?;
        let done = interrupt.guard(with_timeout(context.timeout, quiesce)).await;
        let done = done.map_err(|reason| reason.with_applied(WasApplied::Unknown))?;
        done.unwrap_or_else(|| {
            let detail =
                "not all nodes have saved the checkpoint in time, but writes may be held back";
            let hint = "repeat the request, or run `quorate cluster resume`";
            Err(ApiError::new(ProblemCode::TimedOut, detail, hint)
                .with_applied(WasApplied::Unknown))
        })
    }

    async fn wait_for_checkpoints(&self, index: Index) -> ClusterQuiesced {
        loop {
            let members = self.node.cluster_status(status_timeout(None)).await;
            let (able, missing): (Vec<_>, Vec<_>) =
                members.iter().partition(|it| it.status.as_ref().is_ok_and(|it| !it.disk_full));
            if able.iter().flat_map(|it| &it.status).all(|it| it.snapshot_index >= index) {
                let missing = missing.iter().map(|member| api_id(member.node)).collect();
                return ClusterQuiesced { index: index.0, missing };
            }
            tokio::time::sleep(CHECKPOINT_POLL_INTERVAL).await;
        }
    }

    /// Refuses a request while this node waits for an upgrade. Clients try their other endpoints.
    pub(crate) async fn check_upgraded(&self) -> Result<()> {
        // Nothing but time is missing then, as at the first start of a restored node.
        if self.node.upgrade_wait() == Some(Wait::Proposer) {
            Box::pin(with_timeout(Some(self.timeouts.read), self.node.upgrade_begun())).await;
        }
        let refusal = |wait: Wait| not_ready("this node waits for an upgrade", wait.to_string());
        self.node.upgrade_wait().map(refusal).map_or(Ok(()), Err)
    }

    /// Refuses a write that the leader would only hold back. Clients retry it.
    pub(crate) fn check_not_quiesced(&self) -> Result<()> {
        let reason = self.node.inspect(|status| status.upgrade.clone());
        reason.map_or(Ok(()), |reason| Err(not_ready("writes wait for an upgrade", reason)))
    }

    /// Lets the nodes that wait for an upgrade begin it, although it is not exact.
    pub(crate) async fn begin_upgrade(
        &self,
        context: &RequestContext,
        BeginUpgrade { without, replay }: BeginUpgrade,
    ) -> Result<UpgradeBegun> {
        self.authorize_without_state(context)?;
        let without = without.into_iter().map(node_id).collect::<Result<_>>()?;
        let was_waiting = self.node.upgrade_wait().is_some();
        let begun = with_timeout(context.timeout, self.node.allow_upgrade(without, replay)).await;
        begun.ok_or(ProposeError::TimedOut)?.map_err(|wait| {
            ApiError::refused(
                "the upgrade has not begun; a request must allow all that it needs",
                wait.to_string(),
            )
        })?;
        Ok(UpgradeBegun { was_waiting })
    }

    /// The versions in use that `check` refuses, among the machines that the caller may monitor.
    pub(super) async fn outdated_versions(
        &self,
        context: &RequestContext,
    ) -> Result<Vec<OutdatedVersion>> {
        let mut verdicts = Arc::clone(&self.verdicts).lock_owned().await;
        let view = query::local_view(&self.node).await?;
        // The lock admits one such query, which completes the cache even if the caller has gone.
        let mut all = query::run(None, move || {
            let mut known = std::mem::take(&mut *verdicts);
            let mut outdated = Vec::new();
            for definition in view.versions_in_use() {
                let hash = definition.hash();
                let verdict = known.remove(&hash).unwrap_or_else(|| first_error(&definition));
                outdated.extend(verdict.clone().map(|error| OutdatedVersion {
                    machine: definition.name().to_owned(),
                    version: definition.version(),
                    error,
                }));
                verdicts.insert(hash, verdict);
            }
            Ok(outdated)
        })
        .await?;
        all.retain(|it| context.may_monitor(&it.machine));
        Ok(all)
    }
}

fn first_error(definition: &Definition) -> Option<String> {
    let checked = quorate_machine::parse(definition.canonical_json(), Format::Json);
    checked.errors.first().map(|error| format!("{}: {}", error.path, error.message))
}

fn not_ready(detail: &str, hint: String) -> ApiError {
    ApiError::new(ProblemCode::NotReady, detail, hint)
}
