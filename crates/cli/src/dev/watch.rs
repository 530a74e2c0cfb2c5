//! `quorate dev --watch`: applies definition files whenever they change.
//!
//! Versions are immutable, so each edit becomes the next version of its machine, whatever number the
//! file has. The instances are then migrated to it. The files are never changed.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Client, ClientConfig, ErrorKind};
use quorate_machine::Definition;
use serde_json::{Value, json};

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

/// The `migrate` section of each machine when it was last loaded.
type Sections = HashMap<String, Option<Value>>;

/// Returns only with an error.
pub(super) async fn run(config: ClientConfig, paths: &[PathBuf]) -> Result<(), CliError> {
    let client = Client::new(config.with_retry_timeout(TIMEOUT))?;
    let read = || paths.iter().map(|path| std::fs::read(path).ok()).collect::<Vec<_>>();
    let mut loaded = Vec::new();
    let mut sections = Sections::new();
    loop {
        let contents = read();
        tokio::time::sleep(POLL_INTERVAL).await;
        // A file that is still being written could be valid, and lack states.
        if contents != loaded && contents == read() {
            loaded = contents;
            if let Err(error) = reload(&client, paths, &mut sections).await {
                error.report();
            }
        }
    }
}

async fn reload(
    client: &Client,
    paths: &[PathBuf],
    sections: &mut Sections,
) -> Result<(), CliError> {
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
        let name = definitions[*position].name();
        let path = paths[*position].display();
        let mut edited: Value = serde_json::from_str(definitions[*position].canonical_json())
            .expect("a canonical definition is JSON");
        let section = remove_section(&mut edited);
        let has_section_changed = sections.get(name).map(|loaded| *loaded != section);
        if renumber(client, name, &mut edited, section.clone(), has_section_changed).await? {
            let pending: Vec<_> =
                order[done + 1..].iter().map(|it| definitions[*it].name()).collect();
            let applied = client.apply_before(name, &edited.to_string(), &pending).await;
            let version = applied.map_err(|error| CliError::from(error).context(&path))?.version;
            let migrated = pluralize(migrate(client, name).await?, "instance", "instances");
            note(&format!("{path}: loaded as version {version} of {name}; migrated {migrated}"));
        }
        sections.insert(name.to_owned(), section);
    }
    Ok(())
}

fn remove_section(definition: &mut Value) -> Option<Value> {
    definition.as_object_mut()?.remove("migrate")
}

/// Turns `edited` into the next version of its machine. Returns false if the cluster has it already.
/// `has_section_changed` is `None` at the first load.
async fn renumber(
    client: &Client,
    machine: &str,
    edited: &mut Value,
    section: Option<Value>,
    has_section_changed: Option<bool>,
) -> Result<bool, CliError> {
    let mut current = match client.machine(machine).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        current => current?,
    };
    let own_version = edited["version"].as_u64().unwrap_or_default();
    // A section is meant for one step. If it came along with each edit, it would rename states that
    // are gone, and assign again.
    let section = section.filter(|_| has_section_changed.unwrap_or(own_version > current.version));
    remove_section(&mut current.definition);
    edited["version"] = current.version.into();
    if *edited == current.definition && section.is_none() {
        return Ok(false);
    }
    edited["version"] = own_version.max(current.version.saturating_add(1)).into();
    // Instances that could not follow an earlier edit skip it, so that undoing that edit helps them.
    let left_behind = client.migration(machine).await?.rows.iter().map(|row| row.version).min();
    edited["migrate"] = section.unwrap_or_else(|| json!({}));
    edited["migrate"]["from"] = left_behind.unwrap_or(current.version).into();
    Ok(true)
}

/// Returns how many instances have moved. Those whose state is gone keep their old version.
async fn migrate(client: &Client, machine: &str) -> Result<u64, CliError> {
    let plan = client.migration(machine).await?;
    migration_warnings::warn_about(client, &plan).await?;
    let mut moved = 0;
    let mut failed = 0;
    let mut cursor = None::<String>;
    loop {
        let batch = client.migrate(machine, Some(plan.version), cursor.as_deref()).await?;
        moved += batch.moved;
        failed += batch.failed;
        cursor = batch.cursor;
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
