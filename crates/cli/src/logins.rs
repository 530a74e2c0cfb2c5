//! The logins that `quorate login` has saved, and their renewal.
//!
//! A login belongs to the endpoints that it was created with, and its token goes to no others.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use etcetera::BaseStrategy as _;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
    BasicTokenType,
};
use oauth2::{
    AuthUrl, ClientId, EndpointNotSet, EndpointSet, ExtraTokenFields, HttpRequest, HttpResponse,
    RefreshToken, StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use quorate_api::access::OidcClient;
use quorate_api::status_codes::Exit;
use quorate_client::{Endpoint, Token};
use serde::{Deserialize, Serialize};

use crate::error::CliError;
use crate::output::stderr::warn;

/// A token is renewed this long before it expires, so that it outlasts a command.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Login {
    provider: OidcClient,
    pub(crate) id_token: String,
    refresh_token: Option<RefreshToken>,
}

/// What OpenID Connect adds to the token response of OAuth.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type OAuthClient<Endpoint> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    Endpoint,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    Endpoint,
>;

impl Login {
    pub(crate) fn new(provider: OidcClient, tokens: &Tokens) -> Result<Login, CliError> {
        let id_token = tokens.extra_fields().id_token.clone();
        let id_token = id_token
            .ok_or_else(|| CliError::new(Exit::Error, "the provider has sent no ID token"))?;
        Ok(Login { provider, id_token, refresh_token: tokens.refresh_token().cloned() })
    }

    /// How long the token is still valid. The cluster verifies it, so this only reads the claim.
    fn time_left(&self) -> Option<Duration> {
        let claims = BASE64_URL_SAFE_NO_PAD.decode(self.id_token.split('.').nth(1)?).ok()?;
        let expires = serde_json::from_slice::<serde_json::Value>(&claims).ok()?["exp"].as_f64()?;
        let now = SystemTime::UNIX_EPOCH.elapsed().ok()?;
        Duration::try_from_secs_f64(expires).ok()?.checked_sub(now)
    }

    async fn renew(&self, refresh_token: &RefreshToken) -> Result<Login, CliError> {
        let client = oauth_client(&self.provider)?;
        let tokens = client.exchange_refresh_token(refresh_token).request_async(&send).await;
        let mut renewed =
            Login::new(self.provider.clone(), &tokens.map_err(|error| failed(&error))?)?;
        renewed.refresh_token.get_or_insert_with(|| refresh_token.clone());
        Ok(renewed)
    }
}

#[derive(Serialize, Deserialize)]
struct Saved {
    endpoints: Vec<String>,
    #[serde(flatten)]
    login: Login,
}

impl Saved {
    fn has(&self, endpoint: &Endpoint) -> bool {
        self.endpoints.iter().any(|own| own == endpoint.authority())
    }
}

/// The file with all logins. It is locked, because a refresh token may be good for only one use.
pub(crate) struct Logins {
    path: PathBuf,
    all: Vec<Saved>,
    _lock: File,
}

impl Logins {
    pub(crate) fn lock() -> Result<Logins, CliError> {
        let path =
            path().ok_or_else(|| CliError::new(Exit::Error, "you have no home directory"))?;
        let read = || {
            let directory = path.parent().unwrap_or(&path);
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            let lock = File::open(directory)?;
            lock.lock()?;
            let all = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                bytes => serde_json::from_slice(&bytes?)?,
            };
            Ok(Logins { path: path.clone(), all, _lock: lock })
        };
        read().map_err(|error| CliError::file(&path, "read", &error))
    }

    pub(crate) fn insert(&mut self, endpoints: &[Endpoint], login: Login) -> Result<(), CliError> {
        self.remove(endpoints)?;
        let endpoints = endpoints.iter().map(|it| it.authority().to_owned()).collect();
        self.all.push(Saved { endpoints, login });
        self.save()
    }

    /// Returns whether any of the endpoints had a login.
    pub(crate) fn remove(&mut self, endpoints: &[Endpoint]) -> Result<bool, CliError> {
        let len = self.all.len();
        self.all.retain(|saved| !endpoints.iter().any(|endpoint| saved.has(endpoint)));
        self.save().map(|()| self.all.len() < len)
    }

    fn save(&self) -> Result<(), CliError> {
        let write = || {
            // Only its owner can read a temporary file.
            let mut file =
                tempfile::NamedTempFile::new_in(self.path.parent().unwrap_or(&self.path))?;
            file.write_all(&serde_json::to_vec_pretty(&self.all)?)?;
            file.as_file().sync_all()?;
            file.persist(&self.path).map(drop).map_err(io::Error::from)
        };
        write().map_err(|error| CliError::file(&self.path, "write", &error))
    }

    fn token(&mut self, endpoints: &[Endpoint]) -> Result<Option<Token>, CliError> {
        let covers_all = |saved: &Saved| endpoints.iter().all(|endpoint| saved.has(endpoint));
        let Some(at) = self.all.iter().position(covers_all) else { return Ok(None) };
        let login = &self.all[at].login;
        if login.time_left().is_none_or(|left| left < RENEWAL_MARGIN)
            && let Some(refresh_token) = &login.refresh_token
        {
            match block_on(login.renew(refresh_token)) {
                Ok(renewed) => {
                    self.all[at].login = renewed;
                    self.save()?;
                }
                Err(error) => warn(&format!("cannot renew your session: {}", error.message)),
            }
        }
        let login = &self.all[at].login;
        if login.time_left().is_none() {
            return Err(CliError::new(
                Exit::Error,
                "your session has expired; run `quorate login`",
            ));
        }
        Ok(Some(Token::parse(&login.id_token)?))
    }
}

/// Returns the token of the login for `endpoints`. A login that cannot be used is only worth a
/// warning, because the command may still work with a client certificate.
pub(crate) fn token(endpoints: &[Endpoint]) -> Option<Token> {
    path().filter(|path| path.exists())?;
    let token = Logins::lock().and_then(|mut logins| logins.token(endpoints));
    token.inspect_err(|error| warn(&error.message)).ok().flatten()
}

fn path() -> Option<PathBuf> {
    Some(etcetera::choose_base_strategy().ok()?.config_dir().join("quorate/sessions.json"))
}

/// Clients are configured in synchronous code, on a thread that cannot block on its own runtime.
fn block_on(
    renewal: impl Future<Output = Result<Login, CliError>> + Send,
) -> Result<Login, CliError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| failed(&error))?.block_on(renewal)
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(crate) fn oauth_client(provider: &OidcClient) -> Result<OAuthClient<EndpointSet>, CliError> {
    let authorization = AuthUrl::new(provider.authorization_endpoint.clone());
    let authorization = authorization.ok().filter(|it| it.url().scheme().starts_with("http"));
    let endpoints = authorization.zip(TokenUrl::new(provider.token_endpoint.clone()).ok());
    let (authorization, token) = endpoints.ok_or_else(|| {
        CliError::new(Exit::Error, format!("{} does not let people sign in", provider.issuer))
    })?;
    let client = OAuthClient::<EndpointNotSet>::new(ClientId::new(provider.client_id.clone()));
    Ok(client.set_auth_uri(authorization).set_token_uri(token))
}

/// Sends a request to the provider. `oauth2` comes with an adapter only for an older `reqwest`.
pub(crate) async fn send(request: HttpRequest) -> Result<HttpResponse, reqwest::Error> {
    quorate_tls::install_default_provider();
    let http = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let response = http.timeout(PROVIDER_TIMEOUT).build()?.execute(request.try_into()?).await?;
    let mut converted = HttpResponse::default();
    *converted.status_mut() = response.status();
    *converted.headers_mut() = response.headers().clone();
    *converted.body_mut() = response.bytes().await?.into();
    Ok(converted)
}

pub(crate) fn failed(error: &(dyn std::error::Error + 'static)) -> CliError {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    let cause = chain.last().unwrap_or(error);
    CliError::new(Exit::Error, format!("the request to the provider has failed: {cause}"))
}
