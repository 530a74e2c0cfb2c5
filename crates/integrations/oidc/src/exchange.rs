//! Gets tokens from the provider for the console and the CLI, so that neither needs the client
//! secret (ADR 22).
//!
//! Callers are anonymous. So a node builds each request itself, offers only the two grants that
//! need a credential of a user, and never returns the access token, which may grant access to other
//! services.

use std::io;
use std::time::Duration;

use oauth2::basic::{
    BasicErrorResponse, BasicRequestTokenError, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthorizationCode, ClientId, ClientSecret, EndpointNotSet, EndpointSet, ExtraTokenFields,
    HttpRequest, HttpResponse, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError,
    StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use quorate_api::access::SignInTokens;
use quorate_api::problem::ProblemCode;
use quorate_server::OidcSettings;
use quorate_server::integration::{
    ApiError, Route, TokenRequest, exchange_failed, root_cause, secure_url,
};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use url::Url;

use super::keys::read_body;
use super::{BoxError, Result};

/// It ends before the server stops waiting, so that a node that is cut off knows that it sent nothing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// What OpenID Connect adds to the token response of OAuth.
#[derive(Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type OAuthClient<TokenEndpoint> = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    TokenEndpoint,
>;

/// Where users sign in.
#[derive(Clone)]
pub(super) struct Endpoints {
    pub(super) authorization: Url,
    token: Url,
    http: reqwest::Client,
}

impl Endpoints {
    pub(super) fn new(authorization: &str, token: &str) -> Result<Endpoints, BoxError> {
        let token = secure_url(token)?;
        let http = Route::to(&token).client().connect_timeout(CONNECT_TIMEOUT).build()?;
        Ok(Endpoints { authorization: secure_url(authorization)?, token, http })
    }

    pub(super) async fn request_tokens(
        self,
        settings: &OidcSettings,
        request: TokenRequest,
    ) -> Result<SignInTokens> {
        let client = oauth_client(settings, self.token);
        let send = move |request| send(self.http.clone(), request);
        match request {
            TokenRequest::Code(request) => {
                let redirect = RedirectUrl::new(request.redirect_uri).map_err(|_| {
                    let hint = "send the value of the authorization request";
                    ApiError::new(ProblemCode::InvalidArgument, "redirect_uri is not a URL", hint)
                })?;
                let client = client.set_redirect_uri(redirect);
                let exchange = client
                    .exchange_code(AuthorizationCode::new(request.code))
                    .set_pkce_verifier(PkceCodeVerifier::new(request.code_verifier));
                sign_in_tokens(exchange.request_async(&send).await)
            }
            TokenRequest::Refresh(text) => {
                let refresh_token = RefreshToken::new(text);
                let exchange = client.exchange_refresh_token(&refresh_token);
                let mut tokens = sign_in_tokens(exchange.request_async(&send).await)?;
                // Without a new refresh token, the old one stays valid (RFC 6749, section 6).
                tokens.refresh_token.get_or_insert(refresh_token.into_secret());
                Ok(tokens)
            }
        }
    }
}

/// Sends a secret with HTTP Basic, which all providers must support (RFC 6749, section 2.3.1).
fn oauth_client(settings: &OidcSettings, token_endpoint: Url) -> OAuthClient<EndpointSet> {
    let mut client = OAuthClient::<EndpointNotSet>::new(ClientId::new(settings.client_id.clone()));
    if let Some(secret) = &settings.client_secret {
        client = client.set_client_secret(ClientSecret::new(secret.clone()));
    }
    client.set_token_uri(TokenUrl::from_url(token_endpoint))
}

fn sign_in_tokens(
    response: Result<Tokens, BasicRequestTokenError<io::Error>>,
) -> Result<SignInTokens> {
    let tokens = match response {
        Ok(tokens) => tokens,
        Err(RequestTokenError::ServerResponse(refusal)) => return Err(refused(&refusal)),
        Err(RequestTokenError::Request(error)) if error.kind() == io::ErrorKind::NotConnected => {
            return Err(not_sent(&root_cause(&error)));
        }
        Err(error) => return Err(exchange_failed(&root_cause(&error))),
    };
    let id_token = tokens.extra_fields().id_token.clone().ok_or_else(|| {
        let detail = "the provider has sent no ID token";
        ApiError::new(ProblemCode::Unauthenticated, detail, "sign in again")
    })?;
    let refresh_token = tokens.refresh_token().map(|token| token.secret().clone());
    Ok(SignInTokens { id_token, refresh_token })
}

/// Sends a request to the provider. `oauth2` comes with an adapter only for an older `reqwest`.
/// Fails with `NotConnected` only if nothing was sent.
async fn send(http: reqwest::Client, request: HttpRequest) -> io::Result<HttpResponse> {
    let request = request.try_into().map_err(io::Error::other)?;
    let response = http.execute(request).await.map_err(|error| {
        let kind =
            if error.is_connect() { io::ErrorKind::NotConnected } else { io::ErrorKind::Other };
        io::Error::new(kind, error)
    })?;
    let status = response.status();
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return Err(io::Error::other(format!("it responded {status}")));
    }
    let mut converted = HttpResponse::default();
    *converted.status_mut() = status;
    *converted.headers_mut() = response.headers().clone();
    *converted.body_mut() = read_body(response).await.map_err(io::Error::other)?;
    Ok(converted)
}

/// Only `invalid_grant` is about the user. Providers disagree on the code for a wrong secret.
fn refused(refusal: &BasicErrorResponse) -> ApiError {
    let hint = match refusal.error().as_ref() {
        "invalid_grant" => "sign in again",
        _ => {
            "ask an operator to check oidc.client_id and oidc.client_secret, which may have expired"
        }
    };
    ApiError::new(
        ProblemCode::Unauthenticated,
        format!("the provider has refused: {refusal}"),
        hint,
    )
}

fn not_sent(cause: &str) -> ApiError {
    let detail = format!("cannot connect to the OpenID provider: {cause}");
    ApiError::new(ProblemCode::NotReady, detail, "try again later, or use a token or a certificate")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_found_no_connection_may_be_retried() {
        let url = "https://127.0.0.1:1/";
        let request = TokenRequest::Refresh("token".to_owned());
        let result = Endpoints::new(url, url)
            .unwrap()
            .request_tokens(&OidcSettings::default(), request)
            .await;
        assert_eq!(result.unwrap_err().code(), ProblemCode::NotReady);
    }
}
