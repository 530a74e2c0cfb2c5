//! Encrypts the cursors of lists.
//!
//! A page can end at an item that its filter does not match, and applications hand cursors to their own
//! users, who must not learn that item. The key is derived from the query and from the id of the cluster,
//! so every node accepts the cursor for that query, and for no other. It protects nothing from a principal,
//! who can read both.

use std::fmt::Debug;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_machine::{Hash, QueryError};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::error::Result;
use crate::service::Service;

/// The key for the cursors of one query.
pub(in crate::service) struct Cursors(Hash);

impl Service {
    /// Returns the key for the cursors of `query`.
    pub(in crate::service) fn cursors(&self, query: impl Debug) -> Result<Cursors> {
        Ok(Cursors(Hash::of(&[format!("{}{query:?}", self.cluster_id()?).as_bytes()])))
    }
}

impl Cursors {
    pub(in crate::service) fn encode(&self, after: Option<String>) -> Option<String> {
        let mut sealed = after?.into_bytes();
        // The nonce is derived from the text, so it repeats only for the same cursor.
        let nonce: [u8; NONCE_LEN] = Hash::of(&[&self.0.0, &sealed]).first();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.key()
            .seal_in_place_append_tag(unique, Aad::empty(), &mut sealed)
            .expect("it is short");
        Some(BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    /// Fails with `invalid_argument` unless [`encode`](Self::encode) has returned the cursor.
    pub(in crate::service) fn decode(&self, cursor: Option<String>) -> Result<Option<String>> {
        let open = |cursor| {
            let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(cursor).ok()?;
            let (nonce, sealed) = bytes.split_first_chunk_mut()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let text = self.key().open_in_place(nonce, Aad::empty(), sealed).ok()?;
            String::from_utf8(text.to_vec()).ok()
        };
        Ok(cursor.map(|cursor| open(cursor).ok_or(QueryError::InvalidCursor)).transpose()?)
    }

    fn key(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&CHACHA20_POLY1305, &self.0.0).expect("a hash has 32 bytes"),
        )
    }
}
