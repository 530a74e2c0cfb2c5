//! Liveness (must the node be restarted?) and readiness (can it serve requests?). Neither needs
//! credentials.

use std::time::Duration;

use quorate_api::cluster::{Health, HealthCheck};
use quorate_api::diagnosis::{self, Finding, FindingCode};
use quorate_api::problem::{HintCode, ProblemCode};

use crate::error::{ApiError, Result};
use crate::service::Service;

const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// A stall fails the liveness probe only after this time, because a restart seldom ends a short one.
const RESTART_AFTER: Duration = Duration::from_secs(60);
/// The same for a running checkpoint, and for commands that may be waiting for it. A checkpoint
/// reports no progress, and a restart would only repeat a slow one.
const RESTART_CHECKPOINT_AFTER: Duration = Duration::from_secs(15 * 60);
/// The node is not ready while more entries than this wait to be written.
const MAX_UNPERSISTED_ENTRIES: u64 = 100_000;

impl Service {
    /// Fails only if the node must be restarted. `exclude` is a comma-separated list of checks.
    pub(crate) async fn liveness(&self, exclude: &str) -> Result<Health> {
        let stalls = self.node.inspect(|status| status.stalls);
        let waits_for_checkpoint = stalls.log < RESTART_AFTER && stalls.checkpoint > stalls.apply;
        let min_time = if waits_for_checkpoint { RESTART_CHECKPOINT_AFTER } else { RESTART_AFTER };
        report(vec![self.check_loop().await, self.check_progress(min_time)], exclude)
    }

    /// Fails while requests to this node would wait or fail, and when it is about to shut down.
    pub(crate) async fn readiness(&self, exclude: &str) -> Result<Health> {
        let (event_loop, applied) = tokio::join!(self.check_loop(), self.check_applied());
        let status = self.node.status();
        let findings = diagnosis::of_member(&self.member(&status, status.commit_index.0));
        let leader = match status.leader {
            Some(leader) => pass("leader", format!("node {} is the leader", leader.get())),
            None => match self.node.upgrade_wait() {
                Some(wait) => fail("leader", format!("this node waits for an upgrade: {wait}")),
                None => fail("leader", "no leader is known"),
            },
        };
        // Write errors other than a full disk stop the node, which the first check reports.
        let unpersisted = status.last_index.0.saturating_sub(status.persisted_index.0);
        let fsync_us = status.fsync_latency.map_or(0, |latency| latency.p99.as_micros());
        let disk = HealthCheck {
            ok: unpersisted <= MAX_UNPERSISTED_ENTRIES,
            ..pass(
                "disk",
                format!(
                    "{unpersisted} entries are waiting to be written; p99 fsync latency is {fsync_us} µs"
                ),
            )
        };
        let shutdown = if self.draining.is_cancelled() {
            fail("shutdown", "this node is about to shut down")
        } else {
            pass("shutdown", "no shutdown was requested")
        };
        let checks = [
            event_loop,
            pass("member", "this node is a member of the cluster"),
            leader,
            applied,
            disk,
            self.check_progress(Duration::ZERO),
            pass("damage", "no data needs repair"),
            shutdown,
        ];
        report(checks.map(|check| with_findings(check, &findings)).into(), exclude)
    }

    /// Fails if a stage of the node is stalled, and has been without progress for `min_time`.
    fn check_progress(&self, min_time: Duration) -> HealthCheck {
        match self.node.inspect(|status| status.stalls.stalled()) {
            Some((stage, time)) if time >= min_time => fail(
                "progress",
                format!("the {stage} stage has made no progress for {} s", time.as_secs()),
            ),
            Some(_) | None => pass("progress", "no stage has been stalled for long"),
        }
    }

    /// The event loop publishes its status several times a second, even without peers.
    async fn check_loop(&self) -> HealthCheck {
        let mut is_update = false;
        let next_status = self.node.wait(move |_| std::mem::replace(&mut is_update, true));
        match tokio::time::timeout(CHECK_TIMEOUT, next_status).await {
            Ok(Ok(_)) => pass("loop", "the event loop is running"),
            Ok(Err(_)) => fail("loop", "the node has stopped"),
            Err(_) => {
                fail("loop", format!("the event loop did not respond within {CHECK_TIMEOUT:?}"))
            }
        }
    }

    /// A linearizable read succeeds only if a quorum confirms the leader and this node keeps up.
    async fn check_applied(&self) -> HealthCheck {
        let read = tokio::time::timeout(CHECK_TIMEOUT, self.node.read(|_| ())).await;
        let progress = self.node.inspect(|status| {
            format!("applied {} of {} committed entries", status.applied_index, status.commit_index)
        });
        match read {
            Ok(Ok(())) => pass("applied", progress),
            Ok(Err(error)) => fail("applied", format!("{error} ({progress})")),
            Err(_) => fail(
                "applied",
                format!("a linearizable read took longer than {CHECK_TIMEOUT:?} ({progress})"),
            ),
        }
    }
}

/// Fails a check if one of the node's findings concerns it.
fn with_findings(check: HealthCheck, findings: &[Finding]) -> HealthCheck {
    let codes: &[FindingCode] = match check.name.as_str() {
        "member" => &[FindingCode::Removed, FindingCode::Rejoining],
        "leader" => &[FindingCode::Bootstrapping],
        "disk" => &[FindingCode::DiskFull],
        "damage" => &[FindingCode::Damaged],
        _ => &[],
    };
    match findings.iter().find(|finding| codes.contains(&finding.code)) {
        Some(finding) => fail(&check.name, finding.detail.clone()),
        None => check,
    }
}

fn report(mut checks: Vec<HealthCheck>, exclude: &str) -> Result<Health> {
    let names: Vec<&str> = checks.iter().map(|check| check.name.as_str()).collect();
    if let Some(unknown) = exclude.split(',').find(|name| !name.is_empty() && !names.contains(name))
    {
        let detail = format!("invalid value {unknown:?} for the parameter exclude");
        return Err(ApiError::invalid_argument(
            detail,
            format!("the checks are: {}", names.join(", ")),
        ));
    }
    checks.retain(|check| exclude.split(',').all(|name| name != check.name));
    if checks.iter().all(|check| check.ok) {
        return Ok(Health { ok: true, checks });
    }
    checks.retain(|check| !check.ok);
    let details: Vec<String> =
        checks.iter().map(|check| format!("{}: {}", check.name, check.detail)).collect();
    let mut error = ApiError::new(
        ProblemCode::NotReady,
        details.join("; "),
        "`GET /v1/cluster` on any node shows the whole cluster",
    );
    error.0.checks = checks;
    Err(error.with_hint_code(HintCode::ClusterStatus))
}

fn pass(name: &str, detail: impl Into<String>) -> HealthCheck {
    HealthCheck { name: name.to_owned(), ok: true, detail: detail.into() }
}

fn fail(name: &str, detail: impl Into<String>) -> HealthCheck {
    HealthCheck { ok: false, ..pass(name, detail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_is_not_ready_but_has_no_damage() {
        let findings = [Finding {
            code: FindingCode::Rejoining,
            node: None,
            detail: "node 2 is new".to_owned(),
            action: String::new(),
        }];
        assert!(!with_findings(pass("member", ""), &findings).ok);
        assert!(with_findings(pass("damage", ""), &findings).ok);
    }
}
