//! The records of an instance's streams, as the lines of JSON that follow its row.

use std::collections::BTreeMap;
use std::io::{Seek, Write};

use quorate_api::history::HistoryKind;
use quorate_api::instance::InstanceSummary;
use quorate_api::problem::ProblemCode;
use quorate_api::status_codes::Exit;
use quorate_api::stream::{
    AttemptEnd, MAX_APPEND_ITEMS, MAX_ITEM_BYTES, StreamExtent, StreamRecord,
};
use quorate_client::{Client, ClientError};
use serde_json::json;
use tempfile::SpooledTempFile;

use super::{ExportArgs, spool_failure};
use crate::error::CliError;
use crate::output::pages::PAGE_LEN;
use crate::output::stderr::note;

/// The name of streams in `--leave-out`.
pub(super) const KIND: &str = "streams";
/// The name in `--leave-out` of the records that expire between listing and copying them.
const EXPIRED: &str = "expired";
/// Longer streams wait in a file.
const MAX_MEMORY_BYTES: usize = 8 << 20;

/// The streams of one instance. They are read before its row is written, because the row must say
/// exactly which records follow.
pub(super) struct Streams {
    pub(super) extents: BTreeMap<String, StreamExtent>,
    pub(super) lines: SpooledTempFile,
}

/// Returns the streams to which anything was ever appended.
pub(super) fn in_use(row: &InstanceSummary) -> impl Iterator<Item = (&String, &StreamExtent)> {
    row.streams.iter().filter(|(_, extent)| extent.next_offset > 0)
}

/// Reads the records that the instance had when it was listed, so that they agree with its state
/// and context. Returns `None` if it has been deleted since.
pub(super) async fn read(
    client: &Client,
    args: &ExportArgs,
    row: &InstanceSummary,
) -> Result<Option<Streams>, CliError> {
    let machine = &args.machine;
    let mut extents = BTreeMap::new();
    let mut file = SpooledTempFile::new(MAX_MEMORY_BYTES);
    for (stream, listed) in in_use(row) {
        let mut lines =
            Lines { file: &mut file, id: &row.id, stream, records: Vec::new(), bytes: 0 };
        let Some(extent) = copy(client, machine, *listed, &mut lines).await? else {
            return Ok(None);
        };
        extents.insert(stream.clone(), extent);
    }
    // The first read of a stream has no cursor that would tie it to the listed instance.
    match is_replaced(client, machine, row).await {
        Ok(false) => {}
        Ok(true) => return Err(replaced(machine, &row.id)),
        Err(error) if is_deleted(&error) => return Ok(None),
        Err(error) => return Err(CliError::from_read(error, machine)),
    }
    for (stream, listed) in in_use(row) {
        let extent = &extents[stream];
        if extent.first_offset > listed.first_offset {
            let what = format!(
                "the offsets {} to {} of the stream {stream} of {machine}/{} have expired during the export",
                listed.first_offset,
                extent.first_offset - 1,
                row.id
            );
            if !args.leave_out.iter().any(|kind| kind == EXPIRED) {
                return Err(CliError::new(Exit::Rejected, format!("{what}; nothing was written"))
                    .hint("run the export again, or add --leave-out expired"));
            }
            note(&what);
        }
    }
    file.rewind().map_err(|error| spool_failure(&error))?;
    Ok(Some(Streams { extents, lines: file }))
}

/// Whether the id of a listed instance now belongs to another one.
async fn is_replaced(
    client: &Client,
    machine: &str,
    row: &InstanceSummary,
) -> Result<bool, ClientError> {
    let instance = client.get(machine, &row.id).await?;
    if instance.etag == row.etag {
        return Ok(false);
    }
    // An import or a test clock can give both the same time, and a history can lack its creation.
    let oldest = client.history(machine, &row.id).page_size(1).page(None).await?;
    let is_created_later = oldest.records.iter().any(|record| {
        matches!(record.kind, HistoryKind::Created { .. }) && record.index > row.etag.0.log.index
    });
    Ok(is_created_later || instance.created_ms != row.created_ms)
}

fn is_deleted(error: &ClientError) -> bool {
    error.problem().is_some_and(|it| it.code == ProblemCode::InstanceNotFound)
}

fn replaced(machine: &str, id: &str) -> CliError {
    let what = format!("{machine}/{id} was replaced during the export; nothing was written");
    CliError::new(Exit::Error, what).hint("run the export again")
}

/// Copies one stream, and returns the extent of the copy.
async fn copy(
    client: &Client,
    machine: &str,
    mut extent: StreamExtent,
    lines: &mut Lines<'_>,
) -> Result<Option<StreamExtent>, CliError> {
    let failure = format!("cannot export the stream {} of {machine}/{}", lines.stream, lines.id);
    let mut open_attempts = BTreeMap::new();
    let mut latest_ms = 0;
    let mut cursor = None;
    loop {
        let request = client.read_stream(machine, lines.id, lines.stream).limit(PAGE_LEN);
        let request = match cursor {
            Some(cursor) => request.after(cursor),
            None => request.oldest(),
        };
        let page = match request.await {
            Ok(page) => page,
            Err(error) if is_deleted(&error) => return Ok(None),
            Err(error) => return Err(CliError::from_read(error, machine).context(failure)),
        };
        if page.next_offset < extent.next_offset {
            return Err(replaced(machine, lines.id));
        }
        if cursor.is_none() {
            // Records may have expired since the list.
            extent.first_offset = page.first_offset.min(extent.next_offset);
        }
        for record in page.records.into_iter().take_while(|it| it.offset < extent.next_offset) {
            lines.push(&record)?;
            latest_ms = record.time_ms;
            match (record.attempt, record.ended) {
                (Some(attempt), None) => open_attempts.insert(attempt.first_offset, attempt),
                (Some(attempt), Some(_)) => open_attempts.remove(&attempt.first_offset),
                (None, _) => None,
            };
        }
        if page.cursor.offset >= extent.next_offset {
            break;
        }
        cursor = Some(page.cursor);
    }
    // An export has no tasks, so a reader of the copy would wait for these ends for ever.
    for attempt in open_attempts.into_values() {
        lines.push(&StreamRecord {
            offset: extent.next_offset,
            time_ms: latest_ms,
            item: None,
            attempt: Some(attempt),
            ended: Some(AttemptEnd::Cancelled),
        })?;
        extent.next_offset += 1;
    }
    lines.flush()?;
    Ok(Some(extent))
}

/// Groups the records of a stream into lines, each of which an import can send as one append.
struct Lines<'a> {
    file: &'a mut SpooledTempFile,
    id: &'a str,
    stream: &'a str,
    records: Vec<String>,
    bytes: usize,
}

impl Lines<'_> {
    fn push(&mut self, record: &StreamRecord) -> Result<(), CliError> {
        let text = serde_json::to_string(record).expect("a record is JSON");
        if self.records.len() == MAX_APPEND_ITEMS || self.bytes + text.len() > MAX_ITEM_BYTES {
            self.flush()?;
        }
        self.bytes += text.len();
        self.records.push(text);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), CliError> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        let id = json!(self.id);
        let stream = json!(self.stream);
        let records = std::mem::take(&mut self.records).join(",");
        writeln!(self.file, r#"{{"id":{id},"stream":{stream},"records":[{records}]}}"#)
            .map_err(|error| spool_failure(&error))
    }
}
