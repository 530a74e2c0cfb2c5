//! Single sign-on: accepts the JSON Web Tokens of an OpenID provider (ADR 87).
//!
//! A token is checked as in OpenID Connect Core 1.0, section 3.1.3.7, and its claims say who the
//! person is and which roles they have. Nothing about people is replicated.
//!
//! - `keys`: fetches the provider's endpoints and public keys
//! - `signature`: lets `jsonwebtoken` verify signatures with `ring`

mod keys;
mod signature;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation};
use quorate_api::access::{Grant, OidcClient};
use quorate_api::problem::ProblemCode;
use quorate_machine::Hash;
use serde_json::Value;
use url::Url;

use self::keys::{KeyCache, check_url};
use super::Caller;
use crate::config::OidcSettings;
use crate::error::{ApiError, Result};

/// These limits keep a person's actor within `MAX_ACTOR_BYTES`.
const MAX_ISSUER_BYTES: usize = 120;
const MAX_SUBJECT_BYTES: usize = 63;
const MAX_DISPLAY_NAME_BYTES: usize = 60;
/// How far the provider's clock may be ahead, in seconds. It does not extend a token's life.
const CLOCK_LEEWAY_S: u64 = 60;

/// The OpenID provider of a cluster.
pub(crate) struct Provider {
    issuer: String,
    settings: OidcSettings,
    /// Each group with one of its roles.
    roles: Vec<(String, Grant)>,
    keys: KeyCache,
}

impl Provider {
    /// Returns `None` if single sign-on is off. The settings must be valid.
    pub(crate) fn new(settings: &OidcSettings) -> Option<Provider> {
        let issuer = settings.issuer.clone()?;
        signature::install();
        let roles = settings.roles.iter().filter_map(|text| parse_role(text).ok()).collect();
        Some(Provider { issuer, settings: settings.clone(), roles, keys: KeyCache::default() })
    }

    /// Never returns.
    pub(crate) async fn keep_keys_current(&self) {
        self.keys.run(&self.issuer).await;
    }

    /// Returns what the console and the CLI need to sign a person in.
    pub(crate) async fn client(&self) -> Result<OidcClient> {
        let known = self.keys.get(|_| true).await?;
        Ok(OidcClient {
            issuer: self.issuer.clone(),
            client_id: self.settings.client_id.clone(),
            scopes: self.settings.scopes.clone(),
            authorization_endpoint: known.metadata.authorization_endpoint.clone(),
            token_endpoint: known.metadata.token_endpoint.clone(),
        })
    }

    /// The origin of the token endpoint. Until that is known, the issuer is the best guess.
    pub(crate) fn token_origin(&self) -> String {
        let known = self.keys.current();
        let url = known.as_ref().map_or(&self.issuer, |known| &known.metadata.token_endpoint);
        Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
    }

    /// Verifies a token. The caller of this method still has to check its expiry.
    pub(super) async fn authenticate(&self, token: &[u8]) -> Result<Caller> {
        let header = jsonwebtoken::decode_header(token).ok();
        let header = header.filter(|header| signature::is_supported(header.alg));
        let header =
            header.ok_or_else(|| refused("it is not signed with a public-key algorithm"))?;
        let known = self.keys.get(|known| known.keys_for(&header).next().is_some()).await?;
        let validation = self.validation(header.alg);
        let mut reason = "the provider has no such key".to_owned();
        for key in known.keys_for(&header) {
            match jsonwebtoken::decode::<Value>(token, key, &validation) {
                Ok(token) => return self.person(&token.claims),
                Err(error) => reason = explain(error.kind()),
            }
        }
        Err(refused(&reason))
    }

    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        validation.set_required_spec_claims(&["iss", "sub", "aud", "exp"]);
        validation.set_issuer(&[&self.issuer]);
        let OidcSettings { client_id, audiences, .. } = &self.settings;
        validation.set_audience(&audiences.iter().chain([client_id]).collect::<Vec<_>>());
        validation.validate_nbf = true;
        validation.leeway = CLOCK_LEEWAY_S;
        validation
    }

    fn person(&self, claims: &Value) -> Result<Caller> {
        let subject = claims["sub"].as_str().filter(|subject| !subject.is_empty());
        let subject = subject.ok_or_else(|| refused("it has no subject"))?;
        let groups = claim(claims, &self.settings.groups_claim);
        let groups = groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice);
        let mut grants = Vec::new();
        for (group, grant) in &self.roles {
            if (group == "*" || groups.iter().any(|it| it == group)) && !grants.contains(grant) {
                grants.push(grant.clone());
            }
        }
        let expires = claims["exp"].as_f64().map(std::time::Duration::try_from_secs_f64);
        let expires = expires.and_then(Result::ok).unwrap_or_default();
        Ok(Caller {
            display_name: claim(claims, &self.settings.name_claim).as_str().map(display_name),
            expires_ms: Some(u64::try_from(expires.as_millis()).unwrap_or(u64::MAX)),
            ..Caller::new(&principal_name(&self.issuer, subject), grants, None)
        })
    }
}

/// Looks up a claim. Its name may itself have dots, as the URLs do that Auth0 uses for names.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, key| &object[key]))
}

/// A subject that does not fit is replaced by its hash, which is longer than any that does.
fn principal_name(issuer: &str, subject: &str) -> String {
    if subject.len() <= MAX_SUBJECT_BYTES && subject.bytes().all(|byte| byte.is_ascii_graphic()) {
        return format!("{issuer}#{subject}");
    }
    format!("{issuer}#{}", Hash::of(&[subject.as_bytes()]))
}

/// People can often choose their names. Without spaces and parentheses, none can pass for another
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

#[expect(clippy::wildcard_enum_match_arm, reason = "`ErrorKind` is non-exhaustive")]
fn explain(error: &ErrorKind) -> String {
    match error {
        ErrorKind::ExpiredSignature => "it has expired".to_owned(),
        ErrorKind::ImmatureSignature => "it is not valid yet".to_owned(),
        ErrorKind::InvalidIssuer => "it is from another issuer".to_owned(),
        ErrorKind::InvalidAudience => "it is meant for another audience".to_owned(),
        ErrorKind::MissingRequiredClaim(name) => format!("it lacks the claim `{name}`"),
        ErrorKind::InvalidSignature => "its signature is wrong".to_owned(),
        _ => "it is malformed".to_owned(),
    }
}

fn refused(reason: &str) -> ApiError {
    let hint = "sign in again, for example with `quorate login`";
    ApiError::new(ProblemCode::Unauthenticated, format!("the token was refused: {reason}"), hint)
}

/// Checks the setting `oidc.issuer`.
pub(crate) fn check_issuer(issuer: &str) -> Result<(), String> {
    check_url(issuer)?;
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
    if issuer.len() > MAX_ISSUER_BYTES || !issuer.bytes().all(is_allowed) {
        return Err(format!("must have at most {MAX_ISSUER_BYTES} characters, and no `?` or `#`"));
    }
    Ok(())
}

/// Parses an item of the setting `oidc.roles`. The name of a group may have a `=`, as in LDAP.
pub(crate) fn parse_role(text: &str) -> Result<(String, Grant), String> {
    let parts = text.rsplit_once('=').filter(|(group, _)| !group.is_empty());
    let (group, role) = parts.ok_or_else(|| format!("expected GROUP=ROLE, found {text:?}"))?;
    Ok((group.to_owned(), role.parse::<Grant>().map_err(|error| error.to_string())?))
}

#[cfg(test)]
mod tests {
    use quorate_api::header::MAX_ACTOR_BYTES;
    use serde_json::json;

    use super::*;

    fn provider(issuer: &str, groups_claim: &str) -> Provider {
        let roles = ["*=reader:news", "cn=shop,dc=example=proposer:order", "ops=operator"];
        let settings = OidcSettings {
            issuer: Some(issuer.to_owned()),
            groups_claim: groups_claim.to_owned(),
            roles: roles.map(str::to_owned).into(),
            ..OidcSettings::default()
        };
        Provider::new(&settings).unwrap()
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

    #[test]
    fn an_issuer_needs_tls_unless_it_is_on_this_host() {
        for issuer in ["https://id.example/realm/", "http://127.0.0.1:9", "http://localhost"] {
            assert_eq!(check_issuer(issuer), Ok(()), "{issuer}");
        }
        for issuer in ["http://id.example", "id.example", "https://a#b", "https://a/b c"] {
            assert!(check_issuer(issuer).is_err(), "{issuer}");
        }
    }
}
