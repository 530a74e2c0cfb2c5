//! Signs a user in with their browser, which returns to a port on this host (RFC 8252, section
//! 7.3).

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use quorate_api::access::{FinishSignIn, OidcClient, SignInTokens};
use quorate_api::status_codes::Exit;
use quorate_client::Client;
use quorate_oidc::AuthorizationRequest;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::login::LoginArgs;
use crate::error::CliError;
use crate::output::stderr::note;

/// The parameters with which the browser returns (RFC 6749, section 4.1.2).
#[derive(Deserialize)]
struct Callback {
    state: String,
    code: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// Obtains an authorization code from the provider, and has a node exchange it for tokens.
pub(super) async fn sign_in(
    client: &Client,
    provider: &OidcClient,
    args: &LoginArgs,
) -> Result<SignInTokens, CliError> {
    let cannot_listen = |error| {
        CliError::new(Exit::Error, format!("cannot listen for the browser: {error}"))
            .hint("choose another --port")
    };
    let listener = TcpListener::bind(("127.0.0.1", args.port.unwrap_or(0))).await;
    let listener = listener.map_err(cannot_listen)?;
    let redirect_uri = format!("http://{}/callback", listener.local_addr().map_err(cannot_listen)?);
    let request = AuthorizationRequest::new(provider, &redirect_uri).ok_or_else(|| {
        CliError::new(Exit::Error, format!("{} has no valid sign-in page", provider.issuer))
    })?;
    let url = &request.url;
    note(&format!("Sign in at this address, in a browser on this host:\n{url}"));
    if !args.no_browser {
        // Without a browser, the user still has the address.
        let _ = open::that_detached(url.as_str());
    }

    let Callback { code, error, error_description, .. } =
        callback(listener, request.state.clone()).await?;
    let Some(code) = code else {
        let reason = error_description.or(error).unwrap_or_default();
        return Err(CliError::new(Exit::Error, format!("the provider has refused: {reason}")));
    };
    let code_verifier = request.code_verifier.clone();
    let tokens = client.finish_sign_in(&FinishSignIn { code, code_verifier, redirect_uri }).await?;
    if !request.is_answered_by(&tokens.id_token) {
        return Err(CliError::new(
            Exit::Error,
            "the provider's token lacks the nonce of this sign-in",
        ));
    }
    Ok(tokens)
}

/// Waits for the browser. Any page can send requests to the port, but only ours knows `state`.
async fn callback(listener: TcpListener, state: String) -> Result<Callback, CliError> {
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
    tokio::spawn(axum::serve(listener, router.with_state((state, sender))).into_future());
    callbacks.recv().await.ok_or_else(|| CliError::new(Exit::Error, "the browser has not returned"))
}
