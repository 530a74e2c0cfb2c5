//! Single sign-on: accepts the JSON Web Tokens of an OpenID provider (ADR 22).
//!
//! The claims of a token say who the user is and which roles they have. Nothing about users is
//! replicated. The protocol is left to an [`IdentityProvider`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate_api::access::{FinishSignIn, Grant, OidcClient, SignInTokens};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_machine::Hash;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use url::Url;

use super::Caller;
use crate::config::OidcSettings;
use crate::config::oidc::{parse_parameters, parse_role};
use crate::error::{ApiError, Result};
use crate::net::quota::{ClientId, FairSemaphore};

/// With the limit on the issuer, these keep a user's actor within `MAX_ACTOR_BYTES`.
const MAX_SUBJECT_BYTES: usize = 63;
const MAX_DISPLAY_NAME_BYTES: usize = 60;
/// Anyone can ask for an exchange, and the provider must not suffer from that.
const MAX_CONCURRENT_EXCHANGES: usize = 16;
/// An exchange that does not succeed keeps its turn this long, which limits the rate of junk.
const MIN_FAILED_TURN: Duration = Duration::from_secs(1);
/// Together with `EXCHANGE_TIMEOUT`, it is shorter than the timeouts of the console and the CLI.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// RFC 7636, section 4.1.
const VERIFIER_BYTES: RangeInclusive<usize> = 43..=128;

/// Creates the client of the OpenID provider `issuer`.
pub type ConnectToProvider = fn(issuer: &str, settings: &OidcSettings) -> Arc<dyn IdentityProvider>;

/// The client of an OpenID provider.
#[async_trait]
pub trait IdentityProvider: Send + Sync {
    /// Fetches the provider's keys at intervals. Never returns.
    async fn keep_keys_current(&self);
    /// Says why the keys cannot be fetched, and what that means for users.
    fn failure(&self) -> Option<String>;
    /// Fails if a key that has verified a token is no longer trusted.
    fn check_key(&self, fingerprint: Hash) -> Result<()>;
    /// Checks the signature, the issuer and the audience of a JSON Web Token, and that it is valid
    /// already. The server checks its expiry.
    async fn verify(&self, token: &[u8]) -> Result<VerifiedToken>;
    /// Returns the address of the provider's sign-in page.
    async fn authorization_endpoint(&self) -> Result<Url>;
    /// Asks the provider for tokens. The error says whether the request may have been sent.
    async fn request_tokens(&self, request: TokenRequest) -> Result<SignInTokens>;
}

/// A token that the provider has signed for this cluster.
#[derive(Debug)]
pub struct VerifiedToken {
    /// The claims, as a JSON object.
    pub claims: Value,
    /// The fingerprint of the key that has signed it.
    pub key: Hash,
}

/// The credential of a user that the provider exchanges for tokens.
#[expect(missing_debug_implementations, reason = "it holds secrets")]
pub enum TokenRequest {
    /// An authorization code (RFC 6749, section 4.1.3).
    Code(FinishSignIn),
    /// A refresh token (RFC 6749, section 6).
    Refresh(String),
}

/// The OpenID provider of a cluster.
pub(crate) struct Provider {
    pub(crate) remote: Arc<dyn IdentityProvider>,
    issuer: String,
    settings: OidcSettings,
    /// Each group with one of its roles.
    roles: Vec<(String, Grant)>,
    /// Further parameters for the authorization endpoint.
    parameters: BTreeMap<String, String>,
    exchanges: FairSemaphore,
}

impl Provider {
    /// Returns `None` if single sign-on is off. The settings must be valid.
    pub(crate) fn new(
        settings: &OidcSettings,
        connect: Option<ConnectToProvider>,
    ) -> Option<Provider> {
        let issuer = settings.issuer.clone()?;
        let roles = settings.roles.iter().filter_map(|text| parse_role(text).ok()).collect();
        Some(Provider {
            remote: connect?(&issuer, settings),
            issuer,
            settings: settings.clone(),
            roles,
            parameters: parse_parameters(&settings.authorization_parameters).unwrap_or_default(),
            exchanges: FairSemaphore::new(MAX_CONCURRENT_EXCHANGES),
        })
    }

    /// Verifies a token. The caller of this method still has to check its expiry.
    pub(super) async fn authenticate(&self, token: &[u8]) -> Result<Caller> {
        let VerifiedToken { claims, key } = self.remote.verify(token).await?;
        Ok(Caller { provider_key: Some(key), ..self.person(&claims)? })
    }

    /// Returns what the console and the CLI need to send a user to the provider.
    pub(crate) async fn client(&self) -> Result<OidcClient> {
        let mut url = self.remote.authorization_endpoint().await?;
        for (name, value) in &self.parameters {
            url.query_pairs_mut().append_pair(name, value);
        }
        Ok(OidcClient {
            issuer: self.issuer.clone(),
            client_id: self.settings.client_id.clone(),
            scopes: self.settings.scopes.clone(),
            authorization_endpoint: url.into(),
        })
    }

    /// Gets tokens for an anonymous caller, within a limit on the rate of failures (ADR 22).
    pub(crate) async fn exchange(
        &self,
        source: &ClientId,
        request: TokenRequest,
    ) -> Result<SignInTokens> {
        // Providers may let a client with a secret do without PKCE, but our callers have no secret.
        if let TokenRequest::Code(code) = &request
            && !VERIFIER_BYTES.contains(&code.code_verifier.len())
        {
            let detail = "code_verifier must have 43 to 128 characters";
            return Err(ApiError::invalid_argument(
                detail,
                "send the value used for the authorization request",
            ));
        }
        // This waits for the discovery of the endpoints, which must not count as part of the request.
        self.remote.authorization_endpoint().await?;
        let turn = timeout(QUEUE_TIMEOUT, self.exchanges.acquire(source.clone())).await;
        let turn = Arc::new(turn.map_err(|_| {
            ApiError::new(ProblemCode::Overloaded, "too many sign-ins in progress", "retry later")
        })?);
        // A task holds the turn too, so that a caller cannot free it early by hanging up.
        let held = Arc::clone(&turn);
        let penalty = tokio::spawn(async move {
            sleep(MIN_FAILED_TURN).await;
            drop(held);
        });
        let tokens = timeout(EXCHANGE_TIMEOUT, self.remote.request_tokens(request)).await;
        let tokens = tokens.unwrap_or_else(|_| Err(exchange_failed("it does not respond")))?;
        penalty.abort();
        Ok(tokens)
    }

    fn person(&self, claims: &Value) -> Result<Caller> {
        let subject = claims["sub"].as_str().filter(|subject| !subject.is_empty());
        let subject = subject.ok_or_else(|| token_refused("it has no subject"))?;
        let (groups, warning) = match groups(claims, &self.settings.groups_claim) {
            Ok(groups) => (groups, None),
            Err(warning) => (&[][..], Some(warning)),
        };
        let mut grants = Vec::new();
        for (group, grant) in &self.roles {
            if (group == "*" || groups.iter().any(|it| it == group)) && !grants.contains(grant) {
                grants.push(grant.clone());
            }
        }
        let expires = claims["exp"].as_f64().map(Duration::try_from_secs_f64);
        let expires = expires.and_then(Result::ok).unwrap_or_default();
        Ok(Caller {
            display_name: claim(claims, &self.settings.name_claim).as_str().map(display_name),
            expires_ms: Some(u64::try_from(expires.as_millis()).unwrap_or(u64::MAX)),
            groups_warning: warning.filter(|_| self.roles.iter().any(|(group, _)| group != "*")),
            ..Caller::new(&principal_name(&self.issuer, subject), grants, None)
        })
    }
}

/// Returns the groups in the claim `name`, or says why the token has none.
fn groups<'a>(claims: &'a Value, name: &str) -> Result<&'a [Value], String> {
    // With some providers, users can enter any address.
    if name == "email" && claims["email_verified"] != true {
        return Err("the provider has not verified the email address, so it gives no roles".into());
    }
    // The first is a distributed claim (OpenID Connect Core 1.0, section 5.6.2). Entra uses both.
    let is_elsewhere = !claims["_claim_names"][name].is_null()
        || (name == "groups" && claims["hasgroups"] == true);
    match claim(claims, name) {
        Value::Array(groups) => Ok(groups),
        group @ Value::String(_) => Ok(std::slice::from_ref(group)),
        Value::Null if is_elsewhere => Err(
            "the provider has left the groups out of the token, as Entra does for users in more \
             than 200. Have it send only the groups that are assigned to Quorate, or use app roles"
                .into(),
        ),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => Err(format!(
            "the token has no groups in the claim `{name}`. If it should, have the provider put \
             them into the ID token, and check oidc.groups_claim and oidc.scopes"
        )),
    }
}

/// Looks up a claim. Its name may itself have dots, as the URLs do that Auth0 uses for names.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, key| &object[key]))
}

/// A subject that is too long or invalid is replaced by its hash, which is longer than any valid
/// subject.
fn principal_name(issuer: &str, subject: &str) -> String {
    if subject.len() <= MAX_SUBJECT_BYTES && subject.bytes().all(|byte| byte.is_ascii_graphic()) {
        return format!("{issuer}#{subject}");
    }
    format!("{issuer}#{}", Hash::of(&[subject.as_bytes()]))
}

/// Users can often choose their names. Without spaces and parentheses, none can impersonate another
/// actor, such as `alice for bob`.
fn display_name(claimed: &str) -> String {
    let mut name = String::new();
    for c in claimed.chars() {
        if name.len() + c.len_utf8() > MAX_DISPLAY_NAME_BYTES {
            break;
        }
        name.push(if c.is_alphanumeric() || "@.+-'".contains(c) { c } else { '_' });
    }
    name
}

/// The error for a token that is not accepted.
pub fn token_refused(reason: &str) -> ApiError {
    let hint = "sign in again, for example with `quorate login`";
    ApiError::new(ProblemCode::Unauthenticated, format!("the token was refused: {reason}"), hint)
}

/// The error for a node that has no current keys of the provider.
pub fn keys_unavailable() -> ApiError {
    let detail = "this node cannot fetch the keys of the OpenID provider";
    let hint = "try again later; with a token or a certificate, `quorate doctor` shows the cause";
    ApiError::new(ProblemCode::NotReady, detail, hint)
}

/// The error for a request for tokens that got no valid response. The provider may have spent the code
/// or the refresh token, so clients must not retry the call.
pub fn exchange_failed(cause: &str) -> ApiError {
    let detail = format!("the request to the OpenID provider has failed: {cause}");
    ApiError::new(ProblemCode::TimedOut, detail, "sign in again, or use a token or a certificate")
        .with_applied(WasApplied::Unknown)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use quorate_api::header::MAX_ACTOR_BYTES;
    use serde_json::json;

    use super::*;
    use crate::config::oidc::MAX_ISSUER_BYTES;

    const SHARE: usize = MAX_CONCURRENT_EXCHANGES / 2;

    thread_local! {
        /// The number of requests for tokens that the provider has received.
        static REQUESTS: Cell<usize> = const { Cell::new(0) };
    }

    /// Never responds to a request for tokens.
    struct SilentProvider;

    #[async_trait]
    impl IdentityProvider for SilentProvider {
        async fn keep_keys_current(&self) {}

        fn failure(&self) -> Option<String> {
            None
        }

        fn check_key(&self, _: Hash) -> Result<()> {
            Err(keys_unavailable())
        }

        async fn verify(&self, _: &[u8]) -> Result<VerifiedToken> {
            Err(keys_unavailable())
        }

        async fn authorization_endpoint(&self) -> Result<Url> {
            Ok("https://id.example/sign-in".parse().unwrap())
        }

        async fn request_tokens(&self, _: TokenRequest) -> Result<SignInTokens> {
            REQUESTS.set(REQUESTS.get() + 1);
            pending().await
        }
    }

    fn provider(issuer: &str, groups_claim: &str) -> Provider {
        let roles = ["*=reader:news", "cn=shop,dc=example=proposer:order", "ops=operator"];
        let settings = OidcSettings {
            issuer: Some(issuer.to_owned()),
            groups_claim: groups_claim.to_owned(),
            roles: roles.map(str::to_owned).into(),
            ..OidcSettings::default()
        };
        Provider::new(&settings, Some(|_, _| Arc::new(SilentProvider))).unwrap()
    }

    fn address(host: u8) -> ClientId {
        ClientId::from_address([10, 0, 0, host].into())
    }

    fn refresh() -> TokenRequest {
        TokenRequest::Refresh("token".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn with_a_silent_provider_only_requests_that_were_not_sent_may_be_retried() {
        let (provider, source) = (provider("https://id.example", "groups"), address(1));
        let results = join_all((0..=SHARE).map(|_| provider.exchange(&source, refresh()))).await;
        let problems = results.into_iter().map(|result| result.unwrap_err().into_problem());
        let found: Vec<_> = problems.map(|problem| (problem.code, problem.applied)).collect();
        let mut expected = vec![(ProblemCode::TimedOut, WasApplied::Unknown); SHARE];
        expected.push((ProblemCode::Overloaded, WasApplied::No));
        assert_eq!(found, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_hangs_up_is_slowed_down_and_leaves_room_for_others() {
        let provider = provider("https://id.example", "groups");
        let flood = |host: u8| {
            for _ in 0..=SHARE {
                assert!(provider.exchange(&address(host), refresh()).now_or_never().is_none());
            }
            REQUESTS.take()
        };
        assert_eq!([flood(1), flood(1), flood(2), flood(3)], [SHARE, 0, SHARE, 0]);
        sleep(MIN_FAILED_TURN * 2).await;
        assert_eq!(flood(1), SHARE);
    }

    #[test]
    fn groups_may_be_a_list_or_a_string_under_a_nested_or_dotted_name() {
        let roles = |name: &str, mut claims: Value| {
            claims["sub"] = "7".into();
            let person = provider("https://id.example", name).person(&claims).unwrap();
            person.grants.iter().map(Grant::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(roles("groups", json!({})), "reader:news");
        assert_eq!(roles("groups", json!({ "groups": "ops" })), "reader:news operator");
        assert_eq!(roles("groups", json!({ "groups": [7, "operator", "op"] })), "reader:news");
        let nested = json!({ "realm": { "roles": ["cn=shop,dc=example"] } });
        assert_eq!(roles("realm.roles", nested), "reader:news proposer:order");
        let dotted = json!({ "https://example.com/roles": ["ops"] });
        assert_eq!(roles("https://example.com/roles", dotted), "reader:news operator");
    }

    #[test]
    fn a_token_without_groups_has_a_warning_that_says_why() {
        for (name, claims, reason) in [
            ("groups", json!({ "_claim_names": { "groups": "src1" } }), "left the groups out"),
            ("groups", json!({ "hasgroups": true }), "left the groups out"),
            ("roles", json!({ "hasgroups": true }), "no groups in the claim `roles`"),
            ("realm", json!({ "realm": { "roles": ["ops"] } }), "no groups in the claim `realm`"),
            ("email", json!({ "email": "ann@example.com" }), "not verified"),
        ] {
            assert!(groups(&claims, name).unwrap_err().contains(reason), "{claims}");
        }
        assert!(groups(&json!({ "groups": [] }), "groups").is_ok());
        let verified = json!({ "email": "ann@example.com", "email_verified": true });
        assert_eq!(groups(&verified, "email").unwrap(), ["ann@example.com"]);
    }

    #[test]
    fn a_person_cannot_pass_for_a_node_or_another_principal() {
        let claims = json!({ "sub": "node 1", "email": "alice for bob (x)" });
        let person = provider("https://id.example", "groups").person(&claims).unwrap();
        assert!(person.is_person() && !person.is_node());
        assert!(quorate_api::access::check_principal(&person.name).is_err());
        assert!(person.describe().starts_with("alice_for_bob__x_ (https://id.example#"));
    }

    #[test]
    fn the_longest_actor_leaves_room_for_a_user() {
        let issuer = format!("https://{}", "i".repeat(MAX_ISSUER_BYTES - 8));
        let claims = json!({ "sub": "s".repeat(255), "email": "é".repeat(100) });
        let person = provider(&issuer, "groups").person(&claims).unwrap();
        assert!(person.actor(Some("bob")).unwrap().len() <= MAX_ACTOR_BYTES);
    }
}
