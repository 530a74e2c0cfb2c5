//! Operations on this node: backups, settings, the log level and metrics.
//!
//! - `cluster`: status, membership and leadership
//! - `monitoring`: elections, recent metrics and findings
//! - `health`: liveness and readiness
//! - `principals`: tokens, roles and signing keys
//! - `metadata`: what the server adds to the status of its node
//! - `storage`: the storage quota, the retention of the feed, verification and compaction
//! - `suspensions`: the machines that are suspended
//! - `upgrade`: upgrades to a new feature level
//! - `watermark`: refuses new work before the disks are full
//! - `test_clock`: the clock that tests advance
//! - `time_zones`: the rules of time zones

pub(super) mod cluster;
pub(super) mod health;
pub(super) mod metadata;
pub(super) mod monitoring;
pub(super) mod principals;
pub(super) mod storage;
pub(super) mod suspensions;
pub(super) mod test_clock;
pub(super) mod time_zones;
pub(super) mod upgrade;
pub(super) mod watermark;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use quorate_api::access::Role;
use quorate_api::cluster::NodeConfig;
use quorate_api::log::{LogLevel, LogLevelChanged};
use quorate_api::problem::ProblemCode;
use tokio::sync::mpsc;

use super::{RequestContext, Service, Subscription};
use crate::backup::BackupFile;
use crate::error::{ApiError, Result};
use crate::query;
use crate::telemetry::{self, SetLogLevelError};

/// How long the metrics wait for the node, so that they are still served if it hangs.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

impl Service {
    /// Takes a backup that covers every write acknowledged before the call. Returns its size in
    /// bytes and its chunks, which are read as the client consumes them.
    pub(crate) async fn backup(
        &self,
        context: &RequestContext,
    ) -> Result<(u64, Subscription<Bytes>)> {
        self.authorize(context, Role::Operator)?;
        let interrupt = self.register_interrupt(context)?;
        let backup = interrupt.guard(self.node.backup()).await??;
        let cluster = self.node.cluster_id().expect("a node with a checkpoint has a cluster");
        let file = BackupFile::new(cluster, backup).await.map_err(ApiError::internal)?;
        let size = file.size();
        let (sender, receiver) = mpsc::channel(1);
        // A task, so that an interrupt releases the backup even if the client has stopped reading.
        tokio::spawn({
            let interrupt = interrupt.clone();
            async move {
                match interrupt.guard(file.send(&sender)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => tracing::error!(%error, "cannot read the state for a backup"),
                    Err(reason) => tracing::warn!(%reason, "a backup download was interrupted"),
                }
            }
        });
        let items = stream::try_unfold((receiver, size), |(mut receiver, remaining)| async move {
            if remaining == 0 {
                return Ok(None);
            }
            let chunk: Bytes = receiver.recv().await.ok_or_else(|| {
                ApiError::new(
                    ProblemCode::NotReady,
                    "the backup could not be read to its end",
                    "retry; the server's log has the cause",
                )
            })?;
            let remaining = remaining.saturating_sub(chunk.len() as u64);
            Ok(Some((chunk, (receiver, remaining))))
        });
        Ok((size, Subscription { interrupt, items: items.boxed() }))
    }

    /// Returns the settings of this node, with secrets masked.
    pub(crate) fn get_config(&self, context: &RequestContext) -> Result<NodeConfig> {
        self.authorize(context, Role::Operator)?;
        Ok(NodeConfig {
            node: self.node.inspect(|status| self::cluster::api_id(status.node)),
            settings: self.settings.clone(),
        })
    }

    /// Changes the log filter of this process until it restarts.
    pub(crate) fn set_log_level(
        &self,
        context: &RequestContext,
        request: &LogLevel,
    ) -> Result<LogLevelChanged> {
        self.authorize_operator(context, &request.level)?;
        telemetry::set_log_level(&request.level).map_err(|error| match error {
            SetLogLevelError::Invalid(_) => {
                ApiError::invalid_argument(error.to_string(), r#"send {"level": "debug"}"#)
            }
            SetLogLevelError::NotInstalled => ApiError::refused(
                error.to_string(),
                "change the level in the program that embeds this server",
            ),
        })
    }

    /// Returns the metrics in the OpenMetrics text format, without the series of machines that the
    /// caller may not read.
    pub(crate) async fn metrics(&self, context: &RequestContext) -> Result<String> {
        self.authorize_diagnosis(context)?;
        let (_, usage) = tokio::join!(
            tokio::time::timeout(METRICS_TIMEOUT, self.update_machine_metrics(context)),
            self.local_usage(METRICS_TIMEOUT),
        );
        if let Some((instances, storage)) = usage {
            self.telemetry.set_usage(instances, &storage);
        }
        if let Some(offset_ms) =
            self.node.inspect(|it| it.is_leader().then_some(it.log_time_offset_ms))
        {
            self.telemetry.set_log_time_offset(offset_ms);
        }
        if let Some(backup) = &*self.backup.borrow() {
            self.telemetry.set_backup(backup);
        }
        let waiting = self.shares.waiting_requests.used();
        self.telemetry.waiting_requests.set(waiting.try_into().unwrap_or(i64::MAX));
        self.telemetry.page(|machine| context.may_monitor(machine)).map_err(ApiError::internal)
    }

    /// If the scrape stops waiting for the disk, the next one receives the result.
    async fn update_machine_metrics(&self, context: &RequestContext) -> Result<()> {
        let permit = self.shares.scrapes.acquire(context.client.clone()).await;
        // The rest of the log may still pause or resume the cluster.
        if self.node.has_recovered()
            && let Ok(suspensions) = self.local_suspensions(context).await
        {
            self.telemetry.set_cluster_paused(suspensions.is_cluster_paused);
            self.telemetry.suspended_machines.set(suspensions.machines.len() as i64);
        }
        let view = query::local_view(&self.node).await?;
        let service = self.clone();
        let update = move || {
            // After a failed read the series are absent, because old values would mislead.
            let mut queues = service.task_queues(&view, |_| true).unwrap_or_default();
            service.count_workers(&mut queues, &[]);
            service.telemetry.machines.set_task_queues(queues);
            service.telemetry.machines.update(&view)
        };
        query::run(permit, update).await
    }
}
