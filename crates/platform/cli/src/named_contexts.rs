//! The named contexts that `quorate context set` has saved.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::CliError;

pub(crate) const FILE: &str = "contexts.json";

/// The content of [`FILE`].
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedContexts {
    /// The context of commands that name neither a context nor endpoints.
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, NamedContext>,
}

/// How to connect to one cluster. The paths are absolute.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamedContext {
    /// Separated by commas.
    pub(crate) endpoints: String,
    pub(crate) expect_cluster: Option<String>,
    pub(crate) certs: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
}

impl NamedContexts {
    pub(crate) fn get(&self, name: &str) -> Result<&NamedContext, CliError> {
        self.contexts.get(name).ok_or_else(|| {
            CliError::usage(format!("there is no context `{name}`"))
                .hint("`quorate context list` shows them, and `quorate context set` adds one")
        })
    }
}
