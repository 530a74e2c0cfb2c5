//! Principals and their roles, and the bodies of `/v1/principals`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The built-in roles, lowest first. Each includes the permissions of those before it, except that
/// a worker is not a reader.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum Role {
    /// May read machines, instances and the state of the cluster.
    Reader,
    /// May poll for tasks, renew their leases and report their outcomes.
    Worker,
    /// May create instances and propose transitions.
    Proposer,
    /// May apply machine definitions.
    Definer,
    /// May change the cluster, its settings and its principals.
    Operator,
}

impl Role {
    /// Every role, the lowest first.
    pub const ALL: [Role; 5] =
        [Role::Reader, Role::Worker, Role::Proposer, Role::Definer, Role::Operator];

    /// Whether this role permits all that `other` does.
    pub fn includes(self, other: Role) -> bool {
        match self {
            // A worker sees only the inputs of its tasks, not the contexts that they come from.
            Role::Worker => other == Role::Worker,
            Role::Reader | Role::Proposer | Role::Definer | Role::Operator => self >= other,
        }
    }

    /// The role name.
    pub const fn name(self) -> &'static str {
        match self {
            Role::Reader => "reader",
            Role::Worker => "worker",
            Role::Proposer => "proposer",
            Role::Definer => "definer",
            Role::Operator => "operator",
        }
    }
}

/// A role granted to a principal, for all machines or for some of them. Written as `ROLE`,
/// `ROLE:MACHINE` or `ROLE:PREFIX*`.
///
/// The name need not be one of [`Role::ALL`]: an application may have roles of its own.
///
/// # Examples
///
/// ```
/// use quorate_api::access::{Grant, Role};
///
/// let one: Grant = "reader:acme".parse()?;
/// assert!(one.allows(Role::Reader, Some("acme")));
/// assert!(!one.allows(Role::Reader, Some("acme_orders")));
///
/// let many: Grant = "reader:acme_*".parse()?;
/// assert!(many.allows(Role::Reader, Some("acme_orders")));
/// assert!(!many.allows(Role::Reader, Some("acmecorp_orders")));
/// # Ok::<(), quorate_api::access::NameError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The role name.
    pub role: String,
    /// The machines for which the principal has the role.
    pub scope: Scope,
}

/// The machines that a [`Grant`] covers.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// All machines, and the cluster itself.
    All,
    /// The machine with exactly this name.
    Machine(String),
    /// The machines whose names start with this text, which is not empty.
    Prefix(String),
}

impl Scope {
    /// Whether the machine with this name is in the scope.
    pub fn covers(&self, machine: &str) -> bool {
        match self {
            Scope::All => true,
            Scope::Machine(name) => machine == name,
            Scope::Prefix(prefix) => machine.starts_with(prefix),
        }
    }
}

impl Grant {
    /// The role `operator` for all machines and for the cluster.
    pub fn operator() -> Grant {
        Grant { role: Role::Operator.name().to_owned(), scope: Scope::All }
    }

    /// Whether this grant permits a request that needs `role`. `machine` is the machine that the
    /// request names, if any. An operator request without a machine affects the whole cluster, so
    /// it needs a grant for all machines.
    pub fn allows(&self, role: Role, machine: Option<&str>) -> bool {
        let has_role =
            Role::ALL.into_iter().any(|own| own.includes(role) && own.name() == self.role);
        has_role
            && match machine {
                Some(machine) => self.scope.covers(machine),
                None => role < Role::Operator || self.scope == Scope::All,
            }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = &self.role;
        match &self.scope {
            Scope::All => write!(f, "{role}"),
            Scope::Machine(name) => write!(f, "{role}:{name}"),
            Scope::Prefix(prefix) => write!(f, "{role}:{prefix}*"),
        }
    }
}

impl FromStr for Grant {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Grant, NameError> {
        let (role, machines) = text.split_once(':').unwrap_or((text, "*"));
        check_name("role", role)?;
        let scope = match machines.strip_suffix('*') {
            Some("") => Scope::All,
            Some(prefix) => {
                check_name("prefix", prefix)?;
                Scope::Prefix(prefix.to_owned())
            }
            None if machines.is_empty() => {
                return Err(NameError::EmptyScope { grant: text.to_owned() });
            }
            None => {
                check_name("machine", machines)?;
                Scope::Machine(machines.to_owned())
            }
        };
        Ok(Grant { role: role.to_owned(), scope })
    }
}

/// Returns the names of all roles that a principal has for `machine`. `grants` lists the
/// principal's role assignments.
pub fn roles_for(grants: &[Grant], machine: &str) -> Vec<String> {
    let mut roles = BTreeSet::new();
    for grant in grants.iter().filter(|grant| grant.scope.covers(machine)) {
        roles.insert(grant.role.clone());
        let included = Role::ALL.into_iter().filter(|role| grant.allows(*role, Some(machine)));
        roles.extend(included.map(|role| role.name().to_owned()));
    }
    roles.into_iter().collect()
}

/// Checks the name of a principal. The name of a client certificate follows the same rule.
///
/// # Errors
/// If `name` is empty or too long, or contains a character that is not allowed.
pub fn check_principal(name: &str) -> Result<(), NameError> {
    check_name("name", name)
}

fn check_name(kind: &'static str, name: &str) -> Result<(), NameError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
        Err(NameError::Length { kind, name: name.to_owned() })
    } else if !name.bytes().all(is_allowed) {
        Err(NameError::Character { kind, name: name.to_owned() })
    } else {
        Ok(())
    }
}

/// An invalid principal name or [`Grant`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// A name is empty or too long.
    #[error("the {kind} {name:?} must have 1 to {MAX_NAME_BYTES} characters")]
    Length {
        /// `name`, `role`, `machine` or `prefix`.
        kind: &'static str,
        /// The invalid name.
        name: String,
    },
    /// A name contains a character that is not allowed.
    #[error("the {kind} {name:?} may contain only ASCII letters, digits, `.`, `-` and `_`")]
    Character {
        /// `name`, `role`, `machine` or `prefix`.
        kind: &'static str,
        /// The invalid name.
        name: String,
    },
    /// A grant ends with its colon.
    #[error("{grant:?} has no machine after the colon; omit the colon to cover all machines")]
    EmptyScope {
        /// The invalid grant.
        grant: String,
    },
}

/// The maximum length of a principal name, role name, machine name or prefix, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// The response to `GET /v1/access`: what the caller may do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Access {
    /// The name of the caller. Absent if the server runs without TLS, and so does not authenticate
    /// callers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// For an OIDC user, whose `name` is `ISSUER#SUBJECT`: a readable name, such as an email
    /// address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// The roles, each as `ROLE`, `ROLE:MACHINE` or `ROLE:PREFIX*`.
    pub roles: Vec<String>,
    /// When the caller's credential expires, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Present if a user may lack roles because their token has no groups. Gives the cause and the
    /// fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups_warning: Option<String>,
}

/// The response to `GET /v1/sign-in`: the single sign-on (SSO) settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SignIn {
    /// Absent if the node has no `oidc.issuer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcClient>,
}

/// What a client needs to begin the authorization code flow (OpenID Connect Core 1.0, section 3.1)
/// with PKCE. It then passes the code to `POST /v1/sign-in/code`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct OidcClient {
    /// The URL that identifies the provider.
    pub issuer: String,
    /// The id under which Quorate is registered with the provider.
    pub client_id: String,
    /// The scopes to request.
    pub scopes: Vec<String>,
    /// The URL at which a user signs in. It may have a query, which must be kept.
    pub authorization_endpoint: String,
}

/// The body of `POST /v1/sign-in/code` (RFC 6749, section 4.1.3).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FinishSignIn {
    /// The authorization code with which the browser has returned from the provider.
    pub code: String,
    /// The secret behind the `code_challenge`: 43 to 128 characters (RFC 7636, section 4.1).
    pub code_verifier: String,
    /// The same URI as in the authorization request.
    pub redirect_uri: String,
}

/// Leaves out the secrets.
impl fmt::Debug for FinishSignIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FinishSignIn").finish_non_exhaustive()
    }
}

/// The body of `POST /v1/sign-in/refresh` (RFC 6749, section 6).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RefreshSignIn {
    /// The latest refresh token of the session.
    pub refresh_token: String,
}

/// Leaves out the secrets.
impl fmt::Debug for RefreshSignIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefreshSignIn").finish_non_exhaustive()
    }
}

/// The tokens of a user who has signed in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SignInTokens {
    /// The bearer token: a JSON Web Token, which is valid until the time in its claim `exp`.
    pub id_token: String,
    /// The token for the next renewal. Absent if the provider does not let this session be renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<String>,
}

/// Leaves out the secrets.
impl fmt::Debug for SignInTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignInTokens").finish_non_exhaustive()
    }
}

/// The body of `PUT /v1/principals/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddPrincipal {
    /// The roles, each as `ROLE`, `ROLE:MACHINE` or `ROLE:PREFIX*`.
    pub roles: Vec<String>,
    /// The SHA-256 of the token as 64 hex digits. If it is absent, the principal authenticates with
    /// a client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_sha256: Option<String>,
    /// When the principal expires, in milliseconds since the Unix epoch. By default never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

/// The response to a change of a principal. It is sent once the change is in effect on every node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct PrincipalChanged {
    /// The principal name.
    pub name: String,
    /// The cluster id that the principal must put into signed proposals.
    #[serde(default)]
    pub cluster: String,
}

/// The response to `GET /v1/principals`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct PrincipalList {
    /// All principals, sorted by name.
    pub principals: Vec<PrincipalRow>,
}

/// One principal in a list. The token is not included, because the cluster stores only its hash.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct PrincipalRow {
    /// The principal name.
    pub name: String,
    /// How the principal authenticates: `token` or `certificate`.
    pub auth_method: String,
    /// The roles, each as `ROLE`, `ROLE:MACHINE` or `ROLE:PREFIX*`.
    pub roles: Vec<String>,
    /// The public key for signed proposals, in hex.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// When the principal expires or has expired, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::{Grant, Role, roles_for};

    #[test]
    fn a_grant_includes_lower_roles_and_only_its_machines() {
        let allows =
            |grant: &str, role, machine| grant.parse::<Grant>().expect(grant).allows(role, machine);
        assert!(
            allows("proposer", Role::Reader, Some("door"))
                && allows("proposer", Role::Proposer, None)
        );
        assert!(
            !allows("proposer", Role::Definer, Some("door"))
                && !allows("support", Role::Reader, None)
        );
        assert!(
            allows("definer:do*", Role::Definer, Some("door"))
                && !allows("definer:do*", Role::Reader, Some("job"))
        );
        assert!(
            allows("reader:do", Role::Reader, None),
            "the state of the cluster is not about a machine"
        );
        assert!(
            allows("operator", Role::Operator, None)
                && !allows("operator:do", Role::Operator, None)
        );
        for wrong in ["", ":a", "reader:", "a b", "reader:a/b", "reader:a:b"] {
            assert!(wrong.parse::<Grant>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_grant_covers_a_prefix_only_with_a_star() {
        let machines = ["acme", "acme_orders", "acmecorp_orders"];
        for (text, expected) in [
            ("support:acme", [true, false, false]),
            ("support:acme_*", [false, true, false]),
            ("support:acme*", [true, true, true]),
            ("support", [true, true, true]),
        ] {
            let grants = [text.parse::<Grant>().expect(text)];
            let covered = machines.map(|machine| !roles_for(&grants, machine).is_empty());
            assert_eq!(covered, expected, "{text}");
            assert_eq!(grants[0].to_string(), text);
        }
        assert_eq!("operator:*".parse(), Ok(Grant::operator()));
        for wrong in ["*", "reader*", "reader:*a", "reader:a*b", "reader:a**"] {
            assert!(wrong.parse::<Grant>().is_err(), "{wrong}");
        }
    }
}
