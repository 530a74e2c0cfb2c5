//! All commands and flags. The comments of this file are the text of `--help`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_api::strict::{check_json, json_fault};
use quorate_client::{ClientConfig, ClientTls, Endpoint, Token};
use serde_json::{Map, Value};

use crate::error::CliError;
use crate::output::OutputFormat;

/// Flags that every command takes. Their environment variables are read without `clap`, which would show the flags as required in usage lines.
#[derive(Args, Debug)]
pub(crate) struct GlobalArgs {
    /// Addresses of nodes, separated by commas; every node can answer every command [env: QUORATE_ENDPOINTS] [default: 127.0.0.1:7480]
    #[arg(long, global = true, value_name = "URL,...", help_heading = "Common options")]
    endpoint: Option<String>,
    /// Give up if there is no answer after this time, as in 500ms or 1m [env: QUORATE_TIMEOUT] [default: 10s, for an import 1m, for a backup 10m]
    #[arg(long, global = true, value_parser = duration, value_name = "TIME", help_heading = "Common options")]
    timeout: Option<Duration>,
    /// The directory with the certificates of this client or node; encrypts all connections [env: QUORATE_CERTS]
    #[arg(long, global = true, value_name = "DIR", help_heading = "Common options")]
    certs: Option<PathBuf>,
    /// The format of the results on stdout
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    #[arg(value_name = "FORMAT", help_heading = "Common options")]
    pub(crate) output: OutputFormat,
}

impl GlobalArgs {
    /// The addresses of nodes, separated by commas.
    pub(crate) fn endpoints(&self) -> String {
        let named = self.endpoint.clone().or_else(|| std::env::var("QUORATE_ENDPOINTS").ok());
        named.unwrap_or_else(|| "127.0.0.1:7480".to_owned())
    }

    /// The directory with the certificates.
    pub(crate) fn certs(&self) -> Option<PathBuf> {
        self.certs.clone().or_else(|| {
            std::env::var_os("QUORATE_CERTS").filter(|directory| !directory.is_empty()).map(PathBuf::from)
        })
    }

    /// Builds the client settings (node addresses, certificates and token) from the command-line flags and the environment.
    pub(crate) fn client(&self) -> Result<ClientConfig, CliError> {
        let mut config = ClientConfig::new(Endpoint::parse_list(&self.endpoints())?);
        config.tls = self.certs().as_deref().map(ClientTls::open).transpose()?;
        config.token = Token::from_env()?;
        Ok(config)
    }

    /// The time limit that the user chose, or else `default`.
    pub(crate) fn timeout(&self, default: Duration) -> Result<Duration, CliError> {
        match (self.timeout, std::env::var("QUORATE_TIMEOUT")) {
            (Some(timeout), _) => Ok(timeout),
            (None, Ok(text)) => duration(&text)
                .map_err(|why| CliError::usage(format!("invalid QUORATE_TIMEOUT `{text}`: {why}"))),
            (None, Err(_)) => Ok(default),
        }
    }
}

/// A duration with its unit; a number alone means seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().map(Duration::from_secs);
    match seconds.or_else(|| humantime::parse_duration(text).ok()) {
        Some(time) if !time.is_zero() => Ok(time),
        Some(_) => Err("it must be longer than 0".to_owned()),
        None => Err("write a number and its unit, as in 500ms, 10s or 1m".to_owned()),
    }
}

/// Parses the value of a command-line flag as a JSON object.
pub(crate) fn json_object(flag: &str, text: &str) -> Result<Map<String, Value>, CliError> {
    let object = serde_json::from_str(text).map_err(|error| {
        CliError::usage(format!("{flag} is not a JSON object: {}", json_fault(&error)))
            .hint(format!(r#"write it as in {flag} '{{"owner":"ann"}}'"#))
    })?;
    check_json(text).map_err(|error| CliError::usage(format!("{flag}: {error}")))?;
    Ok(object)
}
