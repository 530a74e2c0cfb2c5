//! `quorate storage verify` and `quorate storage compact`. The cluster does the work; these commands
//! start it, and follow the status of the members until all are done.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use quorate::recovery::{Damage, Survey};
use quorate_api::cluster::{ClusterStatus, Member, NodeId};
use quorate_api::status_codes::Exit;
use quorate_api::storage::Verification;
use quorate_machine::MAX_FEATURE_LEVEL;
use quorate_server::verify_store;
use serde::Serialize;

use crate::context::Context;
use crate::error::CliError;
use crate::output::Output;
use crate::output::stderr::{note, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const REPAIR_ATTEMPTS: usize = 3;

#[derive(Serialize)]
struct VerifiedNode<'a> {
    node: NodeId,
    #[serde(flatten)]
    verification: &'a Verification,
}

#[derive(Serialize)]
struct CompactedNode {
    node: NodeId,
    available_before_bytes: u64,
    available_bytes: u64,
}

#[derive(Serialize)]
struct VerifiedDirectory {
    directory: String,
    node: u64,
    bytes: u64,
}

pub(super) async fn verify(context: &mut Context) -> Result<Exit, CliError> {
    let index = context.client.verify_storage().await.map_err(CliError::from_write)?.index;
    let status = wait_for_verification(context, index).await?;
    let nodes: Vec<_> = (status.members.iter())
        .filter_map(|it| Some(VerifiedNode { node: it.id, verification: verification(it, index)? }))
        .collect();
    if context.output.is_table() {
        let row = |VerifiedNode { node, verification }: &VerifiedNode<'_>| {
            let Verification { index, bytes, hash, error } = Verification::clone(verification);
            let hash = hash.unwrap_or_default();
            let result = error.unwrap_or("ok".to_owned());
            vec![node.to_string(), index.to_string(), ByteSize(bytes).to_string(), hash, result]
        };
        let head = ["NODE", "INDEX", "FILES", "HASH", "RESULT"];
        context.output.table(&head, nodes.iter().map(row).collect())?;
    } else {
        context.output.value(&serde_json::json!({ "nodes": nodes }))?;
    }

    let mut hashes = BTreeMap::<u64, BTreeSet<&str>>::new();
    for VerifiedNode { verification, .. } in &nodes {
        hashes.entry(verification.index).or_default().extend(verification.hash.as_deref());
    }
    if hashes.values().any(|hashes| hashes.len() > 1) {
        let error = CliError::new(Exit::Error, "the states of the nodes differ");
        return Err(error.hint("`quorate doctor` says what to do"));
    }
    if nodes.iter().any(|node| node.verification.error.is_some()) {
        let hint = "the nodes are repairing it from each other; repeat the command to confirm that, and check their disks";
        return Err(CliError::new(Exit::Error, "damage was found").hint(hint));
    }
    all_responded(&status, "was not verified; repeat the command when it is back")
}

fn verification(member: &Member, index: u64) -> Option<&Verification> {
    member.storage.as_ref()?.verification.as_ref().filter(|it| it.index >= index)
}

async fn wait_for_verification(context: &Context, index: u64) -> Result<ClusterStatus, CliError> {
    wait_for_all(context, |_, member| verification(member, index).is_some()).await
}

/// A compaction reads every event while it applies log entries, and damage that is met there stops
/// a node. So the nodes must find and repair it first.
async fn repair_first(context: &Context) -> Result<(), CliError> {
    for _ in 0..REPAIR_ATTEMPTS {
        let index = context.client.verify_storage().await.map_err(CliError::from_write)?.index;
        let status = wait_for_verification(context, index).await?;
        let mut results = status.members.iter().filter_map(|member| verification(member, index));
        if results.all(|result| result.error.is_none()) {
            return Ok(());
        }
        // A node starts on the next verification only after it has tried to repair itself.
        note("damage was found; waiting for the nodes to repair it");
    }
    let error = CliError::new(Exit::Error, "a store is damaged, so nothing was compacted");
    Err(error
        .hint("`quorate storage verify` names the files, and `quorate doctor` says what to do"))
}

pub(super) async fn compact(context: &mut Context) -> Result<Exit, CliError> {
    let before = context.client.cluster().await?;
    repair_first(context).await?;
    let index = context.client.compact_storage().await.map_err(CliError::from_write)?.index;
    let mut target = None;
    let is_done = |status: &ClusterStatus, member: &Member| {
        let usage = status.storage.filter(|it| !it.compacting && it.compaction_index > index);
        target = target.or(usage.map(|usage| usage.compaction_index));
        target.zip(member.storage.as_ref()).is_some_and(|(index, it)| it.compacted_index >= index)
    };
    let after = wait_for_all(context, is_done).await?;
    let available = |status: &ClusterStatus, node: NodeId| {
        let member = status.members.iter().find(|member| member.id == node)?;
        Some(member.storage.as_ref()?.available_bytes)
    };
    let nodes: Vec<_> = (after.members.iter())
        .filter_map(|&Member { id: node, .. }| {
            let available_bytes = available(&after, node)?;
            let available_before_bytes = available(&before, node).unwrap_or(available_bytes);
            Some(CompactedNode { node, available_before_bytes, available_bytes })
        })
        .collect();
    if context.output.is_table() {
        let row = |it: &CompactedNode| {
            let sizes = [it.available_before_bytes, it.available_bytes].map(ByteSize);
            vec![it.node.to_string(), sizes[0].to_string(), sizes[1].to_string()]
        };
        context
            .output
            .table(&["NODE", "FREE BEFORE", "FREE NOW"], nodes.iter().map(row).collect())?;
    } else {
        context.output.value(&serde_json::json!({ "nodes": nodes }))?;
    }
    all_responded(&after, "still has the old data; it compacts by itself when it is back")?;
    note(
        "the data that was deleted or purged so far has left the files of all nodes, except for the \
         inputs and results of children that are still running",
    );
    Ok(Exit::Ok)
}

/// Returns the first status in which `is_done` holds for every member that responds.
async fn wait_for_all(
    context: &Context,
    mut is_done: impl FnMut(&ClusterStatus, &Member) -> bool,
) -> Result<ClusterStatus, CliError> {
    let mut reported_at = Instant::now();
    loop {
        let status = context.client.cluster().await?;
        let pending = status.members.iter().filter(|member| !is_done(&status, member));
        let pending: Vec<String> = pending.map(|member| member.id.to_string()).collect();
        if pending.is_empty() {
            return Ok(status);
        }
        if reported_at.elapsed() >= REPORT_INTERVAL {
            reported_at = Instant::now();
            if let Some(error) = status.backup.as_ref().and_then(|backup| backup.error.as_ref()) {
                warn(&format!("the nodes keep their logs until the backup works again: {error}"));
            }
            let nodes = pending.join(", ");
            note(&format!("waiting for node {nodes}; the work continues if you stop this command"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn all_responded(status: &ClusterStatus, consequence: &str) -> Result<Exit, CliError> {
    let Some(failed) = status.failed.first() else { return Ok(Exit::Ok) };
    Err(CliError::new(
        Exit::Error,
        format!("node {} did not respond, and {consequence}", failed.id),
    ))
}

pub(super) fn verify_directory(output: &mut Output, directory: &Path) -> Result<Exit, CliError> {
    if !directory.join("NODE").exists() {
        let error = format!("{} is not the data directory of a node", directory.display());
        return Err(CliError::new(Exit::Error, error));
    }
    let store = RefCell::new(Ok(0));
    let survey = Survey::open_verified([directory], MAX_FEATURE_LEVEL, |state| {
        let verified = verify_store(state);
        *store.borrow_mut() = verified.as_ref().copied().map_err(ToString::to_string);
        verified.map(drop)
    });
    let failed = |problem: String| CliError::new(Exit::Error, problem).context(directory.display());
    let damaged = |problem| {
        failed(problem).hint("start the node, and it repairs itself from its peers. If they are lost too, restore a backup")
    };
    let data = survey.survivors()[0].data.as_ref().map_err(|error| failed(error.to_string()))?;
    let bytes = store.into_inner().map_err(damaged)?;
    match data.damage() {
        None => {}
        Some(Damage::Entries { count, first, .. }) => {
            let index = first.index.0;
            return Err(damaged(format!("{count} log entries are damaged, from index {index}")));
        }
        Some(_) => return Err(damaged("the last checkpoint is missing or damaged".to_owned())),
    }
    let directory = directory.display().to_string();
    let node = data.node.get();
    if output.is_table() {
        let size = ByteSize(bytes);
        output.line(&format!(
            "{directory}: the log of node {node} and {size} of its store are intact"
        ))?;
    } else {
        output.value(&VerifiedDirectory { directory, node, bytes })?;
    }
    Ok(Exit::Ok)
}
