//! The routes for the cluster status, the settings of the node, and sessions.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use axum_core::response::Response;
use quorate::{ClusterError, MemberStatus, NodeId, NodeStatus, PeerStatus, ProposeError};
use quorate_api::cluster::{
    ClusterStatus, Member, MemberFailed, NodeConfig, OpenSession, SessionOpened, StateChecksum,
};
use quorate_api::header::{format_session, parse_session};

use crate::app::{App, within};
use crate::call::Call;
use crate::problem::{Failure, json};
use crate::webhook_health;

impl App {
    /// The id of the cluster in hex. Fails while the node is not bootstrapped.
    pub(crate) fn cluster_id(&self) -> Result<String, Failure> {
        let id = self.node.cluster_id().ok_or(ProposeError::NoLeader { leader: None });
        id.map(|id| id.to_string()).map_err(|error| Failure::propose(&error))
    }
}

/// `GET /v1/cluster`: the state of each member, or the reason why it did not answer in time.
pub(crate) async fn status(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    // A node that was removed from the cluster refuses the request, because its view of the membership is outdated.
    if app.node.status().removed {
        return Err(Failure::cluster(&ClusterError::Removed));
    }
    let timeout = call.timeout()?.unwrap_or(TIMEOUT_DEFAULT).min(MAX_TIMEOUT);
    let (answers, webhooks) =
        tokio::join!(app.node.cluster_status(timeout), webhook_health::read(&app, timeout));
    let statuses: Vec<&NodeStatus> =
        answers.iter().filter_map(|answer| answer.status.as_ref().ok()).collect();
    let commit = statuses.iter().map(|status| status.commit_index).max().unwrap_or(0);
    let newest =
        statuses.iter().max_by_key(|status| (status.leader.is_some(), status.term, status.last_index));
    let known =
        |number: fn(&NodeStatus) -> u64| newest.map(|status| number(status)).filter(|number| *number > 0);
    let (leader, voters) =
        (known(|status| status.leader.map_or(0, NodeId::get)), known(|status| status.voters));
    let leading = statuses.iter().find(|status| Some(status.node.get()) == leader);
    let skews: BTreeMap<u64, i64> = leading
        .into_iter()
        .flat_map(|status| &status.peers)
        .filter_map(|peer| Some((peer.node.get(), peer.clock_skew_ms?)))
        .collect();
    let own = app.node.status();
    let mut cluster = ClusterStatus {
        cluster: app.node.cluster_id().map(|id| id.to_string()),
        node: Some(own.node.get()),
        leader,
        voters,
        members: Vec::new(),
        failed: Vec::new(),
        failing_webhooks: webhook_health::failing(webhooks.unwrap_or_default()),
    };
    for MemberStatus { node, address, status } in answers {
        let id = node.get();
        let peer = Some(address).filter(|address| !address.is_empty());
        match status {
            Ok(status) => {
                let clock_skew_ms = skews.get(&id).copied();
                cluster.members.push(Member { peer, clock_skew_ms, ..member(&app, status, commit) });
            }
            Err(error) => {
                let rejected = own.peers.iter().any(|link| link.node == node && link.rejected);
                let (reason, api) = (error.to_string(), configured_api(&app, id));
                cluster.failed.push(MemberFailed { id, peer, reason, api, rejected });
            }
        }
    }
    cluster.members.sort_by_key(|member| member.id);
    cluster.failed.sort_by_key(|member| member.id);
    Ok(json(200, &cluster))
}

/// Converts the status of a node into its entry in the cluster status. `commit`: the highest known commit index.
pub(crate) fn member(app: &App, status: NodeStatus, commit: u64) -> Member {
    let id = status.node.get();
    let configured = configured_api(app, id);
    let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let left_s = |expiry: SystemTime| {
        expiry
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
            .wrapping_sub(now_s)
            .cast_signed()
    };
    let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Member {
        id,
        peer: None,
        api: status.api_address.filter(|address| !address.is_empty()).or(configured),
        role: status.role.to_string(),
        voter: status.voter,
        priority: Some(status.priority.into()),
        rests: status.avoids_leadership,
        removed: status.removed,
        disk_full: status.disk_full,
        behind: status.catching_up,
        bootstrapping: status.bootstrapping,
        damaged_entries: status.damaged_entries,
        state_lost: status.snapshot_lost,
        term: status.term,
        last: status.last_index,
        commit: status.commit_index,
        applied: status.applied_index,
        snapshot: Some(status.snapshot_index).filter(|index| *index > 0),
        base: Some(status.base_index).filter(|index| *index > 0),
        lag: commit.saturating_sub(status.applied_index),
        clock_skew_ms: None,
        divergences: status.divergences,
        checksum: status.state_checksum.map(|checksum| StateChecksum {
            index: checksum.index,
            value: format!("{:016x}", checksum.value),
        }),
        unreachable: status.peers.into_iter().filter_map(failed_link).collect(),
        certificate_expires_in_s: status.certificate_expiry.map(left_s),
        ca_expires_in_s: status.ca_expiry.map(left_s),
        fsync_p50_us: status.fsync_latency.map(|latency| micros(latency.p50)),
        fsync_p99_us: status.fsync_latency.map(|latency| micros(latency.p99)),
        commit_p50_us: status.commit_latency.map(|latency| micros(latency.p50)),
        commit_p99_us: status.commit_latency.map(|latency| micros(latency.p99)),
        version: status.version,
        feature_level: status.feature_level.map(u64::from),
    }
}

fn configured_api(app: &App, id: u64) -> Option<String> {
    app.members.iter().find(|member| member.id == id).and_then(|member| member.api.clone())
}

/// `None` if the link is connected or still on its first attempt.
fn failed_link(link: PeerStatus) -> Option<MemberFailed> {
    let PeerStatus { node, address, connected, last_error, rejected, .. } = link;
    last_error.filter(|_| !connected).map(|reason| MemberFailed {
        id: node.get(),
        peer: Some(address),
        reason,
        api: None,
        rejected,
    })
}

/// `GET /v1/config`: the settings of this node, without secrets.
pub(crate) async fn config(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    Ok(json(200, &NodeConfig { node: app.node.id().get(), settings: app.settings.clone() }))
}

/// `POST /v1/sessions`: opens a client session.
pub(crate) async fn open_session(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let OpenSession { id } = call.json()?;
    let session = parse_session(&id).map_err(|error| {
        Failure::invalid_argument(
            format!("`id`: {error}"),
            "choose one at random: 128 bits, written as 32 hex digits",
        )
    })?;
    let own = call.caller.as_ref().map_or(session, |caller| caller.own_session(session));
    let principal = call.caller.as_ref().map(|caller| caller.principal()).unwrap_or_default();
    let opened = within(call.timeout()?, app.node.open_session_for(own, principal)).await;
    opened.unwrap_or(Err(ProposeError::TimedOut)).map_err(|error| Failure::propose(&error))?;
    Ok(json(200, &SessionOpened { id: format_session(session) }))
}

/// The default time for which `GET /v1/cluster` waits for the members to report their status.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
/// The maximum time for which `GET /v1/cluster` waits for the members.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);
