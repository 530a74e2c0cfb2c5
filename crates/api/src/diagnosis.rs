//! Diagnoses a cluster: lists the problems that its status shows, most severe first, each with advice. The readiness probe, `quorate why` and the
//! warnings of the command line all use this module, so that they agree.

use serde::Serialize;

use crate::cluster::{ClusterStatus, Member, MemberFailed};

/// The kinds of problems, most severe first.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingCode {
    /// No node answers.
    NoAnswer,
    /// There is no leader, so writes and reads wait.
    NoLeader,
    /// The states of the nodes differ.
    Diverged,
    /// The disk of a node is full.
    DiskFull,
    /// A node does not answer.
    NotReached,
    /// A node has lost data on its disk, and must get the data again from other nodes.
    Damaged,
    /// A node started from an outdated copy of its data directory, and has not caught up yet.
    OlderCopy,
    /// A node has not applied many committed entries yet.
    Behind,
    /// The disk of a node is slow.
    SlowDisk,
    /// The clock of a node differs from those of the others.
    ClockOff,
    /// A node was removed from the cluster and still runs.
    Removed,
}

impl FindingCode {
    /// Whether the cluster serves no requests because of this problem.
    pub fn stops_cluster(self) -> bool {
        matches!(self, FindingCode::NoAnswer | FindingCode::NoLeader)
    }
}

/// A problem of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    /// The kind of the problem.
    pub code: FindingCode,
    /// The node that has the problem; absent if it concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The problem in one sentence.
    pub what: String,
    /// Advice on how to solve the problem.
    pub action: String,
}

/// The most complete status from several nodes of a cluster. Prefers a node that reaches the leader, then the node that reaches most members.
pub fn best(statuses: &[ClusterStatus]) -> Option<&ClusterStatus> {
    statuses.iter().max_by_key(|status| status.reach())
}

/// The problems that the statuses show, most severe first. Each status comes from a different node of the same cluster; one status is enough.
pub fn findings(statuses: &[ClusterStatus]) -> Vec<Finding> {
    let Some(best) = best(statuses) else { return Vec::new() };
    let runs = |id: u64| statuses.iter().flat_map(|status| &status.members).any(|member| member.id == id);
    let mut findings: Vec<Finding> = no_leader(best).into_iter().collect();
    findings.extend(best.members.iter().flat_map(of_member));
    findings.extend(best.failed.iter().map(|failed| not_reached(failed, runs(failed.id))));
    findings.extend(clocks_off(best));
    findings.sort_by_key(|finding| (finding.code, finding.node));
    findings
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
            format!("the state of node {id} differed from that of another node {divergences} times"),
            "read its log, which names the entry and the nodes; then remove the node with the wrong state, and let it join again without its data",
        ),
        (
            member.disk_full,
            FindingCode::DiskFull,
            format!(
                "the disk of node {id} is full: it takes no writes and does not lead until there is room"
            ),
            "free some space on this disk; the node continues without a restart",
        ),
        (
            *damaged_entries > 0,
            FindingCode::Damaged,
            format!(
                "the disk of node {id} has lost {damaged_entries} entries: it does not lead until other nodes have sent them"
            ),
            "keep the other nodes running until the repair is done, and check the disk",
        ),
        (
            member.state_lost,
            FindingCode::Damaged,
            format!(
                "the disk of node {id} has lost its snapshot: it does not lead until another node has sent one"
            ),
            "keep the other nodes running until the repair is done, and check the disk",
        ),
        (
            member.behind,
            FindingCode::OlderCopy,
            format!(
                "the data directory of node {id} is an older copy: it does not vote until it has caught up with a leader"
            ),
            "keep the other nodes running until it has caught up; docs/backups.md explains it",
        ),
        (
            *lag >= LAG_LEN_MIN,
            FindingCode::Behind,
            format!("node {id} has not applied {lag} committed entries yet"),
            "wait until it has caught up. If the number does not fall, check its disk and its network",
        ),
        (
            slow_us.is_some(),
            FindingCode::SlowDisk,
            format!(
                "the disk of node {id}{whose} is slow: in the last minutes 99% of its fsyncs took up to {slow_ms} ms"
            ),
            "stop other programs that write to this disk, or move the data directory to a faster one",
        ),
        (
            member.removed,
            FindingCode::Removed,
            format!("node {id} was removed from the cluster, but still runs"),
            "stop it, and delete its data",
        ),
    ];
    let found = all.into_iter().filter(|(holds, ..)| *holds);
    found.map(|(_, code, what, action)| finding(code, Some(*id), what, action)).collect()
}

fn finding(code: FindingCode, node: Option<u64>, what: String, action: &str) -> Finding {
    Finding { code, node, what, action: action.to_owned() }
}

fn no_leader(status: &ClusterStatus) -> Option<Finding> {
    let lost = status.lost_leader();
    if status.leader.is_some() && lost.is_none() {
        return None;
    }
    let answer = status.members.iter().filter(|member| member.voter).count() as u64;
    let voters = status.voters.unwrap_or((status.members.len() + status.failed.len()) as u64);
    let needed = voters / 2 + 1;
    let why = lost
        .map_or("there is no leader".to_owned(), |lost| format!("the leader, node {lost}, does not answer"));
    let (what, action) = if answer < needed {
        (
            format!(
                "{why}, and only {answer} of {voters} voters can be reached: writes and reads wait until there are {needed}"
            ),
            "start the nodes that do not answer, or repair their network. If they are lost forever, docs/lost-quorum.md says what to do",
        )
    } else {
        (
            format!(
                "{why}, but {answer} of {voters} voters can be reached: writes and reads wait until they have elected a leader"
            ),
            "wait: an election takes about two seconds. If it takes longer, start the nodes that do not answer, also one that you have just removed: a change of the members can need it",
        )
    };
    Some(finding(FindingCode::NoLeader, None, what, action))
}

/// Builds the finding for a member that other nodes cannot reach. `runs` is true if the member still answers the client.
fn not_reached(failed: &MemberFailed, runs: bool) -> Finding {
    let MemberFailed { id, peer, reason } = failed;
    let place = peer.as_ref().map(|peer| format!(" at {peer}")).unwrap_or_default();
    let (what, action) = if runs {
        (
            format!("node {id} runs, but the other nodes do not reach it{place}: {reason}"),
            "open this address for the other nodes, or correct `advertise.peer` of this node",
        )
    } else {
        (format!("node {id}{place} did not answer: {reason}"), "start this node, or repair its network")
    };
    finding(FindingCode::NotReached, Some(*id), what, action)
}

/// Finds clocks that are far from the median of all known clocks. The median is the reference, because the leader's clock may be wrong too.
fn clocks_off(status: &ClusterStatus) -> Vec<Finding> {
    let skew =
        |member: &Member| if status.leader == Some(member.id) { Some(0) } else { member.clock_skew_ms };
    let mut skews =
        status.members.iter().filter_map(|member| Some((skew(member)?, member.id))).collect::<Vec<_>>();
    skews.sort_unstable();
    let Some((median, _)) = skews.get(skews.len() / 2).copied() else { return Vec::new() };
    let off = skews.into_iter().map(|(skew, id)| (skew.saturating_sub(median), id));
    off.filter(|(by_ms, _)| by_ms.unsigned_abs() >= CLOCK_SKEW_MS_MIN)
        .map(|(by_ms, id)| {
            let (by_ms, way) = (by_ms.unsigned_abs(), if by_ms > 0 { "ahead of" } else { "behind" });
            let what = format!("the clock of node {id} is {by_ms} ms {way} those of the other nodes");
            finding(
                FindingCode::ClockOff,
                Some(id),
                what,
                "check the time synchronisation of this machine (NTP, chrony)",
            )
        })
        .collect()
}

/// A node is reported as lagging if it has at least this many committed entries left to apply. Under load, a few thousand are normal.
pub const LAG_LEN_MIN: u64 = 10_000;
/// A disk is slow if the 99th percentile of its fsync duration is at least this value, in microseconds.
pub const FSYNC_SLOW_US: u64 = 200_000;
/// A clock is reported if it differs from the median by at least this many milliseconds: the default of `limits.clock_skew_max`.
pub const CLOCK_SKEW_MS_MIN: u64 = 1_000;
