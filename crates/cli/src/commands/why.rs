//! `why`: the problems of the cluster in plain words, each with advice. The rules that find the problems are in `quorate_api::diagnosis`.

use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::diagnosis::{self, Finding, FindingCode};
use quorate_api::meaning::Exit;
use quorate_api::text::plain;
use serde::Serialize;

use crate::args::{Common, OutputFormat};
use crate::failure::Failure;
use crate::output::{Output, number};
use crate::stderr::warn;
use crate::waiting::{StatusAnswer, ask_all, no_answer, statuses};

/// The default timeout of a status request. It exceeds the one second for which a node waits for the status of its peers.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// The result of `quorate why`: the problems of the cluster, and its status.
#[derive(Serialize)]
pub(crate) struct Diagnosis {
    /// True if `quorate why` found no problem in the cluster.
    healthy: bool,
    /// The problems of the cluster, the most serious first.
    pub(crate) findings: Vec<Finding>,
    /// The most complete cluster status among the answers of the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<ClusterStatus>,
}

impl Diagnosis {
    /// Finds the problems in the status answers of the nodes. If no node has answered, that is the only problem.
    pub(crate) fn new(answers: &[StatusAnswer]) -> Diagnosis {
        let statuses = statuses(answers);
        let mut findings = diagnosis::findings(&statuses);
        if statuses.is_empty() {
            let action = "start the nodes, or name the right addresses with --endpoint".to_owned();
            findings.push(Finding {
                code: FindingCode::NoAnswer,
                node: None,
                what: no_answer(answers),
                action,
            });
        }
        Diagnosis { healthy: findings.is_empty(), findings, status: diagnosis::best(&statuses).cloned() }
    }
}

/// Runs `quorate why`, which lists the problems of the cluster. It asks every endpoint for its status, because a single node may be cut off and know
/// little about the other nodes.
pub(crate) async fn why(output: &mut Output, common: &Common) -> Result<Exit, Failure> {
    let answers = ask_all(&common.client()?, common.timeout(TIMEOUT)?).await;
    let diagnosis = Diagnosis::new(&answers);
    let Diagnosis { healthy, findings, status } = &diagnosis;
    match output.format {
        OutputFormat::Json => output.value(&diagnosis)?,
        OutputFormat::Jsonl => findings.iter().try_for_each(|finding| output.value(finding))?,
        OutputFormat::Table => {
            for (number, finding) in (1..).zip(findings) {
                // Escape control characters, so that text from a server cannot imitate another output line.
                output.line(&format!("{number}. {}\n   {}", plain(&finding.what), finding.action))?;
            }
            if let Some(status) = status.as_ref().filter(|_| *healthy) {
                output.line(&figures(status))?;
            }
        }
    }
    if status.is_some() {
        answers.iter().filter_map(|answer| answer.as_ref().err()).for_each(|error| warn(&error.to_string()));
    }
    Ok(match findings.first() {
        None => Exit::Ok,
        Some(finding) if finding.code.stops_cluster() => Exit::Unavailable,
        Some(_) => Exit::Error,
    })
}

/// Formats the summary for a healthy cluster: its leader, its size, the commit index and the fsync time.
fn figures(status: &ClusterStatus) -> String {
    let leader = status.members.iter().find(|member| status.leader == Some(member.id));
    let (commit, p99) = leader.map_or((0, 0), |leader| (leader.commit, leader.fsync_p99_us.unwrap_or(0)));
    format!(
        "no problem found: node {} leads, all {} nodes answer, {} entries are committed, and 99% of the \
         leader's fsyncs took up to {} us",
        status.leader.unwrap_or(0),
        status.members.len(),
        number(commit),
        number(p99)
    )
}
