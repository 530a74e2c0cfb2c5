//! `/v1/machines/{machine}/migration`: instances of older versions move to the newest version.

use axum_core::response::Response;
use quorate::Proposed;
use quorate_api::migration::{MigrationBatch, MigrationFailure};
use quorate_machine::{CONTEXT_LEVEL, Command, Migrated, Reply};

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
    app.needs_level("a migration needs", CONTEXT_LEVEL).await?;
    let command = Command::Migrate { machine: machine.clone(), after };
    let migrated = match app.decide(&call, call.write_headers()?, &machine, command, false).await? {
        Err(rejection) => return Ok(json(rejection.code.meaning().status, &rejection)),
        Ok(Proposed { reply: Reply::Migrated(migrated), .. }) => migrated,
        Ok(_) => return Err(translate::strange_reply()),
    };
    let Migrated { version, moved, failed, failure, next, index, term } = migrated;
    let failure = failure.map(|(id, rejected)| MigrationFailure { id, rejection: rejected.into() });
    let cursor = next.as_deref().map(write_cursor);
    Ok(json(200, &MigrationBatch { version, moved, failed, failure, cursor, index, term }))
}
