//! What a server adds to the status of its node, for the other members to read: the state of the
//! backup, and then its workers, as a sequence of JSON values.

use std::time::Duration;

use quorate::NodeStatus;
use quorate::internal::MAX_METADATA_BYTES;
use quorate_api::storage::BackupStatus;

use super::cluster::api_id;
use crate::service::Service;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::service) async fn publish(service: Service) {
    loop {
        let mut bytes = serde_json::to_vec(&*service.backup.borrow()).unwrap_or_default();
        bytes.extend(service.encode_workers(MAX_METADATA_BYTES.saturating_sub(bytes.len())));
        if let Err(error) = service.node.set_metadata(bytes.into()) {
            tracing::warn!(%error, "cannot tell the other members about the backup and the workers");
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
    }
}

impl Service {
    /// The state of the backup, preferably as the leader knows it. `None` if no member has a
    /// `backup.url`.
    pub(super) fn backup_status(&self, mut members: Vec<&NodeStatus>) -> Option<BackupStatus> {
        let of_member = |member: &NodeStatus| {
            let is_own = member.node == self.node.id();
            if is_own { self.backup.borrow().clone() } else { published_backup(member) }
        };
        members.sort_by_key(|member| !member.is_leader());
        let status = members.iter().find_map(|member| of_member(member))?;
        // A node that has only just started has published nothing.
        members.retain(|it| it.voter && !it.metadata.is_empty() && of_member(it).is_none());
        let nodes_without_url = members.iter().map(|member| api_id(member.node)).collect();
        Some(BackupStatus { nodes_without_url, ..status })
    }
}

/// The state of the backup as a member knows it. `None` if that has no `backup.url`.
pub(in crate::service) fn published_backup(status: &NodeStatus) -> Option<BackupStatus> {
    split(&status.metadata).0
}

/// The encoded workers of a member.
pub(in crate::service) fn published_workers(status: &NodeStatus) -> &[u8] {
    split(&status.metadata).1
}

fn split(metadata: &[u8]) -> (Option<BackupStatus>, &[u8]) {
    let mut values = serde_json::Deserializer::from_slice(metadata).into_iter();
    let backup = values.next().and_then(Result::ok).flatten();
    (backup, &metadata[values.byte_offset()..])
}
