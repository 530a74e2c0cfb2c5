//! Log output on stderr, with a filter that operators can change at run time.
//!
//! A thread of its own writes the lines. If the reader of stderr hangs, lines are dropped and counted,
//! because a node that waits for its log stops the cluster.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use quorate_api::log::LogLevelChanged;
use quorate_api::text::{escape, escape_json};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use crate::config::{ConfigError, LogFormat, LogSettings, parse_log_filter};

type FilterHandle = reload::Handle<Targets, Registry>;

/// Set by [`init_telemetry`](super::init_telemetry).
pub(super) static FILTER: OnceLock<FilterHandle> = OnceLock::new();

/// Counts the dropped lines. Set by [`start_writer`].
static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();

/// The number of lines that may wait for stderr.
const MAX_BUFFERED_LINES: usize = 8_192;

/// Starts the thread that writes to stderr. Dropping the guard flushes the lines that wait.
pub(super) fn start_writer() -> (NonBlocking, WorkerGuard) {
    let builder = NonBlockingBuilder::default().buffered_lines_limit(MAX_BUFFERED_LINES);
    let (writer, guard) = builder.thread_name("stderr").finish(io::stderr());
    DROPPED.get_or_init(|| writer.error_counter());
    (writer, guard)
}

/// Returns the number of lines that were dropped because stderr was not read in time.
pub(super) fn dropped_lines() -> u64 {
    DROPPED.get().map_or(0, ErrorCounter::dropped_lines) as u64
}

pub(super) fn layer(
    settings: &LogSettings,
    writer: NonBlocking,
) -> Result<(impl Layer<Registry> + use<>, FilterHandle), ConfigError> {
    let filter =
        parse_log_filter(&settings.level).map_err(|error| ConfigError::new("log.level", error))?;
    let (filter, handle) = reload::Layer::new(filter);
    let format = settings.format;
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let color = format == LogFormat::Text && io::stderr().is_terminal() && !no_color;
    let layer = fmt::layer().with_ansi(color).with_writer(move || EscapingStderr {
        format,
        color,
        writer: writer.clone(),
    });
    let layer = match format {
        LogFormat::Text => layer.compact().boxed(),
        LogFormat::Json => layer.json().with_current_span(false).boxed(),
    };
    Ok((layer.with_filter(filter), handle))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetLogLevelError {
    #[error("{0}")]
    Invalid(String),
    #[error("the application that embeds this server configures its own logging")]
    NotInstalled,
}

/// Replaces the log filter until the process exits. Returns the new and the previous filter.
pub(crate) fn set_log_level(level: &str) -> Result<LogLevelChanged, SetLogLevelError> {
    let filter = parse_log_filter(level).map_err(SetLogLevelError::Invalid)?;
    let handle = FILTER.get().ok_or(SetLogLevelError::NotInstalled)?;
    let previous =
        handle.with_current(Targets::to_string).map_err(|_| SetLogLevelError::NotInstalled)?;
    // A change of the filter can silence the audit log, so it must leave a trace. This line therefore
    // comes before the change, and has the only level that passes every filter but `off`.
    tracing::error!(target: "audit", level, previous, "log level changed");
    handle.reload(filter).map_err(|_| SetLogLevelError::NotInstalled)?;
    Ok(LogLevelChanged { level: level.to_owned(), previous })
}

/// Escapes control characters, so that user input cannot forge log lines or drive the terminal.
struct EscapingStderr {
    format: LogFormat,
    color: bool,
    writer: NonBlocking,
}

impl io::Write for EscapingStderr {
    /// `tracing` writes each line in a single call.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let line = if self.format == LogFormat::Json {
            escape_json(text.into_owned())
        } else {
            let (line, end) = text.strip_suffix('\n').map_or((&*text, ""), |line| (line, "\n"));
            (if self.color { escape_except_colors(line) } else { escape(line).into_owned() }) + end
        };
        self.writer.write_all(line.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

fn escape_except_colors(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut escaped = escape(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let is_color = part.split_once('m').is_some_and(|(code, _)| {
            code.bytes().all(|byte| byte.is_ascii_digit() || byte == b';')
        });
        escaped.push_str(if is_color { "\x1b[" } else { "\\u{1b}[" });
        escaped.push_str(&escape(part));
    }
    escaped
}
