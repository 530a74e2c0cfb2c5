//! The provider's endpoints (OpenID Connect Discovery 1.0) and public keys (RFC 7517).
//!
//! One task fetches them. Requests use its last result, so they continue while the provider is
//! down, up to `oidc.max_key_age`. Only a token with an unknown key waits for a new fetch, because
//! that is how a rotation shows.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use quorate_machine::Hash;
use quorate_server::integration::{
    DISCOVERY_PATH, Route, keys_unavailable, root_cause, secure_url,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::exchange::Endpoints;
use super::{BoxError, Result};

/// While the provider responds, a key that it has withdrawn is accepted for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Anyone can send tokens with unknown keys, and the provider must not suffer from that.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
}

pub(super) struct Key {
    pub(super) id: Option<String>,
    /// Identifies the key from one fetch to the next. An id is optional, and may be reused.
    pub(super) fingerprint: Hash,
    pub(super) public: DecodingKey,
}

impl Key {
    /// A key of a kind that is unknown here must not spoil the others (RFC 7517, section 5).
    fn parse(json: Value) -> Option<Key> {
        let jwk = serde_json::from_value::<Jwk>(json).ok();
        let jwk = jwk.filter(|jwk| jwk.common.public_key_use != Some(PublicKeyUse::Encryption))?;
        Some(Key {
            fingerprint: Hash::of(&[&serde_json::to_vec(&jwk.algorithm).ok()?]),
            public: DecodingKey::from_jwk(&jwk).ok()?,
            id: jwk.common.key_id,
        })
    }
}

/// The result of a fetch.
pub(super) struct Known {
    /// An issuer that serves only programs, such as Kubernetes, has none.
    pub(super) endpoints: Option<Endpoints>,
    pub(super) keys: Vec<Key>,
    fetched: Instant,
}

#[derive(Default)]
struct State {
    known: Option<Arc<Known>>,
    /// When the last fetch that has ended began.
    started: Option<Instant>,
    /// Why that fetch has failed.
    failure: Option<String>,
}

pub(super) struct KeyCache {
    state: watch::Sender<State>,
    wanted: Notify,
    max_age: Duration,
}

impl KeyCache {
    pub(super) fn new(max_age: Duration) -> KeyCache {
        KeyCache { state: watch::Sender::default(), wanted: Notify::new(), max_age }
    }

    pub(super) async fn run(&self, issuer: &str) {
        loop {
            let started = Instant::now();
            let fetched = timeout(FETCH_TIMEOUT, fetch(issuer)).await;
            let fetched = fetched.unwrap_or_else(|_| Err("it does not respond".into()));
            let failure = fetched.as_ref().err().map(|error| root_cause(&**error));
            if failure != self.failure() {
                if let Some(error) = &failure {
                    tracing::warn!(issuer, error, "cannot fetch the keys of the OpenID provider");
                } else {
                    tracing::info!(issuer, "the OpenID provider responds again");
                }
            }
            let interval = if failure.is_some() { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            self.state.send_modify(|state| {
                let known = fetched.ok().map(Arc::new).or(state.known.take());
                *state = State { known, started: Some(started), failure };
            });
            sleep(MIN_INTERVAL).await;
            // An outage must be noticed before the keys are too old.
            let _ = timeout(interval.min(self.max_age / 2), self.wanted.notified()).await;
        }
    }

    /// Why the last fetch has failed, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        self.state.borrow().failure.clone()
    }

    /// Returns the last result, unless it is too old and cannot be renewed. An attacker who can cut
    /// a node off from the provider could otherwise keep a withdrawn key in use forever.
    pub(super) fn current(&self) -> Option<Arc<Known>> {
        let state = self.state.borrow();
        let known = state.known.clone()?;
        (state.failure.is_none() || known.fetched.elapsed() < self.max_age).then_some(known)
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
        let state =
            states.wait_for(|state| state.started >= asked || state.failure.is_some()).await;
        let state = state.ok().filter(|state| state.failure.is_none());
        state.and_then(|state| state.known.clone()).ok_or_else(keys_unavailable)
    }
}

async fn fetch(issuer: &str) -> Result<Known, BoxError> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }

    let url = format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/'));
    let metadata: Metadata = get_json(&url).await?;
    if metadata.issuer != issuer {
        return Err(format!(
            "it reports the issuer {:?}, so oidc.issuer is wrong",
            metadata.issuer
        )
        .into());
    }
    let KeySet { keys } = get_json(&metadata.jwks_uri).await?;
    let keys = keys.into_iter().filter_map(Key::parse).collect();
    let urls = metadata.authorization_endpoint.zip(metadata.token_endpoint);
    let endpoints = urls.map(|(authorization, token)| Endpoints::new(&authorization, &token));
    Ok(Known { endpoints: endpoints.transpose()?, keys, fetched: Instant::now() })
}

async fn get_json<T: DeserializeOwned>(url: &str) -> Result<T, BoxError> {
    let http = Route::to(&secure_url(url)?).client().build()?;
    let response = http.get(url).send().await?;
    if !response.status().is_success() {
        return Err(format!("{url} responded {}", response.status()).into());
    }
    let body = read_body(response).await?;
    serde_json::from_slice(&body).map_err(|error| format!("{url} is invalid: {error}").into())
}

pub(super) async fn read_body(mut response: reqwest::Response) -> Result<Vec<u8>, BoxError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_DOCUMENT_BYTES {
            return Err(format!("{} is too large", response.url()).into());
        }
    }
    Ok(body)
}
