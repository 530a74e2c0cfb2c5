//! `quorate watch --url`: posts the feed in order and at least once.
//!
//! The position is saved after each delivery, so a crash repeats at most one event. No event is ever
//! skipped: one that the receiver refuses blocks the later ones.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_api::feed::{Event, Position};
use quorate_api::problem::ProblemCode;
use quorate_api::status_codes::Exit;
use quorate_client::request::ResponseFuture;
use quorate_client::{ClientError, Watch};
use quorate_server::integration::root_cause;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::error::CliError;
use crate::output::stderr::{note, warn};
use crate::webhook::{Message, Webhook, retry_after};

/// The specification recommends 15 to 30 seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How often the position is saved while no event matches. An old one could leave the feed.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn run(
    request: ResponseFuture<Watch>,
    webhook: &Webhook,
    mut file: PositionFile,
) -> Result<Infallible, CliError> {
    let mut watch = request.await.map_err(|error| file.explain(error))?;
    file.save(watch.position())?;
    note(&format!("forwarding changes; the position is in {}", file.path.display()));
    loop {
        match timeout(IDLE_INTERVAL, watch.next()).await {
            Ok(Ok(event)) => deliver(webhook, &event).await,
            Ok(Err(error @ ClientError::NotAccepted { .. })) => {
                warn(&format!("cannot read the feed, and will try again: {error}"));
            }
            Ok(Err(error)) => return Err(file.explain(error)),
            Err(_idle) => {}
        }
        file.save(watch.position())?;
    }
}

/// Posts an event until the receiver accepts it.
async fn deliver(webhook: &Webhook, event: &Event) {
    let message = message(event);
    let mut backoff = MIN_BACKOFF;
    loop {
        let (reason, asked) = match timeout(REQUEST_TIMEOUT, webhook.post(&message)).await {
            Ok(Ok(response)) if response.status().is_success() => return,
            Ok(Ok(response)) => (response.status().to_string(), retry_after(response.headers())),
            Ok(Err(error)) => (root_cause(&error), None),
            Err(_) => (format!("no response within {REQUEST_TIMEOUT:?}"), None),
        };
        let delay = backoff.mul_f64(0.5 + fastrand::f64() / 2.0).max(asked.unwrap_or_default());
        warn(&format!("cannot deliver {} ({reason}); retrying in {delay:.1?}", event.position));
        sleep(delay).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}

fn message(event: &Event) -> Message {
    let data = json!(event);
    let subject = if event.id.is_some() { "instance" } else { "machine" };
    Message {
        id: format!("msg_{}", event.position.to_string().replace('.', "-")),
        kind: format!("{subject}.{}", data["outcome"].as_str().unwrap_or_default()),
        time_ms: event.record.time_ms,
        data,
    }
}

/// The file with the position up to which all events are delivered.
pub(super) struct PositionFile {
    path: PathBuf,
    position: Option<Position>,
    /// Keeps a second process out, which would post the same events in between.
    _lock: File,
}

impl PositionFile {
    pub(super) fn open(path: PathBuf) -> Result<PositionFile, CliError> {
        let invalid = |reason: String| CliError::usage(format!("{}: {reason}", path.display()));
        let lock =
            File::create(with_suffix(&path, ".lock")).map_err(|it| invalid(it.to_string()))?;
        lock.try_lock().map_err(|_| invalid("another process is using it".to_owned()))?;
        let position = match fs::read_to_string(&path) {
            Ok(text) => Some(text.trim().parse().map_err(|error| invalid(format!("{error}")))?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(invalid(error.to_string())),
        };
        Ok(PositionFile { path, position, _lock: lock })
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    fn save(&mut self, position: Option<Position>) -> Result<(), CliError> {
        let Some(new) = position.filter(|_| position != self.position) else { return Ok(()) };
        self.replace(new).map_err(|error| {
            CliError::new(Exit::Error, format!("cannot write {}: {error}", self.path.display()))
        })?;
        self.position = position;
        Ok(())
    }

    /// Replaces the file atomically and durably.
    fn replace(&self, position: Position) -> io::Result<()> {
        let temporary = with_suffix(&self.path, ".new");
        let mut file = File::create(&temporary)?;
        writeln!(file, "{position}")?;
        file.sync_data()?;
        fs::rename(temporary, &self.path)?;
        File::open(self.path.with_file_name("."))?.sync_all()
    }

    fn explain(&self, error: ClientError) -> CliError {
        let is_lost = matches!(&error, ClientError::Refused { problem, .. } if problem.code == ProblemCode::Compacted);
        let error = CliError::from(error);
        if !is_lost {
            return error;
        }
        let path = self.path.display();
        error.hint(format!("resynchronize the receiver, delete {path}, and start with --from"))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
