//! Starts, previews, lists and cancels bulk jobs (ADR 19).

use std::time::{Duration, Instant};

use quorate_api::access::Role;
use quorate_api::bulk::{Bulk, BulkJob, BulkJobList, BulkKind, BulkOutcome};
use quorate_api::incident::RepairIncidents;
use quorate_api::migration::Migrate;
use quorate_api::problem::ProblemCode;
use quorate_api::proposal::Propose;
use quorate_api::task::RetryAllTasks;
use quorate_machine::{
    BulkAction, BulkCommand, Command, MigrateCommand, ProposeCommand, RepairCommand, Reply, View,
};

use super::request::context::parse_duration;
use super::request::read::bind_condition;
use super::request::write::validate;
use super::{Read, RequestContext, Service};
use crate::error::{ApiError, Result};

/// How long one request continues a dry run. It keeps a view and a permit for scans meanwhile.
const DRY_RUN_TIME: Duration = Duration::from_millis(250);

/// The fields that the requests of all kinds of jobs have.
struct Mode {
    dry_run: bool,
    cursor: Option<String>,
}

impl Service {
    /// It needs the same roles as the proposals or deletions that it makes.
    pub(crate) async fn bulk(
        &self,
        context: &RequestContext,
        machine: String,
        mut request: Bulk,
    ) -> Result<BulkOutcome> {
        let role = if request.purge || request.skip_undo { Role::Operator } else { Role::Proposer };
        self.authorize_machine(context, role, &machine)?;
        if let Some(reason) = &request.force {
            self.authorize_force(context, &machine, reason)?;
        }
        let mode = Mode { dry_run: request.dry_run, cursor: request.cursor.take() };
        let Bulk { purge, skip_undo, .. } = request;
        let reason = request.force.clone();
        let is_audited =
            request.delete && !request.dry_run && (purge || skip_undo || reason.is_some());
        let command = Command::Bulk(bulk_command(context, machine.clone(), request)?);
        let outcome = self.start_job(context, command, mode).await?;
        if is_audited && let BulkOutcome::Accepted(job) = &outcome {
            let by = context.caller.as_ref().map(|it| &*it.name);
            tracing::warn!(target: "audit", machine, job = job.id, by, purge, skip_undo, reason, "a bulk job purges or forcibly deletes instances");
        }
        Ok(outcome)
    }

    pub(crate) async fn migrate(
        &self,
        context: &RequestContext,
        machine: String,
        request: Migrate,
    ) -> Result<BulkOutcome> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let Migrate { version, limit, restart, force, allow_data_loss, dry_run, cursor, .. } =
            request;
        let condition = bind_condition(request.condition, request.params)?;
        let command = Command::Migrate(MigrateCommand {
            machine,
            version,
            condition,
            limit,
            restart,
            force,
            allow_data_loss,
        });
        command.check().map_err(|error| {
            let hint = r#"send a body such as {"limit": 10, "dry_run": true}"#;
            ApiError::invalid_argument(error.to_string(), hint)
        })?;
        self.start_job(context, command, Mode { dry_run, cursor }).await
    }

    pub(crate) async fn repair_incidents(
        &self,
        context: &RequestContext,
        machine: String,
        mut request: RepairIncidents,
    ) -> Result<BulkOutcome> {
        self.authorize_machine(context, Role::Operator, &machine)?;
        let mode = Mode { dry_run: request.dry_run, cursor: request.cursor.take() };
        let command = RepairCommand::new(machine, request).map_err(|error| {
            let hint = r#"send a body such as {"action": "retry", "filter": {"code": "timeout"}}"#;
            ApiError::invalid_argument(error.to_string(), hint)
        })?;
        self.start_job(context, Command::Repair(Box::new(command)), mode).await
    }

    pub(crate) async fn retry_all_tasks(
        &self,
        context: &RequestContext,
        machine: String,
        request: RetryAllTasks,
    ) -> Result<BulkOutcome> {
        self.authorize_machine(context, Role::Operator, &machine)?;
        let RetryAllTasks { task, dry_run, cursor } = request;
        self.start_job(context, Command::RetryTasks { machine, task }, Mode { dry_run, cursor })
            .await
    }

    /// Lists the jobs of one machine, or of all that the caller may read.
    pub(crate) async fn list_bulk_jobs(
        &self,
        context: &RequestContext,
        machine: Option<String>,
    ) -> Result<Read<BulkJobList>> {
        self.authorize_reader(context, machine.as_deref())?;
        let caller = context.clone();
        let list = move |view: &View| {
            machine.iter().try_for_each(|machine| view.definition(machine, None).map(drop))?;
            let mut jobs = view.bulk_jobs();
            jobs.retain(|job| {
                machine.as_ref().is_none_or(|machine| *machine == *job.machine)
                    && caller.has_role(Role::Reader, &job.machine)
            });
            Ok(BulkJobList { jobs: jobs.into_iter().map(|job| job.clone().into()).collect() })
        };
        self.look_up(context, list).await
    }

    pub(crate) async fn get_bulk_job(
        &self,
        context: &RequestContext,
        id: u64,
    ) -> Result<Read<BulkJob>> {
        self.authorize(context, Role::Reader)?;
        Ok(self.read_job(context, id).await?.map(Into::into))
    }

    async fn read_job(
        &self,
        context: &RequestContext,
        id: u64,
    ) -> Result<Read<quorate_machine::BulkJob>> {
        let mut read = self.look_up(context, move |view| Ok(view.bulk_job(id).cloned())).await?;
        let job = read.value.take().filter(|job| context.has_role(Role::Reader, &job.machine));
        let job = job.ok_or_else(|| job_not_found(id))?;
        Ok(read.map(|_| job))
    }

    /// It needs the role that starts such a job.
    pub(crate) async fn cancel_bulk_job(
        &self,
        context: &RequestContext,
        id: u64,
    ) -> Result<BulkJob> {
        self.authorize(context, Role::Proposer)?;
        let job = self.read_job(context, id).await?.value;
        let machine = job.machine.to_string();
        let role = match job.kind {
            _ if job.is_privileged => Role::Operator,
            BulkKind::Propose | BulkKind::Delete => Role::Proposer,
            BulkKind::Migrate => Role::Definer,
            BulkKind::Repair | BulkKind::RetryTasks => Role::Operator,
        };
        self.authorize_machine(context, role, &machine)?;
        let Reply::Job(job) =
            self.execute_admin(context, Command::CancelJob { machine, id }).await?
        else {
            return Err(job_not_found(id));
        };
        Ok((*job).into())
    }

    async fn start_job(
        &self,
        context: &RequestContext,
        command: Command,
        mode: Mode,
    ) -> Result<BulkOutcome> {
        if mode.dry_run {
            return self.preview_job(context, command, mode.cursor).await;
        }
        if mode.cursor.is_some() {
            return Err(ApiError::invalid_argument("only a dry run has a `cursor`", "omit it"));
        }
        match self.execute(context.write_options()?, command).await?.map(|proposed| proposed.reply)
        {
            Ok(Reply::Job(job)) => Ok(BulkOutcome::Accepted((*job).into())),
            Ok(_) => Err(ApiError::unexpected_reply()),
            Err(rejection) => Ok(BulkOutcome::Rejected(rejection)),
        }
    }

    /// The cursor holds the job so far, so neither the server nor the client keeps or adds up anything.
    async fn preview_job(
        &self,
        context: &RequestContext,
        command: Command,
        cursor: Option<String>,
    ) -> Result<BulkOutcome> {
        if let Some(rejection) = validate(&command)? {
            return Ok(BulkOutcome::Rejected(rejection));
        }
        let cursors = self.cursors(&command)?;
        let earlier = cursors.decode(cursor)?.map(|text| serde_json::from_str(&text)).transpose();
        let mut earlier = earlier.map_err(|_| {
            ApiError::invalid_argument(
                "invalid cursor",
                "pass that of the previous response, unchanged",
            )
        })?;
        let actor = context.write_options()?.actor;
        let steps = move |view: &View, now_ms| {
            let deadline = Instant::now() + DRY_RUN_TIME;
            loop {
                let reply = view.dry_run(&command, actor.as_deref(), now_ms, earlier)?;
                let Reply::Job(job) = reply else { return Ok(reply) };
                if !job.is_running() || Instant::now() >= deadline {
                    return Ok(Reply::Job(job));
                }
                earlier = Some(*job);
            }
        };
        let reply = self.scan(context, steps).await?.value;
        if let Reply::Rejected(rejected) = reply {
            return Ok(BulkOutcome::Rejected(self.describe(rejected).await));
        }
        let Reply::Job(job) = reply else { return Err(ApiError::unexpected_reply()) };
        let cursor =
            job.is_running().then(|| serde_json::to_string(&job).expect("a job is plain data"));
        Ok(BulkOutcome::Accepted(BulkJob { cursor: cursors.encode(cursor), ..(*job).into() }))
    }
}

fn job_not_found(id: u64) -> ApiError {
    let detail = format!("there is no bulk job {id}, or it ended long ago");
    ApiError::new(ProblemCode::JobNotFound, detail, "`quorate bulk list` shows the jobs")
}

fn bulk_command(context: &RequestContext, machine: String, request: Bulk) -> Result<BulkCommand> {
    let condition = bind_condition(request.condition, request.params)?;
    let Bulk { state, older_than, all, .. } = request;
    let Bulk { prefix, event, to, delete, purge, force, skip_undo, data, .. } = request;
    if prefix.as_deref() == Some("") {
        let hint = r#"omit it; for every instance, send {"all": true}"#;
        return Err(ApiError::invalid_argument("`prefix` must not be empty", hint));
    }
    if all == (prefix.is_some() || state.is_some() || condition.is_some() || older_than.is_some()) {
        return Err(ApiError::invalid_argument(
            "a bulk operation needs either a filter or `all`",
            r#"send `state`, `prefix`, `where` or `older_than`, or else {"all": true} for every instance"#,
        ));
    }
    if purge && !delete {
        let hint = r#"send {"delete": true, "purge": true}"#;
        return Err(ApiError::invalid_argument("`purge` requires `delete`", hint));
    }
    if skip_undo && !delete && force.is_none() {
        let hint = r#"send {"to": "Done", "force": "a reason", "skip_undo": true}"#;
        return Err(ApiError::invalid_argument("`skip_undo` requires `force` or `delete`", hint));
    }
    let action = if delete {
        let is_alone = event.is_none() && to.is_none() && data.is_none();
        let force = force.is_some();
        is_alone.then_some(if purge {
            BulkAction::Purge { force, skip_undo }
        } else {
            BulkAction::Delete { force, skip_undo }
        })
    } else {
        let propose = Propose { event, to, force, skip_undo, data, ..Propose::default() };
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
    let prefix = prefix.unwrap_or_default();
    Ok(BulkCommand { machine, prefix, state, condition, min_age_ms, action })
}
