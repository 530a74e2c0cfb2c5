//! Managing principals: their tokens, roles and signing keys.

use quorate_api::access::{
    Access, AddPrincipal, FinishSignIn, Grant, PrincipalChanged, PrincipalList, PrincipalRow,
    RefreshSignIn, Role, SignIn, SignInTokens,
};
use quorate_api::problem::ProblemCode;
use quorate_api::signed::{AddKey, from_hex};
use quorate_machine::{
    AccessChange, Command, Hash, Principal, PublicKey, Reply, Requester, TableOutcome,
};

use crate::auth::oidc::{Provider, TokenRequest};
use crate::clock::now_ms;
use crate::error::{ApiError, Result};
use crate::service::{Read, RequestContext, Service};

impl Service {
    /// Returns the caller's own name and roles.
    pub(crate) fn get_access(&self, context: &RequestContext) -> Result<Access> {
        self.authorize_diagnosis(context)?;
        let caller = context.caller.as_deref();
        let operator = [Grant::operator()];
        Ok(Access {
            name: caller.map(|caller| caller.name.to_string()),
            display_name: caller.and_then(|caller| caller.display_name.clone()),
            roles: role_names(caller.map_or(&operator[..], |caller| &caller.grants)),
            expires_ms: caller.and_then(|caller| caller.expires_ms),
            groups_warning: caller.and_then(|caller| caller.groups_warning.clone()),
        })
    }

    /// Returns the sign-in settings. It needs no credentials.
    pub(crate) async fn get_sign_in_settings(&self) -> Result<SignIn> {
        let Some(provider) = &self.auth.oidc else { return Ok(SignIn { oidc: None }) };
        Ok(SignIn { oidc: Some(provider.client().await?) })
    }

    /// Anyone may ask: the code and its verifier are the credentials.
    pub(crate) async fn finish_sign_in(
        &self,
        context: &RequestContext,
        request: FinishSignIn,
    ) -> Result<SignInTokens> {
        self.provider()?.exchange(&context.connection.source, TokenRequest::Code(request)).await
    }

    /// Anyone may ask: the refresh token is the credential.
    pub(crate) async fn refresh_sign_in(
        &self,
        context: &RequestContext,
        request: RefreshSignIn,
    ) -> Result<SignInTokens> {
        self.provider()?
            .exchange(&context.connection.source, TokenRequest::Refresh(request.refresh_token))
            .await
    }

    fn provider(&self) -> Result<&Provider> {
        self.auth.oidc.as_deref().ok_or_else(|| {
            ApiError::refused("this node has no single sign-on", "set oidc.issuer on all nodes")
        })
    }

    /// Lists the principals, without their tokens or the hashes of those.
    pub(crate) async fn list_principals(
        &self,
        context: &RequestContext,
    ) -> Result<Read<PrincipalList>> {
        self.authorize(context, Role::Operator)?;
        Ok(self.read(context, |registry, _| Ok(registry.principals())).await?.map(|table| {
            let rows = table.iter().map(|(name, principal)| PrincipalRow {
                name: name.to_owned(),
                auth_method: if principal.token.is_some() { "token" } else { "certificate" }
                    .to_owned(),
                roles: role_names(&principal.grants),
                public_key: principal.key.as_ref().map(|key| hex::encode(key.bytes)),
                expires_ms: principal.expires_ms,
            });
            PrincipalList { principals: rows.collect() }
        }))
    }

    pub(crate) async fn add_principal(
        &self,
        context: &RequestContext,
        name: String,
        request: AddPrincipal,
    ) -> Result<PrincipalChanged> {
        self.authorize_operator(context, &name)?;
        if context.caller.is_none() {
            return Err(ApiError::refused(
                "this node has no certificates, so it does not authenticate clients and tokens have no effect",
                "start all nodes with certificates first; see `quorate cert`",
            ));
        }
        if self.auth.is_static_operator(&name) {
            return Err(ApiError::refused(
                format!("{name} is already an operator through the setting access.operators"),
                "choose another name, or remove this one from access.operators on all nodes",
            ));
        }
        let grants =
            request.roles.iter().map(|role| role.parse::<Grant>()).collect::<Result<_, _>>();
        let grants = grants.map_err(|error| {
            ApiError::invalid_argument(
                error.to_string(),
                "use ROLE, ROLE:MACHINE or ROLE:PREFIX*, such as reader:order",
            )
        })?;
        let token = request.token_sha256.as_deref().map(parse_token_hash).transpose()?;
        let principal = Principal { token, grants, key: None, expires_ms: request.expires_ms };
        if principal.has_expired(now_ms()) {
            let hint = "send a time in the future, in milliseconds since the Unix epoch";
            return Err(ApiError::invalid_argument("`expires_ms` has passed already", hint));
        }
        let change = AccessChange::Add { name: name.clone(), principal };
        self.change_principal(context, name, change).await
    }

    pub(crate) async fn revoke_principal(
        &self,
        context: &RequestContext,
        name: String,
    ) -> Result<PrincipalChanged> {
        self.authorize_operator(context, &name)?;
        self.change_principal(context, name.clone(), AccessChange::Revoke { name }).await
    }

    /// Sets the public key with which a principal signs proposals.
    pub(crate) async fn add_key(
        &self,
        context: &RequestContext,
        name: String,
        request: AddKey,
    ) -> Result<PrincipalChanged> {
        self.authorize_operator(context, &name)?;
        let bytes = from_hex(&request.public_key).ok_or_else(|| {
            let hint = "send the 32 bytes of an Ed25519 key as 64 lower-case hex digits";
            ApiError::invalid_argument("invalid `public_key`", hint)
        })?;
        let key = Some(PublicKey { bytes, cluster: self.cluster_id()? });
        self.change_principal(context, name.clone(), AccessChange::Key { name, key }).await
    }

    pub(crate) async fn revoke_key(
        &self,
        context: &RequestContext,
        name: String,
    ) -> Result<PrincipalChanged> {
        self.authorize_operator(context, &name)?;
        self.change_principal(context, name.clone(), AccessChange::Key { name, key: None }).await
    }

    /// Proposes a change and returns once it is in effect on every node.
    async fn change_principal(
        &self,
        context: &RequestContext,
        name: String,
        change: AccessChange,
    ) -> Result<PrincipalChanged> {
        let is_key = matches!(change, AccessChange::Key { .. });
        // The state machine checks the requester again, because concurrent changes may revoke it.
        let caller = context.caller.as_deref().filter(|caller| self.auth.is_in_table(caller));
        let requester = Requester {
            name: caller.map(|caller| caller.name.to_string()),
            token: caller.and_then(|caller| caller.token),
            has_static_operator: self.auth.has_static_operators(),
        };
        let proposed = self.propose_admin(context, Command::AccessBy { change, requester }).await?;
        let Reply::Table(changed) = proposed.reply else {
            return Err(ApiError::unexpected_reply());
        };
        Err(match changed.outcome {
            TableOutcome::Done => {
                self.auth.wait_for_propagation(proposed.index.0).await;
                return Ok(PrincipalChanged { name, cluster: self.cluster_id()? });
            }
            TableOutcome::AlreadyExists if is_key => ApiError::refused(
                format!("{name} already has a different key"),
                format!("run `quorate key revoke {name}` first"),
            ),
            TableOutcome::AlreadyExists => ApiError::refused(
                format!("a principal with the name {name} or with this token already exists"),
                format!("choose another name, or run `quorate token revoke {name}` first"),
            ),
            TableOutcome::Unknown => ApiError::refused(
                format!("there is no principal {name}"),
                "`quorate token list` lists all principals",
            ),
            TableOutcome::LimitReached { max_len } => ApiError::new(
                ProblemCode::LimitReached,
                format!("the cluster has reached its limit of {max_len} principals"),
                "revoke unused principals",
            ),
            TableOutcome::NoOperator => ApiError::refused(
                "this change would leave the cluster with no operator",
                first_operator_hint(context),
            ),
            TableOutcome::Lockout => {
                ApiError::refused("this change would lock you out", first_operator_hint(context))
            }
            TableOutcome::Forbidden => ApiError::forbidden(
                "you lost the operator role before this change was applied",
                "ask an operator",
            ),
            TableOutcome::Invalid => ApiError::unexpected_reply(),
        })
    }
}

fn role_names(grants: &[Grant]) -> Vec<String> {
    grants.iter().map(Grant::to_string).collect()
}

fn first_operator_hint(context: &RequestContext) -> String {
    let name = context
        .caller
        .as_ref()
        .filter(|caller| !caller.is_node() && !caller.is_person())
        .map_or("NAME", |caller| &caller.name);
    format!(
        "make yourself an operator first: run `quorate token create {name} --role operator --certificate`, or set \
         access.operators"
    )
}

fn parse_token_hash(text: &str) -> Result<Hash> {
    // Do not echo the value: the caller may have sent the token itself.
    hex::FromHex::from_hex(text).map(Hash).map_err(|_| {
        ApiError::invalid_argument(
            "`token_sha256` is not a SHA-256 hash",
            "send 64 hex digits, as printed by `sha256sum`",
        )
    })
}
