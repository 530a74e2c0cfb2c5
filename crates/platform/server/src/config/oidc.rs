//! Parses the settings of single sign-on.

use std::collections::BTreeMap;

use quorate_api::access::Grant;
use url::Url;

use crate::outbound::Route;

/// Where an issuer describes itself (OpenID Connect Discovery 1.0, section 4).
pub const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// The issuer is a part of a user's actor, whose length is limited.
pub(crate) const MAX_ISSUER_BYTES: usize = 120;
/// The parameters that the flow depends on, or that a browser must not see.
const RESERVED_PARAMETERS: [&str; 10] = [
    "client_id",
    "client_secret",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

/// Parses a URL of the provider. Without TLS, others could change the keys or read the secret.
///
/// # Errors
/// Returns the reason if the URL is invalid, or has no TLS although it leaves this host.
pub fn secure_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("{text:?} is not a URL: {error}"))?;
    if url.scheme() == "https" || (url.scheme() == "http" && Route::to(&url) == Route::Loopback) {
        return Ok(url);
    }
    Err(format!("{text:?} must start with https://"))
}

/// Checks the setting `oidc.issuer`.
pub(crate) fn check_issuer(issuer: &str) -> Result<(), String> {
    secure_url(issuer)?;
    if issuer.ends_with(DISCOVERY_PATH) {
        return Err(format!("is the URL of the discovery document; remove `{DISCOVERY_PATH}`"));
    }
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
    // In an LDAP name, each part between unescaped commas has exactly one `=`.
    let name = group.replace(r"\\", "").replace(r"\,", "").replace(r"\=", "");
    let is_ldap_name = name.split(',').all(|part| part.matches('=').count() == 1);
    if name.contains('=') && name.contains(',') && !is_ldap_name {
        return Err(format!(
            "{text:?} would give the role {role:?} to the group {group:?}; add =ROLE after an LDAP \
             name, and make each GROUP=ROLE an item of its own"
        ));
    }
    Ok((group.to_owned(), role.parse::<Grant>().map_err(|error| error.to_string())?))
}

/// Parses the setting `oidc.authorization_parameters`.
pub(crate) fn parse_parameters(items: &[String]) -> Result<BTreeMap<String, String>, String> {
    let mut parameters = BTreeMap::new();
    for item in items {
        let parts = item.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = parts.ok_or_else(|| format!("expected NAME=VALUE, found {item:?}"))?;
        if RESERVED_PARAMETERS.contains(&name) {
            return Err(format!("Quorate sets `{name}` itself; remove it"));
        }
        if parameters.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(format!("has `{name}` twice; keep one of them"));
        }
    }
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_role_and_two_mappings_in_one_item_are_refused() {
        for text in [
            "cn=platform,dc=example,dc=com",
            "eng=reader,ops=operator",
            "cn=a,dc=com=reader,cn=b,dc=com=operator",
        ] {
            assert!(parse_role(text).unwrap_err().contains("add =ROLE"), "{text}");
        }
        for group in ["cn=platform,dc=com", r"cn=Sales\, Asia,dc=com", "Sales, Asia", "YQ=="] {
            assert_eq!(parse_role(&format!("{group}=reader")).unwrap().0, group);
        }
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
