//! Refuses new work before the disks are full (ADR 2).
//!
//! Free space differs between nodes, so it must not decide anything inside `apply`. The leader
//! watches it instead, and sets a flag through the log.

use std::convert::Infallible;
use std::time::Duration;

use quorate::Index;
use quorate::NodeStatus;
use quorate::status::MemberStatus;
use quorate_api::storage::StorageUsage;
use quorate_machine::Command;

use crate::service::Service;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::service) async fn monitor(service: Service) {
    let Err(_stopped) = service.node.while_leader(|_term| watch_disks(&service)).await;
}

async fn watch_disks(service: &Service) -> Infallible {
    let node = &service.node;
    // What the cluster stored when the watermark was reached, or was last compacted above it.
    let mut compacted_usage = None;
    loop {
        let own = node.status();
        let members = node.cluster_status(CHECK_INTERVAL).await;
        if let Some((_, usage)) = service.local_usage(CHECK_INTERVAL).await {
            let is_reached = lacks_room(&members, own.voters);
            // After a failed proposal, the next round finds the same.
            if is_reached != usage.watermark_reached
                && node.propose(Command::Watermark { is_reached }).await.is_ok()
            {
                log_change(is_reached);
            }
            // Deleted data stays in the files for a while, but now its space is needed immediately.
            let before = *compacted_usage.get_or_insert(usage);
            let has_shrunk =
                usage.used_bytes < before.used_bytes || usage.feed_bytes < before.feed_bytes;
            if !is_reached || !has_shrunk {
                compacted_usage = is_reached.then_some(usage);
            } else if !is_compacting(&usage, &members)
                // A compaction would meet the damage inside `apply`, which stops the node.
                && statuses(&members).all(|member| !member.store_damaged)
                && node.propose(Command::Compact).await.is_ok()
            {
                compacted_usage = Some(usage);
            }
        }
        let was_low = own.storage.is_space_low();
        let has_changed = node.wait(|status| status.storage.is_space_low() != was_low);
        let _ = tokio::time::timeout(CHECK_INTERVAL, has_changed).await;
    }
}

fn statuses(members: &[MemberStatus]) -> impl Iterator<Item = &NodeStatus> {
    members.iter().filter_map(|member| member.status.as_ref().ok())
}

/// Whether the voters that are short of space leave the others without a quorum. A single small disk
/// must not stop a cluster that can do without that node.
fn lacks_room(members: &[MemberStatus], voters: u64) -> bool {
    let (low, roomy): (Vec<_>, Vec<_>) =
        statuses(members).filter(|it| it.voter).partition(|it| it.storage.is_space_low());
    !low.is_empty() && roomy.len() as u64 <= voters / 2
}

fn is_compacting(usage: &StorageUsage, members: &[MemberStatus]) -> bool {
    let mut statuses = statuses(members).filter(|status| status.is_leader());
    usage.compacting
        || statuses.any(|it| it.storage.compacted_index < Index(usage.compaction_index))
}

fn log_change(is_reached: bool) {
    if is_reached {
        tracing::warn!("the disks are almost full, so the cluster refuses new instances");
    } else {
        tracing::info!("the disks have free space again, so the cluster accepts new instances");
    }
}
