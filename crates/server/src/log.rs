//! The log of the program: its format, and its level, which operators can change while the program runs.

use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use axum_core::response::Response;
use quorate_api::log::{LogLevel, LogLevelSet};
use quorate_api::problem::ProblemCode;
use quorate_api::text::{plain, plain_json};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt as lines, reload};

use crate::call::Call;
use crate::config::LogFormat;
use crate::problem::{Failure, json};
use crate::settings::log_filter;

/// The filter for `tracing` log messages. A process has only one filter, even if it runs several nodes.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Starts logging to stderr. A program with its own `tracing` subscriber need not call this. A second call has no effect.
pub fn start_log(level: &str, format: LogFormat) {
    let filter = level.parse().unwrap_or_else(|_| Targets::new().with_default(Level::INFO));
    let (filter, handle) = reload::Layer::new(filter);
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let colours = format == LogFormat::Text && io::stderr().is_terminal() && !no_color;
    let writer = move || LogLine { format, colours };
    let lines = match format {
        LogFormat::Text => lines::layer().compact().with_ansi(colours).with_writer(writer).boxed(),
        LogFormat::Json => lines::layer().json().with_current_span(false).with_writer(writer).boxed(),
    };
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        let _ = FILTER.set(handle);
    }
}

/// `PUT /v1/log-level`: changes the log level until the program stops. The answer has the previous level, so that the operator can restore it.
pub(crate) async fn set_level(call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    let LogLevel { level } = call.json()?;
    let checked = log_filter(&level).and_then(|level| level.parse::<Targets>().map_err(|e| e.to_string()));
    let filter = checked.map_err(|what| Failure::invalid_argument(what, r#"send {"level": "debug"}"#))?;
    let handle = FILTER.get();
    let before = handle.and_then(|handle| handle.with_current(Targets::to_string).ok());
    let (Some(handle), Some(before)) = (handle, before) else {
        let (what, hint) = (
            "the program that embeds this server sets up its own logging",
            "change the level where the program sets it",
        );
        return Err(Failure::new(ProblemCode::Refused, what, hint));
    };
    // Write the audit message before changing the log level, because the new log level may filter the message out.
    tracing::error!(target: "audit", level, before, "the level of the log changes");
    // Replacing the log filter fails only if the `tracing` subscriber no longer exists.
    let _ = handle.reload(filter);
    Ok(json(200, &LogLevelSet { level, before }))
}

/// Writes a line of the log to stderr, without escape sequences from users.
struct LogLine {
    format: LogFormat,
    colours: bool,
}

impl io::Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let line = match self.format {
            LogFormat::Text => log_line(&text, self.colours),
            LogFormat::Json => plain_json(text.into_owned()),
        };
        io::stderr().lock().write_all(line.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Escapes control characters and invisible characters in a log line. If `colours` is true, ANSI colour codes are left unchanged.
fn log_line(text: &str, colours: bool) -> String {
    let (line, end) = text.strip_suffix('\n').map_or((text, ""), |line| (line, "\n"));
    if !colours {
        return format!("{}{end}", plain(line));
    }
    let mut parts = line.split("\x1b[");
    let mut told = plain(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let is_colour = part
            .split_once('m')
            .is_some_and(|(code, _)| code.bytes().all(|byte| byte.is_ascii_digit() || byte == b';'));
        told.push_str(if is_colour { "\x1b[" } else { "\\u{1b}[" });
        told.push_str(&plain(part));
    }
    told + end
}
