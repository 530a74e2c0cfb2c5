//! Applies definitions. The state machine decides; this module parses, authorizes and explains.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::access::Role;
use quorate_api::definition::{DefinitionApplied, DefinitionError};
use quorate_api::deployment::{
    ApplyDefinitions, DeployedMachine, Deployment, DeploymentFinding, DeploymentResult,
    MAX_DEFINITIONS, is_json,
};
use quorate_api::problem::{HintCode, ProblemCode};
use quorate_machine::{
    BUILT_IN, Command, DefineCommand, DefineOutcome, Defined, Definition, Format, Limits,
    MAX_STATES_IN_USE, Reply, View,
};
use serde_json::{Map, Value, json};

use crate::erased::run_blocking;
use crate::error::{ApiError, Result};
use crate::service::{RequestContext, Service};

/// A definition that is valid or already stored, with its lints.
struct Parsed {
    definition: Arc<Definition>,
    warnings: Vec<DefinitionError>,
}

/// The options of [`ApplyDefinitions`].
#[derive(Copy, Clone, Default)]
struct Options {
    force: bool,
    dry_run: bool,
    rollback: bool,
}

impl Service {
    /// Applies all definitions or none, or shows what that would do.
    pub(crate) async fn apply_definitions(
        &self,
        context: &RequestContext,
        request: ApplyDefinitions,
    ) -> Result<Deployment> {
        self.authorize(context, Role::Definer)?;
        let ApplyDefinitions { definitions, force, dry_run, rollback } = request;
        if !(1..=MAX_DEFINITIONS).contains(&definitions.len()) {
            return Err(ApiError::invalid_argument(
                format!(
                    "a deployment has 1 to {MAX_DEFINITIONS} definitions, found {}",
                    definitions.len()
                ),
                "only machines that change together need to be in one deployment",
            ));
        }
        let mut all = Vec::new();
        let mut memory_bytes = 0;
        for (index, text) in definitions.into_iter().enumerate() {
            let format = if is_json(&text) { Format::Json } else { Format::Toml };
            let parsed =
                self.parse(context, format!("definitions[{index}]"), text.into(), format).await?;
            self.authorize_machine(context, Role::Definer, parsed.definition.name())?;
            memory_bytes += parsed.definition.footprint();
            if memory_bytes > Limits::default().max_definitions_bytes {
                return Err(too_expensive());
            }
            all.push(parsed);
        }
        self.deploy(context, all, Options { force, dry_run, rollback }).await
    }

    /// Applies a deployment that has one definition, which must be that of `machine`.
    pub(crate) async fn define_machine(
        &self,
        context: &RequestContext,
        machine: String,
        source: Bytes,
        format: Format,
    ) -> Result<DefinitionApplied> {
        self.authorize_machine(context, Role::Definer, &machine)?;
        let parsed = self.parse(context, machine.clone(), source, format).await?;
        let name = parsed.definition.name();
        // The caller may have sent the wrong file, and was authorized only for `machine`.
        if name != machine {
            return Err(ApiError::invalid_argument(
                format!(
                    "the request is for machine {machine:?}, but the definition is for {name:?}"
                ),
                format!("send it to /v1/machines/{name}"),
            ));
        }
        let mut deployment = self.deploy(context, vec![parsed], Options::default()).await?;
        let DeployedMachine { version, hash, result, warnings, .. } =
            deployment.machines.pop().ok_or_else(ApiError::unexpected_reply)?;
        Ok(DefinitionApplied {
            machine,
            version,
            hash,
            created: result.adds_version(),
            index: deployment.index.unwrap_or_default(),
            term: deployment.term.unwrap_or_default(),
            warnings,
            findings: deployment.warnings,
        })
    }

    /// `name` stands for the source in diagnostics.
    async fn parse(
        &self,
        context: &RequestContext,
        name: String,
        source: Bytes,
        format: Format,
    ) -> Result<Parsed> {
        let permit = self.acquire(context, &self.shares.parses).await?;
        let parse = move || {
            let checked = quorate_machine::parse_bytes(&source, format);
            let source = String::from_utf8_lossy(&source);
            let [errors, warnings] = [checked.errors, checked.warnings].map(|list| {
                list.iter().map(|diagnostic| diagnostic.to_api(&name, &source)).collect::<Vec<_>>()
            });
            (checked.runnable, errors, warnings)
        };
        let (runnable, errors, warnings) =
            run_blocking(move || permit.run(parse)).await.map_err(ApiError::internal)?;
        let Some(definition) = runnable else { return Err(invalid(errors)) };
        if !errors.is_empty() {
            // An earlier release may have accepted it, and a pipeline still applies it on each run.
            let wanted = Arc::clone(&definition);
            if !context.has_role(Role::Definer, definition.name())
                || !self.with_view(context, move |view| is_stored(view, &wanted)).await?
            {
                return Err(invalid(errors));
            }
        }
        Ok(Parsed { definition, warnings: [errors, warnings].concat() })
    }

    async fn deploy(
        &self,
        context: &RequestContext,
        parsed: Vec<Parsed>,
        options: Options,
    ) -> Result<Deployment> {
        let mut definitions: Vec<_> = parsed.iter().map(|it| Arc::clone(&it.definition)).collect();
        for definition in &definitions {
            if definition.name() == BUILT_IN && definition.version() > 1 {
                let detail = format!("the machine {BUILT_IN} is built in and cannot be changed");
                return Err(ApiError::refused(detail, "choose another name for your machine"));
            }
            self.authorize_reach(context, definition)?;
        }
        if options.rollback {
            let restore = move |view: &View| {
                definitions.into_iter().map(|it| restored(view, it)).collect::<Result<_>>()
            };
            definitions = self.with_view(context, restore).await??;
        }
        let command = DefineCommand::new(definitions.iter().map(|it| &**it), options.force);
        if let Err(error) = Command::Define(command.clone()).check() {
            return Err(ApiError::new(ProblemCode::TooLarge, error.to_string(), "send less data"));
        }
        let (expected, mut plan) = self.plan(context, &command).await?;
        if !options.dry_run {
            if definitions.iter().any(|it| it.uses_time_zones()) {
                self.ensure_time_zones(context).await?;
            }
            let result = self.carry_out(context, &definitions, &command, &expected, plan).await;
            plan = if options.rollback { result.map_err(explain_rollback) } else { result }?;
        } else if expected.outcome != DefineOutcome::Incompatible {
            check_accepted(&expected, &plan)?;
        }
        for (machine, parsed) in plan.machines.iter_mut().zip(parsed) {
            machine.warnings = parsed.warnings;
        }
        Ok(plan)
    }

    /// Proposes a command, and corrects its plan by the reply. The cluster may have changed since
    /// the plan was made, or the reply may be that to an earlier attempt.
    async fn carry_out(
        &self,
        context: &RequestContext,
        definitions: &[Arc<Definition>],
        command: &DefineCommand,
        expected: &Defined,
        mut plan: Deployment,
    ) -> Result<Deployment> {
        let reply = self.execute_admin(context, Command::Define(command.clone())).await?;
        let Reply::Defined(reply) = reply else { return Err(ApiError::unexpected_reply()) };
        let is_accepted = !reply.created.is_empty();
        let is_outdated =
            reply.breaks != expected.breaks || (is_accepted && plan.machines.is_empty());
        // The reply is what counts, so a failure to explain it must not hide it.
        if is_outdated && let Ok((_, current)) = self.plan(context, command).await {
            plan = current;
        }
        check_accepted(&reply, &plan)?;
        if plan.machines.is_empty() {
            plan.machines = definitions.iter().map(|it| without_plan(it)).collect();
        }
        if reply.warnings > 0 && plan.warnings.is_empty() {
            plan.warnings.push(DeploymentFinding {
                message: "the deployment had warnings, but the cluster has changed since".into(),
                hint: "`quorate incident list` shows whether anything fails".into(),
                ..DeploymentFinding::default()
            });
        }
        for (machine, is_created) in plan.machines.iter_mut().zip(reply.created) {
            if is_created != machine.result.adds_version() {
                machine.result = match (is_created, machine.version) {
                    (false, _) => DeploymentResult::Unchanged,
                    (true, 1) => DeploymentResult::New,
                    (true, _) => DeploymentResult::Changed,
                };
            }
        }
        Ok(Deployment { applied: true, index: Some(reply.index), term: Some(reply.term), ..plan })
    }

    async fn plan(
        &self,
        context: &RequestContext,
        command: &DefineCommand,
    ) -> Result<(Defined, Deployment)> {
        let actor = context.write_options()?.actor;
        let caller = context.clone();
        let command = command.clone();
        self.with_view(context, move |view| {
            let may_read = |machine: &str| caller.has_role(Role::Reader, machine);
            view.plan_deployment(&command, actor.as_deref(), &may_read)
        })
        .await
    }

    /// Runs work that compiles definitions.
    async fn with_view<T: Send + 'static>(
        &self,
        context: &RequestContext,
        work: impl FnOnce(&View) -> T + Send + 'static,
    ) -> Result<T> {
        let view = self.read(context, |registry, _| Ok(registry.view())).await?.value;
        let permit = self.acquire(context, &self.shares.parses).await?;
        run_blocking(move || permit.run(|| work(&view))).await.map_err(ApiError::internal)
    }
}

/// Describes a definition that an earlier attempt has applied, and that would now be refused.
fn without_plan(definition: &Definition) -> DeployedMachine {
    DeployedMachine {
        machine: definition.name().to_owned(),
        version: definition.version(),
        hash: definition.hash().to_string(),
        result: DeploymentResult::Unchanged,
        changes: Vec::new(),
        in_use: Vec::new(),
        warnings: Vec::new(),
    }
}

/// The command of a rollback depends on the latest versions, so it differs if the request is
/// retried after another deployment. The usual advice to use a new key would undo that deployment.
fn explain_rollback(error: ApiError) -> ApiError {
    if error.code() != ProblemCode::IdempotencyConflict {
        return error;
    }
    ApiError::new(
        ProblemCode::IdempotencyConflict,
        "the key was used for another request, or for this rollback before a later deployment",
        "look at the latest versions first: with a new key, the rollback would replace them too",
    )
}

fn is_stored(view: &View, definition: &Definition) -> bool {
    let stored = view.definition(definition.name(), Some(definition.version()));
    stored.is_ok_and(|stored| stored.hash() == definition.hash())
}

/// How far back a rollback can go and still take the instances of the later versions with it.
const MAX_ROLLBACK_VERSIONS: usize = 16;

/// Turns a superseded definition into the next version of its machine, or into the latest if that
/// is such a copy already. Any other definition is returned as it is.
fn restored(view: &View, old: Arc<Definition>) -> Result<Arc<Definition>> {
    let latest = match view.definition(old.name(), None) {
        Ok(latest) if is_stored(view, &old) && latest.version() > old.version() => latest,
        Ok(_) | Err(_) => return Ok(old),
    };
    let mut copy: Map<String, Value> =
        serde_json::from_str(old.canonical_json()).map_err(ApiError::internal)?;
    let mut with_version = |version: u64| {
        // The instances that still have the old version skip the versions in between. Those of the
        // later ones can follow only if no rules have converted them.
        let later = (old.version() + 1..version).rev().take(MAX_ROLLBACK_VERSIONS);
        let later: Vec<_> =
            later.filter_map(|it| view.definition(old.name(), Some(it)).ok()).collect();
        let is_unconverted = version - old.version() <= MAX_ROLLBACK_VERSIONS as u64
            && !later.iter().flat_map(|it| it.migrations()).any(|it| it.has_effect());
        let sources = later.iter().filter(|_| is_unconverted).chain([&old]);
        copy.insert("migrate".into(), sources.map(|it| json!({ "from": it.version() })).collect());
        copy.insert("version".into(), version.into());
        quorate_machine::parse(&json!(copy).to_string(), Format::Json).runnable.ok_or_else(|| {
            let detail = format!("{} cannot be restored as version {version}", old.name());
            ApiError::refused(detail, "set that version in its file, and run `quorate check`")
        })
    };
    if with_version(latest.version())?.hash() == latest.hash() {
        return Ok(latest);
    }
    with_version(latest.version().saturating_add(1))
}

fn invalid(errors: Vec<DefinitionError>) -> ApiError {
    let plural = if errors.len() == 1 { "" } else { "s" };
    let mut error = ApiError::new(
        ProblemCode::InvalidDefinition,
        format!("the definition has {} error{plural}", errors.len()),
        "fix the listed errors; `quorate check FILE` finds them without a server",
    );
    error.0.errors = errors;
    error
}

fn too_expensive() -> ApiError {
    ApiError::new(
        ProblemCode::LimitReached,
        "compiling the definitions, or checking them against the versions in use, takes too much work",
        "apply fewer at a time, or migrate old instances; `force` accepts an incomplete check",
    )
}

fn incompatible(breaks: &[DeploymentFinding]) -> ApiError {
    let detail =
        "nothing was applied, because the definitions are incompatible with the versions in use";
    let mut error = match breaks.first() {
        Some(first) => {
            ApiError::refused(format!("{detail}: {}", first.message), first.hint.clone())
        }
        None => {
            ApiError::refused(detail, "those versions have changed since; try again with a new key")
        }
    };
    error.0.breaks = breaks.to_vec();
    error
}

/// Fails if the definitions were refused.
fn check_accepted(defined: &Defined, plan: &Deployment) -> Result<()> {
    let Defined { outcome, machine, version, .. } = defined;
    let (code, detail, hint) = match outcome {
        DefineOutcome::New | DefineOutcome::Unchanged => return Ok(()),
        DefineOutcome::Incompatible => return Err(incompatible(&plan.breaks)),
        DefineOutcome::TooExpensive => return Err(too_expensive()),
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
            "delete machines that are no longer used, or free old versions with `quorate migrate`"
                .to_owned(),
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
                "delete finished instances or unused machines, free old versions with `quorate migrate`, or raise the quota with `PUT /v1/storage`",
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
