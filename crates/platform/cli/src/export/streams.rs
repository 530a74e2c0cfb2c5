//! The records of an instance's streams, as the lines of JSON that follow its row.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Seek, Write};

use quorate_api::instance::InstanceSummary;
use quorate_api::problem::ProblemCode;
use quorate_api::stream::{
    AttemptEnd, MAX_APPEND_ITEMS, MAX_ITEM_BYTES, StreamCursor, StreamExtent, StreamPage,
    StreamRecord,
};
use quorate_client::{Client, ClientError};
use serde_json::json;
use tempfile::SpooledTempFile;

use super::spool_failure;
use crate::error::CliError;
use crate::output::pages::PAGE_LEN;

/// The name of streams in `--leave-out`.
pub(super) const KIND: &str = "streams";
/// Longer streams wait in a file.
const MAX_MEMORY_BYTES: usize = 1 << 20;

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

/// Copies the streams of one instance.
///
/// A full stream loses its oldest record with each append, so a row can be stale as soon as it is
/// listed. The copier keeps what it has read, and so needs only the newest records for a newer row.
#[derive(Default)]
pub(super) struct Copier {
    buffers: BTreeMap<String, Buffer>,
}

impl Copier {
    /// Returns the records that the instance had when it was listed, so that they agree with its state
    /// and context. Returns `None` if the row is stale: some of these records have expired, or the
    /// instance may have been deleted or replaced.
    pub(super) async fn copy(
        &mut self,
        client: &Client,
        machine: &str,
        row: &InstanceSummary,
    ) -> Result<Option<Streams>, CliError> {
        let mut is_whole = true;
        let mut is_continued = true;
        for (stream, listed) in in_use(row) {
            let source = Source { client, machine, id: &row.id, stream };
            let buffer = self.buffers.entry(stream.clone()).or_insert_with(Buffer::new);
            is_continued &= buffer.cursor.is_some();
            is_whole &= buffer.catch_up(&source, listed).await?;
        }
        // The id may now belong to another instance. A cursor from before the row rules that out, and
        // so does an unchanged etag.
        if !is_whole || !(is_continued || is_unchanged(client, machine, row).await?) {
            return Ok(None);
        }
        let mut extents = BTreeMap::new();
        let mut file = SpooledTempFile::new(MAX_MEMORY_BYTES);
        for (stream, listed) in in_use(row) {
            let lines =
                Lines { file: &mut file, id: &row.id, stream, records: Vec::new(), bytes: 0 };
            let buffer = self.buffers.remove(stream).expect("each stream was read above");
            let extent = buffer.write(*listed, lines).map_err(|error| spool_failure(&error))?;
            extents.insert(stream.clone(), extent);
        }
        file.rewind().map_err(|error| spool_failure(&error))?;
        Ok(Some(Streams { extents, lines: file }))
    }
}

async fn is_unchanged(
    client: &Client,
    machine: &str,
    row: &InstanceSummary,
) -> Result<bool, CliError> {
    match client.get(machine, &row.id).await {
        Ok(instance) => Ok(instance.etag == row.etag),
        Err(error) if is_gone(&error) => Ok(false),
        Err(error) => Err(CliError::from_read(error, machine)),
    }
}

/// Whether the records have expired, or their instance has been deleted or replaced.
fn is_gone(error: &ClientError) -> bool {
    use ProblemCode::{Compacted, InstanceNotFound, StreamNotFound};
    error
        .problem()
        .is_some_and(|it| matches!(it.code, Compacted | InstanceNotFound | StreamNotFound))
}

/// A stream in the cluster.
struct Source<'a> {
    client: &'a Client,
    machine: &'a str,
    id: &'a str,
    stream: &'a str,
}

impl Source<'_> {
    /// Reads the records after the cursor, or the oldest ones if there is no cursor.
    async fn read(&self, cursor: Option<StreamCursor>) -> Result<StreamPage, ClientError> {
        let request = self.client.read_stream(self.machine, self.id, self.stream).limit(PAGE_LEN);
        match cursor {
            Some(cursor) => request.after(cursor).await,
            None => request.oldest().await,
        }
    }
}

/// Consecutive records of one stream, from `first_offset` up to `cursor`, each as a line of JSON.
struct Buffer {
    file: SpooledTempFile,
    first_offset: u64,
    cursor: Option<StreamCursor>,
}

impl Buffer {
    fn new() -> Buffer {
        Buffer { file: SpooledTempFile::new(MAX_MEMORY_BYTES), first_offset: 0, cursor: None }
    }

    /// Reads on to the end of the listed records, and returns whether the buffer now has them all.
    async fn catch_up(
        &mut self,
        source: &Source<'_>,
        listed: &StreamExtent,
    ) -> Result<bool, CliError> {
        // Even if no record is missing, a read checks that the cursor is still of this instance.
        loop {
            let page = match source.read(self.cursor).await {
                Ok(page) => page,
                Err(error) if is_gone(&error) => {
                    *self = Buffer::new();
                    return Ok(false);
                }
                Err(error) => {
                    let Source { machine, id, stream, .. } = source;
                    let failure = format!("cannot export the stream {stream} of {machine}/{id}");
                    return Err(CliError::from_read(error, machine).context(failure));
                }
            };
            self.push(&page).map_err(|error| spool_failure(&error))?;
            if page.cursor.offset >= listed.next_offset {
                return Ok(self.first_offset <= listed.first_offset);
            }
            if page.next_offset < listed.next_offset {
                return Ok(false);
            }
        }
    }

    fn push(&mut self, page: &StreamPage) -> io::Result<()> {
        if self.cursor.is_none() {
            self.first_offset = page.first_offset;
        }
        self.cursor = Some(page.cursor);
        let mut text = Vec::new();
        for record in &page.records {
            serde_json::to_writer(&mut text, record)?;
            text.push(b'\n');
        }
        self.file.write_all(&text)
    }

    /// Writes the records within `extent`, and returns the extent of the copy.
    fn write(mut self, mut extent: StreamExtent, mut lines: Lines<'_>) -> io::Result<StreamExtent> {
        let mut open_attempts = BTreeMap::new();
        let mut latest_ms = 0;
        self.file.rewind()?;
        for line in BufReader::new(self.file).lines() {
            let record: StreamRecord = serde_json::from_str(&line?)?;
            if !(extent.first_offset..extent.next_offset).contains(&record.offset) {
                continue;
            }
            lines.push(&record)?;
            latest_ms = record.time_ms;
            match (record.attempt, record.ended) {
                (Some(attempt), None) => open_attempts.insert(attempt.first_offset, attempt),
                (Some(attempt), Some(_)) => open_attempts.remove(&attempt.first_offset),
                (None, _) => None,
            };
        }
        // An export has no tasks, so a reader of the copy would wait for these ends forever.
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
        Ok(extent)
    }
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
    fn push(&mut self, record: &StreamRecord) -> io::Result<()> {
        let text = serde_json::to_string(record).expect("a record is JSON");
        if self.records.len() == MAX_APPEND_ITEMS || self.bytes + text.len() > MAX_ITEM_BYTES {
            self.flush()?;
        }
        self.bytes += text.len();
        self.records.push(text);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        let id = json!(self.id);
        let stream = json!(self.stream);
        let records = std::mem::take(&mut self.records).join(",");
        writeln!(self.file, r#"{{"id":{id},"stream":{stream},"records":[{records}]}}"#)
    }
}
