//! `GET /v1/backup`: streams a snapshot file from the disk to the client. At most two chunks of the file are in memory.

use std::io;

use axum_core::response::Response;
use bytes::Bytes;
use quorate::{Backup, BackupError};
use quorate_api::problem::ProblemCode;
use tokio::sync::mpsc;

use crate::app::App;
use crate::call::Call;
use crate::interrupt::Interrupt;
use crate::problem::Failure;
use crate::stream::Parts;
use crate::task::boxed;

/// `GET /v1/backup`: a backup with every write that was acknowledged before the request.
pub(crate) async fn backup(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    let (left, parts) = start(&app, Interrupt::register(&app, &call)?).await?;
    let (exchange, patience) = (Some(call.connection.begin()), app.timeouts.response);
    Ok(Parts { parts, left: Some(left), exchange, patience }.answer("application/octet-stream"))
}

/// Takes a backup, and returns its size and its chunks. If `interrupt` fires, the channel closes early.
pub(crate) async fn start(
    app: &App,
    interrupt: Interrupt,
) -> Result<(u64, mpsc::Receiver<io::Result<Bytes>>), Failure> {
    let backup = interrupt.guard(app.node.backup()).await?.map_err(|error| failure(&error))?;
    let (bytes, (sender, parts)) = (backup.size(), mpsc::channel(1));
    tokio::spawn(boxed(async move {
        if let Err(reason) = interrupt.guard(send(backup, &sender)).await {
            // An HTTP body of a fixed length has no place for the reason.
            tracing::warn!(%reason, "a backup download was interrupted");
        }
    }));
    Ok((bytes, parts))
}

/// Sends the chunks of `backup` until the client disconnects.
async fn send(mut backup: Backup, sender: &mpsc::Sender<io::Result<Bytes>>) {
    while let Ok((Some(part), rest)) = tokio::task::spawn_blocking(move || (backup.next(), backup)).await {
        if let Err(error) = &part {
            tracing::error!(%error, "a backup ended early: the node takes a new snapshot");
        }
        if sender.send(part).await.is_err() {
            return;
        }
        backup = rest;
    }
}

fn failure(error: &BackupError) -> Failure {
    let (code, hint) = match error {
        BackupError::Read(error) => return Failure::read(error),
        BackupError::InProgress => (ProblemCode::Overloaded, "a node sends one backup at a time"),
        BackupError::SnapshotFailed => (ProblemCode::DiskFull, "a backup needs room for one more snapshot"),
        BackupError::Unreadable(_) => (ProblemCode::NotReady, "check the disk: it may damage more files"),
        _ => (ProblemCode::NotReady, "try again"),
    };
    Failure::new(code, error.to_string(), hint)
}
