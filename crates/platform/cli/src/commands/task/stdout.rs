//! What a program prints: lines that append to streams, and around them the output of its task.
//!
//! The worker appends on the program's behalf, so it knows whether every item was stored. It reads
//! on only after an append has ended. That keeps the order, makes a fast program wait, and
//! collects the lines of the meantime in the next append.

use quorate_api::stream::{MAX_APPEND_BYTES, MAX_APPEND_ITEMS};
use quorate_api::text::escape;
use quorate_client::Task;
use serde_json::Value;

use super::process::Finished;
use crate::commands::stream::parse_item;
use crate::output::stderr::warn;

/// The maximum number of bytes of an output, and of a line. It is well above the size of a context,
/// to allow for indentation.
pub(super) const MAX_STDOUT_BYTES: usize = 1024 * 1024;
/// No line of a JSON document starts like this.
const APPEND: &[u8] = b"::append";
/// How much of a line or of an append an error shows.
const QUOTED_CHARS: usize = 200;

pub(super) struct Stdout<'a> {
    task: &'a Task,
    /// The start of the line that is being printed.
    line: Vec<u8>,
    /// The start of all lines that do not append.
    output: Vec<u8>,
    pending: Pending,
    has_appended: bool,
}

/// The items of the next append.
#[derive(Default)]
struct Pending {
    stream: String,
    items: Vec<Value>,
    bytes: usize,
}

impl<'a> Stdout<'a> {
    pub(super) fn new(task: &'a Task) -> Stdout<'a> {
        let pending = Pending::default();
        Stdout { task, line: Vec::new(), output: Vec::new(), pending, has_appended: false }
    }

    /// Processes the next bytes that the program has printed.
    pub(super) async fn write(&mut self, chunk: &[u8]) {
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            extend_within_limit(&mut self.line, part);
            if part.ends_with(b"\n") {
                self.end_line().await;
            }
        }
        self.flush().await;
    }

    /// Returns the output, which exceeds [`MAX_STDOUT_BYTES`] only if the program's has.
    pub(super) async fn finish(mut self, finished: &Finished) -> Vec<u8> {
        let ends_in_append = self.line.starts_with(APPEND);
        let succeeded = finished.status.success();
        if succeeded && !finished.closed_stdout && (self.has_appended || ends_in_append) {
            let message = "the program has left a process running that could still append; wait \
                           for it, or redirect its stdout";
            self.note_loss(message).await;
        }
        // A program that has failed may have printed only a part of its last item.
        if succeeded || !ends_in_append {
            self.end_line().await;
            self.flush().await;
        }
        self.output
    }

    async fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        let parsed = if line.starts_with(APPEND) {
            parse_append(&line)
        } else if hides_append(&line) {
            Err("the text before it lacks a line feed".to_owned())
        } else {
            return extend_within_limit(&mut self.output, &line);
        };
        self.has_appended = true;
        match parsed {
            Ok((stream, item)) => self.push(stream, item).await,
            Err(reason) => {
                let line = excerpt(String::from_utf8_lossy(&line).trim_end());
                let message =
                    format!("expected a line `::append STREAM JSON`, found `{line}`: {reason}");
                self.note_loss(&message).await;
            }
        }
    }

    async fn push(&mut self, stream: &str, item: Value) {
        let bytes = item.to_string().len();
        if self.pending.stream != stream
            || self.pending.items.len() == MAX_APPEND_ITEMS
            || self.pending.bytes + bytes > MAX_APPEND_BYTES
        {
            self.flush().await;
            stream.clone_into(&mut self.pending.stream);
        }
        self.pending.items.push(item);
        self.pending.bytes += bytes;
    }

    async fn flush(&mut self) {
        let Pending { stream, items, .. } = std::mem::take(&mut self.pending);
        if !items.is_empty()
            && let Err(error) = self.task.append(&stream, &items).await
        {
            let items = excerpt(&Value::Array(items).to_string());
            self.note_loss(&format!("cannot append {items} to `{stream}`: {error}")).await;
        }
    }

    /// Logs why items are lost, and marks the records of the attempt as incomplete.
    async fn note_loss(&self, message: &str) {
        let Task { machine, instance, attempt, .. } = self.task;
        warn(&format!("{machine}/{instance}: attempt {attempt}: {}", escape(message)));
        self.task.mark_incomplete().await;
    }
}

fn excerpt(text: &str) -> String {
    match text.char_indices().nth(QUOTED_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Whether a line ends in a valid append, whose item would otherwise be lost without a sign.
fn hides_append(line: &[u8]) -> bool {
    let start = line.windows(APPEND.len()).position(|bytes| bytes == APPEND);
    start.is_some_and(|start| parse_append(&line[start..]).is_ok())
}

fn extend_within_limit(start: &mut Vec<u8>, bytes: &[u8]) {
    start.extend_from_slice(bytes);
    start.truncate(MAX_STDOUT_BYTES + 1);
}

/// Returns the stream and the item of a line that starts with [`APPEND`]. The error is a message.
fn parse_append(line: &[u8]) -> Result<(&str, Value), String> {
    if line.len() > MAX_STDOUT_BYTES {
        return Err(format!("it has more than {MAX_STDOUT_BYTES} bytes"));
    }
    let rest = str::from_utf8(&line[APPEND.len()..]).map_err(|error| error.to_string())?;
    let parts = rest.strip_prefix(' ').and_then(|rest| rest.trim().split_once(' '));
    let (stream, item) = parts.ok_or("the stream or the item is missing")?;
    let item = parse_item(item).map_err(|reason| format!("{reason}; a string needs quotes"))?;
    Ok((stream, item))
}
