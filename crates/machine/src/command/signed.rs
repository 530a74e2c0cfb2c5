//! Signed proposals. The command consists only of a JSON text and its signature, and the registry reads the proposal from that text.
//! So no node can change the proposal unnoticed. The history keeps the text and the signature as proof.
//!
//! Each signature is checked twice: by the node that receives the proposal, and in `apply` on every node. Only `apply` checks for expiry and replays.
//! A retry gets the stored reply without reaching `apply`, even after the signature has expired.

use quorate_api::access::Role;
use quorate_api::header::check_key;
use quorate_api::signed::{PURPOSE, Proof, SignedText, to_hex};
use quorate_replica::request::RequestId;
use quorate_replica::state_machine::DecodeError;
use ring::signature::{ED25519, UnparsedPublicKey};

use crate::check_error::{CheckError, at_most};
use crate::command::{MAX_DATA_BYTES, ProposeCommand, Trigger};
use crate::hash::Hash;
use crate::principals::Principals;
use crate::wire::fail;

/// The maximum size of a signed proposal's JSON text, in bytes. It allows for the largest proposal data, plus 8 KiB for the rest of the text.
pub const MAX_SIGNED_BYTES: usize = MAX_DATA_BYTES + 8 * 1024;

/// A signed proposal, as it is in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedProposal {
    /// The signed text: a [`SignedText`] as JSON.
    pub text: String,
    /// The Ed25519 signature of the text.
    pub signature: [u8; 64],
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
    /// The time at which the signature expires, in milliseconds since 1970.
    pub until_ms: u64,
    /// The proposal that the signed text contains.
    pub proposal: ProposeCommand,
}

/// A signed proposal in a history, with the key that its principal had at that time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SignedRecord {
    pub(crate) proposal: SignedProposal,
    pub(crate) public_key: [u8; 32],
}

/// The reason why a signed proposal is refused. The log stores variants by number, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SignatureError {
    /// The principal is unknown or has no key.
    #[error("the signer has no key in this cluster, or it was revoked: `quorate key create NAME` makes one")]
    UnknownKey,
    /// The signature does not match the text and the signer's public key.
    #[error(
        "the signature does not fit the text and the key of the signer: sign the exact bytes that you send"
    )]
    Invalid,
    /// The proposal was signed for another cluster.
    #[error("the proposal was signed for another cluster: sign it with a key that was made for this one")]
    OtherCluster,
    /// The principal may not propose to this machine.
    #[error("the signer does not have the role proposer for this machine: ask an operator for it")]
    NoRole,
    /// The signature has expired.
    #[error("the time limit of the signature has passed: sign the proposal again")]
    Expired,
    /// The request id of the command differs from the id that is derived from the signer and the signed idempotency key.
    #[error("the request id is not the signed one: send the proposal through the HTTP interface")]
    OtherRequest,
    /// A replay: the history of the instance already contains the same signed text.
    #[error("this signed proposal was applied before: for another transition sign a new one")]
    Repeated,
}

impl SignatureError {
    const ALL: [SignatureError; 7] = [
        SignatureError::UnknownKey,
        SignatureError::Invalid,
        SignatureError::OtherCluster,
        SignatureError::NoRole,
        SignatureError::Expired,
        SignatureError::OtherRequest,
        SignatureError::Repeated,
    ];

    pub(crate) fn from_number(number: u64) -> Result<SignatureError, DecodeError> {
        let known = SignatureError::ALL.into_iter().find(|error| *error as u64 == number);
        known.ok_or_else(|| fail(format!("error {number} of a signature is not known to this version")))
    }
}

/// Whether this key has signed this text.
pub fn verify_signature(public_key: &[u8; 32], text: &str, signature: &[u8; 64]) -> bool {
    UnparsedPublicKey::new(&ED25519, public_key).verify(text.as_bytes(), signature).is_ok()
}

impl SignedProposal {
    /// Parses and validates the JSON text of this signed proposal. Does not verify the proposal's signature.
    ///
    /// # Errors
    /// If the text is too long, is malformed, or contains an invalid proposal.
    pub fn parse(&self) -> Result<Statement, CheckError> {
        at_most("the signed text", self.text.len(), MAX_SIGNED_BYTES)?;
        let malformed = |detail: String| CheckError::Malformed { detail: format!("signed text: {detail}") };
        let text: SignedText =
            serde_json::from_str(&self.text).map_err(|error| malformed(error.to_string()))?;
        let SignedText { purpose, cluster, by, machine, id, proposal, key, until_ms } = text;
        if purpose != PURPOSE {
            return Err(malformed(format!("`purpose` must be {PURPOSE:?}")));
        }
        check_key(&key).map_err(|why| malformed(format!("invalid `key`: {why}")))?;
        let proposal = ProposeCommand::from_request(machine, id, proposal);
        let proposal =
            proposal.ok_or_else(|| malformed("name an event or a target state, and not both".to_owned()))?;
        if matches!(proposal.trigger, Trigger::Force(_)) {
            return Err(malformed("`force` is not possible in a signed proposal".to_owned()));
        }
        proposal.check()?;
        Ok(Statement { by, cluster, key, until_ms, proposal })
    }

    /// Checks the signature, the cluster id, and that the signer may propose to the machine. Returns the signer's public key.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(&self, statement: &Statement, table: &Principals) -> Result<[u8; 32], SignatureError> {
        let signer = table.get(&statement.by).and_then(|signer| Some((signer, signer.key.as_ref()?)));
        let (signer, key) = signer.ok_or(SignatureError::UnknownKey)?;
        if !verify_signature(&key.bytes, &self.text, &self.signature) {
            return Err(SignatureError::Invalid);
        }
        if key.cluster != statement.cluster {
            return Err(SignatureError::OtherCluster);
        }
        let machine = Some(statement.proposal.machine.as_str());
        if !signer.grants.iter().any(|grant| grant.allows(Role::Proposer, machine)) {
            return Err(SignatureError::NoRole);
        }
        Ok(key.bytes)
    }
}

impl Statement {
    /// The request id, derived from the signer and the signed idempotency key. A retry has the same id, so it gets the original reply.
    pub fn request_id(&self) -> RequestId {
        let hash = Hash::of(&[PURPOSE.as_bytes(), &[0], self.by.as_bytes(), &[0], self.key.as_bytes()]);
        RequestId::Key(hash.to_string().into())
    }
}

impl SignedRecord {
    pub(crate) fn bytes(&self) -> usize {
        self.proposal.text.len() + self.proposal.signature.len() + self.public_key.len()
    }

    pub(crate) fn into_proof(self) -> Proof {
        let SignedRecord { proposal: SignedProposal { text, signature }, public_key } = self;
        Proof { text, signature: to_hex(&signature), public_key: to_hex(&public_key) }
    }
}
