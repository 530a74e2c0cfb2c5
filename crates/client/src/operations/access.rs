//! Principals, their roles and their signing keys.

use quorate_api::access::{Access, AddPrincipal, PrincipalChanged, PrincipalList, SignIn};
use quorate_api::signed::AddKey;

use crate::auth::signing::SigningKey;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// Access control.
impl Client {
    /// Returns the caller's name and roles.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors). Any role is enough.
    pub async fn access(&self) -> Result<Access, ClientError> {
        self.call(&Operation::get(&["v1", "access"]).without_timeout()).await
    }

    /// Returns how people sign in to the cluster. It needs no credentials.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors), with `not_ready` if no node can reach the provider.
    pub async fn sign_in_settings(&self) -> Result<SignIn, ClientError> {
        self.call(&Operation::get(&["v1", "sign-in"]).without_timeout()).await
    }

    /// Lists all principals with their roles.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `operator`.
    pub async fn principals(&self) -> Result<PrincipalList, ClientError> {
        self.call(&Operation::get(&["v1", "principals"])).await
    }

    /// Adds a principal, identified by a token hash or by the name in its client certificate.
    ///
    /// # Errors
    ///
    /// Refused with `invalid_argument` if a role or the hash is malformed, or with `limit_reached`.
    /// Refused with `refused` if the name or the token is in use, the node has no certificates, or
    /// the change would lock the caller out. See also the [common errors](Client#errors); it needs
    /// the role `operator`.
    pub async fn add_principal(
        &self,
        name: &str,
        principal: &AddPrincipal,
    ) -> Result<PrincipalChanged, ClientError> {
        self.call(&Operation::put(&["v1", "principals", name]).json(principal)?).await
    }

    /// Revokes a principal on all nodes.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such principal, or the cluster would be left without
    /// an operator. See also the [common errors](Client#errors); it needs the role `operator`.
    pub async fn revoke_principal(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        self.call(&Operation::delete(&["v1", "principals", name]).random_key()?).await
    }

    /// Registers the public half of `key`, and stores the cluster id in `key`, because every
    /// signature covers it.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such principal, or it has a different key. See also
    /// the [common errors](Client#errors); it needs the role `operator`.
    pub async fn add_key(&self, key: &mut SigningKey) -> Result<PrincipalChanged, ClientError> {
        let body = AddKey { public_key: key.public_key() };
        let changed: PrincipalChanged = self
            .call(&Operation::put(&["v1", "principals", key.name(), "key"]).json(&body)?)
            .await?;
        key.set_cluster(changed.cluster.clone());
        Ok(changed)
    }

    /// Revokes a principal's signing key. Signatures already in histories stay valid.
    ///
    /// # Errors
    ///
    /// Refused with `refused` if there is no such principal. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn revoke_key(&self, name: &str) -> Result<PrincipalChanged, ClientError> {
        self.call(&Operation::delete(&["v1", "principals", name, "key"]).idempotent()).await
    }
}
