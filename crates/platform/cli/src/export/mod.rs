//! `quorate export`: writes the instances of a machine, or their histories, a page at a time.

mod open_work;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Seek, Write};

use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_api::instance::{InstanceSummary, ListPage};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape_lines;
use quorate_client::request::Instances;
use quorate_client::{Client, ClientError};
use quorate_machine::{Kind, LEAF_SEPARATOR, MAX_DATA_BYTES};
use serde_json::{Map, Value, json};

use self::open_work::Omissions;
use self::streams::{Copier, Streams};
use crate::context::{TIMEOUT, all_definitions, pinned_client};
use crate::error::CliError;
use crate::filter::{WhereArgs, filtered};
use crate::options::GlobalArgs;
use crate::output::pages::PAGE_LEN;
use crate::output::stderr::warn;
use crate::output::{OutputFormat, pluralize, timestamp};
use crate::time::utc_ms;

/// How many instances get a warning of their own.
const MAX_NAMED_INSTANCES: u64 = 10;
/// How often an export tries to copy the streams of an instance before their records expire.
const MAX_COPY_ATTEMPTS: u32 = 40;
const INSTANCE_COLUMNS: &[&str] =
    &["id", "state", "created_at", "entered_at", "updated_at", "revision", "version"];
const HISTORY_COLUMNS: &[&str] = &[
    "id", "revision", "time", "outcome", "event", "from", "to", "code", "actor", "version", "data",
    "tasks",
];

#[derive(clap::Args, Debug)]
pub(crate) struct ExportArgs {
    /// The machine name
    machine: String,
    /// Export one row for each transition, rather than for each instance
    #[arg(long)]
    history: bool,
    /// The file format [default: csv, or jsonl with --output jsonl]
    #[arg(long)]
    format: Option<Format>,
    /// Only export instances that are in this state
    #[arg(long)]
    state: Option<String>,
    #[command(flatten)]
    filter: WhereArgs,
    /// Only export rows whose `time` or `updated_at` is at or after this time, e.g. 2026-01-31
    #[arg(long, value_name = "TIME", value_parser = utc_ms)]
    since: Option<u64>,
    /// Only export rows whose `time` or `updated_at` is before this time
    #[arg(long, value_name = "TIME", value_parser = utc_ms)]
    until: Option<u64>,
    /// Include rejected proposals in the history
    #[arg(long, requires = "history")]
    rejections: bool,
    /// Export instances even if they have these kinds of open work, which an import would repeat or
    /// lose, e.g. `timers,tasks` or `all`; `streams` leaves out the records of streams
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    leave_out: Vec<String>,
}

impl ExportArgs {
    fn covers(&self, time_ms: u64) -> bool {
        (self.since.unwrap_or(0)..self.until.unwrap_or(u64::MAX)).contains(&time_ms)
    }

    fn has_filter(&self) -> bool {
        self.state.is_some()
            || self.filter.condition.is_some()
            || self.since.or(self.until).is_some()
    }
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Format {
    Csv,
    Jsonl,
}

struct Exporter<'a> {
    client: &'a Client,
    args: &'a ExportArgs,
    format: Format,
    columns: &'static [&'static str],
    /// The context fields of all versions, which CSV has as columns.
    fields: BTreeSet<String>,
    /// For each version, the fields of the type `json`, whose strings keep their quotes.
    json_fields: BTreeMap<u64, BTreeSet<String>>,
    /// For each version, the fields that have another type in the newest one. An entry is removed
    /// once the user has been warned.
    retyped_fields: BTreeMap<u64, Vec<String>>,
    /// The number of exported instances whose context is too large for an import.
    oversized: u64,
    omissions: Omissions,
    /// The output that has not been written yet.
    text: String,
    /// Holds the output until it is complete, because a part of an export would be a valid file too.
    spool: File,
}

pub(crate) async fn run(global: &GlobalArgs, args: ExportArgs) -> Result<Exit, CliError> {
    let format = match (args.format, global.output) {
        (Some(format), _) => format,
        (None, OutputFormat::Table) => Format::Csv,
        (None, OutputFormat::Jsonl) => Format::Jsonl,
        (None, OutputFormat::Json) => {
            return Err(
                CliError::usage("an export cannot be one JSON document").hint("use --format jsonl")
            );
        }
    };
    let client = pinned_client(global.client()?, global.timeout(TIMEOUT)?).await?;
    let mut exporter = Exporter {
        client: &client,
        args: &args,
        format,
        columns: if args.history { HISTORY_COLUMNS } else { INSTANCE_COLUMNS },
        fields: BTreeSet::new(),
        json_fields: BTreeMap::new(),
        retyped_fields: BTreeMap::new(),
        oversized: 0,
        omissions: Omissions::default(),
        text: String::new(),
        spool: tempfile::tempfile().map_err(|error| spool_failure(&error))?,
    };
    if format == Format::Csv {
        exporter.header().await?;
    }
    exporter.instances().await?;
    std::mem::take(&mut exporter.omissions).check(&args)?;
    if args.history {
        exporter.histories().await?;
    }
    if exporter.oversized > MAX_NAMED_INSTANCES {
        let more =
            pluralize(exporter.oversized - MAX_NAMED_INSTANCES, "context is", "contexts are");
        warn(&format!("another {more} too large for an import"));
    }
    match copy_to_stdout(exporter.spool) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::new(Exit::Error, format!("cannot write to stdout: {error}"))
                .hint("discard the output, which is incomplete"))
        }
        _ => Ok(Exit::Ok),
    }
}

fn spool_failure(error: &io::Error) -> CliError {
    CliError::new(Exit::Error, format!("cannot write a temporary file: {error}"))
        .hint("set TMPDIR to a directory with enough disk space for the whole export")
}

fn copy_to_stdout(mut spool: File) -> io::Result<()> {
    spool.rewind()?;
    let mut stdout = io::stdout().lock();
    // A file receives the exact data, but a terminal must not receive its escape sequences.
    if stdout.is_terminal() {
        for line in BufReader::new(spool).lines() {
            writeln!(stdout, "{}", escape_lines(&line?))?;
        }
    } else {
        io::copy(&mut spool, &mut stdout)?;
    }
    stdout.flush()
}

impl Exporter<'_> {
    fn failure(&self, error: ClientError) -> CliError {
        CliError::from_read(error, &self.args.machine)
    }

    async fn header(&mut self) -> Result<(), CliError> {
        // If there is no such machine, the first page of rows says so.
        let definitions = all_definitions(self.client, &self.args.machine).await?;
        let latest = definitions.values().next_back().map_or(&[][..], |it| it.context());
        for (&version, definition) in &definitions {
            let fields = definition.context().iter();
            self.fields.extend(fields.clone().map(|field| field.name.clone()));
            let retyped = fields.clone().filter(|field| {
                latest.iter().any(|new| new.name == field.name && new.kind != field.kind)
            });
            self.retyped_fields.insert(version, retyped.map(|field| field.name.clone()).collect());
            let json = fields.filter(|field| field.kind.kind() == Kind::Json);
            self.json_fields.insert(version, json.map(|field| field.name.clone()).collect());
        }
        self.text = self.columns.join(",");
        self.text.extend(self.fields.iter().map(|name| format!(",ctx.{name}")));
        self.text.push('\n');
        Ok(())
    }

    /// Lists the instances that `--state` and `--where` select.
    fn selected(&self) -> Result<Instances<String, Map<String, Value>>, CliError> {
        let mut list = self.client.list(&self.args.machine);
        if let Some(state) = &self.args.state {
            list = list.state(state);
        }
        Ok(filtered!(list, self.args.filter))
    }

    /// Counts the open work of the instances, and adds their rows unless this exports histories.
    async fn instances(&mut self) -> Result<(), CliError> {
        // In any other order, an instance that changes meanwhile could be skipped or repeated.
        let list = self.selected()?.order_by("id").page_size(PAGE_LEN);
        let list = list.summaries(!self.args.history).open_work();
        let mut cursor = None;
        loop {
            let mut page = list.page(cursor).await.map_err(|error| self.failure(error))?;
            self.omissions.add_machine(self.args, &page)?;
            for row in std::mem::take(&mut page.instances) {
                if self.args.history {
                    self.omissions.add_instance(&page, &row.id)?;
                } else {
                    self.instance(row, &page).await?;
                }
            }
            cursor = page.cursor;
            self.flush()?;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds an instance whose row, open work and streams are all of one moment. If the records of that
    /// moment are gone, it tries again with a newer row.
    async fn instance(
        &mut self,
        mut row: InstanceSummary,
        page: &ListPage,
    ) -> Result<(), CliError> {
        let machine = &self.args.machine;
        let mut copier = Copier::default();
        let mut newer_page = None;
        for _ in 0..MAX_COPY_ATTEMPTS {
            let page = newer_page.as_ref().unwrap_or(page);
            if !self.args.covers(row.changed_ms) {
                return Ok(());
            }
            if !self.needs_streams(&row)? {
                return self.add_instance(row, page, None);
            }
            if let Some(copied) = copier.copy(self.client, machine, &row).await? {
                return self.add_instance(row, page, Some(copied));
            }
            let Some((newer_row, page)) = self.list_again(&row.id).await? else {
                return Ok(());
            };
            row = newer_row;
            newer_page = Some(page);
        }
        let what = format!(
            "the streams of {machine}/{} expire faster than they can be copied; nothing was written",
            row.id
        );
        Err(CliError::new(Exit::Rejected, what)
            .hint("stop their writers and run the export again, or use a backup"))
    }

    /// Returns the current row of an instance and its page, unless it is deleted or no longer selected.
    async fn list_again(
        &mut self,
        id: &str,
    ) -> Result<Option<(InstanceSummary, ListPage)>, CliError> {
        // An id sorts before all others that start with it.
        let list = self.selected()?.prefix(id).page_size(1).summaries(true).open_work();
        let mut cursor = None;
        loop {
            let mut page = list.page(cursor).await.map_err(|error| self.failure(error))?;
            self.omissions.add_machine(self.args, &page)?;
            if let Some(row) = page.instances.pop() {
                return Ok((row.id == id).then_some((row, page)));
            }
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(None);
            }
        }
    }

    /// Whether the instance has streams to copy. Fails if the format cannot hold them.
    fn needs_streams(&self, row: &InstanceSummary) -> Result<bool, CliError> {
        // Streams are data, so `--leave-out all` does not cover them.
        let leaves_out = self.args.leave_out.iter().any(|kind| kind == streams::KIND);
        let needs_streams = !leaves_out && streams::in_use(row).next().is_some();
        if needs_streams && self.format == Format::Csv {
            let what = format!(
                "CSV cannot represent the streams of {}/{}; nothing was written",
                self.args.machine, row.id
            );
            return Err(CliError::new(Exit::Rejected, what)
                .hint("use --format jsonl, or add --leave-out streams"));
        }
        Ok(needs_streams)
    }

    /// Adds the row of an instance, followed by the records of its streams.
    fn add_instance(
        &mut self,
        row: InstanceSummary,
        page: &ListPage,
        copied: Option<Streams>,
    ) -> Result<(), CliError> {
        self.omissions.add_instance(page, &row.id)?;
        // Regions are entered at different times. With this one, no imported timer fires early.
        let entered_ms =
            if row.state.contains(LEAF_SEPARATOR) { row.changed_ms } else { row.since_ms };
        let cells = [
            row.id.into(),
            row.state.into(),
            time(row.created_ms),
            time(entered_ms),
            time(row.changed_ms),
            row.revision.into(),
            row.version.into(),
        ];
        let extents = json!(copied.as_ref().map(|it| &it.extents));
        self.row(row.changed_ms, &cells, row.version, row.context, &extents)?;
        if let Some(mut copied) = copied {
            self.flush()?;
            io::copy(&mut copied.lines, &mut self.spool).map_err(|error| spool_failure(&error))?;
        }
        Ok(())
    }

    async fn histories(&mut self) -> Result<(), CliError> {
        let histories = self.selected()?.page_size(PAGE_LEN).histories();
        let client = self.client;
        let machine = &self.args.machine;
        let mut incomplete = 0;
        let mut cursor = None;
        loop {
            let list = histories.page(cursor).await;
            let list = list.map_err(|error| self.failure(error))?;
            for mut page in list.histories {
                let mut is_complete = page.oldest_revision == 1;
                loop {
                    for record in page.records {
                        self.record(&page.id, record)?;
                    }
                    let Some(next) = page.next else { break };
                    self.flush()?;
                    let rest = client.history(machine, &page.id).page_size(PAGE_LEN);
                    page = match rest.page(Some(next)).await {
                        Ok(page) => page,
                        // The instance was deleted or its history cut since the last page.
                        Err(ClientError::Refused { status: 404 | 410, .. }) => {
                            is_complete = false;
                            break;
                        }
                        Err(error) => return Err(self.failure(error)),
                    };
                }
                incomplete += u64::from(!is_complete);
            }
            cursor = list.cursor;
            self.flush()?;
            if cursor.is_none() {
                break;
            }
        }
        if incomplete > 0 {
            let histories = pluralize(incomplete, "history is", "histories are");
            warn(&format!("{histories} incomplete, because records were discarded or deleted"));
        }
        Ok(())
    }

    fn record(&mut self, id: &str, record: HistoryRecord) -> Result<(), CliError> {
        // Every row has an event, because pm4py 2.7 drops those without an activity.
        let label = |event: &str| Some(event.to_owned());
        let (outcome, event, from, to, code) = match record.kind {
            HistoryKind::Created { to } => ("created", label("(create)"), None, Some(to), None),
            HistoryKind::Committed { event, from, to } => {
                ("committed", Some(event), Some(from), Some(to), None)
            }
            HistoryKind::TimedOut { from, to, timer } => {
                let event = if timer == "timeout" {
                    format!("({timer})")
                } else {
                    format!("(after {timer})")
                };
                ("timed_out", Some(event), Some(from), Some(to), None)
            }
            HistoryKind::Forced { from, to } => {
                ("forced", label("(force)"), Some(from), Some(to), None)
            }
            HistoryKind::Migrated { to } => ("migrated", label("(migrate)"), None, Some(to), None),
            HistoryKind::Rejected { event, to, state, code } if self.args.rejections => {
                ("rejected", event, Some(state), to, Some(code.as_str()))
            }
            HistoryKind::Other => ("other", label("(other)"), None, None, None),
            HistoryKind::Rejected { .. }
            | HistoryKind::Incident { .. }
            | HistoryKind::Deleted { .. }
            | HistoryKind::Defined => {
                return Ok(());
            }
        };
        let cells = [
            id.into(),
            record.revision.into(),
            time(record.time_ms),
            outcome.into(),
            event.into(),
            from.into(),
            to.into(),
            code.into(),
            record.actor.into(),
            record.version.into(),
            record.data.into(),
            (!record.tasks.is_empty()).then(|| json!(record.tasks)).into(),
        ];
        self.row(record.time_ms, &cells, record.version, record.context, &Value::Null)
    }

    fn row(
        &mut self,
        time_ms: u64,
        cells: &[Value],
        version: u64,
        context: Option<Map<String, Value>>,
        streams: &Value,
    ) -> Result<(), CliError> {
        if !self.args.covers(time_ms) {
            return Ok(());
        }
        if !self.args.history {
            self.warn_unless_importable(&cells[0], version, context.as_ref());
        }
        if self.format == Format::Jsonl {
            let context = context.map_or(Value::Null, Value::Object);
            let members = self
                .columns
                .iter()
                .zip(cells)
                .chain([(&"context", &context), (&"streams", streams)]);
            let members = members.filter(|(_, value)| !value.is_null());
            let members: Vec<_> =
                members.map(|(name, value)| format!("\"{name}\":{value}")).collect();
            self.text.extend(["{", &members.join(","), "}\n"]);
            return Ok(());
        }
        let Some(json_fields) = self.json_fields.get(&version) else {
            let what =
                format!("version {version} was applied during the export; nothing was written");
            return Err(CliError::new(Exit::Error, what).hint("run the export again"));
        };
        for cell in cells {
            push_cell(&mut self.text, Some(cell).filter(|cell| !cell.is_null()), false);
        }
        for name in &self.fields {
            let value = context.as_ref().and_then(|context| context.get(name));
            push_cell(&mut self.text, value, json_fields.contains(name));
        }
        self.text.pop();
        self.text.push('\n');
        Ok(())
    }

    /// Warns if an import would refuse the row of an instance, or read other values from it.
    fn warn_unless_importable(
        &mut self,
        id: &Value,
        version: u64,
        context: Option<&Map<String, Value>>,
    ) {
        for name in self.retyped_fields.remove(&version).unwrap_or_default() {
            warn(&format!(
                "`ctx.{name}` has another type in version {version} than in the newest, so an \
                 import of this CSV can change its values; run `quorate migrate {}` first, or use \
                 --format jsonl",
                self.args.machine
            ));
        }
        let bytes = serde_json::to_vec(&context).map_or(0, |json| json.len());
        if bytes > MAX_DATA_BYTES {
            self.oversized += 1;
            if self.oversized <= MAX_NAMED_INSTANCES {
                warn(&format!(
                    "the context of {id} has {bytes} bytes, and an import refuses a file with one \
                     of more than {MAX_DATA_BYTES}; remove the row, or use a backup"
                ));
            }
        }
    }

    fn flush(&mut self) -> Result<(), CliError> {
        let text = std::mem::take(&mut self.text);
        self.spool.write_all(text.as_bytes()).map_err(|error| spool_failure(&error))
    }
}

fn time(time_ms: u64) -> Value {
    timestamp(time_ms).into()
}

/// Appends a CSV cell and a comma. As in PostgreSQL, no value is an empty cell and the empty string
/// is `""`; the `csv` crate cannot write that difference.
fn push_cell(row: &mut String, value: Option<&Value>, as_json: bool) {
    if let Some(value) = value {
        let text = match value.as_str().filter(|_| !as_json) {
            Some(text) => text,
            None => &value.to_string(),
        };
        if text.is_empty() || text.contains([',', '"', '\r', '\n']) {
            row.extend(["\"", &text.replace('"', "\"\""), "\""]);
        } else {
            row.push_str(text);
        }
    }
    row.push(',');
}
