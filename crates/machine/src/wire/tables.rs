//! Messages for principals, and the encoding of principals and webhooks in a checkpoint.

use std::sync::Arc;

use prost::{Message, Oneof};
use quorate_replica::state_machine::DecodeError;

use super::webhook::{WebhookProto, secret};
use super::{array, decode, hash, required};
use crate::store::principals::{
    AccessChange, MAX_GRANTS, Principal, Principals, PublicKey, Requester,
};
use crate::store::webhooks::Webhooks;

/// The maximum length of a cluster id, in bytes.
const MAX_CLUSTER_BYTES: usize = 64;

#[derive(Clone, PartialEq, Message)]
struct PrincipalProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    grants: Vec<String>,
    #[prost(bytes = "vec", optional, tag = "3")]
    token: Option<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    key: Option<PublicKeyProto>,
}

#[derive(Clone, PartialEq, Message)]
struct PublicKeyProto {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
    #[prost(string, tag = "2")]
    cluster: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AccessProto {
    #[prost(message, optional, tag = "1")]
    requester: Option<RequesterProto>,
    #[prost(oneof = "AccessKind", tags = "2, 3, 4")]
    change: Option<AccessKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum AccessKind {
    #[prost(message, tag = "2")]
    Add(PrincipalProto),
    #[prost(string, tag = "3")]
    Revoke(String),
    #[prost(message, tag = "4")]
    Key(SetKeyProto),
}

#[derive(Clone, PartialEq, Message)]
struct SetKeyProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    key: Option<PublicKeyProto>,
}

#[derive(Clone, PartialEq, Message)]
struct RequesterProto {
    #[prost(string, optional, tag = "1")]
    name: Option<String>,
    #[prost(bytes = "vec", optional, tag = "2")]
    token: Option<Vec<u8>>,
    #[prost(bool, tag = "3")]
    has_static_operator: bool,
}

#[derive(Clone, PartialEq, Message)]
struct TablesProto {
    #[prost(message, repeated, tag = "1")]
    principals: Vec<PrincipalProto>,
    #[prost(message, repeated, tag = "2")]
    webhooks: Vec<WebhookProto>,
    #[prost(bytes = "vec", optional, tag = "3")]
    seed: Option<Vec<u8>>,
}

/// Encodes all principals and webhooks, for a checkpoint.
pub(crate) fn encode_tables(principals: &Principals, webhooks: &Webhooks) -> Vec<u8> {
    let principals = principals.iter().map(|(name, it)| PrincipalProto::new(name, it)).collect();
    let seed = webhooks.seed.as_ref().map(|seed| seed.as_bytes().to_vec());
    let webhooks = webhooks.iter().map(|(name, it)| WebhookProto::new(name, it)).collect();
    TablesProto { principals, webhooks, seed }.encode_to_vec()
}

pub(crate) fn decode_tables(bytes: &[u8]) -> Result<(Principals, Webhooks), DecodeError> {
    let tables: TablesProto = decode(bytes)?;
    let (mut principals, mut webhooks) = (Principals::default(), Webhooks::default());
    for principal in tables.principals {
        let (name, principal) = principal.into_entry()?;
        if !principals.restore(name, principal) {
            return Err(DecodeError::new("invalid or duplicate principal"));
        }
    }
    webhooks.seed = tables.seed.map(secret).transpose()?.map(Arc::new);
    for webhook in tables.webhooks {
        let (name, webhook) = webhook.into_entry()?;
        if !webhooks.insert(name, webhook) {
            return Err(DecodeError::new("duplicate webhook"));
        }
    }
    Ok((principals, webhooks))
}

impl PrincipalProto {
    pub(super) fn new(name: &str, principal: &Principal) -> PrincipalProto {
        PrincipalProto {
            name: name.to_owned(),
            grants: principal.grants.iter().map(ToString::to_string).collect(),
            token: principal.token.map(|token| token.0.to_vec()),
            key: principal.key.as_ref().map(PublicKeyProto::from),
        }
    }

    pub(super) fn into_entry(self) -> Result<(String, Principal), DecodeError> {
        if self.grants.len() > MAX_GRANTS {
            return Err(DecodeError::new("principal has too many roles"));
        }
        let grants = self
            .grants
            .iter()
            .map(|grant| grant.parse().map_err(|_| DecodeError::new("invalid role")));
        let principal = Principal {
            token: self.token.as_deref().map(hash).transpose()?,
            grants: grants.collect::<Result<_, _>>()?,
            key: self.key.map(PublicKey::try_from).transpose()?,
        };
        Ok((self.name, principal))
    }
}

impl From<&PublicKey> for PublicKeyProto {
    fn from(key: &PublicKey) -> PublicKeyProto {
        PublicKeyProto { bytes: key.bytes.to_vec(), cluster: key.cluster.clone() }
    }
}

impl TryFrom<PublicKeyProto> for PublicKey {
    type Error = DecodeError;

    fn try_from(key: PublicKeyProto) -> Result<PublicKey, DecodeError> {
        if key.cluster.len() > MAX_CLUSTER_BYTES {
            return Err(DecodeError::new("cluster id is too long"));
        }
        Ok(PublicKey { bytes: array(&key.bytes, "public key")?, cluster: key.cluster })
    }
}

impl AccessProto {
    pub(super) fn new(change: &AccessChange, requester: Option<&Requester>) -> AccessProto {
        let change = match change {
            AccessChange::Add { name, principal } => {
                AccessKind::Add(PrincipalProto::new(name, principal))
            }
            AccessChange::Revoke { name } => AccessKind::Revoke(name.clone()),
            AccessChange::Key { name, key } => AccessKind::Key(SetKeyProto {
                name: name.clone(),
                key: key.as_ref().map(Into::into),
            }),
        };
        let requester = requester.map(|requester| RequesterProto {
            name: requester.name.clone(),
            token: requester.token.map(|token| token.0.to_vec()),
            has_static_operator: requester.has_static_operator,
        });
        AccessProto { requester, change: Some(change) }
    }

    pub(super) fn into_parts(self) -> Result<(AccessChange, Option<Requester>), DecodeError> {
        let change = match required(self.change, "access change")? {
            AccessKind::Add(add) => {
                add.into_entry().map(|(name, principal)| AccessChange::Add { name, principal })?
            }
            AccessKind::Revoke(name) => AccessChange::Revoke { name },
            AccessKind::Key(SetKeyProto { name, key }) => {
                AccessChange::Key { name, key: key.map(PublicKey::try_from).transpose()? }
            }
        };
        let Some(RequesterProto { name, token, has_static_operator }) = self.requester else {
            return Ok((change, None));
        };
        let token = token.as_deref().map(hash).transpose()?;
        Ok((change, Some(Requester { name, token, has_static_operator })))
    }
}
