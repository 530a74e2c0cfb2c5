//! Errors in settings.

use std::fmt;

/// One or more invalid settings. Displays as one line per setting.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConfigError {
    /// Every problem that was found. Never empty.
    pub errors: Vec<InvalidSetting>,
}

/// One problem in the settings. Displays as `location: key: message`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct InvalidSetting {
    /// Where the input could not be read: `path:line:column`, an environment variable or a flag.
    pub location: Option<String>,
    /// The setting, such as `listen.api`. `None` for syntax errors and unknown keys.
    pub key: Option<String>,
    /// What is wrong.
    pub message: String,
}

impl ConfigError {
    pub(crate) fn new(key: &str, message: impl fmt::Display) -> Self {
        Self { errors: vec![InvalidSetting::new(key, message)] }
    }

    /// An error that does not belong to one setting.
    pub(crate) fn other(message: impl fmt::Display) -> Self {
        Self { errors: vec![InvalidSetting::other(message)] }
    }

    pub(super) fn unless_empty(errors: Vec<InvalidSetting>) -> Result<(), Self> {
        if errors.is_empty() { Ok(()) } else { Err(Self { errors }) }
    }
}

impl InvalidSetting {
    pub(super) fn new(key: &str, message: impl fmt::Display) -> Self {
        Self { key: Some(key.to_owned()), ..Self::other(message) }
    }

    pub(super) fn other(message: impl fmt::Display) -> Self {
        Self { location: None, key: None, message: message.to_string() }
    }

    pub(super) fn at(self, location: impl fmt::Display) -> Self {
        Self { location: Some(location.to_string()), ..self }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}

impl std::error::Error for ConfigError {}

impl fmt::Display for InvalidSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.iter().chain(&self.key).try_for_each(|prefix| write!(f, "{prefix}: "))?;
        f.write_str(&self.message)
    }
}

/// Returns the message for an integration that is not compiled in. `feature` is its Cargo feature
/// in `quorate-cli`.
pub fn missing(feature: &str) -> String {
    format!(
        "this build lacks the integration `{feature}`; install a package, or build with the default \
         features: `cargo build -p quorate-cli`"
    )
}
