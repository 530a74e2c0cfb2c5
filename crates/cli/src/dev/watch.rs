//! `quorate dev --watch`: applies definition files whenever they change.
//!
//! Versions are immutable, so each edit becomes the next version of its machine, whatever number the
//! file has. The instances are then migrated to it. The files are never changed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::definition::MachineDefinition;
use quorate_client::{Client, ClientConfig, ErrorKind};
use quorate_machine::Definition;
use serde_json::Value;

use crate::commands::machine::apply::apply_order;
use crate::commands::machine::file::{DefinitionFile, link_files};
use crate::commands::machine::migration_warnings;
use crate::error::CliError;
use crate::output::pluralize;
use crate::output::stderr::{note, warn};

/// Reading a few small files is cheap. Unlike a notification, it also works if an editor replaces
/// the file, or if that lies on a volume of a container.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a reload keeps trying, for example while nodes are down.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns only with an error.
pub(super) async fn run(config: ClientConfig, paths: &[PathBuf]) -> Result<(), CliError> {
    let client = Client::new(config.with_retry_timeout(TIMEOUT))?;
    let read = || paths.iter().map(|path| std::fs::read(path).ok()).collect::<Vec<_>>();
    let mut loaded = Vec::new();
    loop {
        let contents = read();
        tokio::time::sleep(POLL_INTERVAL).await;
        // A file that is still being written could be valid, and lack states.
        if contents != loaded && contents == read() {
            loaded = contents;
            if let Err(error) = reload(&client, paths).await {
                error.report();
            }
        }
    }
}

async fn reload(client: &Client, paths: &[PathBuf]) -> Result<(), CliError> {
    let files = paths.iter().map(|path| DefinitionFile::read(path));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    link_files(&mut files);
    files.iter().for_each(DefinitionFile::print_diagnostics);
    let definitions = files.iter().map(|file| file.checked.definition.clone());
    let Some(definitions) = definitions.collect::<Option<Vec<Arc<Definition>>>>() else {
        warn("a definition is invalid, so nothing was reloaded");
        return Ok(());
    };
    let order = apply_order(&definitions);
    for (done, position) in order.iter().enumerate() {
        let (name, path) = (definitions[*position].name(), paths[*position].display());
        let current = match client.machine(name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            current => Some(current?),
        };
        let Some(edited) = next_version(&definitions[*position], current) else { continue };
        let pending: Vec<_> = order[done + 1..].iter().map(|it| definitions[*it].name()).collect();
        let applied = client.apply_before(name, &edited.to_string(), &pending).await;
        let version = applied.map_err(|error| CliError::from(error).context(&path))?.version;
        let migrated = pluralize(migrate(client, name).await?, "instance", "instances");
        note(&format!("{path}: loaded as version {version} of {name}; migrated {migrated}"));
    }
    Ok(())
}

/// Returns the definition to apply, or `None` if the cluster has it already.
fn next_version(definition: &Definition, current: Option<MachineDefinition>) -> Option<Value> {
    let mut edited: Value = serde_json::from_str(definition.canonical_json()).ok()?;
    let Some(mut current) = current else { return Some(edited) };
    let section = edited.as_object_mut()?.remove("migrate");
    let old_section = current.definition.as_object_mut()?.remove("migrate");
    // A `migrate` section is meant for one step. If it came along with each edit, it would rename
    // states that are gone, and assign again.
    let new_section = section.filter(|section| {
        let is_next = definition.version() > current.version;
        is_next || (old_section.is_none() && section["from"] == current.version)
    });
    edited["version"] = current.version.into();
    if edited == current.definition && new_section.is_none() {
        return None;
    }
    edited["version"] = definition.version().max(current.version.saturating_add(1)).into();
    edited.as_object_mut()?.extend(new_section.map(|section| ("migrate".to_owned(), section)));
    Some(edited)
}

/// Returns how many instances have moved. Those whose state is gone keep their old version.
async fn migrate(client: &Client, machine: &str) -> Result<u64, CliError> {
    let plan = client.migration(machine).await?;
    migration_warnings::warn_about(client, &plan).await?;
    let (mut moved, mut failed, mut cursor) = (0, 0, None::<String>);
    loop {
        let batch = client.migrate(machine, Some(plan.version), cursor.as_deref()).await?;
        (moved, failed, cursor) = (moved + batch.moved, failed + batch.failed, batch.cursor);
        if cursor.is_none() {
            break;
        }
    }
    if failed > 0 {
        let instances = pluralize(failed, "instance keeps", "instances keep");
        warn(&format!("{instances} an older version; see `quorate migrate {machine} --dry-run`"));
    }
    Ok(moved)
}
