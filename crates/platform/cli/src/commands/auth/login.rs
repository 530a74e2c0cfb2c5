//! `quorate login` and `quorate logout`.

use quorate_api::status_codes::Exit;
use quorate_client::{Client, Token};

#[cfg(feature = "oidc")]
use super::browser::sign_in;
use crate::context::TIMEOUT;
use crate::error::CliError;
use crate::logins::{self, Logins};
use crate::options::GlobalArgs;
use crate::output::Output;
use crate::output::stderr::warn;

#[derive(clap::Args, Debug)]
pub(crate) struct LoginArgs {
    /// Only print the address to open
    #[arg(long)]
    pub(super) no_browser: bool,
    /// The port of the redirect URI http://127.0.0.1:PORT/callback [default: any free one]
    #[arg(long)]
    pub(super) port: Option<u16>,
}

pub(crate) async fn login(
    output: &mut Output,
    global: &GlobalArgs,
    args: &LoginArgs,
) -> Result<Exit, CliError> {
    let mut config = global.client_without_token()?.with_call_timeout(global.timeout(TIMEOUT)?);
    let client = logins::sign_in_client(config.clone())?;
    let Some(provider) = client.sign_in_settings().await?.oidc else {
        return Err(CliError::new(Exit::Error, "this cluster has no single sign-on")
            .hint("set oidc.issuer on its nodes, or use a token from `quorate token create`"));
    };
    let login = sign_in(&client, &provider, args).await?;

    // A token that the cluster refuses would only make all later commands fail.
    config.token = Some(Token::parse(&login.id_token)?);
    let access = Client::new(config.clone())?.access().await?;
    Logins::lock()?.insert(&config.endpoints, login)?;
    if let Some(warning) = &access.groups_warning {
        warn(warning);
    }
    if global.token()?.is_some() {
        warn("QUORATE_TOKEN or the token file of the context takes precedence over this session");
    }
    if !output.is_table() {
        return output.value(&access).map(|()| Exit::Ok);
    }
    let name = access.display_name.or(access.name).unwrap_or_default();
    output.line(&format!("signed in as {name}, with the roles: {}", access.roles.join(", ")))?;
    Ok(Exit::Ok)
}

#[cfg(not(feature = "oidc"))]
async fn sign_in(
    _: &Client,
    _: &quorate_api::access::OidcClient,
    _: &LoginArgs,
) -> Result<quorate_api::access::SignInTokens, CliError> {
    Err(CliError::usage(quorate_server::integration::missing("oidc")))
}

pub(crate) fn logout(output: &mut Output, global: &GlobalArgs) -> Result<Exit, CliError> {
    let was_signed_in = Logins::lock()?.remove(&global.client_without_token()?.endpoints)?;
    if output.is_table() {
        output.line(if was_signed_in { "signed out" } else { "you were not signed in" })?;
    } else {
        output.value(&serde_json::json!({ "was_signed_in": was_signed_in }))?;
    }
    Ok(Exit::Ok)
}
