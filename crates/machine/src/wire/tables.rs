//! Messages for principals and webhooks.

use prost::{Message, Oneof};
use quorate_api::feed::{EventFilter, LogPosition};
use quorate_replica::state_machine::DecodeError;

use super::{array, decode, hash, required};
use crate::store::principals::{
    AccessChange, MAX_GRANTS, Principal, Principals, PublicKey, Requester,
};
use crate::store::webhooks::{Webhook, WebhookChange, Webhooks};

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
struct WebhookProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    url: String,
    #[prost(message, optional, tag = "3")]
    filter: Option<FilterProto>,
    #[prost(message, optional, tag = "4")]
    position: Option<PositionProto>,
    #[prost(bool, tag = "5")]
    is_paused: bool,
    #[prost(uint32, tag = "6")]
    cluster: u32,
    #[prost(uint64, tag = "7")]
    generation: u64,
    #[prost(uint64, tag = "8")]
    moved: u64,
    #[prost(string, optional, tag = "9")]
    error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WebhookChangeProto {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(oneof = "WebhookChangeKind", tags = "2, 3, 4")]
    change: Option<WebhookChangeKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum WebhookChangeKind {
    #[prost(message, tag = "2")]
    Set(SetWebhookProto),
    #[prost(message, tag = "3")]
    Remove(()),
    #[prost(message, tag = "4")]
    Report(ReportProto),
}

#[derive(Clone, PartialEq, Message)]
struct SetWebhookProto {
    #[prost(string, tag = "1")]
    url: String,
    #[prost(message, optional, tag = "2")]
    filter: Option<FilterProto>,
    #[prost(bool, tag = "3")]
    is_paused: bool,
    #[prost(uint32, tag = "4")]
    cluster: u32,
    #[prost(message, optional, tag = "5")]
    position: Option<PositionProto>,
}

#[derive(Clone, PartialEq, Message)]
struct ReportProto {
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(message, optional, tag = "2")]
    position: Option<PositionProto>,
    #[prost(string, optional, tag = "3")]
    error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct FilterProto {
    #[prost(string, optional, tag = "1")]
    machine: Option<String>,
    #[prost(string, optional, tag = "2")]
    id: Option<String>,
    #[prost(string, optional, tag = "3")]
    state: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct PositionProto {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint32, tag = "2")]
    sub: u32,
}

#[derive(Clone, PartialEq, Message)]
struct TablesProto {
    #[prost(message, repeated, tag = "1")]
    principals: Vec<PrincipalProto>,
    #[prost(message, repeated, tag = "2")]
    webhooks: Vec<WebhookProto>,
}

/// Encodes all principals and webhooks, for a checkpoint.
pub(crate) fn encode_tables(principals: &Principals, webhooks: &Webhooks) -> Vec<u8> {
    let principals = principals.iter().map(|(name, it)| PrincipalProto::new(name, it)).collect();
    let webhooks = webhooks.iter().map(|(name, it)| WebhookProto::new(name, it)).collect();
    TablesProto { principals, webhooks }.encode_to_vec()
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
    for webhook in tables.webhooks {
        let (name, webhook) = webhook.into_entry()?;
        if !webhooks.restore(name, webhook) {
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

impl WebhookProto {
    pub(super) fn new(name: &str, webhook: &Webhook) -> WebhookProto {
        let Webhook { url, filter, position, is_paused, cluster, generation, moved, error } =
            webhook.clone();
        let (name, filter, position) =
            (name.to_owned(), Some(filter.into()), Some(position.into()));
        WebhookProto { name, url, filter, position, is_paused, cluster, generation, moved, error }
    }

    pub(super) fn into_entry(self) -> Result<(String, Webhook), DecodeError> {
        let WebhookProto {
            name,
            url,
            filter,
            position,
            is_paused,
            cluster,
            generation,
            moved,
            error,
        } = self;
        let (filter, position) =
            (required(filter, "filter")?.into(), required(position, "position")?.into());
        Ok((name, Webhook { url, filter, position, is_paused, cluster, generation, moved, error }))
    }
}

impl WebhookChangeProto {
    pub(super) fn new(name: &str, change: &WebhookChange) -> WebhookChangeProto {
        let change = match change.clone() {
            WebhookChange::Set { url, filter, is_paused, cluster, position } => {
                let (filter, position) = (Some(filter.into()), position.map(Into::into));
                WebhookChangeKind::Set(SetWebhookProto {
                    url,
                    filter,
                    is_paused,
                    cluster,
                    position,
                })
            }
            WebhookChange::Remove => WebhookChangeKind::Remove(()),
            WebhookChange::Report { generation, position, error } => {
                WebhookChangeKind::Report(ReportProto {
                    generation,
                    position: Some(position.into()),
                    error,
                })
            }
        };
        WebhookChangeProto { name: name.to_owned(), change: Some(change) }
    }

    pub(super) fn into_parts(self) -> Result<(String, WebhookChange), DecodeError> {
        let change = match required(self.change, "webhook change")? {
            WebhookChangeKind::Set(SetWebhookProto {
                url,
                filter,
                is_paused,
                cluster,
                position,
            }) => {
                let (filter, position) =
                    (required(filter, "filter")?.into(), position.map(Into::into));
                WebhookChange::Set { url, filter, is_paused, cluster, position }
            }
            WebhookChangeKind::Remove(()) => WebhookChange::Remove,
            WebhookChangeKind::Report(ReportProto { generation, position, error }) => {
                WebhookChange::Report {
                    generation,
                    position: required(position, "position")?.into(),
                    error,
                }
            }
        };
        Ok((self.name, change))
    }
}

impl From<EventFilter> for FilterProto {
    fn from(EventFilter { machine, id, state }: EventFilter) -> FilterProto {
        FilterProto { machine, id, state }
    }
}

impl From<FilterProto> for EventFilter {
    fn from(FilterProto { machine, id, state }: FilterProto) -> EventFilter {
        EventFilter { machine, id, state }
    }
}

impl From<LogPosition> for PositionProto {
    fn from(LogPosition { index, sub }: LogPosition) -> PositionProto {
        PositionProto { index, sub }
    }
}

impl From<PositionProto> for LogPosition {
    fn from(PositionProto { index, sub }: PositionProto) -> LogPosition {
        LogPosition { index, sub }
    }
}
