//! `quorate children` and `quorate abandon`.

use quorate_api::instance::Instance;
use quorate_api::relations::{
    Abandonment, Invocation, InvocationItem, InvocationStatus, ItemStatus, LoggedRun,
};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;
use quorate_client::ClientError;
use serde::Serialize;
use serde_json::Value;

use super::write::{decision, report_rejection};
use crate::commands::incident::describe::{describe_incident, describe_waiting};
use crate::commands::task::show::{describe_error, in_state};
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{pages, pluralize};
use crate::target::Target;

#[derive(clap::Args, Debug)]
pub(crate) struct ChildrenArgs {
    /// The parent
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// Stop after this many children
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Draw the instance with its children and their children
    #[arg(long, conflicts_with = "limit")]
    tree: bool,
    /// Show at most this many children of each invocation
    #[arg(long, requires = "tree", value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    width: u32,
    /// Show at most this many generations of children
    #[arg(long, requires = "tree", value_name = "N", default_value_t = 3)]
    depth: u32,
}

#[derive(clap::Args, Debug)]
pub(crate) struct AbandonArgs {
    /// The child
    #[arg(value_name = "MACHINE/ID")]
    target: String,
}

pub(crate) async fn run(context: &mut Context, args: ChildrenArgs) -> Result<Exit, CliError> {
    if args.tree {
        return tree(context, args).await;
    }
    let Target { machine, id } = Target::parse(&args.target)?;
    let request = async |context: &Context, page_len, cursor| {
        let list = context.client.children(&machine, &id).page_size(page_len);
        list.page(cursor).await.map_err(|error| CliError::from_read(error, &machine))
    };
    let row = |item: &InvocationItem| {
        let status = status_name(item.status).to_owned();
        vec![item.invocation.to_string(), item.index.to_string(), name(item), status, result(item)]
    };
    let head = ["INVOCATION", "INDEX", "CHILD", "STATUS", "RESULT"];
    if pages::show(context, args.limit, None, &head, row, request).await?.is_some() {
        note("there are more children; raise --limit");
    }
    Ok(Exit::Ok)
}

pub(crate) async fn abandon(context: &mut Context, args: AbandonArgs) -> Result<Exit, CliError> {
    let Target { machine, id } = Target::parse(&args.target)?;
    let result = decision(context.client.abandon(&machine, &id).await)?;
    let abandonment = result.map_or_else(Abandonment::Rejected, Abandonment::Abandoned);
    if !context.output.is_table() {
        context.output.value(&abandonment).map_err(CliError::after_applied)?;
    }
    match &abandonment {
        Abandonment::Abandoned(_) => {
            note(&format!("the parent no longer waits for {machine}/{id}"))
        }
        Abandonment::Rejected(rejection) => report_rejection(rejection, None),
    }
    Ok(abandonment.status_codes().exit)
}

/// An instance with its first children.
#[derive(Serialize)]
struct Tree {
    instance: Instance,
    children: Vec<Branch>,
}

#[derive(Serialize)]
struct Branch {
    #[serde(flatten)]
    item: InvocationItem,
    /// Absent for a task, and for a child that is deleted, too deep, or may not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    tree: Option<Tree>,
}

async fn tree(context: &mut Context, args: ChildrenArgs) -> Result<Exit, CliError> {
    let Target { machine, id } = Target::parse(&args.target)?;
    let root = context.client.get(&machine, &id).await;
    let root = root.map_err(|error| CliError::from_read(error, &machine))?;
    let tree = Tree::read(context, root, args.width, args.depth).await?;
    if context.output.is_table() {
        context.output.line(&format!("{machine}/{id}  {}", tree.instance.state))?;
        for line in tree.lines() {
            context.output.line(&line)?;
        }
    } else {
        context.output.value(&tree)?;
    }
    Ok(Exit::Ok)
}

impl Tree {
    async fn read(
        context: &Context,
        instance: Instance,
        width: u32,
        depth: u32,
    ) -> Result<Tree, CliError> {
        let mut children = Vec::new();
        if depth == 0 {
            return Ok(Tree { instance, children });
        }
        let mut items = Vec::new();
        for invocation in &instance.invocations {
            let list = context.client.children(&instance.machine, &instance.id);
            let page = list.invocation(invocation.number).page_size(width).page(None).await;
            items
                .extend(page.map_err(|error| CliError::from_read(error, &instance.machine))?.items);
        }
        for item in items {
            let mut tree = None;
            if let (Some(machine), Some(id)) = (&item.machine, &item.id) {
                match context.client.get(machine, id).await {
                    Ok(child) => {
                        tree = Some(Box::pin(Tree::read(context, child, width, depth - 1)).await?);
                    }
                    // The parent's record of the outcome is still worth showing.
                    Err(ClientError::Refused { .. }) => {}
                    Err(error) => return Err(CliError::from_read(error, machine)),
                }
            }
            children.push(Branch { item, tree });
        }
        Ok(Tree { instance, children })
    }

    /// Whether a drawn descendant lists the incident, and so is a better place for it.
    fn shows_below(&self, incident: u64) -> bool {
        let mut below = self.children.iter().filter_map(|branch| branch.tree.as_ref());
        below.any(|tree| tree.instance.incidents.iter().any(|it| it.id == incident))
    }

    /// Draws the incidents and waiting work of the instance, its invocations with their items, and
    /// its undo log.
    fn lines(&self) -> Vec<String> {
        let incidents = self.instance.incidents.iter().filter(|it| !self.shows_below(it.id));
        let incidents = incidents.map(|it| format!("incident {}", describe_incident(it)));
        let waiting =
            self.instance.waiting.iter().map(|it| format!("waiting: {}", describe_waiting(it)));
        let blocked = incidents.chain(waiting).map(|label| (label, Vec::new()));
        let invocations = self.instance.invocations.iter().map(|invocation| {
            let own =
                self.children.iter().filter(|branch| branch.item.invocation == invocation.number);
            let mut items: Vec<_> = own.map(Branch::draw).collect();
            let started = started_items(invocation) as usize;
            if let Some(hidden) = started.checked_sub(items.len()).filter(|hidden| *hidden > 0) {
                items.push((format!("{hidden} more"), Vec::new()));
            }
            (describe_invocation(invocation), draw_branches(items))
        });
        let log = self.instance.undo_log.iter().map(describe_logged_run);
        let log = log.map(|run| (format!("undo log: {run}"), Vec::new()));
        draw_branches(blocked.chain(invocations).chain(log).collect())
    }
}

impl Branch {
    /// Returns the label, and the lines below it.
    fn draw(&self) -> (String, Vec<String>) {
        let state = self.tree.as_ref().map(|tree| tree.instance.state.clone()).unwrap_or_default();
        let status = format!("({})", status_name(self.item.status));
        let mut parts = vec![name(&self.item), state, status, result(&self.item)];
        parts.retain(|part| !part.is_empty());
        (parts.join("  "), self.tree.as_ref().map(Tree::lines).unwrap_or_default())
    }
}

fn draw_branches(branches: Vec<(String, Vec<String>)>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut branches = branches.into_iter().peekable();
    while let Some((label, below)) = branches.next() {
        let (joint, stem) =
            if branches.peek().is_some() { ("├─", "│ ") } else { ("└─", "  ") };
        lines.push(format!("{joint} {label}"));
        lines.extend(below.iter().map(|line| format!("{stem} {line}")));
    }
    lines
}

/// Describes an invocation, as in `shipment in Shipping: 2 of 3 completed, 1 running`.
pub(super) fn describe_invocation(invocation: &Invocation) -> String {
    let Invocation { name, state, total, completed, .. } = invocation;
    let mut parts = vec![format!("{}: {completed} of {total} completed", in_state(name, state))];
    for (count, what) in
        [(invocation.running, "running"), (invocation.failed, "failed or cancelled")]
    {
        parts.extend((count > 0).then(|| format!("{count} {what}")));
    }
    if invocation.incidents > 0 {
        parts.push(pluralize(invocation.incidents.into(), "incident", "incidents"));
    }
    let unstarted = total.saturating_sub(started_items(invocation));
    parts.extend((unstarted > 0).then(|| format!("{unstarted} not started")));
    parts.extend((invocation.status == InvocationStatus::Stopping).then(|| "stopping".to_owned()));
    parts.extend((invocation.status == InvocationStatus::Undoing).then(|| "undoing".to_owned()));
    parts.join(", ")
}

/// Describes a run in the undo log, as in `charge: 2 entries for refund, 1 item still open`.
pub(super) fn describe_logged_run(run: &LoggedRun) -> String {
    let LoggedRun { name, undo, entries, open_items, .. } = run;
    let text = format!("{name}: {} for {undo}", pluralize((*entries).into(), "entry", "entries"));
    match *open_items {
        0 => text,
        open => format!("{text}, {} still open", pluralize(open.into(), "item", "items")),
    }
}

fn started_items(invocation: &Invocation) -> u32 {
    invocation.running + invocation.completed + invocation.failed + invocation.incidents
}

fn name(item: &InvocationItem) -> String {
    let work = item.machine.as_ref().or(item.task.as_ref()).map_or("", String::as_str);
    match &item.id {
        None => format!("{work} (not created)"),
        Some(id) if item.machine.is_some() => format!("{work}/{id}"),
        Some(id) => format!("task {work} {id}"),
    }
}

fn result(item: &InvocationItem) -> String {
    match (&item.error, &item.output) {
        (Some(error), _) => escape(&describe_error(error)).into_owned(),
        (None, Some(output)) if !output.is_empty() => Value::Object(output.clone()).to_string(),
        (None, _) => String::new(),
    }
}

fn status_name(status: ItemStatus) -> &'static str {
    match status {
        ItemStatus::Running => "running",
        ItemStatus::Cancelling => "cancelling",
        ItemStatus::Completed => "completed",
        ItemStatus::Failed => "failed",
        ItemStatus::Cancelled => "cancelled",
        ItemStatus::NotStarted => "not started",
        ItemStatus::Unknown => "unknown",
        ItemStatus::Incident => "incident",
    }
}
