//! Single sign-on for a Quorate cluster, with OpenID Connect (ADR 22).
//!
//! Pass [`connect`] to the server as `Integrations::oidc`. A program that signs a user in begins
//! with an [`AuthorizationRequest`].
//!
//! - `authorization`: the address at which a user signs in
//! - `exchange`: fetches tokens from the provider, for a user who signs in
//! - `keys`: fetches the provider's endpoints and public keys
//! - `token`, `signature`: check a token against those keys

mod authorization;
mod exchange;
mod keys;
mod signature;
mod token;

use std::sync::Arc;

use async_trait::async_trait;
use quorate_api::access::SignInTokens;
use quorate_api::problem::ProblemCode;
use quorate_machine::Hash;
use quorate_server::OidcSettings;
use quorate_server::integration::{
    ApiError, IdentityProvider, TokenRequest, VerifiedToken, keys_unavailable, token_refused,
};
use url::Url;

pub use self::authorization::AuthorizationRequest;
use self::exchange::Endpoints;
use self::keys::KeyCache;
use self::token::Token;

type Result<T, E = ApiError> = std::result::Result<T, E>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Creates the client of the provider `issuer`. It sends no request until the server runs it.
pub fn connect(issuer: &str, settings: &OidcSettings) -> Arc<dyn IdentityProvider> {
    let keys = KeyCache::new(settings.max_key_age);
    Arc::new(Provider { issuer: issuer.to_owned(), settings: settings.clone(), keys })
}

struct Provider {
    issuer: String,
    settings: OidcSettings,
    keys: KeyCache,
}

impl Provider {
    async fn endpoints(&self) -> Result<Endpoints> {
        self.keys.get(|_| true).await?.endpoints.clone().ok_or_else(|| {
            let detail = format!("{} does not support interactive sign-in", self.issuer);
            ApiError::new(ProblemCode::Refused, detail, "use a token or a certificate")
        })
    }
}

#[async_trait]
impl IdentityProvider for Provider {
    async fn keep_keys_current(&self) {
        self.keys.run(&self.issuer).await;
    }

    fn failure(&self) -> Option<String> {
        let cause = self.keys.failure()?;
        let effect = match self.keys.current() {
            Some(_) => "Its tokens are accepted until the last keys reach oidc.max_key_age",
            None => "None of its tokens are accepted",
        };
        Some(format!("{}: {cause}. {effect}", self.issuer))
    }

    fn check_key(&self, fingerprint: Hash) -> Result<()> {
        let known = self.keys.current().ok_or_else(keys_unavailable)?;
        if known.keys.iter().any(|key| key.fingerprint == fingerprint) {
            return Ok(());
        }
        Err(token_refused("the provider has withdrawn its key"))
    }

    async fn verify(&self, token: &[u8]) -> Result<VerifiedToken> {
        let refused = |reason: String| token_refused(&reason);
        let token = Token::parse(token).map_err(refused)?;
        let known = self.keys.get(|known| known.keys.iter().any(|key| token.may_use(key))).await?;
        token.verify(&known.keys, &self.issuer, &self.settings).map_err(refused)
    }

    async fn authorization_endpoint(&self) -> Result<Url> {
        Ok(self.endpoints().await?.authorization)
    }

    async fn request_tokens(&self, request: TokenRequest) -> Result<SignInTokens> {
        self.endpoints().await?.request_tokens(&self.settings, request).await
    }
}
