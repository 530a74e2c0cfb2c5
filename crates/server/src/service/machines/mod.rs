//! Machine definitions, their diagrams and simulations, and the migration of instances between
//! versions. `links` checks a definition against the machines that it reaches.

mod links;

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api::access::Role;
use quorate_api::definition::{DefinitionApplied, MachineDefinition, MachineList};
use quorate_api::deletion::{DeletedMachine, Deletion};
use quorate_api::migration::{MigrationBatch, MigrationFailure, MigrationPlan};
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_api::simulation::{Simulate, Simulated};
use quorate_api::statistics::Statistics;
use quorate_machine::simulation::{SimulationError, simulate};
use quorate_machine::{
    BUILT_IN, Command, DefineOutcome, Defined, Definition, Format, MAX_STATES_IN_USE, Migrated,
    Registry, Reply, diagram,
};

use super::request::read::{decode_cursor, encode_cursor, page_len};
use super::{Page, Read, RequestContext, Service};
use crate::erased::run_blocking;
use crate::error::{ApiError, Result};

/// Ends a simulation of which the steps are few but expensive.
const MAX_SIMULATION_TIME: Duration = Duration::from_secs(5);

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, serde::Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DiagramFormat {
    #[default]
    Text,
    Svg,
    Mermaid,
    Dot,
}

impl Service {
    /// Checks a definition and adds it as a version of `machine`. It is not checked against the
    /// machines in `pending`, of which the caller is about to apply new versions.
    pub(crate) async fn define_machine(
        &self,
        context: &RequestContext,
        machine: String,
        source: Bytes,
        format: Format,
        pending: Vec<String>,
    ) -> Result<DefinitionApplied> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let permit = self.acquire(context, &self.parses).await?;
        let bytes = source.clone();
        let parse = move || quorate_machine::parse_bytes(&bytes, format);
        let parsed = run_blocking(move || permit.run(parse)).await;
        let mut checked = parsed.map_err(ApiError::internal)?;
        let mut linked = links::Linked::default();
        if let Some(definition) = &checked.definition {
            check_name(&machine, definition)?;
            self.authorize_reach(context, definition)?;
            linked = self.read_linked(context, definition, pending).await?;
        }

        let permit = self.acquire(context, &self.parses).await?;
        let name = machine.clone();
        let link = move || {
            let source = String::from_utf8_lossy(&source);
            linked.check(&mut checked, &source, format);
            let [errors, warnings] = [checked.errors, checked.warnings].map(|list| {
                list.iter().map(|diagnostic| diagnostic.to_api(&name, &source)).collect::<Vec<_>>()
            });
            (checked.definition, errors, warnings)
        };
        let linked = run_blocking(move || permit.run(link)).await;
        let (definition, errors, warnings) = linked.map_err(ApiError::internal)?;
        let Some(definition) = definition else {
            let mut error = ApiError::new(
                ProblemCode::InvalidDefinition,
                format!(
                    "the definition has {} error{}",
                    errors.len(),
                    if errors.len() == 1 { "" } else { "s" }
                ),
                "fix the listed errors; `quorate check FILE` finds them without a server",
            );
            error.0.errors = errors;
            return Err(error);
        };
        if !definition.tasks().is_empty() {
            self.identify_cluster(context, &machine).await?;
        }
        if definition.uses_time_zones() {
            self.ensure_time_zones(context).await?;
        }

        let command = Command::Define {
            canonical_json: definition.canonical_json().to_owned(),
            hash: definition.hash(),
        };
        let Reply::Defined(defined) = self.execute_admin(context, command).await? else {
            return Err(ApiError::unexpected_reply());
        };
        let created = was_created(&defined)?;
        let Defined { machine, version, hash, index, term, .. } = defined;
        Ok(DefinitionApplied {
            machine,
            version,
            hash: hash.to_string(),
            created,
            index,
            term,
            warnings,
        })
    }

    /// Lists the machines that the caller may read.
    pub(crate) async fn list_machines(
        &self,
        context: &RequestContext,
        page: Page,
    ) -> Result<Read<MachineList>> {
        self.authorize(context, Role::Reader)?;
        let limit = page_len(page.limit)?;
        let after = decode_cursor(page.cursor)?;
        let read = self
            .scan(context, move |view, _| Ok(view.machines_page(limit, after.as_deref())))
            .await?;
        Ok(read.map(|(mut machines, next)| {
            machines.retain(|summary| context.has_role(Role::Reader, &summary.machine));
            MachineList { machines, cursor: encode_cursor(next) }
        }))
    }

    /// Returns a definition, by default the latest version.
    pub(crate) async fn get_machine(
        &self,
        context: &RequestContext,
        machine: String,
        version: Option<u64>,
    ) -> Result<Read<MachineDefinition>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let query = move |registry: &Registry, _| {
            Ok((registry.definition(&machine, version)?, registry.is_building_indexes(&machine)))
        };
        self.read(context, query).await?.try_map(|(definition, building_indexes)| {
            Ok(MachineDefinition {
                building_indexes,
                machine: definition.name().to_owned(),
                version: definition.version(),
                hash: definition.hash().to_string(),
                definition: serde_json::from_str(definition.canonical_json())
                    .map_err(ApiError::internal)?,
            })
        })
    }

    /// Deletes a machine that has no instances.
    pub(crate) async fn delete_machine(
        &self,
        context: &RequestContext,
        machine: String,
    ) -> Result<Deletion<DeletedMachine>> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let result = self
            .execute(context.write_options()?, Command::Drop { machine: machine.clone() })
            .await?;
        match result.map(|proposed| proposed.reply) {
            Ok(Reply::Dropped { index, term }) => {
                Ok(Deletion::Deleted(DeletedMachine { machine, index, term }))
            }
            Ok(_) => Err(ApiError::unexpected_reply()),
            Err(rejection) => Ok(Deletion::Rejected(rejection)),
        }
    }

    /// Draws a machine with the number of instances in each state.
    pub(crate) async fn draw_machine(
        &self,
        context: &RequestContext,
        machine: String,
        version: Option<u64>,
        format: DiagramFormat,
    ) -> Result<Read<String>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let read = self.scan(context, move |view, _| {
            let definition = view.definition(&machine, version)?;
            let counts = view.count_version(&machine, definition.version())?;
            let others = view.count(&machine)?.total - counts.total;
            Ok((definition, others, counts.states, view.is_building_indexes(&machine)))
        });
        Ok(read.await?.map(|(definition, others, counts, is_building)| match format {
            DiagramFormat::Svg => diagram::svg(&definition, &counts),
            DiagramFormat::Mermaid => diagram::mermaid(&definition, &counts),
            DiagramFormat::Dot => diagram::dot(&definition, &counts),
            DiagramFormat::Text => {
                let mut text = diagram::text(&definition, &counts);
                if others > 0 {
                    text = format!("{text}\n{others} more instances use other versions\n");
                }
                if is_building {
                    text.push_str("\nindexes are being built\n");
                }
                text
            }
        }))
    }

    /// Runs one instance in a registry of its own, by default with the latest version.
    pub(crate) async fn simulate(
        &self,
        context: &RequestContext,
        machine: String,
        version: Option<u64>,
        request: Simulate,
    ) -> Result<Read<Simulated>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let caller = context.clone();
        let query = move |registry: &Registry, now_ms| {
            let definition = registry.definition(&machine, version)?;
            let may_read = |machine: &str| caller.has_role(Role::Reader, machine);
            let others = links::reachable(registry, &definition, may_read);
            Ok((definition, others, now_ms))
        };
        let Read { value: (definition, others, now_ms), headers } =
            self.read(context, query).await?;
        let permit = self.acquire(context, &self.simulations).await?;
        let run = move || {
            let start = Instant::now();
            let is_out_of_time = || start.elapsed() > MAX_SIMULATION_TIME;
            simulate(&definition, &others, now_ms, request, &is_out_of_time)
        };
        let result = run_blocking(move || permit.run(run)).await;
        let value = result.map_err(ApiError::internal)?.map_err(|error| {
            let hint = if let SimulationError::InvalidStep(_) = error {
                r#"send steps such as {"event": "pay", "data": {}} and {"advance_ms": 60000}"#
            } else {
                "send fewer steps, or advance the clock by less"
            };
            ApiError::invalid_argument(error.to_string(), hint)
        })?;
        Ok(Read { value, headers })
    }

    /// Returns the instances in each state, and the counts and durations of the transitions.
    pub(crate) async fn get_statistics(
        &self,
        context: &RequestContext,
        machine: String,
    ) -> Result<Read<Statistics>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        self.scan(context, move |view, now_ms| view.statistics(&machine, now_ms)).await
    }

    /// Shows what [`Service::migrate`] would do.
    pub(crate) async fn plan_migration(
        &self,
        context: &RequestContext,
        machine: String,
        cursor: Option<String>,
    ) -> Result<Read<MigrationPlan>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let from = decode_cursor(cursor)?;
        let read = self
            .scan(context, move |view, now_ms| view.migration(&machine, now_ms, from.as_deref()));
        Ok(read.await?.map(|plan| MigrationPlan { cursor: encode_cursor(plan.cursor), ..plan }))
    }

    /// Migrates one batch of instances to the latest version, which must be `version` if given.
    pub(crate) async fn migrate(
        &self,
        context: &RequestContext,
        machine: String,
        cursor: Option<String>,
        version: Option<u64>,
    ) -> Result<MigrationBatch> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let command = Command::Migrate { machine, after: decode_cursor(cursor)?, version };
        let reply = self.execute_admin(context, command).await?;
        // A `MigrationBatch` has no outcome that could report a rejection.
        if let Reply::Rejected(rejected) = reply {
            let rejection = self.describe(rejected).await;
            if rejection.code == RejectionCode::Conflict {
                let hint = "preview the migration again, and repeat it with the latest version";
                return Err(ApiError::new(ProblemCode::VersionConflict, rejection.detail, hint));
            }
            if rejection.code != RejectionCode::MachineNotFound {
                return Err(ApiError::refused(
                    rejection.detail,
                    "check the machine and the cursor",
                ));
            }
            let hint = "`GET /v1/machines` lists all machines";
            let error = ApiError::new(ProblemCode::MachineNotFound, rejection.detail, hint);
            return Err(error.with_hint_code(HintCode::ListMachines));
        }
        let Reply::Migrated(Migrated { version, moved, failed, failure, next, index, term }) =
            reply
        else {
            return Err(ApiError::unexpected_reply());
        };
        let failure = match failure {
            Some((id, rejected)) => {
                Some(MigrationFailure { id, rejection: self.describe(rejected).await })
            }
            None => None,
        };
        Ok(MigrationBatch {
            version,
            moved,
            failed,
            failure,
            cursor: encode_cursor(next),
            index,
            term,
        })
    }
}

fn check_name(machine: &str, definition: &Definition) -> Result<()> {
    let name = definition.name();
    // The caller may have sent the wrong file, and was authorized only for `machine`.
    if name != machine {
        return Err(ApiError::invalid_argument(
            format!("the request is for machine {machine:?}, but the definition is for {name:?}"),
            format!("send it to /v1/machines/{name}"),
        ));
    }
    if name == BUILT_IN && definition.version() > 1 {
        let detail = format!("the machine {BUILT_IN} is built in and cannot be changed");
        return Err(ApiError::refused(detail, "choose another name for your machine"));
    }
    Ok(())
}

/// Whether the version is new. Fails if the definition was refused.
fn was_created(defined: &Defined) -> Result<bool> {
    let Defined { outcome, machine, version, .. } = defined;
    let (code, detail, hint) = match outcome {
        DefineOutcome::New => return Ok(true),
        DefineOutcome::Unchanged => return Ok(false),
        DefineOutcome::VersionTaken { hash } => (
            ProblemCode::VersionConflict,
            format!(
                "version {version} of machine {machine:?} already exists with different content (hash {hash})"
            ),
            "versions are immutable: set a higher version than any that was applied".to_owned(),
        ),
        DefineOutcome::NotNewer { latest } => (
            ProblemCode::VersionConflict,
            format!(
                "machine {machine:?} is already at version {latest}, but the definition has version {version}"
            ),
            format!("set the version to {} or higher", latest.saturating_add(1)),
        ),
        DefineOutcome::UnknownOldState { state, version } => (
            ProblemCode::InvalidDefinition,
            format!(
                "`migrate.states` renames {state:?}, which is not a state of version {version}"
            ),
            format!("`quorate machine show {machine} --version {version}` shows its states"),
        ),
        DefineOutcome::LimitReached { max_definitions } => (
            ProblemCode::LimitReached,
            format!("the cluster has reached its limit of {max_definitions} definitions"),
            "delete machines that are no longer used".to_owned(),
        ),
        DefineOutcome::ShareReached { held } => (
            ProblemCode::LimitReached,
            format!(
                "your {held} definitions and this one would exceed your share of the cluster's limits on their number and their memory"
            ),
            "delete machines that are no longer used".to_owned(),
        ),
        DefineOutcome::TooManyStatesInUse => (
            ProblemCode::LimitReached,
            format!(
                "this version and the versions of {machine:?} that have instances would have more than {MAX_STATES_IN_USE} states"
            ),
            format!("run `quorate migrate {machine}` first"),
        ),
        DefineOutcome::DiskSpaceLow => (
            ProblemCode::QuotaExceeded,
            "the disks of the cluster are almost full".to_owned(),
            "delete instances, or add disk space; `quorate doctor` has the details".to_owned(),
        ),
        DefineOutcome::Full { max_bytes } => {
            let error = ApiError::new(
                ProblemCode::QuotaExceeded,
                format!(
                    "the storage quota, or the limit for all definitions, is reached ({max_bytes} bytes)"
                ),
                "delete finished instances or unused machines, or raise the quota with `PUT /v1/storage`",
            );
            return Err(error.with_hint_code(HintCode::StorageQuota));
        }
        DefineOutcome::HashMismatch { .. } | DefineOutcome::Invalid => (
            ProblemCode::InvalidDefinition,
            "the leader refused a definition that is valid on this node".to_owned(),
            "the nodes run different versions of Quorate: finish the upgrade first".to_owned(),
        ),
    };
    Err(ApiError::new(code, detail, hint))
}
