//! The private key with which a principal signs proposals. Only its owner has it; the cluster has the public key.

use quorate_api::proposal::Propose;
use quorate_api::signed::{PURPOSE, SignedText, from_hex, to_hex};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde::{Deserialize, Serialize};

/// A private key. It has no `Debug`, so that no message shows it.
pub struct SigningKey {
    file: KeyFile,
    pair: Ed25519KeyPair,
}

/// The content of a key file, as JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFile {
    /// The name of the principal that owns the key.
    name: String,
    /// The id of the cluster in which the public key is registered.
    cluster: String,
    /// The seed of the Ed25519 key, in hex.
    secret: String,
}

/// A signed proposal, ready to be sent. It can be sent several times, and is applied once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SignedProposal {
    pub(crate) machine: String,
    pub(crate) id: String,
    pub(crate) text: String,
    pub(crate) signature: String,
}

impl SignedProposal {
    /// The signed text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The signature, in hex.
    pub fn signature(&self) -> &str {
        &self.signature
    }
}

impl SigningKey {
    /// Makes a new key. [`Client::add_key`](crate::Client::add_key) gives its public key to the cluster.
    ///
    /// # Errors
    /// If the operating system returns no random bytes.
    pub fn generate(name: &str) -> Result<SigningKey, String> {
        let mut seed = [0; 32];
        let filled = SystemRandom::new().fill(&mut seed);
        filled.map_err(|_| "the operating system returned no random bytes".to_owned())?;
        let (name, cluster, secret) = (name.to_owned(), String::new(), to_hex(&seed));
        SigningKey::new(KeyFile { name, cluster, secret })
    }

    /// Reads the content of a key file.
    ///
    /// # Errors
    /// If `text` is not a valid key file. The message does not repeat the content.
    pub fn read(text: &str) -> Result<SigningKey, String> {
        SigningKey::new(serde_json::from_str(text).map_err(|_| NO_KEY.to_owned())?)
    }

    fn new(file: KeyFile) -> Result<SigningKey, String> {
        let seed: [u8; 32] = from_hex(&file.secret).ok_or(NO_KEY)?;
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| NO_KEY)?;
        Ok(SigningKey { file, pair })
    }

    /// The content of the key file. It is a secret.
    pub fn to_text(&self) -> String {
        let text = serde_json::to_string(&self.file).expect("three texts are always JSON");
        format!("{text}\n")
    }

    /// The name of the principal.
    pub fn name(&self) -> &str {
        &self.file.name
    }

    /// The public key, in hex.
    pub fn public_key(&self) -> String {
        to_hex(self.pair.public_key().as_ref())
    }

    pub(crate) fn set_cluster(&mut self, cluster: String) {
        self.file.cluster = cluster;
    }

    /// Signs a proposal. `key` is the idempotency key. `until_ms` is the expiry time of the proposal, in milliseconds since 1970.
    /// Signing is deterministic: if you sign again with the same arguments, the cluster treats the proposal as a retry.
    pub fn sign(
        &self,
        machine: &str,
        id: &str,
        proposal: &Propose,
        key: &str,
        until_ms: u64,
    ) -> SignedProposal {
        let (machine, id) = (machine.to_owned(), id.to_owned());
        let text = SignedText {
            purpose: PURPOSE.to_owned(),
            cluster: self.file.cluster.clone(),
            by: self.file.name.clone(),
            machine: machine.clone(),
            id: id.clone(),
            proposal: proposal.clone(),
            key: key.to_owned(),
            until_ms,
        };
        let text = serde_json::to_string(&text).expect("texts and numbers are always JSON");
        let signature = to_hex(self.pair.sign(text.as_bytes()).as_ref());
        SignedProposal { machine, id, text, signature }
    }
}

const NO_KEY: &str = "this is not a key file: `quorate key create NAME` makes one";

#[cfg(test)]
mod tests {
    use super::{NO_KEY, SigningKey};

    #[test]
    fn no_error_repeats_a_part_of_a_damaged_key_file() {
        let good = SigningKey::generate("ann").expect("the system returns random bytes").to_text();
        let secret = good.split('"').nth(11).expect("the last text of the file").to_owned();
        assert_eq!(secret.len(), 64);
        let changed = |to: &str| good.replace(&secret, to);
        let long = format!("{secret}00");
        for bad in [&secret[..62], &long, &secret.replace(&secret[..1], "g"), &format!("{secret}\\u")] {
            assert_eq!(SigningKey::read(&changed(bad)).err().as_deref(), Some(NO_KEY));
        }
        assert_eq!(SigningKey::read(&good[..good.len() / 2]).err().as_deref(), Some(NO_KEY));
        assert!(SigningKey::read(&good).is_ok());
    }
}
