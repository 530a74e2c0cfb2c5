//! Global flags and shared value parsers.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use quorate_api::strict::{check_json, json_error_message};
use quorate_client::{ClientConfig, ClientTls, Endpoint, Token};
use serde_json::{Map, Value};

use crate::error::CliError;
use crate::named_contexts::{self, NamedContext, NamedContexts};
use crate::output::OutputFormat;
use crate::output::stderr::warn;
use crate::{config_file, logins};

const LOCAL: &str = "127.0.0.1:7480";

/// Flags that every command accepts. The environment variables are read by hand, because clap would
/// show such flags as required in usage lines.
#[derive(Args, Debug)]
pub(crate) struct GlobalArgs {
    /// Comma-separated node addresses [env: QUORATE_ENDPOINTS] [default: 127.0.0.1:7480]
    #[arg(long, global = true, value_name = "URL,...", help_heading = "Global options")]
    pub(crate) endpoint: Option<String>,
    /// Connect with the settings of this context [env: QUORATE_CONTEXT] [default: the current one]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Global options")]
    use_context: Option<String>,
    /// Fail unless the cluster has this name [env: QUORATE_EXPECT_CLUSTER]
    #[arg(long, global = true, value_name = "NAME", help_heading = "Global options")]
    pub(crate) expect_cluster: Option<String>,
    /// How long to keep trying, e.g. 500ms or 1m [env: QUORATE_TIMEOUT] [default: 10s;
    /// import: 1m; backup: 10m]
    #[arg(long, global = true, value_parser = duration, value_name = "DURATION", help_heading = "Global options")]
    timeout: Option<Duration>,
    /// Directory with this client's or node's certificates; enables TLS [env: QUORATE_CERTS]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Global options")]
    pub(crate) certs: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    #[arg(value_name = "FORMAT", help_heading = "Global options")]
    pub(crate) output: OutputFormat,
    #[arg(skip)]
    named_context: OnceLock<Option<NamedContext>>,
}

impl GlobalArgs {
    /// The certificates from the flag or the environment. A node never uses those of a context.
    pub(crate) fn certs(&self) -> Option<PathBuf> {
        self.certs.clone().or_else(|| variable("QUORATE_CERTS").map(PathBuf::from))
    }

    /// The context of this command, if it has one. It is read only once, because another command
    /// may change the current context.
    fn context(&self) -> Result<Option<&NamedContext>, CliError> {
        if let Some(context) = self.named_context.get() {
            return Ok(context.as_ref());
        }
        let selected = self.select_context()?;
        Ok(self.named_context.get_or_init(|| selected).as_ref())
    }

    /// Flags take precedence over variables, and variables over the current context.
    fn select_context(&self) -> Result<Option<NamedContext>, CliError> {
        // An empty value counts, so that a script with an unset variable does not reach the current
        // context.
        let has_endpoints = std::env::var_os("QUORATE_ENDPOINTS").is_some();
        let conflict = |names| Err(CliError::usage(format!("{names} exclude each other")));
        let name = match (&self.use_context, &self.endpoint) {
            (Some(_), Some(_)) => return conflict("--use-context and --endpoint"),
            (Some(name), None) => Some(name.clone()),
            (None, Some(_)) => return Ok(None),
            (None, None) => match (text_variable("QUORATE_CONTEXT"), has_endpoints) {
                (Some(_), true) => return conflict("QUORATE_CONTEXT and QUORATE_ENDPOINTS"),
                (None, true) => return Ok(None),
                (_, false) => std::env::var("QUORATE_CONTEXT").ok(),
            },
        };
        let saved: NamedContexts = config_file::read(named_contexts::FILE)?;
        let Some(name) = name.or_else(|| saved.current.clone()) else { return Ok(None) };
        for ignored in ["QUORATE_TOKEN", "QUORATE_CERTS"] {
            if !has_endpoints && variable(ignored).is_some() {
                warn(&format!("{ignored} is ignored, because the context {name} is in use"));
            }
        }
        saved.get(&name).cloned().map(Some)
    }

    /// The settings of the context, or else of the environment, with those of the flags. The two
    /// sources are never mixed, so that credentials go only to the endpoints that they belong to.
    fn connection(&self) -> Result<NamedContext, CliError> {
        let base = self.context()?.cloned().unwrap_or_else(|| NamedContext {
            endpoints: std::env::var("QUORATE_ENDPOINTS").unwrap_or_else(|_| LOCAL.to_owned()),
            expect_cluster: None,
            certs: self.certs(),
            token_file: None,
        });
        // The expected name is a safeguard, so the variable also applies to a context.
        let expected =
            self.expect_cluster.clone().or_else(|| text_variable("QUORATE_EXPECT_CLUSTER"));
        Ok(NamedContext {
            endpoints: self.endpoint.clone().unwrap_or(base.endpoints),
            expect_cluster: expected.or(base.expect_cluster),
            certs: self.certs.clone().or(base.certs),
            token_file: base.token_file,
        })
    }

    /// The token from the file of the context, or without a context from the environment.
    pub(crate) fn token(&self) -> Result<Option<String>, CliError> {
        let Some(context) = self.context()? else { return Ok(text_variable("QUORATE_TOKEN")) };
        let Some(path) = &context.token_file else { return Ok(None) };
        let text =
            std::fs::read_to_string(path).map_err(|error| CliError::file(path, "read", &error))?;
        Ok(Some(text.trim().to_owned()))
    }

    /// The variables with which the clients in a child process connect as this command does.
    pub(crate) fn child_variables(&self) -> Result<Vec<(&'static str, OsString)>, CliError> {
        let NamedContext { endpoints, expect_cluster, certs, .. } = self.connection()?;
        Ok(vec![
            ("QUORATE_CONTEXT", OsString::new()),
            ("QUORATE_ENDPOINTS", endpoints.into()),
            ("QUORATE_EXPECT_CLUSTER", expect_cluster.unwrap_or_default().into()),
            ("QUORATE_CERTS", certs.unwrap_or_default().into()),
            ("QUORATE_TOKEN", self.token()?.unwrap_or_default().into()),
        ])
    }

    /// The client configuration, with the given token or else that of the saved login.
    pub(crate) fn client(&self) -> Result<ClientConfig, CliError> {
        let mut config = self.client_without_token()?;
        let token = self.token()?.as_deref().map(Token::parse).transpose()?;
        config.token = token.or_else(|| logins::token(&config));
        Ok(config)
    }

    pub(crate) fn client_without_token(&self) -> Result<ClientConfig, CliError> {
        let NamedContext { endpoints, expect_cluster, certs, .. } = self.connection()?;
        let mut config = ClientConfig::new(Endpoint::parse_list(&endpoints)?);
        config.expect_cluster = expect_cluster;
        config.tls = certs.as_deref().map(ClientTls::open).transpose()?;
        Ok(match self.given_timeout()? {
            Some(timeout) => config.with_retry_timeout(timeout),
            // The limit on attempts ends a command quickly if no cluster is running.
            None => config,
        })
    }

    /// The timeout from the flag or the environment, or else `default`.
    pub(crate) fn timeout(&self, default: Duration) -> Result<Duration, CliError> {
        Ok(self.given_timeout()?.unwrap_or(default))
    }

    fn given_timeout(&self) -> Result<Option<Duration>, CliError> {
        match (self.timeout, std::env::var("QUORATE_TIMEOUT")) {
            (None, Ok(text)) => duration(&text).map(Some).map_err(|reason| {
                CliError::usage(format!("invalid QUORATE_TIMEOUT `{text}`: {reason}"))
            }),
            (timeout, _) => Ok(timeout),
        }
    }
}

/// Reads an environment variable. An empty one counts as unset.
pub(crate) fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn text_variable(name: &str) -> Option<String> {
    variable(name).map(|value| value.to_string_lossy().into_owned())
}

/// Parses a positive duration. A bare number means seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    match seconds.or_else(|| humantime::parse_duration(text).ok()) {
        Some(time) if !time.is_zero() => Ok(time),
        Some(_) => Err("must be greater than zero".to_owned()),
        None => Err("expected a duration such as 500ms, 10s or 1m".to_owned()),
    }
}

/// Parses the value of a command-line flag as a JSON object.
pub(crate) fn json_object(flag: &str, text: &str) -> Result<Map<String, Value>, CliError> {
    let object = serde_json::from_str(text).map_err(|error| {
        CliError::usage(format!("{flag} is not a JSON object: {}", json_error_message(&error)))
            .hint(format!(r#"for example: {flag} '{{"owner":"ann"}}'"#))
    })?;
    check_json(text).map_err(|error| CliError::usage(format!("{flag}: {error}")))?;
    Ok(object)
}
