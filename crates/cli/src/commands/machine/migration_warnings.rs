//! Warns about what a migration does not carry over: the values of context fields, and the outputs
//! that workers will report for open tasks.

use std::collections::BTreeSet;

use quorate_client::Client;
use quorate_machine::{Definition, Field, TaskDefinition};

use crate::context::all_definitions;
use crate::error::CliError;
use crate::output::stderr::warn;

/// Warns about each such change on the way from these `versions` to the newest.
pub(crate) async fn warn_about(
    client: &Client,
    machine: &str,
    versions: impl IntoIterator<Item = u64>,
) -> Result<(), CliError> {
    let mut pending = BTreeSet::from_iter(versions);
    if pending.is_empty() {
        return Ok(());
    }
    let definitions = all_definitions(client, machine).await?;
    while let Some(version) = pending.pop_first() {
        // As in the cluster: the newest version that names this one, or else the next.
        let mut newer = definitions.values().filter(|it| it.version() > version);
        let named = newer.clone().rfind(|it| it.migration().is_some_and(|it| it.from == version));
        let (Some(old), Some(new)) = (definitions.get(&version), named.or(newer.next())) else {
            continue;
        };
        for field in old.context() {
            let Some(loss) = loss(field, version, new) else { continue };
            warn(&format!(
                "migrating {machine} from version {version} to {} {loss}; to keep its values, first apply \
                 a version with `migrate.from = {version}` that reads it in `migrate.assign`",
                new.version(),
            ));
        }
        for task in old.tasks() {
            let Some(field) = new_output_field(task, new) else { continue };
            warn(&format!(
                "migrating {machine} from version {version} to {} keeps open `{}` tasks, \
                 but their output then needs a new or changed field `{}`; update the workers \
                 first, or let those tasks finish",
                new.version(),
                task.name,
                field.name,
            ));
        }
        pending.insert(new.version());
    }
    Ok(())
}

/// Describes what happens to a `field` of `version`, unless `new` keeps it or has a rule for it.
fn loss(field: &Field, version: u64, new: &Definition) -> Option<String> {
    let name = &field.name;
    let rules = new.migration().filter(|rules| rules.from == version);
    let Some(index) = new.context().iter().position(|it| it.name == *name) else {
        let is_read = rules.is_some_and(|rules| {
            !rules.assign.is_empty() && rules.readable.iter().any(|it| it.name == *name)
        });
        return (!is_read).then(|| format!("drops the field `{name}`"));
    };
    let successor = &new.context()[index];
    let is_assigned = rules.is_some_and(|rules| rules.assign.iter().any(|(at, _)| *at == index));
    // Without a default, the migration is blocked.
    let has_default = successor.default.is_some() || successor.computed_default.is_some();
    (has_default && !is_assigned && !successor.kind.continues(&field.kind))
        .then(|| format!("resets the field `{name}` to its default, because its type changes"))
}

/// Finds a field of the task's output in `new` that an output for the `old` task would not satisfy.
fn new_output_field<'a>(old: &TaskDefinition, new: &'a Definition) -> Option<&'a Field> {
    new.task(&old.name)?.output().iter().find(|field| {
        let is_required = field.default.is_none();
        match old.output().iter().find(|before| before.name == field.name) {
            Some(before) if !field.kind.continues(&before.kind) => true,
            Some(before) => is_required && before.default.is_some(),
            None => is_required,
        }
    })
}
