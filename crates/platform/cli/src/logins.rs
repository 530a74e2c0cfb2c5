//! The logins that `quorate login` has saved, and their renewal.
//!
//! A login belongs to the endpoints that it was created with, and its token goes to no others.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_api::access::SignInTokens;
use quorate_api::status_codes::Exit;
use quorate_client::{Client, ClientConfig, ConfigError, Endpoint, Token};
use serde::{Deserialize, Serialize};

use crate::config_file::{self, ConfigFile};
use crate::error::CliError;
use crate::output::stderr::warn;

const FILE: &str = "sessions.json";
/// A token is renewed this long before it expires, so that it outlasts a command.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Saved {
    endpoints: Vec<String>,
    #[serde(flatten)]
    login: SignInTokens,
}

impl Saved {
    fn has(&self, endpoint: &Endpoint) -> bool {
        self.endpoints.iter().any(|own| own == endpoint.authority())
    }
}

/// The file with all logins. It is locked, because a refresh token may be good for only one use.
pub(crate) struct Logins(ConfigFile<Vec<Saved>>);

impl Logins {
    pub(crate) fn lock() -> Result<Logins, CliError> {
        ConfigFile::lock(FILE).map(Logins)
    }

    pub(crate) fn insert(
        &mut self,
        endpoints: &[Endpoint],
        login: SignInTokens,
    ) -> Result<(), CliError> {
        self.remove(endpoints)?;
        let endpoints = endpoints.iter().map(|it| it.authority().to_owned()).collect();
        self.0.content.push(Saved { endpoints, login });
        self.0.save()
    }

    /// Returns whether any of the endpoints had a login.
    pub(crate) fn remove(&mut self, endpoints: &[Endpoint]) -> Result<bool, CliError> {
        let len = self.0.content.len();
        self.0.content.retain(|saved| !endpoints.iter().any(|endpoint| saved.has(endpoint)));
        self.0.save().map(|()| self.0.content.len() < len)
    }

    fn token(&mut self, config: &ClientConfig) -> Result<Option<Token>, CliError> {
        let covers_all =
            |saved: &Saved| config.endpoints.iter().all(|endpoint| saved.has(endpoint));
        let Some(at) = self.0.content.iter().position(covers_all) else { return Ok(None) };
        let login = &self.0.content[at].login;
        if time_left(login).is_none_or(|left| left < RENEWAL_MARGIN)
            && let Some(refresh_token) = &login.refresh_token
        {
            match renew(config, refresh_token) {
                Ok(renewed) => {
                    self.0.content[at].login = renewed;
                    self.0.save()?;
                }
                Err(error) => warn(&format!("cannot renew your session: {}", error.message)),
            }
        }
        let login = &self.0.content[at].login;
        if time_left(login).is_none() {
            return Err(CliError::new(
                Exit::Error,
                "your session has expired; run `quorate login`",
            ));
        }
        Ok(Some(Token::parse(&login.id_token)?))
    }
}

/// Returns the token of the login for the endpoints of `config`. A login that cannot be used is
/// only worth a warning, because the command may still work with a client certificate.
pub(crate) fn token(config: &ClientConfig) -> Option<Token> {
    config_file::find(FILE)?;
    let token = Logins::lock().and_then(|mut logins| logins.token(config));
    token.inspect_err(|error| warn(&error.message)).ok().flatten()
}

/// How long the token is still valid. The cluster verifies it, so this only reads the claim.
fn time_left(login: &SignInTokens) -> Option<Duration> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(login.id_token.split('.').nth(1)?).ok()?;
    let expires = serde_json::from_slice::<serde_json::Value>(&claims).ok()?["exp"].as_f64()?;
    let now = SystemTime::UNIX_EPOCH.elapsed().ok()?;
    Duration::try_from_secs_f64(expires).ok()?.checked_sub(now)
}

fn renew(config: &ClientConfig, refresh_token: &str) -> Result<SignInTokens, CliError> {
    let renewal = async {
        let client = sign_in_client(config.clone().with_call_timeout(RENEWAL_TIMEOUT))?;
        Ok(client.refresh_sign_in(refresh_token).await?)
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| CliError::new(Exit::Error, error.to_string()))?.block_on(renewal)
    };
    // Clients are configured in synchronous code, on a thread that cannot block on its own runtime.
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns a client for codes and refresh tokens, which need TLS as much as a bearer token does.
pub(crate) fn sign_in_client(config: ClientConfig) -> Result<Client, ConfigError> {
    match config.endpoints.iter().find(|endpoint| endpoint.is_insecure(config.tls.is_some())) {
        Some(endpoint) => Err(ConfigError::InsecureToken(endpoint.to_string())),
        None => Client::new(config),
    }
}
