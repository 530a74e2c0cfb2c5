//! The provider's endpoints (OpenID Connect Discovery 1.0) and public keys (RFC 7517).
//!
//! One task fetches them. Requests use its last result, so they go on while the provider is down.
//! Only a token with an unknown key waits for a new fetch, because that is how a rotation shows.

use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Header};
use quorate_api::problem::ProblemCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use crate::error::{ApiError, Result};
use crate::net::url::{Route, root_cause};

/// A key that the provider has withdrawn is accepted for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Anyone can send tokens with unknown keys, and the provider must not suffer from that.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
pub(super) struct Metadata {
    issuer: String,
    jwks_uri: String,
    /// An issuer that serves only programs, such as Kubernetes, has neither endpoint.
    #[serde(default)]
    pub(super) authorization_endpoint: String,
    #[serde(default)]
    pub(super) token_endpoint: String,
}

/// The result of a fetch.
pub(super) struct Known {
    pub(super) metadata: Metadata,
    keys: Vec<(Option<String>, DecodingKey)>,
}

impl Known {
    /// The keys that may have signed a token.
    pub(super) fn keys_for(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        let keys = self.keys.iter().filter(|(id, _)| header.kid.is_none() || *id == header.kid);
        keys.map(|(_, key)| key).filter(|key| key.family() == header.alg.family())
    }
}

#[derive(Default)]
struct State {
    known: Option<Arc<Known>>,
    /// When the last fetch that has ended began.
    started: Option<Instant>,
    has_failed: bool,
}

#[derive(Default)]
pub(super) struct KeyCache {
    state: watch::Sender<State>,
    wanted: Notify,
}

impl KeyCache {
    pub(super) async fn run(&self, issuer: &str) {
        loop {
            let started = Instant::now();
            let fetched = timeout(FETCH_TIMEOUT, fetch(issuer)).await;
            let fetched = fetched.unwrap_or_else(|_| Err("it does not respond".into()));
            let has_failed = fetched.is_err();
            match (&fetched, self.state.borrow().has_failed) {
                (Err(error), false) => {
                    let error = root_cause(&**error);
                    tracing::warn!(issuer, error, "cannot fetch the keys of the OpenID provider");
                }
                (Ok(_), true) => tracing::info!(issuer, "the OpenID provider responds again"),
                (Ok(_), false) | (Err(_), true) => {}
            }
            self.state.send_modify(|state| {
                let known = fetched.ok().map(Arc::new).or(state.known.take());
                *state = State { known, started: Some(started), has_failed };
            });
            sleep(MIN_INTERVAL).await;
            let interval = if has_failed { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            let _ = timeout(interval, self.wanted.notified()).await;
        }
    }

    pub(super) fn current(&self) -> Option<Arc<Known>> {
        self.state.borrow().known.clone()
    }

    /// Returns the last result if it `is_enough`, and otherwise that of a new fetch.
    pub(super) async fn get(&self, is_enough: impl Fn(&Known) -> bool) -> Result<Arc<Known>> {
        if let Some(known) = self.current().filter(|known| is_enough(known)) {
            return Ok(known);
        }
        let asked = Some(Instant::now());
        let mut states = self.state.subscribe();
        self.wanted.notify_one();
        // After a failure, the next attempt would probably only take as long again.
        let state = states.wait_for(|state| state.started >= asked || state.has_failed).await;
        let known = state.ok().filter(|state| !state.has_failed).and_then(|it| it.known.clone());
        known.ok_or_else(|| {
            let hint =
                "try again later, or use a token or a certificate; the node's log has the cause";
            ApiError::new(ProblemCode::NotReady, "this node cannot reach the OpenID provider", hint)
        })
    }
}

async fn fetch(issuer: &str) -> Result<Known, BoxError> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }

    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let metadata: Metadata = get_json(&url).await?;
    if metadata.issuer != issuer {
        return Err(
            format!("it calls itself {:?}; set oidc.issuer to that", metadata.issuer).into()
        );
    }
    let KeySet { keys } = get_json(&metadata.jwks_uri).await?;
    // A key of a kind that is unknown here must not spoil the others (RFC 7517, section 5).
    let keys = keys.into_iter().filter_map(|key| serde_json::from_value::<Jwk>(key).ok());
    let keys = keys.filter(|key| key.common.public_key_use != Some(PublicKeyUse::Encryption));
    let keys =
        keys.filter_map(|key| Some((key.common.key_id.clone(), DecodingKey::from_jwk(&key).ok()?)));
    Ok(Known { metadata, keys: keys.collect() })
}

async fn get_json<T: DeserializeOwned>(url: &str) -> Result<T, BoxError> {
    check_url(url).map_err(|reason| format!("{url} {reason}"))?;
    let http = Route::to(&Url::parse(url)?).client().build()?;
    let mut response = http.get(url).send().await?;
    if !response.status().is_success() {
        return Err(format!("{url} responded {}", response.status()).into());
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_DOCUMENT_BYTES {
            return Err(format!("{url} is too large").into());
        }
    }
    serde_json::from_slice(&body).map_err(|error| format!("{url} is invalid: {error}").into())
}

/// Whoever can change the keys on their way can sign in as anyone.
pub(super) fn check_url(text: &str) -> Result<(), String> {
    let url = Url::parse(text).map_err(|error| format!("is not a URL: {error}"))?;
    if url.scheme() == "https" || (url.scheme() == "http" && Route::to(&url) == Route::Loopback) {
        return Ok(());
    }
    Err("must start with https://".to_owned())
}
