//! Bulk operations: proposing an event to, or deleting, all instances that match a filter.

use quorate_api::access::Role;
use quorate_api::bulk::{Bulk, BulkOutcome, BulkRejection, BulkStep, MAX_BULK_STEP};
use quorate_api::proposal::Propose;
use quorate_machine::{BulkAction, BulkCommand, BulkReply, Command, ProposeCommand, Reply};

use super::check_prefix;
use crate::error::{ApiError, Result};
use crate::service::request::context::parse_duration;
use crate::service::request::step_cursor::{StepCursor, foreign_cursor};
use crate::service::{RequestContext, Service};

impl Service {
    /// Carries out one step. It needs the same roles as the proposals or deletions that it makes.
    pub(crate) async fn bulk(
        &self,
        context: &RequestContext,
        machine: String,
        request: Bulk,
    ) -> Result<BulkOutcome> {
        let role = if request.purge { Role::Operator } else { Role::Proposer };
        self.authorize_machine(context, role, &machine)?;
        if let Some(reason) = &request.force {
            self.authorize_force(context, &machine, reason)?;
        }
        let audited = request.force.clone().filter(|_| request.delete && !request.dry_run);
        let purges = request.purge && !request.dry_run;
        let mut command = bulk_command(context, machine.clone(), request)?;
        let mut options = context.write_options()?;
        if let Some(text) = command.cursor.take() {
            let mut cursor: StepCursor<String> = text.parse()?;
            if self.is_foreign(&cursor)? {
                cursor.inner = self.rewind(context, &cursor.inner, command.dry_run).await?;
                // The cluster may know the id from an attempt with the old cursor, and would report
                // a conflict. A step with a cursor is safe to repeat without one.
                options.request_id = None;
            }
            command.cursor = Some(cursor.inner);
        }
        let result = self.execute(options, Command::Bulk(command)).await?;
        let BulkReply { counts, rejections, total, cursor, index, term } =
            match result.map(|proposed| proposed.reply) {
                Ok(Reply::Bulk(reply)) => reply,
                Ok(_) => return Err(ApiError::unexpected_reply()),
                Err(rejection) => return Ok(BulkOutcome::Rejected(rejection)),
            };
        let by = context.caller.as_ref().map(|it| &*it.name);
        let count = counts.committed;
        if purges && count > 0 {
            tracing::warn!(target: "audit", machine, count, index, by, "instances were purged");
        }
        if let Some(reason) = audited.filter(|_| count > 0) {
            tracing::warn!(target: "audit", machine, count, index, by, reason, "instances were deleted by force");
        }
        let rejections = (rejections.into_iter())
            .map(|(id, why)| BulkRejection { id, code: why.code(), detail: why.to_string() })
            .collect();
        let cursor = self.encode_step_cursor(cursor)?;
        Ok(BulkOutcome::Processed(BulkStep { counts, rejections, total, cursor, index, term }))
    }

    /// Takes an operation back to its start after a restore. Refusing it would not do, because a new
    /// operation could give an instance the event for a second time.
    async fn rewind(
        &self,
        context: &RequestContext,
        cursor: &str,
        dry_run: bool,
    ) -> Result<String> {
        // A dry run is only its counts, and would count instances twice.
        if dry_run {
            return Err(foreign_cursor());
        }
        let now = self.read(context, |registry, now_ms| Ok(registry.time_at(now_ms))).await?;
        BulkCommand::rewind(cursor, now.value).ok_or_else(foreign_cursor)
    }
}

fn bulk_command(context: &RequestContext, machine: String, request: Bulk) -> Result<BulkCommand> {
    let Bulk { state, condition, older_than, all, dry_run, limit, cursor, .. } = request;
    let Bulk { prefix, event, to, delete, purge, force, data, .. } = request;
    let condition = match prefix {
        Some(prefix) => Some(with_prefix(prefix, condition)?),
        None => condition,
    };
    if all == (state.is_some() || condition.is_some() || older_than.is_some()) {
        return Err(ApiError::invalid_argument(
            "a bulk operation needs either a filter or `all`",
            r#"send `state`, `prefix`, `where` or `older_than`, or else {"all": true} for every instance"#,
        ));
    }
    if purge && !delete {
        let hint = r#"send {"delete": true, "purge": true}"#;
        return Err(ApiError::invalid_argument("`purge` requires `delete`", hint));
    }
    let action = if delete {
        let is_alone = event.is_none() && to.is_none() && data.is_none();
        let force = force.is_some();
        is_alone.then_some(if purge {
            BulkAction::Purge { force }
        } else {
            BulkAction::Delete { force }
        })
    } else {
        let propose = Propose { event, to, force, data, ..Propose::default() };
        let roles = context.roles_for(&machine);
        ProposeCommand::from_request(String::new(), String::new(), propose).map(
            |ProposeCommand { trigger, data, .. }| BulkAction::Propose { trigger, data, roles },
        )
    };
    let action = action.ok_or_else(|| {
        ApiError::invalid_argument(
            "a bulk operation needs exactly one of `event`, `to` and `delete`; `force` excludes `event`, and both `force` and `delete` exclude `data`",
            r#"send {"state": "Dead", "event": "redrive"} or {"state": "Done", "delete": true}"#,
        )
    })?;
    let min_age = older_than.map(|text| parse_duration("older_than", &text)).transpose()?;
    let min_age_ms = u64::try_from(min_age.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
    let limit = limit.unwrap_or(MAX_BULK_STEP);
    Ok(BulkCommand { machine, state, condition, min_age_ms, action, dry_run, limit, cursor })
}

/// Adds a prefix to a condition, so that the replicated command needs no field for it.
fn with_prefix(prefix: String, condition: Option<String>) -> Result<String> {
    if prefix.is_empty() {
        let hint = r#"omit it; for every instance, send {"all": true}"#;
        return Err(ApiError::invalid_argument("`prefix` must not be empty", hint));
    }
    let test = format!("id.startsWith({})", serde_json::Value::from(check_prefix(prefix)?));
    Ok(match condition {
        // Not `test && (condition)`, which `a) || (b` would escape.
        Some(condition) => format!("!{test} ? false : {condition}"),
        None => test,
    })
}
