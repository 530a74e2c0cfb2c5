//! `quorate context`: saves the connection settings of clusters under names, and selects one.

use std::path::{Path, PathBuf};

use quorate_api::cluster::check_cluster_name;
use quorate_api::status_codes::Exit;
use quorate_client::Endpoint;

use crate::config_file::{self, ConfigFile};
use crate::error::CliError;
use crate::named_contexts::{FILE, NamedContext, NamedContexts};
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::stderr::{note, warn};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ContextCommand {
    /// Save --endpoint, --expect-cluster and --certs as a context, or replace one
    Set {
        /// The name of the context
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        /// A file with a token, which each command reads
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Set the current context, which commands use by default
    Use {
        /// The name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Unset the current context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts
    List,
    /// Delete a context
    Delete {
        /// The name of the context
        name: String,
    },
}

pub(crate) fn run(
    output: &mut Output,
    global: &GlobalArgs,
    command: ContextCommand,
) -> Result<Exit, CliError> {
    match command {
        ContextCommand::List => list(output, &config_file::read(FILE)?),
        ContextCommand::Set { name, token_file } => {
            let context = from_flags(global, token_file.as_deref())?;
            update(|saved| {
                let expected = context.expect_cluster.as_deref().unwrap_or("any");
                let message = format!("saved the context {name}; expected cluster: {expected}");
                saved.contexts.insert(name, context);
                Ok(message)
            })
        }
        ContextCommand::Use { name, .. } => update(|saved| {
            if let Some(name) = &name {
                saved.get(name)?;
                warn_of_overrides();
            }
            saved.current = name;
            Ok(format!("current context: {}", saved.current.as_deref().unwrap_or("none")))
        }),
        ContextCommand::Delete { name } => update(|saved| {
            saved.get(&name)?;
            saved.contexts.remove(&name);
            saved.current.take_if(|current| *current == name);
            Ok(format!("deleted the context {name}"))
        }),
    }?;
    Ok(Exit::Ok)
}

/// Saves a change, and then prints the message that `change` has returned.
fn update(
    change: impl FnOnce(&mut NamedContexts) -> Result<String, CliError>,
) -> Result<(), CliError> {
    let mut file = ConfigFile::lock(FILE)?;
    let message = change(&mut file.content)?;
    file.save().map(|()| note(&message))
}

/// Builds a context from the flags alone, because the environment may describe another cluster.
fn from_flags(global: &GlobalArgs, token_file: Option<&Path>) -> Result<NamedContext, CliError> {
    let endpoints =
        global.endpoint.clone().ok_or_else(|| CliError::usage("a context needs --endpoint"))?;
    Endpoint::parse_list(&endpoints)?;
    if let Some(name) = &global.expect_cluster {
        check_cluster_name(name).map_err(|error| CliError::usage(error.to_string()))?;
    }
    // Symbolic links are not resolved, because secrets are often rotated by replacing one.
    let absolute = |path: &Path| {
        let absolute = path.metadata().and_then(|_| std::path::absolute(path));
        absolute.map_err(|error| CliError::file(path, "read", &error))
    };
    Ok(NamedContext {
        endpoints,
        expect_cluster: global.expect_cluster.clone(),
        certs: global.certs.as_deref().map(absolute).transpose()?,
        token_file: token_file.map(absolute).transpose()?,
    })
}

fn warn_of_overrides() {
    for name in ["QUORATE_ENDPOINTS", "QUORATE_CONTEXT"] {
        if crate::options::variable(name).is_some() {
            warn(&format!("{name} is set, and takes precedence over the current context"));
        }
    }
}

fn list(output: &mut Output, saved: &NamedContexts) -> Result<(), CliError> {
    if !output.is_table() {
        return output.value(saved);
    }
    warn_of_overrides();
    let rows = saved.contexts.iter().map(|(name, context)| {
        let mark = if saved.current.as_ref() == Some(name) { "*" } else { "" };
        let cluster = context.expect_cluster.clone().unwrap_or_default();
        vec![mark.to_owned(), name.clone(), cluster, context.endpoints.clone()]
    });
    output.table(&["CURRENT", "NAME", "CLUSTER", "ENDPOINTS"], rows.collect())
}
