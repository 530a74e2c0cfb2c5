//! `quorate cluster`: initialization, status, membership changes, leadership transfer and the time.

mod upgrade;
mod watch;

use quorate_api::cluster::{AddMember, BeginUpgrade, ClusterStatus, Member, MemberChanged, NodeId};
use quorate_api::diagnosis::findings;
use quorate_api::status_codes::Exit;
use quorate_client::ClientError;

use crate::context::{Context, note_cluster};
use crate::error::CliError;
use crate::options::GlobalArgs;
use crate::output::stderr::{note, warn};
use crate::output::{OutputFormat, number, pluralize, timestamp};
use crate::time::utc_ms;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Form a new cluster from running, empty nodes; needed once, and never after a lost disk
    Init,
    /// Show the status of every node, once or as a live view
    Status(watch::WatchArgs),
    /// Resume a restored or quiesced cluster, so that it accepts proposals and processes timers, tasks
    /// and messages
    Resume,
    /// Hold back writes and bring all nodes to one checkpoint, before you stop them for an upgrade
    Quiesce,
    /// Let the nodes begin an upgrade that is not exact; `quorate doctor` says why they wait
    Upgrade {
        /// Begin without these voters, which are down
        #[arg(long, value_name = "NODE", value_delimiter = ',')]
        without: Vec<NodeId>,
        /// Apply the entries that no checkpoint covers with this release, which may change results
        /// that were acknowledged
        #[arg(long)]
        replay: bool,
    },
    /// Add a node; it becomes a voter once it has started and caught up
    Add {
        /// The new node's peer address
        #[arg(value_name = "HOST:PORT")]
        peer: String,
        /// The new node's id, which must not have been used before [default: the next one]
        #[arg(long, value_name = "N")]
        id: Option<NodeId>,
        /// Add the node as a learner, which does not vote until it is promoted
        #[arg(long)]
        learner: bool,
        /// Remove this voter once the new node has caught up; the two need different addresses
        #[arg(long, value_name = "NODE", conflicts_with = "learner")]
        replaces: Option<NodeId>,
    },
    /// Promote a learner to voter once it has caught up
    Promote {
        /// The node id
        node: NodeId,
    },
    /// Demote a voter to learner, which keeps its data but does not vote
    Demote {
        /// The node id
        node: NodeId,
    },
    /// Remove a node permanently; its id is never reused
    Remove {
        /// The node id
        node: NodeId,
    },
    /// Transfer leadership, e.g. before stopping the leader, to avoid an election
    Transfer {
        /// The new leader [default: the voter that is ready first]
        node: Option<NodeId>,
    },
    /// Confirm the time after the clocks have jumped ahead; all timers up to it then fire
    ConfirmTime {
        /// The current time from a source that you trust, e.g. 2026-01-31T08:00:00Z; UTC unless it
        /// has an offset
        #[arg(value_name = "TIME", value_parser = utc_ms)]
        time_ms: u64,
    },
}

pub(crate) async fn run(
    context: &mut Context,
    global: &GlobalArgs,
    command: ClusterCommand,
) -> Result<Exit, CliError> {
    match command {
        ClusterCommand::Init => init(context).await,
        ClusterCommand::Resume => resume(context).await,
        ClusterCommand::Quiesce => upgrade::quiesce(context).await,
        ClusterCommand::Upgrade { without, replay } => {
            upgrade::begin(context, &BeginUpgrade { without, replay }).await
        }
        ClusterCommand::Status(args) if args.watch => {
            watch::run(&mut context.output, global, &args).await
        }
        ClusterCommand::Status(_) => status(context).await,
        ClusterCommand::Add { peer, id, learner, replaces } => {
            add(context, &AddMember { id, peer, voter: !learner, replaces }).await
        }
        ClusterCommand::Promote { node } => promote(context, node).await,
        ClusterCommand::Demote { node } => demote(context, node).await,
        ClusterCommand::Remove { node } => remove(context, node).await,
        ClusterCommand::Transfer { node } => transfer(context, node).await,
        ClusterCommand::ConfirmTime { time_ms } => confirm_time(context, time_ms).await,
    }
}

async fn init(context: &mut Context) -> Result<Exit, CliError> {
    let formed = match context.client.init_cluster().await {
        Ok(formed) => formed,
        Err(error @ ClientError::Unknown { .. }) => {
            let hint = "start all nodes of `cluster.members`, and repeat the command";
            return Err(CliError::from(error).hint(hint));
        }
        Err(error) => return Err(CliError::from_write(error)),
    };
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(&formed)?,
        OutputFormat::Table => {
            context.output.line(&format!("initialized cluster {}", formed.cluster))?;
        }
    }
    Ok(Exit::Ok)
}

async fn resume(context: &mut Context) -> Result<Exit, CliError> {
    let resumed = context.client.resume_cluster().await.map_err(CliError::from_write)?;
    if !context.output.is_table() {
        context.output.value(&resumed)?;
    } else if resumed.was_paused {
        context.output.line("resumed the cluster")?;
    } else {
        context.output.line("the cluster is not paused")?;
    }
    Ok(Exit::Ok)
}

/// Fails only if no node responds; missing nodes are warnings.
async fn status(context: &mut Context) -> Result<Exit, CliError> {
    let status = context.client.cluster().await?;
    match context.output.format {
        OutputFormat::Json => context.output.value(&status)?,
        OutputFormat::Jsonl => {
            status.members.iter().try_for_each(|member| context.output.value(member))?;
            status.failed.iter().try_for_each(|failed| context.output.value(failed))?;
        }
        OutputFormat::Table => table(context, &status)?,
    }
    note_cluster(status.cluster_name.as_deref());
    for endpoint in context.client.removed_endpoints() {
        warn(&format!(
            "{endpoint} was removed from the cluster; stop it and remove it from your endpoints"
        ));
    }
    let findings = findings(std::slice::from_ref(&status));
    findings.iter().for_each(|finding| warn(&finding.detail));
    if !findings.is_empty() {
        note("run `quorate doctor` for advice");
    }
    Ok(if status.members.is_empty() { Exit::Unavailable } else { Exit::Ok })
}

async fn add(context: &mut Context, add: &AddMember) -> Result<Exit, CliError> {
    let added = context.client.add_member(add).await.map_err(CliError::from_write)?;
    // The new node has not been contacted, so its version is unknown. It has been added, so a
    // failed status request only skips the warning.
    let members = context.client.cluster().await.map(|status| status.members).unwrap_or_default();
    if let Some(level) = members.iter().filter_map(|member| member.feature_level).max() {
        warn(&format!(
            "node {} must have feature level {level}; use the same version of Quorate as on the other nodes",
            added.id
        ));
    }
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(&added)?,
        OutputFormat::Table => {
            let row = vec![format!("n{}", added.id), add.peer.clone(), added.cluster];
            context.output.table(&["NODE", "PEER", "CLUSTER"], vec![row])?;
        }
    }
    let id = added.id;
    let peer = &add.peer;
    let member = members.iter().find_map(|member| member.peer.as_deref()).unwrap_or("HOST:PORT");
    note(&format!(
        "start the node with: quorate server --join {member} --id {id} --listen-peer {peer} --listen-api HOST:PORT --data-dir EMPTY-DIR\nit needs the same cluster.token as the other nodes, or its certificate\nif node {id} has run before, it needs its old data directory; if that is lost, add a new node with --replaces {id}"
    ));
    Ok(Exit::Ok)
}

async fn promote(context: &mut Context, node: NodeId) -> Result<Exit, CliError> {
    let changed = context.client.promote_member(node).await.map_err(CliError::from_write)?;
    print_change(context, &changed, "was promoted; it votes as soon as it has caught up")
}

async fn demote(context: &mut Context, node: NodeId) -> Result<Exit, CliError> {
    let changed = context.client.demote_member(node).await.map_err(CliError::from_write)?;
    print_change(context, &changed, "was demoted; it no longer votes")
}

async fn remove(context: &mut Context, node: NodeId) -> Result<Exit, CliError> {
    let changed = context.client.remove_member(node).await.map_err(CliError::from_write)?;
    print_change(context, &changed, "was removed; stop it and delete its data")
}

fn print_change(
    context: &mut Context,
    changed: &MemberChanged,
    what: &str,
) -> Result<Exit, CliError> {
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(changed)?,
        OutputFormat::Table => context.output.line(&format!("n{} {what}", changed.id))?,
    }
    Ok(Exit::Ok)
}

async fn transfer(context: &mut Context, node: Option<NodeId>) -> Result<Exit, CliError> {
    let now = context.client.transfer_leadership(node).await;
    let now = now.map_err(CliError::from_write)?;
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(&now)?,
        OutputFormat::Table => {
            let row = vec![format!("n{}", now.leader), "leader".to_owned()];
            context.output.table(&["NODE", "ROLE"], vec![row])?;
        }
    }
    Ok(Exit::Ok)
}

async fn confirm_time(context: &mut Context, time_ms: u64) -> Result<Exit, CliError> {
    let confirmed = context.client.confirm_time(time_ms).await.map_err(CliError::from_write)?;
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(&confirmed)?,
        OutputFormat::Table => {
            context.output.line(&format!("confirmed the time {}", timestamp(confirmed.time_ms)))?;
        }
    }
    Ok(Exit::Ok)
}

fn table(context: &mut Context, status: &ClusterStatus) -> Result<(), CliError> {
    let head = [
        "NODE",
        "ROLE",
        "PRIORITY",
        "TERM",
        "LAST",
        "COMMIT",
        "APPLIED",
        "LAG",
        "SNAPSHOT",
        "FSYNC P50/P99",
        "API",
        "PEER",
        "VERSION",
    ];
    let mut rows = status.members.iter().map(|member| (member.id, row(member))).collect::<Vec<_>>();
    rows.extend(status.failed.iter().map(|failed| {
        let mut row = vec![format!("n{}", failed.id), "unreachable".to_owned()];
        row.resize(head.len(), String::new());
        row[11] = failed.peer.clone().unwrap_or_default();
        (failed.id, row)
    }));
    rows.sort_by_key(|(id, _)| *id);
    context.output.table(&head, rows.into_iter().map(|(_, row)| row).collect())
}

/// The role of a node as text, followed by its problems, such as a full disk or damaged entries.
pub(crate) fn role(member: &Member) -> String {
    let mut role = match (member.removed, member.voter) {
        (true, _) => "removed".to_owned(),
        (false, true) => member.role.clone(),
        // A node with an empty log does not know whether it is a voter.
        (false, false) if member.last == 0 => member.role.clone(),
        (false, false) => format!("{} (learner)", member.role),
    };
    if member.disk_full {
        role.push_str(" (disk full)");
    }
    if member.catching_up {
        role.push_str(" (catching up)");
    }
    if member.bootstrapping {
        role.push_str(" (bootstrapping)");
    }
    if member.upgrade.is_some() {
        role.push_str(" (upgrading)");
    }
    if member.store_damaged {
        role.push_str(" (store damaged)");
    }
    match (member.damaged_entries, member.snapshot_lost) {
        (0, false) => {}
        (0, true) => role.push_str(" (snapshot lost, repairing)"),
        (entries, _) => role.push_str(&format!(
            " (damaged: {}, repairing)",
            pluralize(entries, "entry", "entries")
        )),
    }
    role
}

fn row(member: &Member) -> Vec<String> {
    let fsync = match (member.fsync_p50_us, member.fsync_p99_us) {
        (Some(p50), Some(p99)) => format!("{}/{} us", number(p50), number(p99)),
        (Some(one), None) | (None, Some(one)) => format!("{} us", number(one)),
        (None, None) => String::new(),
    };
    let note = if member.avoiding_leadership { " (yielding)" } else { "" };
    let priority = member.priority.map(|priority| format!("{priority}{note}")).unwrap_or_default();
    vec![
        format!("n{}", member.id),
        role(member),
        priority,
        member.term.to_string(),
        member.last.to_string(),
        member.commit.to_string(),
        member.applied.to_string(),
        member.lag.to_string(),
        member.snapshot.map_or("none".to_owned(), |snapshot| snapshot.to_string()),
        fsync,
        member.api.clone().unwrap_or_default(),
        member.peer.clone().unwrap_or_default(),
        member.version.clone(),
    ]
}
