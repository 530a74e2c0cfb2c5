//! The principal that sent a request, and the request ids that belong to it.
//!
//! All principals share the replicated tables of sessions and idempotency keys. The server mixes
//! the principal's name into each request id, so that one principal can neither read the cached
//! replies of another nor occupy its ids.

use std::sync::Arc;

use bytes::Bytes;
use quorate::{PrincipalId, ReadError, RequestId};
use quorate_api::access::{Grant, Role};
use quorate_api::header::{MAX_ACTOR_BYTES, MAX_KEY_BYTES};
use quorate_api::problem::ProblemCode;
use quorate_machine::Hash;

use crate::clock::now_ms;
use crate::error::{ApiError, Result};

/// An authenticated principal.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Only the names of nodes and of the clients in their processes contain a space, as in
    /// `node 3`. Only those of OIDC users contain a `#`, as in
    /// `https://login.example.com#24400320`.
    pub(crate) name: Arc<str>,
    /// The readable name of a user. It is not unique, and may change.
    pub(crate) display_name: Option<String>,
    /// When the credential expires, in milliseconds since the Unix epoch.
    pub(crate) expires_ms: Option<u64>,
    pub(crate) grants: Vec<Grant>,
    /// Why the token of a user names no groups, if that may have cost them roles.
    pub(crate) groups_warning: Option<String>,
    /// The fingerprint of the key that has signed the token of a user.
    pub(crate) provider_key: Option<Hash>,
    /// The hash of the bearer token, if the caller used one.
    pub(crate) token: Option<Hash>,
    /// Set if the caller has a valid certificate but its roles could not be looked up, typically
    /// because there is no leader. `grants` is then empty.
    pub(crate) lookup_error: Option<ReadError>,
}

impl Caller {
    pub(crate) fn new(name: &str, grants: Vec<Grant>, token: Option<Hash>) -> Self {
        Caller {
            name: name.into(),
            display_name: None,
            expires_ms: None,
            grants,
            groups_warning: None,
            provider_key: None,
            token,
            lookup_error: None,
        }
    }

    /// The client in the server's own process. It is an operator, because that process holds the
    /// node's key anyway. Its name is the same on all nodes, so that they share its request ids.
    pub(crate) fn in_process() -> Self {
        Caller::new("embedded client", vec![Grant::operator()], None)
    }

    pub(crate) fn is_node(&self) -> bool {
        self.name.contains(' ')
    }

    pub(crate) fn is_person(&self) -> bool {
        self.name.contains('#')
    }

    /// Fails if the credential has expired, by this node's clock.
    pub(crate) fn check_expiry(&self) -> Result<()> {
        if self.expires_ms.is_none_or(|expires_ms| now_ms() < expires_ms) {
            return Ok(());
        }
        let hint = match self.is_person() {
            true => "sign in again, for example with `quorate login`",
            false => "ask an operator for a new one",
        };
        let detail = format!("the credential of {} has expired", self.describe());
        Err(ApiError::new(ProblemCode::Unauthenticated, detail, hint))
    }

    /// The name, after the readable name of a user.
    pub(crate) fn describe(&self) -> String {
        match &self.display_name {
            Some(display_name) => format!("{display_name} ({})", self.name),
            None => self.name.to_string(),
        }
    }

    /// Whether the caller has `role`, for `machine` if the operation concerns one.
    pub(crate) fn has_role(&self, role: Role, machine: Option<&str>) -> bool {
        self.grants.iter().any(|grant| grant.allows(role, machine))
    }

    /// The actor for the history: `alice`, or `alice for bob` if the request names a user.
    pub(crate) fn actor(&self, on_behalf_of: Option<&str>) -> Result<String> {
        let Some(user) = on_behalf_of else { return Ok(self.describe()) };
        let actor = format!("{} for {user}", self.describe());
        if actor.len() > MAX_ACTOR_BYTES {
            let len = user.len();
            let max_len = MAX_ACTOR_BYTES - (actor.len() - user.len());
            let detail = format!(
                "Quorate-Actor is {len} bytes long; the limit for {} is {max_len}",
                self.name
            );
            return Err(ApiError::invalid_argument(detail, "use a shorter name"));
        }
        Ok(actor)
    }

    /// The id under which the caller gets its share of the tables of keys and sessions.
    pub(crate) fn principal_id(&self) -> PrincipalId {
        PrincipalId(u64::from_be_bytes(self.hash(b"key").first()))
    }

    /// Makes a request id unique to this caller.
    pub(crate) fn scope_request_id(&self, id: RequestId) -> RequestId {
        match id {
            RequestId::Session { session, sequence, acknowledged } => {
                RequestId::Session { session: self.scope_session(session), sequence, acknowledged }
            }
            RequestId::Key(key) => {
                // Histories show the key, so keep it readable unless it would be too long.
                let prefix = hex::encode(self.hash(b"key").first::<8>());
                let scoped = [prefix.as_bytes(), b":", &key].concat();
                RequestId::Key(if scoped.len() <= MAX_KEY_BYTES {
                    Bytes::from(scoped)
                } else {
                    Bytes::from(Hash::of(&[&scoped]).to_string())
                })
            }
        }
    }

    /// Makes a session id unique to this caller.
    pub(crate) fn scope_session(&self, session: u128) -> u128 {
        u128::from_be_bytes(self.hash(&session.to_be_bytes()).first())
    }

    fn hash(&self, suffix: &[u8]) -> Hash {
        // A name never contains a zero byte, so the separator is unambiguous.
        Hash::of(&[self.name.as_bytes(), &[0], suffix])
    }
}

#[cfg(test)]
mod tests {
    use quorate::RequestId;

    use super::Caller;

    fn key(text: &str) -> RequestId {
        RequestId::Key(text.to_owned().into())
    }

    #[test]
    fn two_callers_get_distinct_valid_ids_for_the_same_key() {
        let [ann, bob] = ["ann", "bob"].map(|name| Caller::new(name, Vec::new(), None));
        for text in ["1", &"k".repeat(47), &"k".repeat(48), &"k".repeat(64)] {
            let scoped = |caller: &Caller| match caller.scope_request_id(key(text)) {
                RequestId::Key(scoped) => String::from_utf8(scoped.to_vec()).unwrap(),
                RequestId::Session { .. } => panic!("a key stays a key"),
            };
            assert!(scoped(&ann) != scoped(&bob) && scoped(&ann).len() <= 64, "{text}");
            assert_eq!(scoped(&ann).ends_with(text), text.len() <= 47);
        }
        assert_ne!(ann.scope_session(7), bob.scope_session(7));
        assert_ne!(ann.scope_session(7), ann.scope_session(8));
    }

    /// A retry may reach a node that runs a newer version, which must compute the same id.
    #[test]
    fn scoped_ids_are_stable() {
        let ann = Caller::new("ann", Vec::new(), None);
        assert_eq!(ann.scope_request_id(key("1")), key("adad776c73143ea4:1"));
        let hashed = key("dc7a8e3a46bd0fe937c9a8000237a4c38a0e153d62f2c20252aaca84a55f460e");
        assert_eq!(ann.scope_request_id(key(&"k".repeat(64))), hashed);
        assert_eq!(ann.principal_id().0, 0xadad776c73143ea4);
        assert_eq!(ann.scope_session(7), 0x42a6c523555d87dd91a82186bf42098e);
    }

    #[test]
    fn the_actor_always_starts_with_the_caller() {
        let ann = Caller::new("ann", Vec::new(), None);
        assert_eq!(ann.actor(None).unwrap(), "ann");
        assert_eq!(ann.actor(Some("bob")).unwrap(), "ann for bob");
        assert_eq!(ann.actor(Some(&"b".repeat(248))).unwrap().len(), 256);
        let error = ann.actor(Some(&"b".repeat(249))).unwrap_err();
        assert_eq!(error.0.detail, "Quorate-Actor is 249 bytes long; the limit for ann is 248");
    }
}
