//! The principal that sent a request, and the request ids that belong to it.
//!
//! The replicated tables of sessions and idempotency keys are shared by all principals. So a node mixes the principal's name into each request id
//! before proposing. Then a principal cannot read another principal's stored replies, or occupy its request ids.

use bytes::Bytes;
use quorate::{PrincipalId, RequestId};
use quorate_api::access::{Grant, Role};
use quorate_api::header::{MAX_ACTOR_BYTES, MAX_KEY_BYTES};
use quorate_api::signed::to_hex;
use quorate_machine::Hash;

use crate::problem::Failure;

/// The principal that sent a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Caller {
    /// The name of the principal. Only the names of nodes contain a space, as in `node 3`.
    pub(crate) name: String,
    /// The roles of the principal.
    pub(crate) grants: Vec<Grant>,
    /// The hash of the caller's bearer token, if the caller used a token.
    pub(crate) token: Option<Hash>,
}

impl Caller {
    /// Whether the caller has authenticated with the certificate of a node.
    pub(crate) fn is_node(&self) -> bool {
        self.name.contains(' ')
    }

    /// Whether the caller may use a route that needs this role. `machine`: the machine that the route is about.
    pub(crate) fn may(&self, role: Role, machine: Option<&str>) -> bool {
        self.grants.iter().any(|grant| grant.allows(role, machine))
    }

    /// The actor for the history: `alice`, or `alice for bob` if the request names another user.
    pub(crate) fn actor(&self, named: Option<&str>) -> Result<String, Failure> {
        let Some(named) = named else { return Ok(self.name.clone()) };
        let actor = format!("{} for {named}", self.name);
        if actor.len() > MAX_ACTOR_BYTES {
            let max_bytes = MAX_ACTOR_BYTES - (actor.len() - named.len());
            return Err(Failure::invalid_argument(
                format!(
                    "Quorate-Actor has {} bytes, the limit for {} is {max_bytes}",
                    named.len(),
                    self.name
                ),
                "send a shorter name",
            ));
        }
        Ok(actor)
    }

    /// The id under which the caller gets its share of the replicated tables of keys and sessions.
    pub(crate) fn principal(&self) -> PrincipalId {
        PrincipalId(u64::from_be_bytes(self.hash(b"key").first()))
    }

    /// Scopes a request id to this caller, so that the ids of different callers cannot collide.
    pub(crate) fn own_request(&self, request: RequestId) -> RequestId {
        match request {
            RequestId::Session { session, sequence, acknowledged } => {
                RequestId::Session { session: self.own_session(session), sequence, acknowledged }
            }
            RequestId::Key(key) => {
                let mut own = format!("{}:", to_hex(&self.hash(b"key").first::<8>())).into_bytes();
                own.extend_from_slice(&key);
                // The new key is the idempotency key with a prefix that identifies the caller. An instance's history shows the new key, so it should
                // stay readable. Replace it by its hash only if it is too long.
                let fits = own.len() <= MAX_KEY_BYTES;
                RequestId::Key(Bytes::from(if fits {
                    own
                } else {
                    Hash::of(&[&own]).to_string().into_bytes()
                }))
            }
        }
    }

    /// Scopes a session id to this caller, so that the sessions of different callers cannot collide.
    pub(crate) fn own_session(&self, session: u128) -> u128 {
        u128::from_be_bytes(self.hash(&session.to_be_bytes()).first())
    }

    fn hash(&self, what: &[u8]) -> Hash {
        // The zero byte is an unambiguous separator, because a name never contains it.
        Hash::of(&[self.name.as_bytes(), &[0], what])
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate::RequestId;

    use super::Caller;

    #[test]
    fn the_same_id_of_two_callers_is_two_ids_that_the_cluster_accepts() {
        let [ann, bob] =
            ["ann", "bob"].map(|name| Caller { name: name.to_owned(), grants: Vec::new(), token: None });
        for key in ["1", &"k".repeat(47), &"k".repeat(48), &"k".repeat(64)] {
            let own = |caller: &Caller| match caller.own_request(RequestId::Key(Bytes::from(key.to_owned())))
            {
                RequestId::Key(own) => String::from_utf8(own.to_vec()).expect("a key is text"),
                RequestId::Session { .. } => panic!("a key stays a key"),
            };
            assert!(own(&ann) != own(&bob) && own(&ann) == own(&ann) && own(&ann).len() <= 64, "{key}");
            assert_eq!(own(&ann).ends_with(key), key.len() <= 47);
        }
        assert!(ann.own_session(7) != bob.own_session(7) && ann.own_session(7) != ann.own_session(8));
    }

    /// A client may send its retry to a node with a newer version of Quorate. That node must compute the same request id.
    #[test]
    fn the_ids_of_a_caller_never_change() {
        let ann = Caller { name: "ann".to_owned(), grants: Vec::new(), token: None };
        let key = |text: &str| RequestId::Key(Bytes::from(text.to_owned()));
        assert_eq!(ann.own_request(key("1")), key("adad776c73143ea4:1"));
        let hashed = key("dc7a8e3a46bd0fe937c9a8000237a4c38a0e153d62f2c20252aaca84a55f460e");
        assert_eq!(ann.own_request(key(&"k".repeat(64))), hashed);
        assert_eq!(ann.principal().0, 0xadad776c73143ea4);
        assert_eq!(ann.own_session(7), 0x42a6c523555d87dd91a82186bf42098e);
    }

    #[test]
    fn the_first_part_of_the_actor_is_always_the_caller() {
        let ann = Caller { name: "ann".to_owned(), grants: Vec::new(), token: None };
        assert_eq!(ann.actor(None).expect("it is short"), "ann");
        assert_eq!(ann.actor(Some("bob")).expect("it is short"), "ann for bob");
        assert_eq!(ann.actor(Some(&"b".repeat(248))).expect("it fits").len(), 256);
        assert!(ann.actor(Some(&"b".repeat(249))).is_err());
    }
}
