//! Tells the user why a command is still waiting, so that the user can decide whether to wait or to repair the cluster.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::diagnosis::{best, findings};
use quorate_client::{
    AttemptErrorKind, Client, ClientConfig, ClientError, ConfigError, Endpoint, RetryPolicy,
};
use tokio::task::JoinSet;

use crate::output::stderr::note;

/// After this time without an answer, the program asks the nodes for their status to explain the delay.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// The timeout of a status request. It exceeds the one second for which a node waits for the status of its peers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The interval between two checks of whether the client is waiting for an answer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of endpoints that are asked.
const MAX_ENDPOINTS: usize = 16;

/// Tells the user why a command is waiting. If `client` gets no answer for a second, this task asks the endpoints for the cluster status and prints
/// the cause of the delay to stderr. It prints at most one message for each wait.
pub(crate) async fn report_stalls(client: Client, config: ClientConfig, timeout: Duration) {
    let waits = || client.waiting_time().is_some_and(|time| time >= STALL_THRESHOLD);
    let timeout = humantime::format_duration(timeout);
    loop {
        while !waits() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let responses = fetch_statuses(&config, STATUS_TIMEOUT).await;
        if responses.iter().all(has_no_listener) {
            // All endpoints refuse connections, so most commands will soon fail and report that. Delay the "waiting" message, so that the user is not
            // told twice.
            tokio::time::sleep(STALL_THRESHOLD).await;
        }
        // Check again: the waiting command may have got its answer while this task asked the nodes for their status.
        if waits() {
            let reason = reason(&responses);
            note(&format!("waiting: {reason} (the command gives up after {timeout}, see --timeout)"));
        }
        while waits() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn has_no_listener(answer: &StatusResult) -> bool {
    let Err(ClientError::NotAccepted { failures, .. }) = answer else { return false };
    failures.iter().all(|failure| failure.kind == AttemptErrorKind::ConnectionRefused)
}

/// The answer of one endpoint to a request for the cluster status.
pub(crate) type StatusResult = Result<ClusterStatus, ClientError>;

/// The cluster statuses of the successful `responses`.
pub(crate) fn statuses(responses: &[StatusResult]) -> Vec<ClusterStatus> {
    responses.iter().filter_map(|answer| answer.as_ref().ok().cloned()).collect()
}

/// The time to add to a short timeout if endpoints need a DNS lookup. The system resolver takes 5 s to give up on a name server.
pub(crate) fn lookup_time(config: &ClientConfig) -> Duration {
    let is_local_or_ip =
        |address: &str| address.starts_with("localhost:") || address.parse::<SocketAddr>().is_ok();
    let needs_lookup = config.endpoints.iter().any(|endpoint| !is_local_or_ip(endpoint.authority()));
    Duration::from_secs(if needs_lookup { 6 } else { 0 })
}

/// Asks all endpoints for the status of the cluster, at the same time and each once.
pub(crate) async fn fetch_statuses(config: &ClientConfig, timeout: Duration) -> Vec<StatusResult> {
    let mut asked = JoinSet::new();
    for endpoint in config.endpoints.iter().take(MAX_ENDPOINTS) {
        let Ok(client) = node_client(config, endpoint.clone(), timeout) else { continue };
        asked.spawn(async move { client.cluster().await });
    }
    asked.join_all().await
}

/// A client of one node, with the certificates and the token of `config`. It sends each call once.
pub(crate) fn node_client(
    config: &ClientConfig,
    endpoint: Endpoint,
    timeout: Duration,
) -> Result<Client, ConfigError> {
    let mut config = config.clone().with_retry(RetryPolicy::never()).with_call_timeout(timeout);
    config.endpoints = vec![endpoint];
    Client::new(config)
}

/// The most probable reasons for the missing answer.
fn reason(responses: &[StatusResult]) -> String {
    let statuses = statuses(responses);
    let Some(best) = best(&statuses) else { return no_response(responses) };
    let leader = best.leader.filter(|_| best.lost_leader().is_none());
    let leader = leader.map(|leader| format!("node {leader} leads and has not answered yet"));
    let problems = findings(&statuses).into_iter().map(|finding| finding.what);
    leader.into_iter().chain(problems).collect::<Vec<_>>().join("; ")
}

/// Why no endpoint has answered.
pub(crate) fn no_response(responses: &[StatusResult]) -> String {
    let failures = responses.iter().filter_map(|answer| Some(answer.as_ref().err()?.to_string()));
    let mut failures = failures.collect::<Vec<_>>();
    failures.sort();
    format!("no node answers: {}", failures.join("; "))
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
        let failed = missing.iter().map(|id| json!({"id": id, "reason": "refused"})).collect::<Vec<_>>();
        let status = json!({"leader": leader, "members": members, "failed": failed});
        serde_json::from_value(status).expect("it is a status")
    }

    #[test]
    fn the_reason_names_the_leader_and_the_nodes_that_are_not_reached() {
        let cut_off = status(None, &[3], &[1, 2]);
        let told = reason(&[Ok(cut_off.clone()), Ok(status(None, &[1, 2], &[3]))]);
        assert!(told.starts_with("there is no leader, but 2 of 3 voters can"), "{told}");
        assert!(
            told.ends_with("; node 3 is running, but the other nodes cannot reach it: refused"),
            "{told}"
        );
        let told = reason(&[Ok(cut_off), Ok(status(Some(2), &[1, 2, 3], &[]))]);
        assert_eq!(told, "node 2 leads and has not answered yet");
    }

    /// Regression test: the message said "node 2 leads and has not answered yet" about a dead leader, before the other nodes had noticed its failure.
    #[test]
    fn a_leader_that_is_not_reached_does_not_lead() {
        let told = reason(&[Ok(status(Some(2), &[1, 3], &[2]))]);
        assert!(told.starts_with("the leader, node 2, is not responding"), "{told}");
        assert!(!told.contains("leads"), "{told}");
    }
}
