//! Results on stdout: tables for people, and the JSON of the HTTP interface for programs. If the reader closes the pipe (`| head`), the output stops
//! without an error.

pub(crate) mod pages;
pub(crate) mod stderr;
mod table;

use std::io;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use quorate_api::meaning::Exit;
use quorate_api::text::{plain_json, plain_lines};
use serde::Serialize;

use crate::error::CliError;
use crate::output::table::Columns;

/// The format of the results on stdout.
#[derive(Copy, Clone, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Print results as a human-readable table
    Table,
    /// Print results as JSON, in the same format as the HTTP API
    Json,
    /// One JSON object on each line
    Jsonl,
}

/// The output of a command.
#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) format: OutputFormat,
    /// Whether the reader has closed the pipe.
    closed: bool,
    /// The width of the terminal in characters. `None` if the output is not a terminal.
    line_width: Option<usize>,
}

impl Output {
    pub(crate) fn new(format: OutputFormat) -> Output {
        let size = terminal_size::terminal_size_of(io::stdout());
        Output { format, closed: false, line_width: size.map(|(width, _)| usize::from(width.0)) }
    }

    /// Whether the reader has closed the pipe, so that a long list can stop.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// Whether the format is a table.
    pub(crate) fn is_table(&self) -> bool {
        self.format == OutputFormat::Table
    }

    /// Writes `text` and a line feed to stdout. The text may have several lines.
    pub(crate) fn line(&mut self, text: &str) -> Result<(), CliError> {
        if self.closed {
            return Ok(());
        }
        let mut stdout = anstream::stdout().lock();
        match writeln!(stdout, "{}", plain_lines(text)).and_then(|()| stdout.flush()) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(())
            }
            Err(error) => Err(CliError::new(Exit::Error, format!("cannot write to stdout: {error}"))),
        }
    }

    /// A value as JSON: indented for `json`, on one line for `jsonl`.
    pub(crate) fn value<T: Serialize>(&mut self, value: &T) -> Result<(), CliError> {
        let text = match self.format {
            OutputFormat::Table | OutputFormat::Json => serde_json::to_string_pretty(value),
            OutputFormat::Jsonl => serde_json::to_string(value),
        };
        let text =
            text.map_err(|error| CliError::new(Exit::Error, format!("cannot write as JSON: {error}")))?;
        self.line(&plain_json(text))
    }

    /// A table with a header.
    pub(crate) fn table(&mut self, head: &[&str], rows: Vec<Vec<String>>) -> Result<(), CliError> {
        self.page(&mut Columns::default(), head, rows)
    }

    /// One page of a long table. The first page writes the header and determines the minimum widths of the columns.
    pub(crate) fn page(
        &mut self,
        columns: &mut Columns,
        head: &[&str],
        rows: Vec<Vec<String>>,
    ) -> Result<(), CliError> {
        let lines = table::lines(columns, head, rows, self.line_width);
        if lines.is_empty() { Ok(()) } else { self.line(&lines.join("\n")) }
    }

    /// The lines of a table.
    pub(crate) fn table_lines(&self, head: &[&str], rows: Vec<Vec<String>>) -> Vec<String> {
        table::lines(&mut Columns::default(), head, rows, self.line_width)
    }

    /// Clears the terminal and prints `text`. If the output is not a terminal, this only prints `text`.
    pub(crate) fn screen(&mut self, text: &str) -> Result<(), CliError> {
        if self.line_width.is_some() {
            // Move the cursor to the top left corner, and clear the terminal.
            let _ = write!(io::stdout(), "\x1b[H\x1b[J");
        }
        self.line(text)
    }
}

/// A timestamp of the log, in UTC.
pub(crate) fn timestamp(time_ms: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(time_ms));
    // RFC 3339 has no years after 9999. A timestamp from a broken clock is shown as a number.
    match time.filter(|_| time_ms < 253_402_300_800_000) {
        Some(time) => humantime::format_rfc3339_millis(time).to_string(),
        None => format!("{time_ms} ms"),
    }
}

/// An entry id: `term:index`.
pub(crate) fn entry(term: u64, index: u64) -> String {
    format!("{term}:{index}")
}

/// A number with its noun, as in `1 row` and `1,234 rows`.
pub(crate) fn pluralize(value: u64, one: &str, several: &str) -> String {
    format!("{} {}", number(value), if value == 1 { one } else { several })
}

/// A number with separators, as in 1,234,567.
pub(crate) fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
