//! Describes a deployment for a dry run. Nothing here runs in `apply`.

use std::collections::BTreeSet;
use std::fmt;

use quorate_api::deployment::{
    DefinitionChange, DefinitionChangeKind, DeployedMachine, Deployment, DeploymentFinding,
    DeploymentResult, MAX_LISTED, VersionInUse,
};
use quorate_definition::Definition;
use quorate_definition::link::{Contact, Effect, Incompatibility};
use quorate_definition::meter::Meter;
use serde_json::Value;

use super::check::{Finding, FindingSeverity, Party};
use super::usage::Usage;
use super::{Decision, DefineCommand, Defined, decide_deployment};
use crate::catalog::DefineOutcome;
use crate::instance::Database;

/// See [`View::plan_deployment`](crate::View::plan_deployment).
pub(crate) fn plan_deployment(
    db: &Database,
    command: &DefineCommand,
    author: Option<&str>,
    may_read: &dyn Fn(&str) -> bool,
) -> (Defined, Deployment) {
    let mut plan = Deployment::default();
    let valid = command.check().map_err(|_| Defined::new(DefineOutcome::Invalid, None).into());
    let Decision { reply, definitions, findings, is_complete, .. } =
        match valid.and_then(|()| decide_deployment(db, command, author)) {
            Ok(decision) => decision,
            Err(refusal) => return (*refusal, plan),
        };
    let meter = Meter::new(usize::MAX);
    let usage = Usage::new(db, &meter);
    plan.machines = definitions.iter().map(|it| describe_definition(db, it, &usage)).collect();
    for machine in plan.machines.iter().filter(|it| it.result == DeploymentResult::Superseded) {
        let DeployedMachine { machine, version, .. } = machine;
        plan.notes.push(DeploymentFinding {
            machine: Some(machine.clone()),
            version: Some(*version),
            ..general_finding(
                &format!("{machine} version {version} is superseded, so it changes nothing"),
                "to go back to it, use `quorate apply --rollback`",
            )
        });
    }
    if !is_complete {
        plan.warnings.push(general_finding(
            "checking all versions in use takes too much work, so some were not checked",
            "apply fewer definitions at once, or migrate the instances of old versions",
        ));
    }
    for finding in &findings {
        let is_visible = may_read(&finding.from.machine) && may_read(&finding.to.machine);
        let list = match finding.severity {
            FindingSeverity::Break => &mut plan.breaks,
            FindingSeverity::Warning => &mut plan.warnings,
            FindingSeverity::Note if is_visible => &mut plan.notes,
            FindingSeverity::Note => continue,
        };
        let described = if is_visible {
            finding.describe()
        } else {
            general_finding(
                "a machine that you may not read does not fit these definitions",
                "ask someone who may read all machines to run `quorate apply --dry-run`",
            )
        };
        if list.len() < MAX_LISTED && !list.contains(&described) {
            list.push(described);
        }
    }
    (reply, plan)
}

fn describe_definition(
    db: &Database,
    definition: &Definition,
    usage: &Usage<'_>,
) -> DeployedMachine {
    let mut described = DeployedMachine {
        machine: definition.name().to_owned(),
        version: definition.version(),
        hash: definition.hash().to_string(),
        result: DeploymentResult::New,
        changes: Vec::new(),
        in_use: Vec::new(),
        warnings: Vec::new(),
    };
    let Some(machine) = db.catalog.get(definition.name()) else { return described };
    described.result = match definition.version().cmp(&machine.latest().version()) {
        std::cmp::Ordering::Less => DeploymentResult::Superseded,
        std::cmp::Ordering::Equal => DeploymentResult::Unchanged,
        std::cmp::Ordering::Greater => {
            let [old, new] = [&**machine.latest(), definition]
                .map(|it| serde_json::from_str(it.canonical_json()).unwrap_or(Value::Null));
            add_changes("", Some(&old), Some(&new), &mut described.changes);
            DeploymentResult::Changed
        }
    };
    described.in_use.extend(usage.versions(machine, |_| true).iter().map(|it| VersionInUse {
        version: it.definition.version(),
        instances: it.unfinished,
        work: it.work(),
    }));
    described
}

fn general_finding(message: &str, hint: &str) -> DeploymentFinding {
    DeploymentFinding { message: message.into(), hint: hint.into(), ..Default::default() }
}

fn add_changes(
    path: &str,
    old: Option<&Value>,
    new: Option<&Value>,
    changes: &mut Vec<DefinitionChange>,
) {
    if changes.len() == MAX_LISTED || path == "version" || old == new {
        return;
    }
    let kind = match (old, new) {
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                add_changes(&path, old.get(key), new.get(key), changes);
            }
            return;
        }
        (None, _) => DefinitionChangeKind::Added,
        (_, None) => DefinitionChangeKind::Removed,
        (Some(_), Some(_)) => DefinitionChangeKind::Changed,
    };
    changes.push(DefinitionChange { path: path.to_owned(), kind });
}

impl Finding {
    fn describe(&self) -> DeploymentFinding {
        let Finding {
            incompatibility: Incompatibility { path, message, cause, .. }, from, to, ..
        } = self;
        let location = if path.is_empty() { "the top level" } else { path };
        DeploymentFinding {
            machine: Some(from.machine.to_string()),
            version: from.version,
            other_machine: Some(to.machine.to_string()),
            other_version: to.version,
            path: Some(path.clone()),
            field: cause.field.clone(),
            instances: from.unfinished + if from == to { 0 } else { to.unfinished },
            message: format!("{from} with {to}, at {location}: {message}"),
            hint: self.way_forward(),
        }
    }

    fn way_forward(&self) -> String {
        let Finding {
            incompatibility: Incompatibility { hint, effect, cause, .. }, from, to, ..
        } = self;
        if self.is_known && *effect != Effect::LeftOut {
            return format!("this was so before; {hint}");
        }
        // Suggest a staged rollout only if a version has instances or pending work. Otherwise,
        // correcting a definition is enough.
        let is_running = |party: &Party| !party.is_latest || party.unfinished > 0;
        let needs_steps = match effect {
            Effect::Fails => to.version.is_some() && (is_running(from) || is_running(to)),
            Effect::LeftOut => self.severity == FindingSeverity::Warning,
            Effect::MayFail | Effect::FailsForOperators => false,
        };
        match self.steps().filter(|_| needs_steps) {
            Some(steps) if cause.field.is_some() => format!("make the change in steps. {steps}"),
            Some(steps) => format!("{hint} (To replace an event, take steps. {steps})"),
            None => hint.clone(),
        }
    }

    /// Describes a staged rollout for a breaking change. The text names neither the field nor the
    /// older side, so that the findings for both directions of one change give the same advice.
    fn steps(&self) -> Option<String> {
        const BOTH_FIELDS: &str =
            "both the old and the new field as optional (a new type needs a new name)";
        let cause = &self.incompatibility.cause;
        let from = &self.from.machine;
        let to = &self.to.machine;
        let both = if cause.field.is_some() { BOTH_FIELDS } else { "both events" };
        match cause.contact {
            Contact::Message(_) | Contact::Cancel(_) => Some(format!(
                "1. Let {to} accept {both}. 2. Migrate {to}, or let its old instances finish. \
                 3. Let {from} send the new one. 4. Migrate {from}, or let its old instances finish, \
                 and let their messages arrive. 5. Remove the old one from {to}"
            )),
            Contact::Input | Contact::Create(_) => Some(format!(
                "1. Let {to} accept {both}, and let {from} pass the new one. \
                 2. Migrate {from}, or let its old instances finish. 3. Remove the old one from {to}"
            )),
            Contact::Output if cause.field.is_some() => Some(format!(
                "1. Let {from} accept {both}, and let {to} return both. \
                 2. Let the old runs of {from} and the old instances of {to} finish. \
                 3. Remove the old one from both machines"
            )),
            Contact::Output | Contact::Task(_) | Contact::Stream(_) | Contact::Migration => None,
        }
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(version) = self.version else { return f.write_str(&self.machine) };
        write!(f, "{} version {version}", self.machine)?;
        match self.unfinished {
            0 if self.is_latest => Ok(()),
            0 => f.write_str(" (open work)"),
            1 => f.write_str(" (1 unfinished instance)"),
            count => write!(f, " ({count} unfinished instances)"),
        }
    }
}
