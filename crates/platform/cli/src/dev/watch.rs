//! `quorate dev --watch`: applies definition files whenever they change.
//!
//! Versions are immutable, so each edit becomes the next version of its machine, whatever number the
//! file has. The instances are then migrated to it. The files are never changed.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::deployment::DeployedMachine;
use quorate_api::migration::Migrate;
use quorate_client::{Client, ClientConfig, ErrorKind};
use quorate_machine::Definition;
use serde_json::{Value, json};

use crate::commands::machine::file::{DefinitionFile, link_files};
use crate::commands::machine::migrate::warn_about_refusals;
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
    let mut loaded = Sections::new();
    let mut edits = Vec::new();
    for (path, definition) in paths.iter().zip(&definitions) {
        let name = definition.name();
        let mut edited: Value = serde_json::from_str(definition.canonical_json())
            .expect("a canonical definition is JSON");
        let section = remove_section(&mut edited);
        let has_section_changed = sections.get(name).map(|loaded| *loaded != section);
        if renumber(client, name, &mut edited, section.clone(), has_section_changed).await? {
            edits.push((path.display(), edited.to_string()));
        }
        loaded.insert(name.to_owned(), section);
    }
    if edits.is_empty() {
        sections.extend(loaded);
        return Ok(());
    }
    // The instances follow immediately, so an edit need not be compatible with their old versions.
    let texts: Vec<_> = edits.iter().map(|(_, text)| text.clone()).collect();
    let deployment = client.apply_all(texts).force().await?;
    sections.extend(loaded);
    deployment.breaks.iter().chain(&deployment.warnings).for_each(|it| warn(&it.message));
    for ((path, _), DeployedMachine { machine, version, .. }) in
        edits.iter().zip(deployment.machines)
    {
        let migrated = pluralize(migrate(client, &machine).await?, "instance", "instances");
        note(&format!("{path}: loaded as version {version} of {machine}; migrated {migrated}"));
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
    let plan = client.migrate(machine, &Migrate { dry_run: true, ..Migrate::default() }).await?;
    let oldest = plan.rows.iter().map(|row| row.version).min().unwrap_or(current.version);
    let section = section.and_then(|it| it.as_array().map_or(Some(&it), |all| all.last()).cloned());
    let mut tables = vec![section.unwrap_or_else(|| json!({}))];
    tables[0]["from"] = oldest.into();
    tables.extend((oldest != current.version).then(|| json!({ "from": current.version })));
    edited["migrate"] = tables.into();
    Ok(true)
}

/// Returns how many instances have moved. Those that are refused keep their old version.
async fn migrate(client: &Client, machine: &str) -> Result<u64, CliError> {
    let done =
        client.migrate(machine, &Migrate { allow_data_loss: true, ..Migrate::default() }).await?;
    warn_about_refusals(&done);
    if done.counts.failed > 0 {
        let instances = pluralize(done.counts.failed, "instance keeps", "instances keep");
        warn(&format!("{instances} an older version; see `quorate migrate {machine} --dry-run`"));
    }
    Ok(done.counts.changed)
}
