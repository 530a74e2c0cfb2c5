//! Signed proposals. The command consists only of a JSON text and its signature, and the registry
//! parses the proposal from that text, so no node can change the proposal unnoticed. The history
//! keeps the text and the signature as proof.
//!
//! Each signature is checked twice: by the node that receives the proposal, and in `apply` on every
//! node. Only `apply` checks for expiry and replays. A retry receives the stored reply without
//! reaching `apply`, even after the signature has expired.

use quorate_api::access::Role;
use quorate_api::header::check_key;
use quorate_api::proposal::Expect;
use quorate_api::signed::PURPOSE;
use quorate_definition::Hash;
use quorate_replica::request::RequestId;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::principals::Principals;
use crate::chart::Trigger;
use crate::error::{CheckError, MAX_DATA_BYTES, SignatureError, at_most, malformed};
use crate::instance::ProposeCommand;

/// The maximum size of a signed proposal's JSON text, in bytes. It allows for the largest proposal
/// data, plus 8 KiB for the rest of the text.
pub const MAX_SIGNED_BYTES: usize = MAX_DATA_BYTES + 8 * 1024;

/// A signed proposal, as it is in the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SignedProposal {
    /// The signed text: a [`SignedText`](quorate_api::signed::SignedText) as JSON.
    pub text: String,
    /// The Ed25519 signature of the text.
    #[serde(with = "signature")]
    pub signature: [u8; 64],
}

/// Serializes a 64-byte signature as its two halves, `R` and `S` (RFC 8032, section 5.1.6), because
/// serde does not support arrays of more than 32 elements.
mod signature {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8; 64], out: S) -> Result<S::Ok, S::Error> {
        let (halves, _) = bytes.as_chunks::<32>();
        [halves[0], halves[1]].serialize(out)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(source: D) -> Result<[u8; 64], D::Error> {
        let halves = <[[u8; 32]; 2]>::deserialize(source)?;
        Ok(halves.as_flattened().try_into().expect("two halves make a whole"))
    }
}

/// The parsed content of a signed proposal's JSON text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement {
    /// The name of the principal that signed the proposal.
    pub by: String,
    /// The id of the cluster for which the proposal was signed.
    pub cluster: String,
    /// The idempotency key.
    pub key: String,
    /// The time at which the signature expires, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// The proposal that the signed text contains.
    pub proposal: ProposeCommand,
}

/// Returns whether `signature` is a valid Ed25519 signature of `text` under `public_key`.
pub fn verify_signature(public_key: &[u8; 32], text: &str, signature: &[u8; 64]) -> bool {
    UnparsedPublicKey::new(&ED25519, public_key).verify(text.as_bytes(), signature).is_ok()
}

/// Mirrors the API's `SignedText`, but keeps the event data as raw JSON. Parsing the data into a
/// `serde_json::Value` would make `apply` depend on serde_json's Cargo features.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct RawSignedText<'a> {
    purpose: String,
    cluster: String,
    by: String,
    machine: String,
    id: String,
    #[serde(borrow)]
    proposal: RawProposal<'a>,
    key: String,
    until_ms: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct RawProposal<'a> {
    event: Option<String>,
    to: Option<String>,
    force: Option<String>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    expect: Option<Expect>,
    #[serde(default)]
    create: bool,
    #[serde(borrow)]
    context: Option<&'a RawValue>,
}

impl SignedProposal {
    /// Parses and validates the signed text. Does not verify the signature.
    ///
    /// # Errors
    /// Fails if the text is too long, is not a [`SignedText`](quorate_api::signed::SignedText), or
    /// contains an invalid proposal.
    pub fn parse(&self) -> Result<Statement, CheckError> {
        const WHAT: &str = "signed text";
        at_most(WHAT, self.text.len(), MAX_SIGNED_BYTES)?;
        let RawSignedText { purpose, cluster, by, machine, id, proposal, key, until_ms } =
            serde_json::from_str(&self.text).map_err(malformed(WHAT))?;
        if purpose != PURPOSE {
            return Err(malformed(WHAT)(format!("`purpose` must be {PURPOSE:?}")));
        }
        check_key(&key).map_err(malformed("signed text: invalid `key`"))?;
        let trigger = match (proposal.event, proposal.to, proposal.force) {
            (_, _, Some(_)) => return Err(malformed(WHAT)("a signed proposal cannot use `force`")),
            (Some(event), None, None) => Trigger::Event(event),
            (None, Some(state), None) => Trigger::State(state),
            _ => return Err(malformed(WHAT)("exactly one of `event` and `to` is required")),
        };
        let data = proposal.data.map(|data| data.get().to_owned());
        let expect = proposal.expect.unwrap_or_default();
        if proposal.context.is_some() && !proposal.create {
            return Err(malformed(WHAT)("`context` requires `create`"));
        }
        let create =
            proposal.create.then(|| proposal.context.map_or("{}", RawValue::get).to_owned());
        let proposal = ProposeCommand { machine, id, trigger, data, expect, roles: None, create };
        proposal.check()?;
        Ok(Statement { by, cluster, key, until_ms, proposal })
    }

    /// Checks the signature, the cluster id, and that the signer may propose to the machine.
    /// Returns the signer's public key.
    ///
    /// # Errors
    /// Fails if the key is unknown, the signature or cluster id is wrong, or the role is missing.
    pub fn verify(
        &self,
        statement: &Statement,
        table: &Principals,
        now_ms: u64,
    ) -> Result<[u8; 32], SignatureError> {
        let signer =
            table.get(&statement.by).and_then(|signer| Some((signer, signer.key.as_ref()?)));
        let (signer, key) = signer.ok_or(SignatureError::UnknownKey)?;
        if !verify_signature(&key.bytes, &self.text, &self.signature) {
            return Err(SignatureError::Invalid);
        }
        if key.cluster != statement.cluster {
            return Err(SignatureError::OtherCluster);
        }
        let machine = Some(statement.proposal.machine.as_str());
        let may_propose = signer.grants.iter().any(|grant| grant.allows(Role::Proposer, machine));
        if !may_propose || signer.has_expired(now_ms) {
            return Err(SignatureError::NoRole);
        }
        Ok(key.bytes)
    }
}

impl Statement {
    /// The request id, derived from the signer and the signed idempotency key. A retry has the same
    /// id, so it receives the original reply.
    pub fn request_id(&self) -> RequestId {
        let hash =
            Hash::of(&[PURPOSE.as_bytes(), &[0], self.by.as_bytes(), &[0], self.key.as_bytes()]);
        RequestId::Key(hash.to_string().into())
    }
}
