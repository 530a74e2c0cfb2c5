//! `/v1/machines/{machine}/migration`: instances of older versions move to the newest version.

use axum_core::response::Response;
use quorate_api::migration::{MigrationBatch, MigrationFailure};
use quorate_machine::{Command, Migrated, QueryError, Reason, Rejected, Reply};

use crate::app::App;
use crate::call::{Call, write_cursor};
use crate::problem::{Failure, json};
use crate::translate;

/// `GET`: a dry run that shows the state to which the instances of older versions would migrate.
pub(crate) async fn plan(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let machine = call.path("machine");
    app.read_with_time(&call, move |registry, now_ms| registry.migration(&machine, now_ms)).await?.answer(Ok)
}

/// `POST`: migrates a limited number of instances to the newest version.
pub(crate) async fn migrate(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["cursor", "timeout"])?;
    call.no_body()?;
    let (machine, after) = (call.path("machine"), call.cursor()?);
    let command = Command::Migrate { machine, after };
    // A `MigrationBatch` has no `outcome` that could report a rejection, so every rejection is an error response.
    translate::check(&command)?.map_err(|rejection| {
        Failure::invalid_argument(rejection.detail, "send the `cursor` of the previous response")
    })?;
    let proposed = app.propose(call.write_headers()?, command, false, call.timeout()?).await;
    let reply = proposed.map_err(|error| Failure::propose(&error))?.reply;
    if let Reply::Rejected(Rejected { reason: Reason::MachineNotFound { machine }, .. }) = reply {
        return Err(Failure::query(&QueryError::MachineNotFound { machine, suggestion: None }));
    }
    let Reply::Migrated(migrated) = reply else { return Err(translate::strange_reply()) };
    let Migrated { version, moved, failed, failure, next, index, term } = migrated;
    let failure = failure.map(|(id, rejected)| MigrationFailure { id, rejection: rejected.into() });
    let cursor = next.as_deref().map(write_cursor);
    Ok(json(200, &MigrationBatch { version, moved, failed, failure, cursor, index, term }))
}
