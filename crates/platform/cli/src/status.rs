//! Fetches the cluster status from all endpoints, and uses it to explain why a command is stalled.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::diagnosis::{FindingCode, best, findings};
use quorate_client::{
    AttemptErrorKind, Client, ClientConfig, ClientError, ConfigError, Endpoint, RetryPolicy,
};
use tokio::task::JoinSet;

use crate::output::stderr::note;

/// How long a command may wait before the reason is looked up.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Longer than the second that a node waits for its peers.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_ENDPOINTS: usize = 16;

/// Prints the likely cause to stderr, once per stall, whenever `client` receives no response for
/// [`STALL_THRESHOLD`].
pub(crate) async fn report_stalls(client: Client, config: ClientConfig, timeout: Duration) {
    let is_stalled = || client.waiting_time().is_some_and(|time| time >= STALL_THRESHOLD);
    let timeout = humantime::format_duration(timeout);
    loop {
        while !is_stalled() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let responses = fetch_statuses(&config, STATUS_TIMEOUT).await;
        if responses.iter().all(is_refused) {
            // Most commands are about to fail with the same message, so do not print it twice.
            tokio::time::sleep(STALL_THRESHOLD).await;
        }
        // The response may have arrived in the meantime.
        if is_stalled() {
            let reason = reason(&responses);
            note(&format!("waiting: {reason} (giving up after {timeout}; see --timeout)"));
        }
        while is_stalled() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_refused(response: &StatusResult) -> bool {
    let Err(ClientError::NotAccepted { failures, .. }) = response else { return false };
    failures.iter().all(|failure| failure.kind == AttemptErrorKind::ConnectionRefused)
}

pub(crate) type StatusResult = Result<ClusterStatus, ClientError>;

pub(crate) fn statuses(responses: &[StatusResult]) -> Vec<ClusterStatus> {
    responses.iter().filter_map(|response| response.as_ref().ok().cloned()).collect()
}

/// Extra time for short timeouts if any endpoint needs DNS: the resolver takes 5 s to give up on a
/// name server.
pub(crate) fn lookup_time(config: &ClientConfig) -> Duration {
    let is_local_or_ip =
        |address: &str| address.starts_with("localhost:") || address.parse::<SocketAddr>().is_ok();
    let needs_lookup =
        config.endpoints.iter().any(|endpoint| !is_local_or_ip(endpoint.authority()));
    Duration::from_secs(if needs_lookup { 6 } else { 0 })
}

/// Fetches the cluster status from all endpoints concurrently, without retries.
pub(crate) async fn fetch_statuses(config: &ClientConfig, timeout: Duration) -> Vec<StatusResult> {
    let mut requests = JoinSet::new();
    for endpoint in config.endpoints.iter().take(MAX_ENDPOINTS) {
        let Ok(client) = node_client(config, endpoint.clone(), timeout) else { continue };
        requests.spawn(async move { client.cluster().await });
    }
    requests.join_all().await
}

/// A client for a single node, without retries.
pub(crate) fn node_client(
    config: &ClientConfig,
    endpoint: Endpoint,
    timeout: Duration,
) -> Result<Client, ConfigError> {
    let mut config = config.clone().with_retry(RetryPolicy::never()).with_call_timeout(timeout);
    config.endpoints = vec![endpoint];
    Client::new(config)
}

/// The most likely causes of a stall.
fn reason(responses: &[StatusResult]) -> String {
    let statuses = statuses(responses);
    let Some(best) = best(&statuses) else { return no_response(responses) };
    let leader = best.leader.filter(|_| best.lost_leader().is_none());
    let leader =
        leader.map(|leader| format!("node {leader} is the leader but has not responded yet"));
    let problems = findings(&statuses).into_iter().filter(|finding| can_stall(finding.code));
    let problems = problems.map(|finding| finding.detail);
    leader.into_iter().chain(problems).collect::<Vec<_>>().join("; ")
}

/// Whether a problem can keep a node from responding, unlike those of tasks and settings.
fn can_stall(code: FindingCode) -> bool {
    !matches!(
        code,
        FindingCode::Incidents
            | FindingCode::ClusterPaused
            | FindingCode::TasksUnpolled
            | FindingCode::WorkWaiting
            | FindingCode::StorageQuota
            | FindingCode::TimeZonesOutdated
            | FindingCode::TokensIgnored
            | FindingCode::SignInFailing
            | FindingCode::DifferentNames
    )
}

/// Describes the errors when no endpoint has responded.
pub(crate) fn no_response(responses: &[StatusResult]) -> String {
    let failures =
        responses.iter().filter_map(|response| Some(response.as_ref().err()?.to_string()));
    let mut failures = failures.collect::<Vec<_>>();
    failures.sort();
    format!("no node responded: {}", failures.join("; "))
}

#[cfg(test)]
mod tests {
    use quorate_api::cluster::ClusterStatus;
    use serde_json::json;

    use super::reason;

    fn status(leader: Option<u64>, reached: &[u64], missing: &[u64]) -> ClusterStatus {
        let member = |id: &u64| {
            json!({"id": id, "role": "follower", "voter": true, "term": 1, "last": 1, "commit": 1, "applied": 1, "lag": 0,
                "version": "0"})
        };
        let members = reached.iter().map(member).collect::<Vec<_>>();
        let failed =
            missing.iter().map(|id| json!({"id": id, "reason": "refused"})).collect::<Vec<_>>();
        let status = json!({"leader": leader, "members": members, "failed": failed});
        serde_json::from_value(status).expect("it is a status")
    }

    #[test]
    fn the_reason_names_the_leader_and_unreachable_nodes() {
        let cut_off = status(None, &[3], &[1, 2]);
        let text = reason(&[Ok(cut_off.clone()), Ok(status(None, &[1, 2], &[3]))]);
        assert!(text.starts_with("there is no leader, but 2 of 3 voters are reachable"), "{text}");
        assert!(
            text.ends_with("; node 3 is running, but the other nodes cannot reach it: refused"),
            "{text}"
        );
        let text = reason(&[Ok(cut_off), Ok(status(Some(2), &[1, 2, 3], &[]))]);
        assert_eq!(text, "node 2 is the leader but has not responded yet");
    }

    #[test]
    fn a_problem_that_cannot_delay_a_request_is_not_its_reason() {
        let mut status = status(Some(2), &[1, 2, 3], &[]);
        status.paused = true;
        assert_eq!(reason(&[Ok(status)]), "node 2 is the leader but has not responded yet");
    }

    /// Regression test: a dead leader was reported as slow until the other nodes noticed its
    /// failure.
    #[test]
    fn an_unreachable_leader_is_reported_as_such() {
        let text = reason(&[Ok(status(Some(2), &[1, 3], &[2]))]);
        assert!(text.starts_with("the leader, node 2, is not responding"), "{text}");
        assert!(!text.contains("is the leader but"), "{text}");
    }
}
