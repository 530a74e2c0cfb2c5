//! Migrations of instances to the latest version of their machine (ADR 101).

use quorate_api::access::Role;
use quorate_api::migration::{
    Migrate, MigrationOverride, MigrationRefusal, MigrationRow, MigrationStep,
};
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_machine::{Command, MigrateCommand, Migrated, MigratedGroup, Reason, Rejected, Reply};

use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

impl Service {
    /// Carries out one step. A dry run needs the same role, because it costs every node as much.
    pub(crate) async fn migrate(
        &self,
        context: &RequestContext,
        machine: String,
        request: Migrate,
    ) -> Result<MigrationStep> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let Migrate { version, condition, limit, restart, force, allow_data_loss, dry_run, cursor } =
            request;
        let context = &mut context.clone();
        let command = Command::Migrate(MigrateCommand {
            machine,
            version,
            condition,
            limit,
            restart,
            force,
            allow_data_loss,
            dry_run,
            after: self.decode_step_cursor(context, cursor).await?,
        });
        command.check().map_err(|error| {
            let hint = r#"send a body such as {"limit": 10, "dry_run": true}"#;
            ApiError::invalid_argument(error.to_string(), hint)
        })?;
        let reply = self.execute_admin(context, command).await?;
        if let Reply::Rejected(rejected) = reply {
            return Err(self.migration_error(rejected).await);
        }
        let Reply::Migrated(Migrated { version, moved, failed, groups, next, index, term }) = reply
        else {
            return Err(ApiError::unexpected_reply());
        };
        let rows = groups.into_iter().map(row).collect();
        let cursor = self.encode_step_cursor(index, next).await?;
        Ok(MigrationStep { version, moved, failed, rows, cursor, index, term })
    }

    /// A `MigrationStep` has no outcome that could report the rejection of the whole step.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other reasons need no code of their own"
    )]
    async fn migration_error(&self, rejected: Rejected) -> ApiError {
        let reason = rejected.reason.clone();
        let detail = self.describe(rejected).await.detail;
        match reason {
            Reason::NotLatestVersion { .. } => {
                let hint = "preview the migration again, and repeat it with the latest version";
                ApiError::new(ProblemCode::VersionConflict, detail, hint)
            }
            Reason::InvalidCondition { .. } => ApiError::invalid_argument(
                detail,
                "the condition can read `id`, `state` and `ctx`, as they are before the migration",
            ),
            Reason::MachineNotFound { .. } => {
                let hint = "`GET /v1/machines` lists all machines";
                ApiError::new(ProblemCode::MachineNotFound, detail, hint)
                    .with_hint_code(HintCode::ListMachines)
            }
            _ => ApiError::refused(detail, "`quorate doctor` shows the problems of the machine"),
        }
    }
}

fn row(group: MigratedGroup) -> MigrationRow {
    let MigratedGroup { version, rules, state, outcome, instances, items } = group;
    let refusal = outcome.as_ref().err().map(|(id, reason)| MigrationRefusal {
        id: id.clone(),
        code: reason.code(),
        detail: reason.to_string(),
        allowed_by: override_for(reason),
    });
    MigrationRow { version, rules, state, to: outcome.ok(), instances, items, refusal }
}

fn override_for(reason: &Reason) -> Option<MigrationOverride> {
    if matches!(
        reason,
        Reason::DataLoss { .. } | Reason::StreamTypeChanged { .. } | Reason::StreamInUse { .. }
    ) {
        return Some(MigrationOverride::AllowDataLoss);
    }
    let Reason::Hazard(hazard) = reason else { return None };
    hazard.allowed_by()
}
