//! `quorate doctor`: lists the problems of a cluster, with advice. It compares the views of all
//! nodes, because no single node sees every problem. The rules are in `quorate_api::diagnosis`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::cluster::{ClusterStatus, NodeId};
use quorate_api::diagnosis;
use quorate_api::diagnosis::{Finding, FindingCode};
use quorate_api::status_codes::Exit;
use quorate_api::storage::BackupStatus;
use quorate_api::text::escape;
use quorate_client::{ClientConfig, Endpoint};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::stderr::warn;
use crate::output::{Output, OutputFormat, number, pluralize, timestamp};
use crate::status::{
    StatusResult, fetch_statuses, lookup_time, no_response, node_client, statuses,
};

/// Longer than the second that a node waits for its peers.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// Asks all endpoints for the cluster status, and then the other members that they name.
///
/// Failures of those members are left out: their addresses may be of no use outside the cluster's
/// network. For the same reason, a response is ignored unless it comes from the expected node.
pub(crate) async fn fetch_cluster_statuses(
    config: &ClientConfig,
    timeout: Duration,
) -> Vec<StatusResult> {
    let mut responses = fetch_statuses(config, timeout).await;
    let known = statuses(&responses);
    let mut remaining = BTreeMap::new();
    for status in &known {
        // A member that is not reached may belong to another cluster, which is worth finding out.
        let failed = status.failed.iter().map(|failed| (failed.id, &failed.api, None));
        let reached =
            status.members.iter().map(|member| (member.id, &member.api, status.cluster.clone()));
        for (id, api, cluster) in failed.chain(reached) {
            if let Some(endpoint) = api.as_deref().and_then(|api| Endpoint::parse(api).ok())
                && known.iter().all(|status| status.node != Some(id))
                && config
                    .endpoints
                    .iter()
                    .all(|requests| requests.authority() != endpoint.authority())
            {
                remaining.insert(id, (endpoint, cluster));
            }
        }
    }
    // A member with another name must respond, so that the diagnosis can report it.
    let config = &mut config.clone();
    config.expect_cluster = None;
    let mut requests = JoinSet::new();
    for (id, (endpoint, cluster)) in remaining {
        let Ok(client) = node_client(config, endpoint, timeout) else { continue };
        requests.spawn(async move {
            let status = client.cluster().await.ok()?;
            (status.node == Some(id) && (cluster.is_none() || cluster == status.cluster))
                .then_some(status)
        });
    }
    responses.extend(requests.join_all().await.into_iter().flatten().map(Ok));
    responses
}

/// The result of `quorate doctor`: the problems of the cluster, and its status.
#[derive(Serialize)]
pub(crate) struct Diagnosis {
    healthy: bool,
    /// The problems of the cluster, the most serious first.
    pub(crate) findings: Vec<Finding>,
    /// The most complete status that any node returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<ClusterStatus>,
}

impl Diagnosis {
    pub(crate) fn new(responses: &[StatusResult]) -> Diagnosis {
        let statuses = statuses(responses);
        let mut findings = diagnosis::findings(&statuses);
        if statuses.is_empty() {
            let action = "start the nodes, or pass the right addresses with --endpoint".to_owned();
            findings.push(Finding {
                code: FindingCode::NoResponse,
                node: None,
                detail: no_response(responses),
                action,
            });
        }
        // An endpoint that fails is usually explained by a missing member.
        let is_missing = |code| {
            matches!(
                code,
                FindingCode::NoResponse | FindingCode::Unreachable | FindingCode::Rejected
            )
        };
        if !findings.iter().any(|finding| is_missing(finding.code)) {
            findings.extend(responses.iter().filter_map(|response| response.as_ref().err()).map(
                |error| {
                    Finding {
                        code: FindingCode::EndpointFailed,
                        node: None,
                        detail: format!("an endpoint returned no status: {error}"),
                        action:
                            "restore client access to this node, or remove it from your endpoints"
                                .to_owned(),
                    }
                },
            ));
            findings.sort_by_key(|finding| (finding.code, finding.node));
        }
        Diagnosis {
            healthy: findings.is_empty(),
            findings,
            status: diagnosis::best(&statuses).cloned(),
        }
    }
}

pub(crate) async fn run(output: &mut Output, global: &GlobalArgs) -> Result<Exit, CliError> {
    let config = global.client()?;
    let responses =
        fetch_cluster_statuses(&config, global.timeout(TIMEOUT + lookup_time(&config))?).await;
    let diagnosis = Diagnosis::new(&responses);
    let Diagnosis { healthy, findings, status } = &diagnosis;
    match output.format {
        OutputFormat::Json => output.value(&diagnosis)?,
        OutputFormat::Jsonl => findings.iter().try_for_each(|finding| output.value(finding))?,
        OutputFormat::Table => {
            for (number, finding) in (1..).zip(findings) {
                // Escape control characters, so that text from a server cannot imitate another
                // output line.
                output.line(&format!(
                    "{number}. {}\n   {}",
                    escape(&finding.detail),
                    finding.action
                ))?;
            }
            if let Some(status) = status.as_ref().filter(|_| *healthy) {
                output.line(&healthy_summary(status))?;
            }
            if let Some(backup) = status.as_ref().and_then(|status| status.backup.as_ref()) {
                output.line(&backup_summary(backup))?;
            }
        }
    }
    if status.is_some()
        && findings.iter().all(|finding| finding.code != FindingCode::EndpointFailed)
    {
        responses
            .iter()
            .filter_map(|response| response.as_ref().err())
            .for_each(|error| warn(&error.to_string()));
    }
    Ok(match findings.first() {
        None => Exit::Ok,
        Some(finding) if finding.code.stops_cluster() => Exit::Unavailable,
        Some(_) => Exit::Error,
    })
}

fn healthy_summary(status: &ClusterStatus) -> String {
    let leader = status.members.iter().find(|member| status.leader == Some(member.id));
    let (commit, p99) =
        leader.map_or((0, 0), |leader| (leader.commit, leader.fsync_p99_us.unwrap_or(0)));
    format!(
        "no problems found: node {} is the leader, {} reachable, the commit index is {}, and the leader's p99 fsync latency is {} us",
        status.leader.map_or(0, NodeId::get),
        pluralize(status.members.len() as u64, "node is", "nodes are"),
        number(commit),
        number(p99)
    )
}

fn backup_summary(backup: &BackupStatus) -> String {
    let mut facts = vec![match backup.restorable_until_ms {
        Some(time_ms) => format!("a restore gives the state as of {}", timestamp(time_ms)),
        None => "no restore is known to work; see `quorate backup list`".to_owned(),
    }];
    facts.extend(backup.checked_at_ms.map(|it| format!("checked at {}", timestamp(it))));
    facts.extend(
        backup
            .read_back_at_ms
            .map(|it| format!("its checksums were verified at {} or later", timestamp(it))),
    );
    for (bytes, action) in [(backup.unsent_bytes, "upload"), (backup.unread_bytes, "read back")] {
        if bytes > 0 {
            facts.push(format!("{} MiB left to {action}", number(bytes.div_ceil(1 << 20))));
        }
    }
    format!("backup: {}", facts.join("; "))
}
