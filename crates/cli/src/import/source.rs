//! Reads the rows of a CSV or JSON Lines file, one at a time, so that a large file does not take
//! much memory. Every error is reported with its line.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_api::status_codes::Exit;
use quorate_api::strict::check_json;
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::error::CliError;
use crate::import::row::{Row, RowFields};

/// The maximum size of a row, in bytes. Without it, an unclosed quote would read the rest of the
/// file into one cell.
pub(crate) const MAX_ROW_BYTES: u64 = 1024 * 1024;
/// The initial capacity of the buffer for a row, in bytes.
const TYPICAL_ROW_BYTES: usize = 256;
/// The size of a read from the file, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// A file to import.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    modified: Option<SystemTime>,
    is_jsonl: bool,
}

/// Reads the rows of an imported file one at a time, from first to last.
pub(crate) struct Rows {
    path: PathBuf,
    reader: Reader,
    /// The names of the columns, in the order of the file.
    pub(crate) columns: Vec<String>,
    next_number: u64,
}

enum Reader {
    Csv(csv::Reader<MeteredFile>),
    Jsonl { reader: BufReader<MeteredFile>, line: u64 },
}

/// A file reader that counts and hashes the bytes and limits the size of a row.
struct MeteredFile {
    file: File,
    hash: Context,
    bytes: u64,
    last_byte: u8,
    /// The number of bytes read since the end of the last row, to enforce the size limit of a row.
    since_row: Cell<u64>,
}

/// A line of a `.jsonl` file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRow {
    id: String,
    #[serde(default)]
    event: String,
    #[serde(default)]
    to: String,
    #[serde(default)]
    data: Map<String, Value>,
}

impl Source {
    /// Checks that `path` is a regular file, and determines its format from the extension. Does not
    /// read the file.
    pub(crate) fn open(path: &Path) -> Result<Source, CliError> {
        let metadata =
            std::fs::metadata(path).map_err(|error| CliError::file(path, "read", &error))?;
        if !metadata.is_file() {
            let what = format!(
                "{} is not a regular file; an import reads its input twice",
                path.display()
            );
            return Err(CliError::usage(what).hint("save the rows to a file first"));
        }
        let extension =
            path.extension().map(|extension| extension.to_string_lossy().to_ascii_lowercase());
        let is_jsonl = match extension.as_deref() {
            Some("csv") => false,
            Some("jsonl" | "ndjson") => true,
            Some(_) | None => {
                let what = format!("{}: unknown file format", path.display());
                return Err(CliError::usage(what).hint("use the extension .csv or .jsonl"));
            }
        };
        let modified = metadata.modified().ok();
        Ok(Source { path: path.to_owned(), bytes: metadata.len(), modified, is_jsonl })
    }

    /// Opens the file to import, and returns a reader that starts at the first row.
    pub(crate) fn rows(&self) -> Result<Rows, CliError> {
        let file =
            File::open(&self.path).map_err(|error| CliError::file(&self.path, "read", &error))?;
        let metered = MeteredFile {
            file,
            hash: Context::new(&SHA256),
            bytes: 0,
            last_byte: 0,
            since_row: Cell::new(0),
        };
        let path = self.path.clone();
        if self.is_jsonl {
            let reader =
                Reader::Jsonl { reader: BufReader::with_capacity(BUFFER_BYTES, metered), line: 0 };
            let columns = ["id", "event", "to", "data"].map(str::to_owned).to_vec();
            return Ok(Rows { path, reader, columns, next_number: 1 });
        }
        let mut csv = csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            // Use only LF as the row terminator, so that line numbers are also correct in CRLF
            // files. The function `cells` strips the CR.
            .terminator(csv::Terminator::Any(b'\n'))
            .buffer_capacity(BUFFER_BYTES)
            .from_reader(metered);
        let columns = header(&path, &mut csv)?;
        Ok(Rows { path, reader: Reader::Csv(csv), columns, next_number: 1 })
    }

    /// Whether the file has not changed since `open`.
    pub(crate) fn is_unchanged(&self) -> bool {
        let metadata = std::fs::metadata(&self.path);
        metadata.is_ok_and(|now| now.len() == self.bytes && now.modified().ok() == self.modified)
    }
}

impl Rows {
    /// The next row, or `None` at the end.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, CliError> {
        let read = match &mut self.reader {
            Reader::Csv(csv) => next_csv(&self.path, csv, &self.columns)?,
            Reader::Jsonl { reader, line } => next_jsonl(&self.path, reader, line)?,
        };
        let Some((line, parts, cells)) = read else { return Ok(None) };
        let (id, propose) = parts.check().map_err(|reason| invalid(&self.path, line, &reason))?;
        let number = self.next_number;
        self.next_number += 1;
        Ok(Some(Row { number, line, id, creates: false, propose, cells }))
    }

    /// The number of bytes read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        match &self.reader {
            Reader::Csv(csv) => csv.get_ref().bytes,
            Reader::Jsonl { reader, .. } => reader.get_ref().bytes,
        }
    }

    /// The hash of the bytes read so far. After `next_row` has returned `None`, it is the hash of
    /// the whole file.
    pub(crate) fn into_hash(self) -> Context {
        match self.reader {
            Reader::Csv(csv) => csv.into_inner().hash,
            Reader::Jsonl { reader, .. } => reader.into_inner().hash,
        }
    }
}

impl Read for MeteredFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.since_row.get() > MAX_ROW_BYTES {
            let reason =
                format!("the row exceeds {MAX_ROW_BYTES} bytes; check for an unclosed quote");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        let count = self.file.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.bytes += count as u64;
        self.last_byte = buffer[..count].last().copied().unwrap_or(self.last_byte);
        self.since_row.set(self.since_row.get() + count as u64);
        Ok(count)
    }
}

/// A row that was read: its line number, its cells by column, and its cells in the order of the
/// file. `None` at the end of the file.
type Found = Option<(u64, RowFields, Vec<String>)>;

fn header(path: &Path, csv: &mut csv::Reader<MeteredFile>) -> Result<Vec<String>, CliError> {
    let Some((_, columns)) = cells(path, csv, &[])? else {
        let what = format!("{} is empty; expected a header line", path.display());
        return Err(CliError::new(Exit::Error, what));
    };
    let found = columns.join(", ");
    let has = |name: &str| columns.iter().any(|column| column == name);
    let bad = |reason: String| Err(invalid(path, 1, &reason));
    if !has("id") {
        return bad(format!("missing column `id`; found: {found}"));
    }
    if !has("event") && !has("to") {
        return bad(format!("missing column `event` or `to`; found: {found}"));
    }
    for (position, column) in columns.iter().enumerate() {
        if column.is_empty() {
            return bad(format!("column {} has no name", position + 1));
        }
        if columns[..position].contains(column) {
            return bad(format!("duplicate column `{column}`"));
        }
    }
    Ok(columns)
}

fn next_csv(
    path: &Path,
    csv: &mut csv::Reader<MeteredFile>,
    columns: &[String],
) -> Result<Found, CliError> {
    let Some((line, cells)) = cells(path, csv, columns)? else { return Ok(None) };
    if cells.len() != columns.len() {
        let reason =
            format!("the row has {} columns, but the header has {}", cells.len(), columns.len());
        return Err(invalid(path, line, &reason));
    }
    let mut parts = RowFields::default();
    for (column, cell) in columns.iter().zip(&cells) {
        match column.as_str() {
            "id" => parts.id.clone_from(cell),
            "event" => parts.event.clone_from(cell),
            "to" => parts.to.clone_from(cell),
            _ => {
                parts.data.insert(column.clone(), Value::String(cell.clone()));
            }
        }
    }
    Ok(Some((line, parts, cells)))
}

/// The next CSV record and the number of its first line. Blank lines are skipped.
fn cells(
    path: &Path,
    csv: &mut csv::Reader<MeteredFile>,
    columns: &[String],
) -> Result<Option<(u64, Vec<String>)>, CliError> {
    let mut record = csv::ByteRecord::with_capacity(TYPICAL_ROW_BYTES, columns.len());
    loop {
        let before = csv.position().line();
        let more =
            csv.read_byte_record(&mut record).map_err(|error| read_failure(path, before, error))?;
        csv.get_ref().since_row.set(0);
        if !more {
            return Ok(None);
        }
        if record.len() > 1 || record.get(0) != Some(b"\r") {
            break;
        }
    }
    let line = first_line(csv, &record);
    let last = record.len().saturating_sub(1);
    let mut texts = Vec::with_capacity(record.len());
    for (position, bytes) in record.iter().enumerate() {
        let bytes =
            if position == last { bytes.strip_suffix(b"\r").unwrap_or(bytes) } else { bytes };
        let text = std::str::from_utf8(bytes).map_err(|_| {
            let name = columns
                .get(position)
                .map_or_else(|| (position + 1).to_string(), |name| format!("`{name}`"));
            invalid(path, line, &format!("column {name} is not valid UTF-8"))
        })?;
        texts.push(text.to_owned());
    }
    Ok(Some((line, texts)))
}

/// Returns the number of the line on which `record` starts, by counting back from the reader's
/// current line. The record's own position from the `csv` crate is not used, because it is wrong
/// after blank lines.
fn first_line(csv: &csv::Reader<MeteredFile>, record: &csv::ByteRecord) -> u64 {
    let inner = record.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
    let file = csv.get_ref();
    // The last line of a file may have no line feed.
    let ended = csv.position().byte() < file.bytes || file.last_byte == b'\n';
    csv.position().line().saturating_sub(inner + u64::from(ended))
}

fn read_failure(path: &Path, line: u64, error: csv::Error) -> CliError {
    let text = error.to_string();
    match error.into_kind() {
        csv::ErrorKind::Io(error) if error.kind() != io::ErrorKind::InvalidData => {
            CliError::file(path, "read", &error)
        }
        csv::ErrorKind::Io(error) => invalid(path, line, &error.to_string()),
        csv::ErrorKind::Utf8 { .. }
        | csv::ErrorKind::UnequalLengths { .. }
        | csv::ErrorKind::Seek
        | csv::ErrorKind::Serialize(_)
        | csv::ErrorKind::Deserialize { .. }
        | _ => invalid(path, line, &text),
    }
}

fn next_jsonl(
    path: &Path,
    reader: &mut BufReader<MeteredFile>,
    line: &mut u64,
) -> Result<Found, CliError> {
    loop {
        let mut bytes = Vec::new();
        let mut bounded = reader.by_ref().take(MAX_ROW_BYTES + 1);
        bounded
            .read_until(b'\n', &mut bytes)
            .map_err(|error| CliError::file(path, "read", &error))?;
        reader.get_ref().since_row.set(0);
        if bytes.is_empty() {
            return Ok(None);
        }
        *line += 1;
        if bytes.len() as u64 > MAX_ROW_BYTES {
            return Err(invalid(
                path,
                *line,
                &format!("the line is longer than {MAX_ROW_BYTES} bytes"),
            ));
        }
        let text = std::str::from_utf8(&bytes)
            .map_err(|_| invalid(path, *line, "the line is not valid UTF-8"))?;
        let text = text.strip_prefix('\u{feff}').filter(|_| *line == 1).unwrap_or(text).trim();
        if text.is_empty() {
            continue;
        }
        let row = serde_json::from_str::<JsonRow>(text)
            .map_err(|error| invalid(path, *line, &message(&error)))?;
        check_json(text).map_err(|error| invalid(path, *line, &error.to_string()))?;
        let data = if row.data.is_empty() {
            String::new()
        } else {
            Value::Object(row.data.clone()).to_string()
        };
        let cells = vec![row.id.clone(), row.event.clone(), row.to.clone(), data];
        let parts = RowFields { id: row.id, event: row.event, to: row.to, data: row.data };
        return Ok(Some((*line, parts, cells)));
    }
}

/// The message of the JSON parser without its line number, which is always 1.
fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    format!("{text} (column {})", error.column())
}

fn invalid(path: &Path, line: u64, reason: &str) -> CliError {
    CliError::new(Exit::Error, format!("{}: line {line}: {reason}", path.display()))
}
