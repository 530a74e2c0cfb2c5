//! Merges defaults, the file, environment variables and flags, in that order.
//!
//! The `config` crate does the merging. Serde stops at the first error and `config` keeps no line
//! numbers, so each value is first deserialized on its own. That reports every mistake in one run,
//! each with its location.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use config::builder::DefaultState;
use config::{ConfigBuilder, File, FileFormat};
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::reference::{check_key, is_list};
use super::{ConfigError, InvalidSetting, ServerConfig};

/// Where the value of a setting came from.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The settings file, and the line in it (starting at 1).
    File(PathBuf, usize),
    /// The named environment variable.
    Environment(String),
    /// The named command-line flag.
    Flag(String),
    /// This node's entry in `cluster.members`.
    OwnMember,
    /// This node's certificate.
    Certificate,
}

/// A setting given on the command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Override {
    /// The setting, such as `listen.api`.
    pub key: String,
    /// The value, written as in an environment variable.
    pub value: String,
    /// The flag to name in errors and in `quorate config dump`, such as `--listen-api`.
    pub flag: String,
}

impl ServerConfig {
    /// Reads and validates settings. `environment` takes precedence over `file`, and `overrides`
    /// over both. Variables that are not of the form `QUORATE_SECTION__KEY` are ignored.
    ///
    /// # Errors
    /// Returns all unknown keys and malformed values, each with its location. If there are none,
    /// returns the errors of [`validate`](Self::validate).
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        overrides: &[Override],
    ) -> Result<ServerConfig, ConfigError> {
        let mut sources = Sources::default();
        if let Some(path) = file {
            sources.add_file(path);
        }
        for (name, value) in environment.into_iter().collect::<BTreeMap<_, _>>() {
            if let Some((section, key)) =
                name.strip_prefix("QUORATE_").and_then(|rest| rest.split_once("__"))
            {
                let key = format!("{section}.{key}").to_ascii_lowercase();
                sources.add_override(&key, &value, &name, Origin::Environment(name.clone()));
            }
        }
        for Override { key, value, flag } in overrides {
            sources.add_override(key, value, flag, Origin::Flag(flag.clone()));
        }
        ConfigError::unless_empty(sources.errors)?;

        let mut config = deserialize(sources.builder).map_err(ConfigError::other)?;
        config.origins = sources.origins;
        config.default_id_from_certificate()?;
        config.default_listen_from_members();
        config.validate()?;
        config.limits.check_memory_unit()?;
        Ok(config)
    }
}

#[derive(Default)]
struct Sources {
    builder: ConfigBuilder<DefaultState>,
    origins: BTreeMap<String, Origin>,
    errors: Vec<InvalidSetting>,
}

impl Sources {
    fn add_file(&mut self, path: &Path) {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) => {
                let message = format!("cannot read {}: {error}", path.display());
                return self.errors.push(InvalidSetting::other(message));
            }
        };
        let mut results = check_file(&text);
        results.sort_by_key(|(offset, _)| *offset);
        for (offset, result) in results {
            let (line, column) = line_and_column(&text, offset);
            match result {
                Ok(key) => drop(self.origins.insert(key, Origin::File(path.to_owned(), line))),
                Err(error) => {
                    self.errors.push(error.at(format!("{}:{line}:{column}", path.display())))
                }
            }
        }
        self.builder = self.builder.clone().add_source(File::from_str(&text, FileFormat::Toml));
    }

    fn add_override(&mut self, key: &str, value: &str, location: &str, origin: Origin) {
        let added = check_key(key).and_then(|()| {
            self.check_repetition(key, &origin)?;
            let alone = ConfigBuilder::<DefaultState>::default().set_override(key, value);
            let added = alone
                .and_then(deserialize)
                .and_then(|_| self.builder.clone().set_override(key, value));
            added.map_err(|error| InvalidSetting::new(key, message_without_key(&error)))
        });
        match added {
            Ok(builder) => {
                self.builder = builder;
                self.origins.insert(key.to_owned(), origin);
            }
            Err(error) => self.errors.push(error.at(location)),
        }
    }

    /// Refuses a second value if it is unclear whether that should replace the first.
    fn check_repetition(&self, key: &str, origin: &Origin) -> Result<(), InvalidSetting> {
        let message = match (self.origins.get(key), origin) {
            (Some(Origin::Environment(first)), Origin::Environment(_)) => {
                format!("{first} sets it too; remove one of the two")
            }
            (Some(Origin::Flag(_)), Origin::Flag(_)) if is_list(key) => {
                r#"two flags set this list; give all items in one, as ["a", "b"]"#.to_owned()
            }
            _ => return Ok(()),
        };
        Err(InvalidSetting::new(key, message))
    }
}

fn deserialize(builder: ConfigBuilder<DefaultState>) -> Result<ServerConfig, config::ConfigError> {
    builder.build()?.try_deserialize()
}

fn message_without_key(error: &config::ConfigError) -> String {
    if let config::ConfigError::At { error, .. } = error {
        error.to_string()
    } else if let config::ConfigError::Type { unexpected, expected, .. } = error {
        format!("invalid value: {unexpected}, expected {expected}")
    } else {
        error.to_string()
    }
}

/// Returns the key of each valid setting in `text` and an error for each invalid one, with their
/// byte offsets.
///
/// This uses `toml`'s deserializer, which is strict about types. `config` 0.15 would turn
/// `id = 1.6` into 2 and `id = true` into 1 (`Value::into_uint`).
fn check_file(text: &str) -> Vec<(usize, Result<String, InvalidSetting>)> {
    let offset = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
    let document = match DeTable::parse(text) {
        Ok(document) => document.into_inner(),
        Err(error) => return vec![(offset(&error), Err(InvalidSetting::other(error.message())))],
    };
    let mut results = Vec::new();
    for (section, content) in &document {
        let DeValue::Table(settings) = content.get_ref() else {
            let message =
                format!("unknown key `{section}`; settings belong in a section, such as [listen]");
            results.push((section.span().start, Err(InvalidSetting::other(message))));
            continue;
        };
        for (name, value) in settings {
            let key = format!("{section}.{name}");
            if let Err(error) = check_key(&key) {
                results.push((name.span().start, Err(error)));
                continue;
            }
            let alone = DeValue::Table(DeTable::from_iter([(name.clone(), value.clone())]));
            let alone =
                DeTable::from_iter([(section.clone(), Spanned::new(content.span(), alone))]);
            let alone = toml::Deserializer::from(Spanned::new(content.span(), alone));
            results.push(match ServerConfig::deserialize(alone) {
                Ok(_) => (name.span().start, Ok(key)),
                Err(error) => (offset(&error), Err(InvalidSetting::new(&key, error.message()))),
            });
        }
    }
    results
}

/// Converts a byte offset to a line and column, both starting at 1.
fn line_and_column(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.rsplit('\n').next().unwrap_or_default();
    (before.matches('\n').count() + 1, line.chars().count() + 1)
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(flag) => write!(f, "flag {flag}"),
            Origin::Certificate => f.write_str("node certificate"),
            Origin::OwnMember => f.write_str("cluster.members"),
        }
    }
}
