//! Findings about an upgrade to a new feature level, and about what an earlier release has stored.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, FindingCode, finding, nodes};
use crate::cluster::{ClusterStatus, NodeId, OutdatedVersion};
use crate::text::escape;

/// Has one finding for each reason, because most nodes wait for the same.
pub(super) fn waits(views: &[&ClusterStatus]) -> Vec<Finding> {
    let mut reasons = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for member in views.iter().flat_map(|status| &status.members) {
        if let Some(reason) = &member.upgrade {
            reasons.entry(reason).or_default().insert(member.id);
        }
    }
    let describe = |(reason, ids): (&str, BTreeSet<NodeId>)| {
        let detail = format!("an upgrade holds back {}", nodes(&ids));
        finding(FindingCode::Upgrading, None, detail, &escape(reason))
    };
    reasons.into_iter().map(describe).collect()
}

/// Makes a finding of [`waits`] the reason why the cluster is down.
pub(super) fn without_leader(wait: Finding) -> Finding {
    let detail = format!("there is no leader: {}", wait.detail);
    Finding { code: FindingCode::NoLeader, detail, ..wait }
}

pub(super) fn outdated(OutdatedVersion { machine, version, error }: &OutdatedVersion) -> Finding {
    let detail =
        format!("version {version} of {machine} is in use, but `check` refuses it: {error}");
    let action =
        "it keeps running. Apply a corrected version, and migrate its instances or let them finish";
    finding(FindingCode::VersionOutdated, None, escape(&detail).into_owned(), action)
}
