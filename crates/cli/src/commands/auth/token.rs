//! `token` manages the principals of a cluster. The token is made here, and the cluster gets only its hash. So no node, log or backup ever has it.

use quorate_api::access::{AddPrincipal, Grant, Role};
use quorate_api::meaning::Exit;
use quorate_api::signed::to_hex;
use quorate_client::ClientError;
use quorate_machine::Hash;
use serde::Serialize;

use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::{note, warn};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Make a token and print it once; programs take it from the variable QUORATE_TOKEN
    Create {
        /// The name of the user or program, as the history shows it
        name: String,
        /// reader, proposer, definer or operator; each role includes the earlier ones. PREFIX limits the role to machines whose names start with it
        #[arg(long = "role", required = true, value_name = "ROLE[:PREFIX]")]
        roles: Vec<String>,
        /// Make no token, but give the roles to the client certificate with this name
        #[arg(long)]
        certificate: bool,
    },
    /// List the users and programs with their roles
    List,
    /// Refuse a token from now on, on all nodes, or take the roles from a client certificate
    Revoke {
        /// The name of the user or program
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
}

pub(crate) async fn run(context: &mut Context, command: TokenCommand) -> Result<Exit, CliError> {
    match command {
        TokenCommand::Create { name, roles, certificate } => {
            create(context, &name, roles, certificate).await?;
        }
        TokenCommand::List => list(context).await?,
        TokenCommand::Revoke { name } => {
            let revoked = context.client.revoke_principal(&name).await.map_err(CliError::from_write)?;
            match context.output.is_table() {
                true => context.output.line(&format!("{name} is revoked on all nodes"))?,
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
) -> Result<(), CliError> {
    for role in &roles {
        let grant = role.parse::<Grant>().map_err(|why| {
            CliError::usage(why).hint("write --role ROLE or --role ROLE:PREFIX, as in --role proposer:order")
        })?;
        let is_known =
            |role: &String| Role::ALL.iter().any(|known| role.split(':').next() == Some(known.name()));
        if !roles.iter().any(is_known) {
            let known = Role::ALL.map(Role::name).join(", ");
            warn(&format!(
                "the role {} alone gives no access to the API: the roles of the server are {known}",
                grant.role
            ));
        }
    }
    let token = if certificate { None } else { Some(random_token()?) };
    let token_sha256 = token.as_ref().map(|token| Hash::of(&[token.as_bytes()]).to_string());
    let add = AddPrincipal { roles, token_sha256 };
    context.client.add_principal(name, &add).await.map_err(|error| failure(error, name))?;
    if context.client.principals().await.is_ok_and(|list| list.principals.len() == 1) {
        note("this is the first role: from now on, client certificates without a role can do nothing");
    }
    if !context.output.is_table() {
        return context.output.value(&Created { name, roles: &add.roles, token: token.as_deref() });
    }
    match token {
        Some(token) => {
            context.output.line(&token)?;
            note("the token is shown only now: keep it, and give it to the program in QUORATE_TOKEN");
        }
        None => context
            .output
            .line(&format!("the certificate of client {name} has the roles {}", add.roles.join(", ")))?,
    }
    Ok(())
}

/// The failure of `token create`. If the cluster may have registered the token, which was never printed, the hint says to revoke it.
fn failure(error: ClientError, name: &str) -> CliError {
    let failure = CliError::from_write(error);
    if matches!(failure.exit, Exit::Unknown | Exit::Applied) {
        return failure.hint(format!("run `quorate token revoke {name}`, and create the token again"));
    }
    failure
}

async fn list(context: &mut Context) -> Result<(), CliError> {
    let list = context.client.principals().await?;
    if !context.output.is_table() {
        return context.output.value(&list);
    }
    let key = |key: Option<String>| key.unwrap_or_default();
    let rows = list.principals.into_iter();
    let rows = rows.map(|row| vec![row.name, row.by, row.roles.join(", "), key(row.public_key)]);
    context.output.table(&["NAME", "BY", "ROLES", "KEY"], rows.collect())
}

/// A new token of 256 random bits. Its prefix `quorate_` lets secret scanners recognise a leaked token.
fn random_token() -> Result<String, CliError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| {
        CliError::new(Exit::Error, format!("the operating system returned no random bytes: {error}"))
    })?;
    Ok(format!("quorate_{}", to_hex(&bytes)))
}
