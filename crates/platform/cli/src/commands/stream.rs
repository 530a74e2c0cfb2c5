//! `quorate stream`: reads, follows and appends to the streams of an instance.

use std::io::{self, IsTerminal, Read};
use std::time::Duration;

use quorate_api::outcome::Outcome;
use quorate_api::status_codes::Exit;
use quorate_api::stream::{MAX_APPEND_BYTES, StreamCursor, StreamEnd, StreamPage, StreamRecord};
use quorate_api::strict::{check_json, json_error_message};
use quorate_api::task::Lease;
use quorate_api::text::escape;
use quorate_client::{Client, ClientError};
use serde_json::Value;

use crate::commands::instance::write::{
    WriteArgs, decision, report_rejection, with_args, with_key,
};
use crate::context::Context;
use crate::error::CliError;
use crate::output::pages::PAGE_LEN;
use crate::output::stderr::{note, warn};
use crate::output::table::Columns;
use crate::output::{Output, OutputFormat, entry, timestamp};
use crate::signals::Signals;
use crate::target::Target;

/// How long one request of `--follow` waits for a record.
const POLL_TIME: Duration = Duration::from_secs(20);
/// The pause of `--follow` after a request that no node has answered.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The most input for one append. It allows for spaces and escapes, which are not stored.
const MAX_INPUT_BYTES: usize = 8 * MAX_APPEND_BYTES;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum StreamCommand {
    /// Print the records of a stream, and optionally follow it to its end
    Read(ReadArgs),
    /// Append items to a stream, all or none
    Append(AppendArgs),
}

#[derive(clap::Args, Debug)]
pub(crate) struct ReadArgs {
    /// The instance
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// The name of the stream
    stream: String,
    /// Start at this offset, or at the `oldest` record that is retained
    #[arg(long, value_name = "OFFSET", default_value = "oldest", value_parser = start)]
    from: Start,
    /// Continue an earlier read at its cursor
    #[arg(long, value_name = "CURSOR", conflicts_with = "from")]
    after: Option<StreamCursor>,
    /// Stop after this many records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Wait for new records until the stream ends
    #[arg(short, long)]
    follow: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct AppendArgs {
    /// The instance
    #[arg(value_name = "MACHINE/ID")]
    target: String,
    /// The name of the stream
    stream: String,
    /// The items [default: one on each line of stdin]
    #[arg(value_name = "JSON", allow_negative_numbers = true)]
    items: Vec<String>,
    /// Append as the attempt of a task that holds this lease
    #[arg(long)]
    lease: Option<Lease>,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Copy, Clone, Debug)]
enum Start {
    Oldest,
    Offset(u64),
}

fn start(text: &str) -> Result<Start, &'static str> {
    match text {
        "oldest" => Ok(Start::Oldest),
        _ => text.parse().map(Start::Offset).map_err(|_| "expected an offset, or `oldest`"),
    }
}

pub(crate) async fn run(context: &mut Context, command: StreamCommand) -> Result<Exit, CliError> {
    match command {
        StreamCommand::Read(args) => read(context, &args).await,
        StreamCommand::Append(args) => append(context, args).await,
    }
}

async fn read(context: &mut Context, args: &ReadArgs) -> Result<Exit, CliError> {
    let Context { client, output } = context;
    let target = Target::parse(&args.target)?;
    if args.follow && output.format == OutputFormat::Json {
        return Err(CliError::usage("--follow cannot print one JSON document").hint("use -o jsonl"));
    }
    let mut signals = Signals::new()?;
    let mut printer = Printer::default();
    let mut cursor = args.after;
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut is_first = true;
    loop {
        // The first request does not wait, so that even an empty stream gives a cursor immediately.
        let waits = args.follow && !std::mem::take(&mut is_first);
        let mut page = tokio::select! {
            page = read_page(client, &target, args, cursor, left, waits) => {
                page.map_err(|error| CliError::from_read(error, &target.machine))?
            }
            () = signals.stop() => {
                // A script must not mistake a part of the stream for all of it.
                let printed = cursor.filter(|_| output.format != OutputFormat::Json);
                let hint = printed.map(|cursor| format!("continue with --after {cursor}"));
                return Err(CliError { hint, ..CliError::new(Exit::Error, "interrupted") });
            }
        };
        if cursor.is_none() && matches!(args.from, Start::Oldest) && page.first_offset > 0 {
            warn(&format!("the records before offset {} have expired", page.first_offset));
        }
        cursor = Some(page.cursor);
        left = left.saturating_sub(page.records.len() as u64);
        printer.add(output, std::mem::take(&mut page.records))?;
        let goes_on = page.more || (args.follow && page.end.is_none());
        if !goes_on || left == 0 || output.is_closed() {
            return printer.finish(output, page).map(|()| Exit::Ok);
        }
    }
}

/// Reads up to `left` records. If it `waits` for them, it also waits for an unavailable cluster.
async fn read_page(
    client: &Client,
    target: &Target,
    args: &ReadArgs,
    cursor: Option<StreamCursor>,
    left: u64,
    waits: bool,
) -> Result<StreamPage, ClientError> {
    let limit = u32::try_from(left).unwrap_or(PAGE_LEN).min(PAGE_LEN);
    let mut has_warned = false;
    loop {
        let request = client.read_stream(&target.machine, &target.id, &args.stream).limit(limit);
        let request = match (cursor, args.from) {
            (Some(cursor), _) => request.after(cursor),
            (None, Start::Offset(offset)) => request.from(offset),
            (None, Start::Oldest) => request.oldest(),
        };
        if !waits {
            return request.await;
        }
        match request.wait(POLL_TIME).await {
            Err(ClientError::NotAccepted { .. } | ClientError::Unknown { .. }) => {}
            result => return result,
        }
        if !std::mem::replace(&mut has_warned, true) {
            warn("cannot reach the cluster; still trying");
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

#[derive(Default)]
struct Printer {
    columns: Columns,
    /// The records for the format `json`, which is one document.
    collected: Vec<StreamRecord>,
}

impl Printer {
    fn add(&mut self, output: &mut Output, records: Vec<StreamRecord>) -> Result<(), CliError> {
        match output.format {
            OutputFormat::Json => self.collected.extend(records),
            OutputFormat::Jsonl => records.iter().try_for_each(|record| output.value(record))?,
            // The first rows set the widths of the columns.
            OutputFormat::Table if records.is_empty() => {}
            OutputFormat::Table => {
                let rows = records.iter().map(row).collect();
                output.page(&mut self.columns, &["OFFSET", "TIME", "ATTEMPT", "ITEM"], rows)?;
            }
        }
        Ok(())
    }

    fn finish(self, output: &mut Output, last: StreamPage) -> Result<(), CliError> {
        match (output.format, &last.end) {
            (OutputFormat::Json, _) => {
                output.value(&StreamPage { records: self.collected, ..last })?
            }
            _ if output.is_closed() => {}
            (OutputFormat::Jsonl, Some(end)) => output.value(&serde_json::json!({ "end": end }))?,
            (OutputFormat::Table, Some(end)) => note(&escape(&describe_end(end))),
            (_, None) if last.more => note(&format!("continue with --after {}", last.cursor)),
            (OutputFormat::Table, None) if last.next_offset == 0 => note("the stream is empty"),
            (_, None) => {}
        }
        Ok(())
    }
}

fn row(record: &StreamRecord) -> Vec<String> {
    let attempt = record.attempt.as_ref().map(|it| format!("{} #{}", it.task, it.number));
    vec![
        record.offset.to_string(),
        timestamp(record.time_ms),
        attempt.unwrap_or_default(),
        describe_content(record),
    ]
}

/// The item as JSON, or how the attempt has ended, as in `(failed)`.
pub(crate) fn describe_content(record: &StreamRecord) -> String {
    match record.ended {
        Some(end) => format!("({})", end.as_str()),
        None => record.item.as_ref().map(Value::to_string).unwrap_or_default(),
    }
}

fn describe_end(end: &StreamEnd) -> String {
    match &end.error {
        Some(error) => format!("the stream has ended in {} with the error {error}", end.state),
        None => format!("the stream has ended in {}", end.state),
    }
}

async fn append(context: &mut Context, args: AppendArgs) -> Result<Exit, CliError> {
    let AppendArgs { target, stream, items, lease, write } = args;
    let Target { machine, id } = Target::parse(&target)?;
    let is = |variable, value: &str| std::env::var(variable).is_ok_and(|it| it == value);
    if lease.is_none() && is("QUORATE_TASK_MACHINE", &machine) && is("QUORATE_TASK_INSTANCE", &id) {
        return Err(CliError::usage(
            "without its lease, the items of a task would name no attempt",
        )
        .hint(format!("print `::append {stream} JSON` instead, and the worker appends it")));
    }
    let texts = if items.is_empty() { read_lines()? } else { items };
    let items = texts.iter().enumerate().map(|(number, text)| {
        parse_item(text).map_err(|reason| {
            CliError::usage(format!("item {number} is not valid JSON: {reason}"))
                .hint(r#"a string needs quotes of its own, as in '"hello"'"#)
        })
    });
    let items = items.collect::<Result<Vec<_>, _>>()?;
    let mut request = context.client.append(&machine, &id, &stream, items);
    if let Some(lease) = lease {
        request = request.lease(lease);
    }
    let key = write.choose_key();
    let result = decision(with_args!(request, write, &key).await);
    let output = &mut context.output;
    match result.map_err(|failure| with_key(failure, &key))? {
        Ok(appended) => {
            let printed = if output.is_table() {
                let row = vec![
                    "appended".to_owned(),
                    appended.offset.to_string(),
                    appended.length.to_string(),
                    entry(appended.term, appended.index),
                ];
                output.table(&["OUTCOME", "OFFSET", "LENGTH", "ENTRY"], vec![row])
            } else {
                output.value(&Outcome::Appended(appended))
            };
            printed.map(|()| Exit::Ok).map_err(CliError::after_applied)
        }
        Err(rejection) => {
            let exit = rejection.code.status_codes().exit;
            report_rejection(&rejection, None);
            if !output.is_table() {
                output.value(&Outcome::Rejected(rejection))?;
            }
            Ok(exit)
        }
    }
}

/// Returns the lines of stdin that are not blank. There must be one.
fn read_lines() -> Result<Vec<String>, CliError> {
    let mut text = String::new();
    if !io::stdin().is_terminal() {
        let read = io::stdin().take(MAX_INPUT_BYTES as u64 + 1).read_to_string(&mut text);
        read.map_err(|error| CliError::usage(format!("cannot read stdin: {error}")))?;
    }
    if text.len() > MAX_INPUT_BYTES {
        return Err(CliError::usage(format!("one append has at most {MAX_APPEND_BYTES} bytes")));
    }
    if text.trim().is_empty() {
        return Err(
            CliError::usage("there are no items").hint("pass them as arguments or on stdin")
        );
    }
    Ok(text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect())
}

/// Reads an item as strictly as the server would. The error is a message.
pub(super) fn parse_item(text: &str) -> Result<Value, String> {
    let item = serde_json::from_str(text).map_err(|error| json_error_message(&error))?;
    check_json(text).map_err(|error| error.to_string())?;
    Ok(item)
}
