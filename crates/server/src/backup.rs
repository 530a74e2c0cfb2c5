//! `GET /v1/backup`: streams a snapshot file from the disk to the client. At most two chunks of the file are in memory.

use axum_core::response::Response;
use quorate::BackupError;
use quorate_api::problem::ProblemCode;
use tokio::sync::mpsc;

use crate::app::App;
use crate::call::Call;
use crate::problem::Failure;
use crate::stream::Parts;

/// `GET /v1/backup`: a backup with every write that was acknowledged before the request.
pub(crate) async fn backup(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    let backup = app.node.backup().await.map_err(|error| failure(&error))?;
    let left = backup.bytes();
    let (sender, parts) = mpsc::channel(1);
    // The spawned task cannot leak: when the connection closes, the task's next send fails and it returns.
    tokio::task::spawn_blocking(move || {
        for part in backup {
            if let Err(error) = &part {
                tracing::error!(%error, "a backup ended early: the node takes a new snapshot");
            }
            if sender.blocking_send(part).is_err() {
                return;
            }
        }
    });
    let (exchange, patience) = (Some(call.connection.begin()), app.timeouts.answer);
    Ok(Parts { parts, left: Some(left), exchange, patience }.answer("application/octet-stream"))
}

fn failure(error: &BackupError) -> Failure {
    let (code, hint) = match error {
        BackupError::Read(error) => return Failure::read(error),
        BackupError::UnderWay => (ProblemCode::Overloaded, "a node sends one backup at a time"),
        BackupError::NotWritten => (ProblemCode::DiskFull, "a backup needs room for one more snapshot"),
        BackupError::Unreadable(_) => (ProblemCode::NotReady, "check the disk: it may damage more files"),
    };
    Failure::new(code, error.to_string(), hint)
}
