//! The findings about disks, the quota and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use super::{Finding, FindingCode, finding, nodes};
use crate::cluster::{ClusterStatus, Member, NodeId};
use crate::storage::{BackupStatus, NodeStorage, StorageUsage};

/// A disk is reported if it will be full within this many seconds, as in `deploy/alerts.yml`.
const FULL_SOON_S: u64 = 24 * 60 * 60;

const MAKE_ROOM: &str = "enlarge the disks, or delete instances (`quorate bulk delete`) and shorten the feed, which keeps their events (`quorate storage set --feed-max-size`). `quorate storage compact` frees the space immediately";

pub(super) fn of_cluster(status: &ClusterStatus) -> impl Iterator<Item = Finding> {
    let usage = status.storage.as_ref();
    let all = [
        usage.and_then(quota),
        usage.and_then(watermark),
        status.backup.as_ref().and_then(backup),
        different_states(&status.members),
    ];
    all.into_iter().flatten()
}

pub(super) fn of_member(member: &Member) -> impl Iterator<Item = Finding> {
    let storage = member.storage.as_ref();
    let all = [
        storage.filter(|_| !member.disk_full).and_then(|it| low_space(member.id, it)),
        storage.and_then(|it| no_space_for_snapshot(member.id, it)),
    ];
    all.into_iter().flatten()
}

fn quota(usage: &StorageUsage) -> Option<Finding> {
    /// The alert `QuorateStorageQuotaNear` uses the same share.
    const WARNING_PERCENT: u128 = 80;
    let percent =
        u128::from(usage.used_bytes) * 100 / u128::from(usage.settings.quota_bytes.max(1));
    let effect = if percent < 100 { "; at 100 % it will reject" } else { ", so it rejects" };
    (percent >= WARNING_PERCENT).then(|| {
        finding(
            FindingCode::StorageQuota,
            None,
            format!("the cluster uses {percent} % of its storage quota{effect} new instances, definitions and appends"),
            "delete finished instances (`retain` does this automatically), or check the free disk space and raise the quota with `quorate storage set --quota`",
        )
    })
}

fn watermark(usage: &StorageUsage) -> Option<Finding> {
    let detail =
        "the disks are almost full, so the cluster rejects new instances, definitions and appends";
    (usage.watermark_reached)
        .then(|| finding(FindingCode::WatermarkReached, None, detail.to_owned(), MAKE_ROOM))
}

/// Warns at twice the watermark, which leaves time to act before work is refused.
fn low_space(id: NodeId, storage: &NodeStorage) -> Option<Finding> {
    let NodeStorage { total_bytes, available_bytes, reserved_bytes, full_in_s, .. } = *storage;
    let is_full_soon = full_in_s.is_some_and(|seconds| seconds < FULL_SOON_S);
    if available_bytes / 2 >= reserved_bytes && !is_full_soon {
        return None;
    }
    let free_percent = u128::from(available_bytes) * 100 / u128::from(total_bytes.max(1));
    let forecast = full_in_s.map(|seconds| match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    });
    let detail = format!(
        "the disk of node {id} is {} % full, with {} MiB left{}",
        100_u128.saturating_sub(free_percent),
        available_bytes >> 20,
        forecast.map_or(String::new(), |time| format!("; at this rate it will be full in {time}")),
    );
    Some(finding(FindingCode::DiskSpaceLow, Some(id), detail, MAKE_ROOM))
}

fn no_space_for_snapshot(id: NodeId, storage: &NodeStorage) -> Option<Finding> {
    let detail = format!(
        "node {id} cannot catch up: the snapshot needs {} MiB of free disk space, and it has {} MiB",
        storage.snapshot_needs_bytes?.div_ceil(1 << 20),
        storage.available_bytes >> 20,
    );
    let action = "enlarge its disk. If it still has an old copy of the state, you can instead stop it, empty its data directory, and start it again";
    Some(finding(FindingCode::NoSpaceForSnapshot, Some(id), detail, action))
}

fn backup(status: &BackupStatus) -> Option<Finding> {
    let (problem, action) = match &status.error {
        Some(error) => (
            format!("the backup fails: {error}"),
            "the leader keeps trying, and replaces damaged objects by itself. If it cannot reach the store, check backup.url, the credentials and the network. After a fork, stop the copy, and choose a new backup.url",
        ),
        None if status.has_gap => (
            "the backup has a gap, because the nodes were upgraded, have skipped an entry, or could not keep their log until it was uploaded"
                .to_owned(),
            "wait for the new base backup that is being uploaded; `quorate backup list` shows what can be restored",
        ),
        None if !status.nodes_without_url.is_empty() => (
            format!(
                "backup.url is not set on {}, so the backup can stop when the leader changes",
                nodes(&status.nodes_without_url.iter().copied().collect())
            ),
            "set the same backup.url on every node",
        ),
        None => return None,
    };
    let reach = status.restorable_until_ms.map_or(String::new(), |time_ms| {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms);
        format!("; it can restore up to {}", humantime::format_rfc3339_seconds(time))
    });
    Some(finding(FindingCode::BackupFailing, None, problem + &reach, action))
}

/// Compares the hashes of the last `quorate storage verify`.
fn different_states(members: &[Member]) -> Option<Finding> {
    let mut hashes = BTreeMap::<u64, BTreeMap<&str, BTreeSet<NodeId>>>::new();
    for member in members {
        if let Some(found) = member.storage.as_ref().and_then(|it| it.verification.as_ref())
            && let Some(hash) = &found.hash
        {
            hashes.entry(found.index).or_default().entry(hash).or_default().insert(member.id);
        }
    }
    let (index, groups) = hashes.iter().find(|(_, groups)| groups.len() > 1)?;
    let groups: Vec<_> =
        groups.iter().map(|(hash, ids)| format!("{hash} on {}", nodes(ids))).collect();
    let detail = format!(
        "the nodes have diverged: the hash of the whole state at index {index} is {}",
        groups.join(", but ")
    );
    let action = "copy all data directories; then rejoin the nodes with the wrong state with empty data directories";
    Some(finding(FindingCode::Diverged, None, detail, action))
}
