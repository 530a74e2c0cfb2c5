//! Reads the rows of a CSV or JSON Lines file, one at a time, so that a large file does not take
//! much memory. Every error is reported with its line.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use quorate_api::batch::Mutation;
use quorate_api::status_codes::Exit;
use quorate_api::stream::{StreamExtent, StreamRecord};
use quorate_api::strict::check_json;
use quorate_machine::Definition;
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::error::CliError;
use crate::import::FileKind;
use crate::import::csv::Parser;
use crate::import::mapping::{HISTORY_COLUMNS, HISTORY_ERROR, Mapping, Options};
use crate::import::row::{self, Row};
use crate::import::streams::AnnouncedRecords;

/// The maximum size of a row, in bytes. Without it, an unclosed quote would read the rest of the
/// file into one cell.
pub(crate) const MAX_ROW_BYTES: u64 = 1024 * 1024;
/// The size of a read from the file, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;
/// How the file of rejected rows shows a line of JSON.
const JSON_COLUMNS: [&str; 2] = ["id", "json"];

/// A file to import, and how to read it.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) kind: FileKind,
    pub(crate) options: Options,
    /// Gives cells their types, once it has been read from the cluster.
    pub(crate) definition: Option<Arc<Definition>>,
    modified: Option<SystemTime>,
    pub(crate) is_jsonl: bool,
}

/// Reads the rows of an imported file one at a time, from first to last.
pub(crate) struct Rows<'a> {
    source: &'a Source,
    input: BufReader<HashedFile>,
    /// `None` for JSON Lines.
    csv: Option<(Parser, Mapping)>,
    /// The names of the columns, in the order of the file.
    pub(crate) columns: Vec<String>,
    /// The number and the first line of the last row.
    number: u64,
    line: u64,
    announced: AnnouncedRecords,
}

/// A file reader that counts and hashes the bytes.
struct HashedFile {
    file: File,
    hash: Context,
    bytes: u64,
}

/// A line of a `.jsonl` file. The last fields are those that `quorate export` adds.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRow {
    id: String,
    event: Option<String>,
    to: Option<String>,
    #[serde(alias = "status")]
    state: Option<String>,
    data: Option<Map<String, Value>>,
    context: Option<Map<String, Value>>,
    created_at: Option<Value>,
    entered_at: Option<Value>,
    #[serde(default)]
    streams: BTreeMap<String, StreamExtent>,
    stream: Option<String>,
    #[serde(default)]
    records: Vec<StreamRecord>,
    #[serde(rename = "updated_at")]
    _updated_at: Option<IgnoredAny>,
    #[serde(rename = "revision")]
    _revision: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
}

/// The fields and the cells of a row; `None` at the end of the file.
type Found = Option<(Mutation, Vec<String>)>;

impl Source {
    /// Checks that `path` is a regular file, and determines its format from the extension. Does not
    /// read the file.
    pub(crate) fn open(path: &Path, kind: FileKind, options: Options) -> Result<Source, CliError> {
        let metadata =
            std::fs::metadata(path).map_err(|error| CliError::file(path, "read", &error))?;
        if !metadata.is_file() {
            let what = format!(
                "{} is not a regular file; an import reads its input more than once",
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
        if is_jsonl
            && !(options.rename.is_empty() && options.ignore.is_empty() && options.null.is_none())
        {
            return Err(CliError::usage("--rename, --ignore and --null apply only to CSV files"));
        }
        let path = path.to_owned();
        let bytes = metadata.len();
        let modified = metadata.modified().ok();
        Ok(Source { path, bytes, kind, options, definition: None, modified, is_jsonl })
    }

    /// Opens the file to import, and returns a reader that starts at the first row.
    pub(crate) fn rows(&self) -> Result<Rows<'_>, CliError> {
        let file = File::open(&self.path).map_err(|error| self.failure(1, &error))?;
        let file = HashedFile { file, hash: Context::new(&SHA256), bytes: 0 };
        let mut input = BufReader::with_capacity(BUFFER_BYTES, file);
        let start = input.fill_buf().map_err(|error| self.failure(1, &error))?;
        if start.starts_with("\u{feff}".as_bytes()) {
            input.consume(3);
        }
        let mut csv = None;
        let mut columns = JSON_COLUMNS.map(str::to_owned).to_vec();
        if !self.is_jsonl {
            let mut parser = Parser::new();
            let header = parser.next(&mut input).map_err(|error| self.failure(parser.line, &error));
            let Some(header) = header? else {
                let what = format!("{} is empty; expected a header line", self.path.display());
                return Err(CliError::new(Exit::Error, what));
            };
            let names = header.into_iter().map(|cell| String::from_utf8(cell.bytes));
            columns = (names.collect::<Result<_, _>>())
                .map_err(|_| self.invalid(parser.line, "the header is not valid UTF-8"))?;
            let mapping =
                Mapping::new(&columns, self.kind, &self.options, self.definition.as_ref())
                    .map_err(|reason| self.invalid(parser.line, &reason))?;
            csv = Some((parser, mapping));
        }
        Ok(Rows {
            source: self,
            input,
            csv,
            columns,
            number: 0,
            line: 0,
            announced: AnnouncedRecords::default(),
        })
    }

    /// Whether the file has not changed since `open`.
    pub(crate) fn is_unchanged(&self) -> bool {
        let metadata = std::fs::metadata(&self.path);
        metadata.is_ok_and(|now| now.len() == self.bytes && now.modified().ok() == self.modified)
    }

    pub(super) fn invalid(&self, line: u64, reason: &str) -> CliError {
        CliError::new(Exit::Error, format!("{}: line {line}: {reason}", self.path.display()))
    }

    fn failure(&self, line: u64, error: &io::Error) -> CliError {
        match error.kind() == io::ErrorKind::InvalidData {
            true => self.invalid(line, &error.to_string()),
            false => CliError::file(&self.path, "read", error),
        }
    }
}

impl Rows<'_> {
    /// The next row, or `None` at the end.
    pub(crate) fn next_row(&mut self) -> Result<Option<Row>, CliError> {
        let found = if self.source.is_jsonl { self.next_jsonl() } else { self.next_csv() };
        let found = found.map_err(|error| self.source.failure(self.line, &error))?;
        let checked = match &found {
            Some((fields, _)) => {
                row::check(fields, self.source.kind).and_then(|()| self.announced.check(fields))
            }
            None => self.announced.check_complete(),
        };
        checked.map_err(|reason| self.source.invalid(self.line, &reason))?;
        let Some((mut fields, cells)) = found else { return Ok(None) };
        if let FileKind::Instances { allow_overdue, skip_undo, .. } = self.source.kind
            && fields.state.is_some()
        {
            fields.allow_overdue = allow_overdue;
            fields.skip_undo = skip_undo;
        }
        self.number += 1;
        Ok(Some(Row { number: self.number, line: self.line, creates: false, fields, cells }))
    }

    /// The columns whose cells are not imported, although the user has not said so.
    pub(crate) fn unused_columns(&self) -> impl Iterator<Item = &str> {
        self.csv.iter().flat_map(|(_, mapping)| mapping.unused())
    }

    /// The number of bytes read so far.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.input.get_ref().bytes
    }

    /// The hash of the bytes read so far. After `next_row` has returned `None`, it is the hash of
    /// the whole file.
    pub(crate) fn into_hash(self) -> Context {
        self.input.into_inner().hash
    }

    fn next_csv(&mut self) -> io::Result<Found> {
        let Some((parser, mapping)) = &mut self.csv else { return Ok(None) };
        let record = parser.next(&mut self.input);
        self.line = parser.line;
        let Some(record) = record? else { return Ok(None) };
        let len = record.len();
        let expected = self.columns.len();
        if len != expected {
            return Err(invalid(format!(
                "the row has {len} columns, but the header has {expected}"
            )));
        }
        let mut cells = Vec::with_capacity(len);
        let mut quoted = Vec::with_capacity(len);
        for (cell, column) in record.into_iter().zip(&self.columns) {
            let text = String::from_utf8(cell.bytes);
            cells.push(text.map_err(|_| invalid(format!("column `{column}` is not valid UTF-8")))?);
            quoted.push(cell.is_quoted);
        }
        let null = self.source.options.null.as_deref().unwrap_or_default();
        let values = cells.iter().zip(quoted);
        let values = values.map(|(text, is_quoted)| (is_quoted || text != null).then_some(&**text));
        let fields = mapping.fields(&values.collect::<Vec<_>>()).map_err(invalid)?;
        Ok(Some((fields, cells)))
    }

    fn next_jsonl(&mut self) -> io::Result<Found> {
        let mut bytes = Vec::new();
        while bytes.trim_ascii().is_empty() {
            bytes.clear();
            if self.input.by_ref().take(MAX_ROW_BYTES + 1).read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            self.line += 1;
            if bytes.len() as u64 > MAX_ROW_BYTES {
                return Err(invalid(format!("the line is longer than {MAX_ROW_BYTES} bytes")));
            }
        }
        let text =
            str::from_utf8(&bytes).map_err(|_| invalid("the line is not valid UTF-8"))?.trim();
        let row: JsonRow = serde_json::from_str(text).map_err(|error| {
            let members: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
            let is_history = HISTORY_COLUMNS.iter().all(|name| members.contains_key(*name));
            if is_history { invalid(HISTORY_ERROR) } else { invalid(message(&error)) }
        })?;
        check_json(text).map_err(|error| invalid(error.to_string()))?;

        let options = &self.source.options;
        let time_ms = |time: Option<Value>| {
            let time = time.filter(|time| *time != "");
            let text =
                time.map(|time| time.as_str().map_or_else(|| time.to_string(), str::to_owned));
            text.map(|text| options.time_ms(&text)).transpose().map_err(invalid)
        };
        let names = [row.event, row.to, row.state];
        let [event, to, state] = names.each_ref().map(|name| options.name(name.as_ref()?));
        let [data, context] = [row.data, row.context].map(|it| it.filter(|it| !it.is_empty()));
        let cells = vec![row.id.clone(), text.to_owned()];
        let fields = Mutation {
            id: row.id,
            event,
            to,
            state,
            data,
            context,
            created_ms: time_ms(row.created_at)?,
            entered_ms: time_ms(row.entered_at)?,
            streams: row.streams,
            stream: row.stream,
            records: row.records,
            ..Mutation::default()
        };
        Ok(Some((fields, cells)))
    }
}

impl Read for HashedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}

/// The message of the JSON parser without its line number, which is always 1.
fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    format!("{text} (column {})", error.column())
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}
