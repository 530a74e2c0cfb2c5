//! `quorate login`: signs a person in with their browser, which returns to a port on this host
//! (RFC 8252, section 7.3). And `quorate logout`.

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use oauth2::{AuthorizationCode, CsrfToken, PkceCodeChallenge, RedirectUrl, Scope};
use quorate_api::access::OidcClient;
use quorate_api::status_codes::Exit;
use quorate_client::{Client, Token};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::context::TIMEOUT;
use crate::error::CliError;
use crate::logins::{self, Login, Logins};
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::stderr::{note, warn};

#[derive(clap::Args, Debug)]
pub(crate) struct LoginArgs {
    /// Only print the address to open
    #[arg(long)]
    no_browser: bool,
    /// The port of the redirect URI http://127.0.0.1:PORT/callback [default: any free one]
    #[arg(long)]
    port: Option<u16>,
}

/// The parameters with which the browser returns (RFC 6749, section 4.1.2).
#[derive(Deserialize)]
struct Callback {
    state: String,
    code: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

pub(crate) async fn login(
    output: &mut Output,
    global: &GlobalArgs,
    args: &LoginArgs,
) -> Result<Exit, CliError> {
    let mut config = global.client_without_token()?.with_call_timeout(global.timeout(TIMEOUT)?);
    let Some(provider) = Client::new(config.clone())?.sign_in_settings().await?.oidc else {
        return Err(CliError::new(Exit::Error, "this cluster has no single sign-on")
            .hint("set oidc.issuer on its nodes, or use a token from `quorate token create`"));
    };
    let login = sign_in(provider, args).await?;

    // A token that the cluster refuses would only make all later commands fail.
    config.token = Some(Token::parse(&login.id_token)?);
    let access = Client::new(config.clone())?.access().await?;
    Logins::lock()?.insert(&config.endpoints, login)?;
    if Token::from_env()?.is_some() {
        warn("QUORATE_TOKEN is set, and takes precedence over this session");
    }
    if !output.is_table() {
        return output.value(&access).map(|()| Exit::Ok);
    }
    let name = access.display_name.or(access.name).unwrap_or_default();
    output.line(&format!("signed in as {name}, with the roles: {}", access.roles.join(", ")))?;
    Ok(Exit::Ok)
}

pub(crate) fn logout(output: &mut Output, global: &GlobalArgs) -> Result<Exit, CliError> {
    let was_signed_in = Logins::lock()?.remove(&global.client_without_token()?.endpoints)?;
    if output.is_table() {
        output.line(if was_signed_in { "signed out" } else { "you were not signed in" })?;
    } else {
        output.value(&serde_json::json!({ "was_signed_in": was_signed_in }))?;
    }
    Ok(Exit::Ok)
}

/// Runs the authorization code flow with PKCE (RFC 7636).
async fn sign_in(provider: OidcClient, args: &LoginArgs) -> Result<Login, CliError> {
    let cannot_listen = |error| {
        CliError::new(Exit::Error, format!("cannot listen for the browser: {error}"))
            .hint("choose another --port")
    };
    let listener = TcpListener::bind(("127.0.0.1", args.port.unwrap_or(0))).await;
    let listener = listener.map_err(cannot_listen)?;
    let redirect = format!("http://{}/callback", listener.local_addr().map_err(cannot_listen)?);
    let redirect = RedirectUrl::new(redirect).map_err(|error| logins::failed(&error))?;
    let client = logins::oauth_client(&provider)?.set_redirect_uri(redirect);

    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    let scopes = provider.scopes.iter().cloned().map(Scope::new);
    let mut request = client.authorize_url(CsrfToken::new_random).add_scopes(scopes);
    // Otherwise the provider may ignore the scope (OpenID Connect Core 1.0, section 11).
    if provider.scopes.iter().any(|scope| scope == "offline_access") {
        request = request.add_extra_param("prompt", "consent");
    }
    let (url, state) = request.set_pkce_challenge(challenge).url();
    note(&format!("Sign in at this address, in a browser on this host:\n{url}"));
    if !args.no_browser {
        // Without a browser, the user still has the address.
        let _ = open::that_detached(url.as_str());
    }

    let Callback { code, error, error_description, .. } = callback(listener, state).await?;
    let Some(code) = code else {
        let reason = error_description.or(error).unwrap_or_default();
        return Err(CliError::new(Exit::Error, format!("the provider has refused: {reason}")));
    };
    let request = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
    let tokens = request.request_async(&logins::send).await;
    Login::new(provider, &tokens.map_err(|error| logins::failed(&error))?)
}

/// Waits for the browser. Any page can send requests to the port, but only ours knows `state`.
async fn callback(listener: TcpListener, state: CsrfToken) -> Result<Callback, CliError> {
    let respond = async |State((state, sender)): State<(String, mpsc::Sender<Callback>)>,
                         Query(callback): Query<Callback>| {
        if callback.state != state {
            return (StatusCode::BAD_REQUEST, "This is not the sign-in that Quorate has started.");
        }
        let _ = sender.try_send(callback);
        (StatusCode::OK, "You can close this page, and return to your terminal.")
    };
    let (sender, mut callbacks) = mpsc::channel(1);
    let router = Router::new().route("/callback", get(respond));
    tokio::spawn(
        axum::serve(listener, router.with_state((state.into_secret(), sender))).into_future(),
    );
    callbacks.recv().await.ok_or_else(|| CliError::new(Exit::Error, "the browser has not returned"))
}
