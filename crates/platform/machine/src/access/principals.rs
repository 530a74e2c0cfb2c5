//! Principals: the users and services that may access the cluster, with their roles.
//!
//! Principals are replicated, so every node refuses a revoked token. Only the SHA-256 of a token is
//! stored.

use quorate_api::access::{Grant, NameError, Role, check_principal, roles_for};
use quorate_definition::Hash;
use serde::{Deserialize, Serialize};

use crate::error::{CheckError, TableOutcome};
use crate::storage::SharedMap;

/// A user or a service that may access the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Principal {
    /// The SHA-256 of the principal's token. `None`: the principal authenticates with a client
    /// certificate that carries its name.
    pub token: Option<Hash>,
    /// The roles of the principal. Invariant: at most [`MAX_GRANTS`].
    pub grants: Vec<Grant>,
    /// The public key that verifies the principal's signed proposals.
    pub key: Option<PublicKey>,
    /// The Unix time in milliseconds from which the principal is refused. `None`: never.
    pub expires_ms: Option<u64>,
}

/// The public key of a principal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicKey {
    /// The Ed25519 key.
    pub bytes: [u8; 32],
    /// The cluster id that proposals signed with this key must contain. A recovery gives the
    /// cluster a new id, but does not change this value, so signers can continue to use the old id.
    pub cluster: String,
}

/// A change to the principals.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessChange {
    /// Adds a principal. It never overwrites an existing principal, so that a token cannot be
    /// replaced by accident.
    Add {
        /// The name of the principal.
        name: String,
        /// The credentials and roles of the new principal.
        principal: Principal,
    },
    /// Removes a principal.
    Revoke {
        /// The name of the principal.
        name: String,
    },
    /// Sets or removes the public key of a principal. To prevent accidents, an existing key must be
    /// removed before another key can be set.
    Key {
        /// The name of the principal.
        name: String,
        /// The new key. `None`: the principal has no key any more.
        key: Option<PublicKey>,
    },
}

/// The caller that asks for an [`AccessChange`]. The command carries these facts, which depend on
/// the receiving node's settings, so that all nodes reach the same decision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Requester {
    /// The caller's name, if its role comes from the principals. `None` for nodes and for operators
    /// that the settings name.
    pub name: Option<String>,
    /// The SHA-256 of the caller's token. `None` for a certificate.
    pub token: Option<Hash>,
    /// Whether the node's settings name an operator (`access.operators`). If so, the replicated
    /// principals need not include an operator.
    pub has_static_operator: bool,
}

impl Principal {
    /// Whether the principal has expired at the Unix time `now_ms`.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }

    /// Whether the principal is an operator that never expires. A cluster needs one to avoid
    /// lockout.
    fn is_permanent_operator(&self) -> bool {
        self.is_operator() && self.expires_ms.is_none()
    }

    fn is_operator(&self) -> bool {
        self.grants.iter().any(|grant| grant.allows(Role::Operator, None))
    }
}

/// All principals by name. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Principals(#[serde(with = "crate::storage::record::map")] SharedMap<String, Principal>);

impl Principals {
    pub(super) fn roles(&self, name: &str, machine: &str) -> Vec<String> {
        self.get(name).map_or_else(Vec::new, |principal| roles_for(&principal.grants, machine))
    }

    /// The principal with this name.
    pub fn get(&self, name: &str) -> Option<&Principal> {
        self.0.get(name)
    }

    /// The principal with this token.
    pub fn by_token(&self, token: Hash) -> Option<(&str, &Principal)> {
        self.iter().find(|(_, principal)| principal.token == Some(token))
    }

    /// All principals by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Principal)> {
        self.0.iter().map(|(name, principal)| (name.as_str(), principal))
    }

    /// The number of principals.
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Returns whether there are no principals.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a principal other than `except` may change the cluster, and never expires.
    pub fn has_operator(&self, except: &str) -> bool {
        self.iter().any(|(name, principal)| name != except && principal.is_permanent_operator())
    }

    /// Returns the reason to refuse `change` from `requester`, or `None` if it is allowed.
    ///
    /// This check must run in `apply`: two concurrent changes that are harmless alone can together
    /// remove all principals, which makes every client certificate an operator.
    pub(crate) fn authorize(
        &self,
        change: &AccessChange,
        requester: &Requester,
    ) -> Option<TableOutcome> {
        let is_open = self.is_empty() && !requester.has_static_operator;
        if let Some(name) = &requester.name {
            let entry = self.get(name).filter(|principal| principal.token == requester.token);
            if !(entry.is_some_and(Principal::is_operator)
                || (is_open && requester.token.is_none()))
            {
                return Some(TableOutcome::Forbidden);
            }
        }
        match change {
            AccessChange::Key { .. } => None,
            AccessChange::Add { name, principal } if principal.is_permanent_operator() => {
                // Refuse a first principal that is not the caller's own certificate. Adding it
                // revokes the rights of all other certificates, and would lock the caller out.
                let is_other = |caller: &String| caller != name || principal.token.is_some();
                (is_open && requester.name.as_ref().is_some_and(is_other))
                    .then_some(TableOutcome::Lockout)
            }
            AccessChange::Add { name, .. } | AccessChange::Revoke { name } => {
                (!requester.has_static_operator && !self.has_operator(name))
                    .then_some(TableOutcome::NoOperator)
            }
        }
    }

    pub(crate) fn apply(&mut self, change: AccessChange, max_principals: usize) -> TableOutcome {
        match change {
            AccessChange::Revoke { name } => {
                if self.0.contains_key(&name) {
                    self.0.remove_mut(&name);
                    TableOutcome::Done
                } else {
                    TableOutcome::Unknown
                }
            }
            AccessChange::Key { name, key } => match self.0.get(&name) {
                None => TableOutcome::Unknown,
                Some(principal) if principal.key == key => TableOutcome::Done,
                Some(principal) if principal.key.is_some() && key.is_some() => {
                    TableOutcome::AlreadyExists
                }
                Some(principal) => {
                    let principal = Principal { key, ..principal.clone() };
                    self.0.insert_mut(name, principal);
                    TableOutcome::Done
                }
            },
            AccessChange::Add { name, principal } => {
                let token_used =
                    principal.token.is_some_and(|token| self.by_token(token).is_some());
                match self.0.get(&name) {
                    Some(Principal { token, grants, key: _, expires_ms })
                        if (token, grants, expires_ms)
                            == (&principal.token, &principal.grants, &principal.expires_ms) =>
                    {
                        TableOutcome::Done
                    }
                    Some(_) => TableOutcome::AlreadyExists,
                    None if token_used => TableOutcome::AlreadyExists,
                    None if self.len() >= max_principals => {
                        TableOutcome::LimitReached { max_len: max_principals }
                    }
                    None => {
                        self.0.insert_mut(name, principal);
                        TableOutcome::Done
                    }
                }
            }
        }
    }
}

impl AccessChange {
    /// Validates the name and the roles of the principal.
    pub(crate) fn check(&self) -> Result<(), CheckError> {
        let invalid = |detail| CheckError::Malformed { detail };
        let invalid_name = |error: NameError| invalid(error.to_string());
        match self {
            AccessChange::Revoke { name } | AccessChange::Key { name, .. } => {
                check_principal(name).map_err(invalid_name)
            }
            AccessChange::Add { name, principal } => {
                check_principal(name).map_err(invalid_name)?;
                let grants = &principal.grants;
                if grants.is_empty() || grants.len() > MAX_GRANTS {
                    let detail = format!(
                        "a principal must have 1 to {MAX_GRANTS} roles, found {}",
                        grants.len()
                    );
                    return Err(invalid(detail));
                }
                grants.iter().try_for_each(|grant| match grant.to_string().parse::<Grant>() {
                    Ok(read) if read == *grant => Ok(()),
                    Ok(_) => Err(invalid(format!("ambiguous role {grant}"))),
                    Err(error) => Err(invalid_name(error)),
                })
            }
        }
    }
}

/// The maximum number of roles of one principal.
pub const MAX_GRANTS: usize = 16;

/// Extracts the principal's name from a command's actor: `alice` from `alice` or `alice for bob`.
pub fn principal_of(actor: &str) -> &str {
    actor.split_once(" for ").map_or(actor, |(principal, _)| principal)
}
