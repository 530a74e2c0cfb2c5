//! `/v1/principals`, `/v1/access` and `/v1/sign-in`: tokens, roles and signing keys.

use axum::extract::State;
use quorate_api::access::{
    Access, AddPrincipal, FinishSignIn, PrincipalChanged, PrincipalList, RefreshSignIn, SignIn,
    SignInTokens,
};
use quorate_api::signed::AddKey;

use crate::error::Result;
use crate::http::extract::common::{ReadParams, Timeout, WriteHeaders};
use crate::http::extract::{Json, NamePath, Path};
use crate::http::openapi::resource;
use crate::service::{Read, RequestContext, Service};

resource![
    get_access,
    get_sign_in_settings,
    finish_sign_in,
    refresh_sign_in,
    list_principals,
    add_principal,
    revoke_principal,
    add_key,
    revoke_key
];

/// Get the caller's name and roles
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/access", tag = "access",
    responses((status = 200, description = "The caller.", body = Access)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("principals.me"))),
))]
async fn get_access(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<Access>> {
    service.get_access(&context).map(Json)
}

/// Get the settings for signing in
///
/// Fails with `not_ready` if the node cannot reach the identity provider.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/sign-in", tag = "access", security(()),
    responses((status = 200, description = "The single sign-on settings.", body = SignIn)),
    extensions(("x-method" = json!("principals.signInSettings"))),
))]
async fn get_sign_in_settings(State(service): State<Service>) -> Result<Json<SignIn>> {
    service.get_sign_in_settings().await.map(Json)
}

/// Exchange an authorization code for a user's tokens
///
/// The node forwards the code to the identity provider, with the client secret if it has one.
///
/// Fails with `unauthenticated` if the provider refuses, with `not_ready` if the node cannot reach
/// it, and with `refused` if the node has no `oidc.issuer`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/sign-in/code", tag = "access", security(()), request_body = FinishSignIn,
    responses((status = 200, description = "The person's tokens.", body = SignInTokens)),
    extensions(("x-method" = json!("principals.finishSignIn"))),
))]
async fn finish_sign_in(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<FinishSignIn>,
) -> Result<Json<SignInTokens>> {
    service.finish_sign_in(&context, request).await.map(Json)
}

/// Renew a user's tokens
///
/// The node forwards the request to the identity provider, with the client secret if it has one.
///
/// Fails with `unauthenticated` if the provider refuses, with `not_ready` if the node cannot reach
/// it, and with `refused` if the node has no `oidc.issuer`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/sign-in/refresh", tag = "access", security(()), request_body = RefreshSignIn,
    responses((status = 200, description = "The person's tokens.", body = SignInTokens)),
    extensions(("x-method" = json!("principals.refreshSignIn"))),
))]
async fn refresh_sign_in(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<RefreshSignIn>,
) -> Result<Json<SignInTokens>> {
    service.refresh_sign_in(&context, request).await.map(Json)
}

/// List the principals with their roles
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/principals", tag = "access", params(ReadParams),
    responses((status = 200, description = "All principals with their roles.", body = PrincipalList)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("principals.list"))),
))]
async fn list_principals(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<PrincipalList>> {
    service.list_principals(&context).await
}

/// Add a principal
///
/// Grants roles to a token or to a client certificate.
///
/// Fails with `invalid_argument` if a role or the hash is malformed, or with `limit_reached`. Fails
/// with `refused` if the name or the token is in use, the node has no certificates, or the change
/// would lock the caller out.
#[cfg_attr(feature = "schemas", utoipa::path(
    put, path = "/v1/principals/{name}", tag = "access", params(NamePath, Timeout, WriteHeaders), request_body = AddPrincipal,
    responses((status = 200, description = "The change is in effect on every node.", body = PrincipalChanged)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("principals.add"))),
))]
async fn add_principal(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
    Json(request): Json<AddPrincipal>,
) -> Result<Json<PrincipalChanged>> {
    service.add_principal(&context, path.name, request).await.map(Json)
}

/// Revoke a principal
///
/// Its open requests end within 5 seconds.
///
/// Fails with `refused` if there is no such principal, or no operator would be left.
#[cfg_attr(feature = "schemas", utoipa::path(
    delete, path = "/v1/principals/{name}", tag = "access", params(NamePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The change is in effect on every node.", body = PrincipalChanged)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("principals.revoke"))),
))]
async fn revoke_principal(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
) -> Result<Json<PrincipalChanged>> {
    service.revoke_principal(&context, path.name).await.map(Json)
}

/// Set a principal's public key for signed proposals
#[cfg_attr(feature = "schemas", utoipa::path(
    put, path = "/v1/principals/{name}/key", tag = "access", params(NamePath, Timeout, WriteHeaders), request_body = AddKey,
    responses((status = 200, description = "The change is in effect on every node.", body = PrincipalChanged)),
    extensions(("x-role" = json!("operator"))),
))]
async fn add_key(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
    Json(request): Json<AddKey>,
) -> Result<Json<PrincipalChanged>> {
    service.add_key(&context, path.name, request).await.map(Json)
}

/// Revoke a principal's public key
///
/// Signatures that are already in histories stay valid.
///
/// Fails with `refused` if there is no such principal.
#[cfg_attr(feature = "schemas", utoipa::path(
    delete, path = "/v1/principals/{name}/key", tag = "access", params(NamePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The change is in effect on every node.", body = PrincipalChanged)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("principals.revokeKey"))),
))]
async fn revoke_key(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
) -> Result<Json<PrincipalChanged>> {
    service.revoke_key(&context, path.name).await.map(Json)
}
