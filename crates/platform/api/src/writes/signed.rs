//! Signed proposals: the text that a principal signs, and the proof that the history keeps.
//!
//! The body of a signed request is the signed text itself, and the cluster reads the proposal from
//! this text. So nothing outside of the signature can change the proposal.

use serde::{Deserialize, Serialize};

use crate::proposal::Propose;

/// The required `purpose` field of a signed proposal. It ensures that a text signed for another use
/// is never accepted as a proposal.
pub const PURPOSE: &str = "quorate proposal 1";

/// The content of a signed text. The text is this object as JSON; the signature covers its exact
/// bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SignedText {
    /// Marks the signed text as a proposal. The value must equal [`PURPOSE`].
    pub purpose: String,
    /// The cluster id, from the response to `PUT /v1/principals/{name}/key`.
    pub cluster: String,
    /// The name of the principal (a user or program) that signs the proposal.
    pub by: String,
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The proposal that the principal signs.
    pub proposal: Propose,
    /// The idempotency key.
    pub key: String,
    /// The cluster does not apply the proposal after this time, in milliseconds since the Unix
    /// epoch.
    pub until_ms: u64,
}

/// The proof of a signed proposal in a history: all data needed to verify the signature, even after
/// the key was revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Proof {
    /// The signed text; see [`SignedText`].
    pub text: String,
    /// The Ed25519 signature, in hex.
    pub signature: String,
    /// The public key, in hex.
    pub public_key: String,
}

/// The body of `PUT /v1/principals/{name}/key`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddKey {
    /// The Ed25519 public key, in hex.
    pub public_key: String,
}

/// Parses exactly `N` bytes of lower-case hex digits, so that a key or a signature has only one
/// spelling.
pub fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|digit| digit.is_ascii_uppercase())).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::from_hex;

    #[test]
    fn hex_must_be_lower_case_and_of_the_exact_length() {
        assert_eq!(from_hex("009aff"), Some([0, 0x9a, 0xff]));
        for wrong in ["", "009af", "009aff0", "009aff00", "009AFF", "009ag0", "+09aff", "é9af"] {
            assert_eq!(from_hex::<3>(wrong), None, "{wrong}");
        }
    }
}
