//! `quorate token`: manages principals. Tokens are generated locally and the cluster only receives
//! their hash, so no node, log or backup ever contains one.

use std::time::{Duration, SystemTime};

use quorate_api::access::{AddPrincipal, Grant, Role};
use quorate_api::status_codes::Exit;
use quorate_client::ClientError;
use quorate_machine::Hash;
use serde::Serialize;

use crate::context::Context;
use crate::error::CliError;
use crate::options::duration;
use crate::output::stderr::{note, warn};
use crate::output::timestamp;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create a token and print it once; clients read it from QUORATE_TOKEN
    Create {
        /// The principal's name, as recorded in histories
        name: String,
        /// reader, proposer, definer or operator (each includes the previous ones), or worker (only
        /// runs tasks); optionally limited to one machine (`reader:order`) or to a prefix of names
        /// (`reader:shop_*`)
        #[arg(long = "role", required = true, value_name = "ROLE[:MACHINE]")]
        roles: Vec<String>,
        /// Grant the roles to the client certificate with this name instead of creating a token
        #[arg(long)]
        certificate: bool,
        /// Refuse the token or the certificate after this time, e.g. 90d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        expires_in: Option<Duration>,
    },
    /// List principals and their roles
    List,
    /// Revoke a token, or the roles of a client certificate, on all nodes
    Revoke {
        /// The principal's name
        name: String,
    },
}

/// The JSON output of `token create`.
#[derive(Serialize)]
struct Created<'a> {
    name: &'a str,
    roles: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

pub(crate) async fn run(context: &mut Context, command: TokenCommand) -> Result<Exit, CliError> {
    match command {
        TokenCommand::Create { name, roles, certificate, expires_in } => {
            create(context, &name, roles, certificate, expires_in).await?;
        }
        TokenCommand::List => list(context).await?,
        TokenCommand::Revoke { name } => {
            let revoked =
                context.client.revoke_principal(&name).await.map_err(CliError::from_write)?;
            match context.output.is_table() {
                true => context.output.line(&format!("revoked {name} on all nodes"))?,
                false => context.output.value(&revoked)?,
            }
        }
    }
    Ok(Exit::Ok)
}

async fn create(
    context: &mut Context,
    name: &str,
    roles: Vec<String>,
    certificate: bool,
    expires_in: Option<Duration>,
) -> Result<(), CliError> {
    for role in &roles {
        let grant = role.parse::<Grant>().map_err(|reason| {
            CliError::usage(reason.to_string())
                .hint("use ROLE, ROLE:MACHINE or ROLE:PREFIX*, e.g. --role proposer:order")
        })?;
        let is_known = |role: &String| {
            Role::ALL.iter().any(|known| role.split(':').next() == Some(known.name()))
        };
        if !roles.iter().any(is_known) {
            let known = Role::ALL.map(Role::name).join(", ");
            warn(&format!(
                "the role {} does not grant API access by itself; the built-in roles are {known}",
                grant.role
            ));
        }
    }
    let token = if certificate { None } else { Some(random_token()?) };
    let token_sha256 = token.as_ref().map(|token| Hash::of(&[token.as_bytes()]).to_string());
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let expires_ms = expires_in.map(|period| now.saturating_add(period).as_millis());
    let expires_ms = expires_ms.map(|ms| u64::try_from(ms).unwrap_or(u64::MAX));
    let add = AddPrincipal { roles, token_sha256, expires_ms };
    context.client.add_principal(name, &add).await.map_err(|error| failure(error, name))?;
    if context.client.principals().await.is_ok_and(|list| list.principals.len() == 1) {
        note("access control is now enabled: client certificates without a role are denied");
    }
    if !context.output.is_table() {
        return context.output.value(&Created {
            name,
            roles: &add.roles,
            token: token.as_deref(),
            expires_ms,
        });
    }
    match token {
        Some(token) => {
            context.output.line(&token)?;
            note(
                "save this token now; it cannot be shown again. Clients read it from QUORATE_TOKEN",
            );
        }
        None => context.output.line(&format!(
            "granted client certificate {name} the roles: {}",
            add.roles.join(", ")
        ))?,
    }
    Ok(())
}

/// If the cluster may have registered a token that was never printed, the hint says to revoke it.
fn failure(error: ClientError, name: &str) -> CliError {
    let failure = CliError::from_write(error);
    if matches!(failure.exit, Exit::Unknown | Exit::Applied) {
        return failure
            .hint(format!("run `quorate token revoke {name}` and create the token again"));
    }
    failure
}

async fn list(context: &mut Context) -> Result<(), CliError> {
    let list = context.client.principals().await?;
    if !context.output.is_table() {
        return context.output.value(&list);
    }
    let rows = list.principals.into_iter().map(|row| {
        let key = row.public_key.unwrap_or_default();
        let expires = row.expires_ms.map(timestamp);
        vec![row.name, row.auth_method, row.roles.join(", "), key, expires.unwrap_or_default()]
    });
    context.output.table(&["NAME", "AUTH", "ROLES", "KEY", "EXPIRES"], rows.collect())
}

/// A new token of 256 random bits. Its prefix `quorate_` lets secret scanners recognise a leaked
/// token.
fn random_token() -> Result<String, CliError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| CliError::new(Exit::Error, format!("cannot generate a token: {error}")))?;
    Ok(format!("quorate_{}", hex::encode(bytes)))
}
