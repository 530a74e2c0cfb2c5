//! Diagnoses a cluster: lists the problems that its status shows, most severe first, each with
//! advice. The readiness probe, `quorate doctor` and the warnings of the command line all use this
//! module, so that they agree.

mod storage;
mod upgrade;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use crate::cluster::{ClusterStatus, Member, MemberFailure, NodeId};
use crate::definition::HOUSEKEEPING;
use crate::monitoring::FindingSeverity;
use crate::task::TaskQueueProblems;
use crate::text::escape;

/// The kinds of problems, most severe first.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum FindingCode {
    /// No node responds.
    NoResponse,
    /// A node has an empty data directory, and waits for its cluster or for `quorate cluster init`.
    Bootstrapping,
    /// A node is quiesced for an upgrade, or waits to begin one.
    Upgrading,
    /// There is no leader, or it has no quorum, so writes and reads wait.
    NoLeader,
    /// The nodes that were asked belong to different clusters.
    DifferentClusters,
    /// The states of the nodes differ.
    Diverged,
    /// The disk of a node is full.
    DiskFull,
    /// The log, the state machine or a checkpoint of a node makes no progress.
    Stalled,
    /// So many disks are almost full that the cluster refuses new instances.
    WatermarkReached,
    /// A node needs a snapshot, and has no disk space for it.
    NoSpaceForSnapshot,
    /// The wall clocks have jumped ahead, and log time has not followed them.
    LogTimeBehind,
    /// Log time is ahead of the wall clocks.
    LogTimeAhead,
    /// The only voter is still replaying its log after startup, as after a restore.
    Replaying,
    /// The cluster was restored, and has not been resumed yet.
    ClusterPaused,
    /// A machine is suspended, by an operator or because its background work has panicked.
    MachineSuspended,
    /// The cluster has used up its storage quota, or most of it.
    StorageQuota,
    /// The disk of a node is almost full, or will be within a day.
    DiskSpaceLow,
    /// The continuous backup fails, has a gap that no new base backup covers yet, or is not set on
    /// all voters.
    BackupFailing,
    /// Two nodes reach each other, but one rejects the other's identity or certificate.
    Rejected,
    /// A node does not respond.
    Unreachable,
    /// Two running nodes cannot reach each other, although other nodes reach them.
    PartialPartition,
    /// The cluster has principals, but a node runs without TLS and so checks no tokens or roles.
    TokensIgnored,
    /// A node cannot fetch the keys of its OpenID provider, or has the wrong issuer.
    SignInFailing,
    /// The nodes of one cluster differ in the setting `cluster.name`.
    DifferentNames,
    /// The certificate of a node or its CA has expired or expires soon.
    CertificateExpiry,
    /// An endpoint does not respond to the client, although no member is missing.
    EndpointFailed,
    /// A node has corrupt data, which its peers must repair.
    Damaged,
    /// The store of a node is damaged, so the requests that need that data fail there.
    StoreDamaged,
    /// A node is new or has lost data, and does not vote yet.
    Rejoining,
    /// A node is far behind in applying committed entries.
    Lagging,
    /// The disk of a node is slow.
    SlowDisk,
    /// The clock of a node differs from those of the others.
    ClockSkew,
    /// Work has failed, and waits for an operator.
    Incidents,
    /// Tasks are ready, but no worker polls for them.
    TasksUnpolled,
    /// Work has waited for a minute or more, for example for the storage quota.
    WorkWaiting,
    /// A version in use has an error for which this release would refuse it as a new one.
    VersionOutdated,
    /// A node has newer time zone rules than the cluster uses.
    TimeZonesOutdated,
    /// The cluster has two voters, so it survives the loss of neither.
    TwoVoters,
    /// A node was removed from the cluster but is still running.
    Removed,
}

impl FindingCode {
    /// Whether the cluster serves no requests because of this problem.
    pub fn stops_cluster(self) -> bool {
        matches!(self, FindingCode::NoResponse | FindingCode::NoLeader)
    }

    /// How urgent a problem of this kind is.
    pub fn severity(self) -> FindingSeverity {
        match self {
            FindingCode::NoResponse
            | FindingCode::Upgrading
            | FindingCode::NoLeader
            | FindingCode::DifferentClusters
            | FindingCode::Diverged
            | FindingCode::DiskFull
            | FindingCode::Stalled
            | FindingCode::WatermarkReached
            | FindingCode::NoSpaceForSnapshot
            | FindingCode::LogTimeBehind
            | FindingCode::LogTimeAhead
            | FindingCode::ClusterPaused
            | FindingCode::MachineSuspended
            | FindingCode::Rejected
            | FindingCode::Unreachable
            | FindingCode::Damaged
            | FindingCode::StoreDamaged => FindingSeverity::Error,
            FindingCode::Bootstrapping
            | FindingCode::Replaying
            | FindingCode::StorageQuota
            | FindingCode::DiskSpaceLow
            | FindingCode::BackupFailing
            | FindingCode::PartialPartition
            | FindingCode::TokensIgnored
            | FindingCode::SignInFailing
            | FindingCode::DifferentNames
            | FindingCode::CertificateExpiry
            | FindingCode::EndpointFailed
            | FindingCode::Rejoining
            | FindingCode::Lagging
            | FindingCode::SlowDisk
            | FindingCode::ClockSkew
            | FindingCode::Incidents
            | FindingCode::TasksUnpolled
            | FindingCode::WorkWaiting
            | FindingCode::VersionOutdated
            | FindingCode::TimeZonesOutdated
            | FindingCode::TwoVoters
            | FindingCode::Removed => FindingSeverity::Warning,
        }
    }
}

/// A problem of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Finding {
    /// The kind of the problem.
    pub code: FindingCode,
    /// The node that has the problem; absent if it concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The problem in one sentence.
    pub detail: String,
    /// What to do about it.
    pub action: String,
}

/// The most complete status from several nodes of a cluster. Prefers a node that reaches the
/// leader, then the node that reaches most members.
pub fn best(statuses: &[ClusterStatus]) -> Option<&ClusterStatus> {
    statuses.iter().max_by_key(|status| status.reach())
}

/// The problems that the statuses show, most severe first. One status is enough, but comparing
/// those of all members finds more. If they belong to several clusters, that is reported, and only
/// the cluster of [`best`] is examined.
pub fn findings(statuses: &[ClusterStatus]) -> Vec<Finding> {
    let Some(best) = best(statuses) else { return Vec::new() };
    if best.members.iter().all(|member| member.bootstrapping) && !best.members.is_empty() {
        // Without a cluster there are no connections yet, so every other finding would be a
        // symptom.
        return vec![no_cluster(statuses)];
    }
    let views: Vec<_> = statuses.iter().filter(|status| status.cluster == best.cluster).collect();
    let upgrading = upgrade::waits(&views);
    if best.leader.is_none() && !upgrading.is_empty() {
        // The same holds for nodes that wait for an upgrade.
        return upgrading.into_iter().map(upgrade::without_leader).collect();
    }
    let running = running_members(best, &views);
    let mut findings: Vec<Finding> = no_leader(best).into_iter().collect();
    findings.extend(upgrading);
    findings.extend(best.outdated_versions.iter().map(upgrade::outdated));
    findings.extend(different_clusters(statuses));
    let empty =
        statuses.iter().flat_map(|status| &status.members).filter(|member| member.bootstrapping);
    findings.extend(empty.flat_map(bootstrapping));
    findings.extend(running.values().copied().flat_map(of_member));
    findings.extend(diverged(&running, &views));
    findings.extend(broken_links(best, &running, &views));
    findings.extend(skewed_clocks(best));
    findings.extend(best.log_time_offset_ms.and_then(log_time));
    findings.extend(views.iter().copied().find_map(replaying));
    if best.paused {
        findings.push(cluster_paused());
    } else {
        findings.extend(best.task_problems.iter().map(unpolled_tasks));
        findings.extend(best.work_problems.iter().flat_map(work::of_machine));
    }
    findings.extend(best.suspended_machines.iter().map(|machine| suspended(machine)));
    findings.extend(storage::of_cluster(best));
    findings.extend(outdated_time_zones(&views));
    findings.extend(tokens_ignored(best));
    findings.extend(failing_sign_in(&views));
    findings.extend(different_names(&views));
    findings.extend(two_voters(best));
    if too_few_with_data(best).is_some() {
        // Skip the advice to wait, because no node can catch up without a quorum.
        findings.retain(|finding| {
            !matches!(finding.code, FindingCode::Rejoining | FindingCode::Lagging)
        });
    }
    findings.sort_by_key(|finding| (finding.code, finding.node));
    findings
}

/// The members that responded to any node, by id. The membership is that of `best`, because a node
/// that is cut off may have an outdated one.
fn running_members<'a>(
    best: &'a ClusterStatus,
    views: &[&'a ClusterStatus],
) -> BTreeMap<NodeId, &'a Member> {
    let elsewhere = views.iter().flat_map(|status| &status.members);
    let missed = elsewhere.filter(|member| best.failed.iter().any(|failed| failed.id == member.id));
    missed.chain(&best.members).map(|member| (member.id, member)).collect()
}

fn suspended(machine: &str) -> Finding {
    let detail = if machine == HOUSEKEEPING {
        "housekeeping is suspended after a panic, so old events and purged data stay on the disks"
            .to_owned()
    } else {
        format!(
            "machine {machine} is suspended: its timers, tasks and messages wait, and it rejects proposals"
        )
    };
    let action = format!(
        "once the cause is fixed, run `quorate machine resume {}`; after a panic, all nodes need a fixed binary first",
        escape(machine)
    );
    Finding { code: FindingCode::MachineSuspended, node: None, detail, action }
}

fn different_clusters(statuses: &[ClusterStatus]) -> Option<Finding> {
    let mut clusters = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for status in statuses {
        if let Some(cluster) = &status.cluster {
            clusters
                .entry(cluster)
                .or_default()
                .extend(status.members.iter().map(|member| member.id));
        }
    }
    let groups: Vec<_> =
        clusters.iter().map(|(cluster, ids)| format!("{} in {cluster}", nodes(ids))).collect();
    (groups.len() > 1).then(|| {
        finding(
            FindingCode::DifferentClusters,
            None,
            format!("the endpoints belong to {} different clusters: {}", groups.len(), groups.join("; ")),
            "check the endpoints. If these nodes should form one cluster, stop the clients, decide which data to keep, and rejoin the other nodes with empty data directories",
        )
    })
}

fn different_names(views: &[&ClusterStatus]) -> Option<Finding> {
    let mut names = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for status in views {
        let name = status.cluster_name.as_deref().unwrap_or("no name");
        names.entry(name).or_default().extend(status.node);
    }
    let groups: Vec<_> =
        names.iter().map(|(name, ids)| format!("{name} on {}", nodes(ids))).collect();
    let detail = format!("the nodes disagree on the name of the cluster: {}", groups.join("; "));
    let action = "set the same cluster.name on all nodes, and restart those that you have changed";
    (groups.len() > 1).then(|| finding(FindingCode::DifferentNames, None, detail, action))
}

/// Compares the checksums of members at the same applied index, and looks for two leaders in one
/// term. The nodes compare their states themselves, but only every few entries and only while they
/// are connected.
fn diverged(running: &BTreeMap<NodeId, &Member>, views: &[&ClusterStatus]) -> Vec<Finding> {
    let mut checksums = BTreeMap::<u64, BTreeMap<&str, BTreeSet<NodeId>>>::new();
    let mut leaders = BTreeMap::<u64, BTreeSet<NodeId>>::new();
    let members = views.iter().flat_map(|status| &status.members);
    for member in members.filter(|member| running.contains_key(&member.id)) {
        if let Some(checksum) = &member.checksum {
            checksums
                .entry(checksum.index)
                .or_default()
                .entry(&checksum.value)
                .or_default()
                .insert(member.id);
        }
        if member.role == "leader" {
            leaders.entry(member.term).or_default().insert(member.id);
        }
    }
    let states = checksums.iter().find(|(_, groups)| groups.len() > 1).map(|(index, groups)| {
        let groups: Vec<_> =
            groups.iter().map(|(value, ids)| format!("{value} on {}", nodes(ids))).collect();
        format!(
            "the nodes have diverged: the state checksum at index {index} is {}",
            groups.join(", but ")
        )
    });
    let leaders = leaders.iter().find(|(_, ids)| ids.len() > 1);
    let leaders = leaders.map(|(term, ids)| {
        format!("the nodes have diverged: {} are leaders in the same term {term}", nodes(ids))
    });
    let action = "stop the clients and copy all data directories; then remove the nodes with the wrong state and rejoin them with empty data directories";
    states
        .into_iter()
        .chain(leaders)
        .map(|detail| finding(FindingCode::Diverged, None, detail, action))
        .collect()
}

/// Explains the failed connections: one finding for each member that no other member reaches, and
/// one for each other pair of members with a failure between them.
fn broken_links(
    best: &ClusterStatus,
    running: &BTreeMap<NodeId, &Member>,
    views: &[&ClusterStatus],
) -> Vec<Finding> {
    let is_reached = |id: NodeId| {
        let mut others = views.iter().filter(|status| status.node.is_some_and(|node| node != id));
        others.any(|status| status.members.iter().any(|member| member.id == id))
    };
    let isolated: Vec<_> = best.failed.iter().filter(|failed| !is_reached(failed.id)).collect();
    let is_connected =
        |id: NodeId| running.contains_key(&id) && isolated.iter().all(|failed| failed.id != id);
    // A connection that silently drops packets still counts as open, so status requests that timed
    // out are evidence too.
    let requests = views.iter().filter_map(|status| Some((status.node?, &status.failed)));
    let links = running.values().map(|member| (member.id, &member.unreachable));
    let failures = requests
        .chain(links)
        .flat_map(|(from, failed)| failed.iter().map(move |to| ((from, to.id), to)));
    let failures: BTreeMap<_, _> =
        failures.filter(|((from, to), _)| is_connected(*from) && is_connected(*to)).collect();

    let mut findings: Vec<_> = isolated
        .iter()
        .map(|failed| unreachable(failed, running.contains_key(&failed.id)))
        .collect();
    for (&(from, to), failed) in &failures {
        let back = failures.get(&(to, from));
        // Report a pair once, preferring a rejection because it has the better explanation.
        if back.is_none_or(|back| (failed.rejected, to) > (back.rejected, from)) {
            findings.push(broken_link(from, failed, back.is_some()));
        }
    }
    findings
}

fn broken_link(from: NodeId, failed: &MemberFailure, both_ways: bool) -> Finding {
    let MemberFailure { id, reason, .. } = failed;
    let at_address = at_address(failed);
    if failed.rejected {
        let detail = format!(
            "the connection from node {from} to node {id}{at_address} is rejected: {reason}"
        );
        return finding(FindingCode::Rejected, Some(*id), detail, REJECTED_ACTION);
    }
    let back = if both_ways { " or vice versa" } else { "" };
    finding(
        FindingCode::PartialPartition,
        Some(*id),
        format!(
            "node {from} cannot reach node {id}{at_address}{back}, although both are running: {reason}"
        ),
        "check the address, the network and the firewall between these two nodes. A node that is cut off from the leader receives no entries",
    )
}

/// Names the node with the newest rules, because an update copies them from the node that receives
/// the request.
fn outdated_time_zones(views: &[&ClusterStatus]) -> Option<Finding> {
    let known = views.iter().filter_map(|status| Some((status.node?, status.time_zones.as_ref()?)));
    let (node, rules) =
        known.filter(|(_, it)| it.is_outdated()).max_by_key(|(_, it)| &it.available)?;
    let version = rules.version.as_ref()?;
    Some(finding(
        FindingCode::TimeZonesOutdated,
        None,
        format!(
            "timers use the time zone rules {version}, but node {node} has {}",
            rules.available
        ),
        "run `quorate time-zones update` with that node as the --endpoint",
    ))
}

/// Has one finding for each node, even if several endpoints lead to it.
fn failing_sign_in(views: &[&ClusterStatus]) -> Vec<Finding> {
    let failures: BTreeMap<_, _> = views
        .iter()
        .filter_map(|status| Some((status.node?, status.sign_in_failure.as_ref()?)))
        .collect();
    let action = "check that oidc.issuer is exactly the `issuer` in the provider's /.well-known/openid-configuration, and that the node can reach the provider and trusts its certificate";
    let describe = |(node, failure)| {
        let detail = format!("node {node} cannot use its OpenID provider: {failure}");
        finding(FindingCode::SignInFailing, Some(node), detail, action)
    };
    failures.into_iter().map(describe).collect()
}

fn unpolled_tasks(problems: &TaskQueueProblems) -> Finding {
    let TaskQueueProblems { machine, task, unpolled } = problems;
    let tasks = if *unpolled == 1 { "task" } else { "tasks" };
    finding(
        FindingCode::TasksUnpolled,
        None,
        format!("{machine}/{task} has {unpolled} ready {tasks}, but no worker"),
        "start a worker for this task; `quorate task workers` lists those that are connected",
    )
}

fn replaying(status: &ClusterStatus) -> Option<Finding> {
    let (node, replay) = (status.node?, status.replay?);
    Some(finding(
        FindingCode::Replaying,
        Some(node),
        format!(
            "node {node} is replaying its log, and has reached entry {} of {}",
            replay.applied, replay.last
        ),
        "wait for it to finish; until then, requests wait or fail",
    ))
}

fn cluster_paused() -> Finding {
    finding(
        FindingCode::ClusterPaused,
        None,
        "the cluster is paused after a restore: it can be read, but does no work".to_owned(),
        "its open tasks may have run since the backup. Once it is safe to repeat them, run `quorate cluster resume`",
    )
}

/// Checks only one status, because nodes with and without TLS cannot connect to each other.
fn tokens_ignored(status: &ClusterStatus) -> Option<Finding> {
    status.tokens_ignored.then(|| {
        finding(
            FindingCode::TokensIgnored,
            None,
            "the cluster has tokens or roles, but checks none without TLS: every client has full access"
                .to_owned(),
            "restart all nodes with --certs DIR (tls.certs)",
        )
    })
}

fn two_voters(status: &ClusterStatus) -> Option<Finding> {
    (status.voters == Some(2)).then(|| {
        finding(
            FindingCode::TwoVoters,
            None,
            "the cluster has two voters and needs both: it stops if either fails or restarts"
                .to_owned(),
            "add a third voter with `quorate server --join`",
        )
    })
}

/// The findings for the certificates of a member that expire within [`CERTIFICATE_WARNING_S`].
fn expiring(member: &Member) -> impl Iterator<Item = Finding> {
    let all = [
        (
            "certificate",
            member.certificate_expires_in_s,
            "renew it with `quorate cert node`; the node reloads it without a restart. A node with an expired certificate cannot connect",
        ),
        ("CA certificate", member.ca_expires_in_s, "replace the CA; see `quorate cert --help`"),
    ];
    all.into_iter().filter_map(|(which, left_s, action)| {
        let when = match left_s.filter(|left_s| *left_s < CERTIFICATE_WARNING_S)? {
            ..=0 => "has expired".to_owned(),
            left_s @ 1..7_200 => format!("expires in {left_s} s"),
            left_s @ 7_200..172_800 => format!("expires in {} hours", left_s / 3_600),
            left_s => format!("expires in {} days", left_s / 86_400),
        };
        let detail = format!("the {which} of node {} {when}", member.id);
        Some(finding(FindingCode::CertificateExpiry, Some(member.id), detail, action))
    })
}

/// Formats node ids as `node 1` or `nodes 1, 2`.
fn nodes(ids: &BTreeSet<NodeId>) -> String {
    let list = ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    format!("{} {list}", if ids.len() == 1 { "node" } else { "nodes" })
}

fn at_address(failed: &MemberFailure) -> String {
    failed.peer.as_ref().map(|peer| format!(" at {peer}")).unwrap_or_default()
}

/// The problems that a node reports about itself.
pub fn of_member(member: &Member) -> Vec<Finding> {
    let Member { id, damaged_entries, divergences, lag, .. } = member;
    let slow_us = member.fsync_p99_us.filter(|us| *us >= FSYNC_SLOW_US);
    let slow_ms = slow_us.unwrap_or_default() / 1_000;
    let whose = if member.role == "leader" { ", the leader," } else { "" };
    let all = [
        (
            *divergences > 0,
            FindingCode::Diverged,
            format!(
                "the state of node {id} differed from that of another node {divergences} times"
            ),
            "check its log for the entry and the nodes involved; then remove the node with the wrong state and rejoin it with an empty data directory",
        ),
        (
            member.disk_full,
            FindingCode::DiskFull,
            format!("the disk of node {id} is full: it cannot accept writes or become leader"),
            "free some space on this disk; the node resumes without a restart",
        ),
        (
            member.stalled.is_some(),
            FindingCode::Stalled,
            format!(
                "node {id} is stalled: its {} stage makes no progress",
                escape(member.stalled.as_deref().unwrap_or_default())
            ),
            "check its disk and the kernel's log; restart the node if the disk does not respond again",
        ),
        (
            *damaged_entries > 0,
            FindingCode::Damaged,
            format!(
                "node {id} has {damaged_entries} corrupt log entries: it cannot become leader until its peers have repaired them"
            ),
            "keep the other nodes running until the repair is done, and check the disk",
        ),
        (
            member.snapshot_lost,
            FindingCode::Damaged,
            format!(
                "node {id} has no usable snapshot: it cannot become leader until a peer has sent it one"
            ),
            "keep the other nodes running until then. That is normal after an upgrade; otherwise check the disk",
        ),
        (
            member.store_damaged,
            FindingCode::StoreDamaged,
            format!(
                "the store of node {id} is damaged: requests and backups that need the damaged data fail on this node"
            ),
            "keep the other nodes running: the node repairs the file from them. Check the disk; the node's log names the file. To replace the whole store, stop the node, create an empty file STATE_DAMAGED in its data directory, and start it",
        ),
        (
            member.catching_up,
            FindingCode::Rejoining,
            format!(
                "node {id} is new or has lost data: it neither votes nor counts until the other voters have committed a new entry without it"
            ),
            "keep the other nodes running; it rejoins automatically",
        ),
        (
            *lag >= MIN_LAG_ENTRIES,
            FindingCode::Lagging,
            format!("node {id} is {lag} committed entries behind"),
            "wait for it to catch up. If the lag does not shrink, check its disk and network",
        ),
        (
            slow_us.is_some(),
            FindingCode::SlowDisk,
            format!("the disk of node {id}{whose} is slow: its p99 fsync latency is {slow_ms} ms"),
            "stop other programs that write to this disk, or move the data directory to a faster one",
        ),
        (
            member.removed,
            FindingCode::Removed,
            format!("node {id} was removed from the cluster, but is still running"),
            "stop it and delete its data directory",
        ),
    ];
    let found = all.into_iter().filter(|(holds, ..)| *holds);
    found
        .map(|(_, code, detail, action)| finding(code, Some(*id), detail, action))
        .chain(bootstrapping(member))
        .chain(expiring(member))
        .chain(storage::of_member(member))
        .collect()
}

fn finding(code: FindingCode, node: Option<NodeId>, detail: String, action: &str) -> Finding {
    Finding { code, node, detail, action: action.to_owned() }
}

/// What a node without a cluster is waiting for.
fn bootstrapping(member: &Member) -> Option<Finding> {
    member.bootstrapping.then(|| {
        let peers = member.unreachable.iter().map(|peer| format!("; node {}{}: {}", peer.id, at_address(peer), peer.reason));
        let detail = format!(
            "node {} has an empty data directory, and is waiting for its cluster, or for `quorate cluster init` to create one{}",
            member.id,
            peers.collect::<String>()
        );
        let action = "for a new cluster, start all nodes of `cluster.members` with the same list and the same `cluster.token`, and run `quorate cluster init`. If the node has lost its disk, do not run that command: make sure that the other members are running and can reach it, or restart it with `--join`";
        finding(FindingCode::Bootstrapping, Some(member.id), detail, action)
    })
}

/// The finding if no responding node belongs to a cluster.
fn no_cluster(statuses: &[ClusterStatus]) -> Finding {
    let members = statuses.iter().flat_map(|status| &status.members);
    let first = members.filter_map(bootstrapping).min_by_key(|finding| finding.node);
    let first = first.expect("the best status has a member without a cluster");
    Finding {
        code: FindingCode::NoLeader,
        node: None,
        detail: format!("there is no leader: {}", first.detail),
        ..first
    }
}

/// The finding if too many voters have lost data. Even a leader commits nothing then.
fn too_few_with_data(status: &ClusterStatus) -> Option<Finding> {
    let voters = status.voters?;
    // A voter with an empty log does not know that it is one.
    let lost = status
        .members
        .iter()
        .filter(|member| member.catching_up && (member.voter || member.last == 0));
    let lost: BTreeSet<NodeId> = lost.map(|member| member.id).collect();
    let sound =
        status.members.iter().filter(|member| member.voter && !member.catching_up).count() as u64;
    // With two voters, one that has its data is enough.
    let needed = if voters == 2 { 1 } else { voters / 2 + 1 };
    (!lost.is_empty() && sound < needed).then(|| {
        let detail = format!(
            "there is no quorum: {} lost data, and only {sound} of {voters} voters are reachable and have theirs: reads and writes need {needed}",
            nodes(&lost)
        );
        let action = "start any node that is down, or start the empty nodes on their old data directories. If a majority of the disks is permanently lost, see `quorate recover --help`";
        finding(FindingCode::NoLeader, None, detail, action)
    })
}

fn no_leader(status: &ClusterStatus) -> Option<Finding> {
    if let Some(finding) = too_few_with_data(status) {
        return Some(finding);
    }
    let lost = status.lost_leader();
    if status.leader.is_some() && lost.is_none() {
        return None;
    }
    let reachable = status.members.iter().filter(|member| member.voter).count() as u64;
    let voters = status.voters.unwrap_or((status.members.len() + status.failed.len()) as u64);
    let needed = voters / 2 + 1;
    let why = lost.map_or("there is no leader".to_owned(), |lost| {
        format!("the leader, node {lost}, is not responding")
    });
    let (detail, action) = if reachable < needed {
        (
            format!(
                "{why}, and only {reachable} of {voters} voters are reachable: reads and writes need {needed}"
            ),
            "start the unreachable nodes, or check their network. If they are permanently lost, see `quorate recover --help`",
        )
    } else {
        (
            format!(
                "{why}, but {reachable} of {voters} voters are reachable: reads and writes wait for the election"
            ),
            "wait: an election takes about two seconds. If it takes longer, start the unreachable nodes, including any that you have just removed: the membership change may still need it",
        )
    };
    Some(finding(FindingCode::NoLeader, None, detail, action))
}

/// Builds the finding for a member that other nodes cannot reach. `runs` is true if the member
/// still responds to the client.
fn unreachable(failed: &MemberFailure, runs: bool) -> Finding {
    let MemberFailure { id, reason, .. } = failed;
    let at_address = at_address(failed);
    if failed.rejected {
        let detail = format!("the connection to node {id}{at_address} is rejected: {reason}");
        return finding(FindingCode::Rejected, Some(*id), detail, REJECTED_ACTION);
    }
    let (detail, action) = if runs {
        (
            format!(
                "node {id} is running, but the other nodes cannot reach it{at_address}: {reason}"
            ),
            "make this address reachable from the other nodes, or correct this node's `advertise.peer`",
        )
    } else {
        (
            format!("node {id}{at_address} did not respond: {reason}"),
            "start this node, or check its network",
        )
    };
    finding(FindingCode::Unreachable, Some(*id), detail, action)
}

/// Finds clocks that are far from the median of all known clocks. The median is the reference,
/// because the leader's clock may be wrong too.
fn skewed_clocks(status: &ClusterStatus) -> Vec<Finding> {
    let skew = |member: &Member| {
        if status.leader == Some(member.id) { Some(0) } else { member.clock_skew_ms }
    };
    let mut skews = status
        .members
        .iter()
        .filter_map(|member| Some((skew(member)?, member.id)))
        .collect::<Vec<_>>();
    skews.sort_unstable();
    let Some((median, _)) = skews.get(skews.len() / 2).copied() else { return Vec::new() };
    let off = skews.into_iter().map(|(skew, id)| (skew.saturating_sub(median), id));
    off.filter(|(by_ms, _)| by_ms.unsigned_abs() >= MIN_CLOCK_SKEW_MS)
        .map(|(by_ms, id)| {
            let way = if by_ms > 0 { "ahead of" } else { "behind" };
            let by_ms = by_ms.unsigned_abs();
            let detail = format!("the clock of node {id} is {by_ms} ms {way} the other nodes");
            finding(
                FindingCode::ClockSkew,
                Some(id),
                detail,
                "check time synchronization on this host (NTP, chrony)",
            )
        })
        .collect()
}

/// The finding if log time is `offset_ms` ahead of the wall clocks.
fn log_time(offset_ms: i64) -> Option<Finding> {
    if offset_ms.unsigned_abs() < MIN_LOG_TIME_OFFSET_MS {
        return None;
    }
    let offset = humantime::format_duration(Duration::from_secs(offset_ms.unsigned_abs() / 1_000));
    Some(if offset_ms < 0 {
        finding(
            FindingCode::LogTimeBehind,
            None,
            format!(
                "the clocks have jumped ahead, and log time has not followed: it is {offset} behind them"
            ),
            "if the clocks are wrong, correct them, and until then restart at most one node at a time. If they are right, as after a pause of all virtual machines, run `quorate cluster confirm-time TIME` with the current time; all timers up to it then fire",
        )
    } else {
        finding(
            FindingCode::LogTimeAhead,
            None,
            format!(
                "log time is {offset} ahead of the clocks: timers for a date fire early, other timers take twice as long, and signatures expire early"
            ),
            "if the clocks are wrong, correct them. Otherwise log time catches up by itself, in twice that time. To reset it now, take a backup and restore it with `quorate backup restore --reset-time`",
        )
    })
}

const REJECTED_ACTION: &str = "the network is fine. Check the logs of both nodes, and compare their releases, certificates, cluster settings and data directories";

/// A certificate is reported if it expires within this many seconds: 14 days, as in
/// `deploy/alerts.yml`.
pub const CERTIFICATE_WARNING_S: i64 = 14 * 86_400;
/// A node is reported as lagging if it has at least this many committed entries left to apply.
/// Under load, a few thousand are normal.
pub const MIN_LAG_ENTRIES: u64 = 10_000;
/// A disk is slow if the 99th percentile of its fsync duration is at least this value, in
/// microseconds.
pub const FSYNC_SLOW_US: u64 = 200_000;
/// A clock is reported if it differs from the median by at least this many milliseconds: the
/// default of `limits.max_clock_skew`.
pub const MIN_CLOCK_SKEW_MS: u64 = 1_000;
/// Log time is reported if it differs from the wall clocks by at least this many milliseconds, as
/// in `deploy/alerts.yml`.
pub const MIN_LOG_TIME_OFFSET_MS: u64 = 5_000;
