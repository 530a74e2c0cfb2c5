//! The first step of the authorization code flow (OpenID Connect Core 1.0, section 3.1.2.1).

use oauth2::basic::BasicClient;
use oauth2::{AuthUrl, ClientId, CsrfToken, PkceCodeChallenge, RedirectUrl, Scope};
use quorate_api::access::OidcClient;
use url::Url;

use crate::token::unverified_claims;

/// The address at which a user signs in, and the secrets that tie the result to it.
#[expect(missing_debug_implementations, reason = "it holds secrets")]
pub struct AuthorizationRequest {
    /// The address to open in a browser.
    pub url: Url,
    /// The value of `state` with which the browser must return.
    pub state: String,
    /// The secret behind the PKCE challenge (RFC 7636).
    pub code_verifier: String,
    nonce: String,
}

impl AuthorizationRequest {
    /// Creates a request with new secrets. Returns `None` if `redirect_uri` is not a URL, or if the
    /// provider's sign-in page is not an HTTP one.
    pub fn new(provider: &OidcClient, redirect_uri: &str) -> Option<AuthorizationRequest> {
        // The system would open any other kind of URL with some other program than a browser.
        let endpoint = AuthUrl::new(provider.authorization_endpoint.clone()).ok();
        let endpoint = endpoint.filter(|it| matches!(it.url().scheme(), "http" | "https"))?;
        let client = BasicClient::new(ClientId::new(provider.client_id.clone()))
            .set_auth_uri(endpoint)
            .set_redirect_uri(RedirectUrl::new(redirect_uri.to_owned()).ok()?);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        // The nonce is optional in this flow, but Glewlwyd 2.7 requires it.
        let nonce = CsrfToken::new_random().into_secret();
        let (url, state) = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(provider.scopes.iter().cloned().map(Scope::new))
            .add_extra_param("nonce", nonce.clone())
            .set_pkce_challenge(challenge)
            .url();
        Some(AuthorizationRequest {
            url,
            state: state.into_secret(),
            code_verifier: verifier.into_secret(),
            nonce,
        })
    }

    /// Returns whether an ID token has the nonce of this request. The cluster checks its signature.
    pub fn is_answered_by(&self, id_token: &str) -> bool {
        unverified_claims(id_token.as_bytes()).is_ok_and(|claims| claims["nonce"] == *self.nonce)
    }
}
