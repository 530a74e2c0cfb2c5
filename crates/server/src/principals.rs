//! The routes for principals: list, add, revoke.

use axum_core::response::Response;
use quorate_api::access::{AddPrincipal, Grant, PrincipalChanged, PrincipalList, PrincipalRow};
use quorate_api::problem::ProblemCode;
use quorate_api::signed::{AddKey, from_hex, to_hex};
use quorate_machine::{AccessChange, Command, Hash, Principal, PublicKey, Reply, Requester, TableOutcome};

use crate::access::in_force;
use crate::app::App;
use crate::call::Call;
use crate::caller::Caller;
use crate::problem::{Failure, json};
use crate::translate;

/// `GET /v1/principals`: lists the principals. The answer contains neither tokens nor their hashes.
pub(crate) async fn list(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["consistency", "timeout"])?;
    let table = app.read(&call, |registry| Ok(registry.principals())).await?;
    table.answer(|table| {
        let rows = table.iter().map(|(name, principal)| PrincipalRow {
            name: name.to_owned(),
            by: if principal.token.is_some() { "token" } else { "certificate" }.to_owned(),
            roles: principal.grants.iter().map(Grant::to_string).collect(),
            public_key: principal.key.as_ref().map(|key| to_hex(&key.bytes)),
        });
        Ok(PrincipalList { principals: rows.collect() })
    })
}

/// `PUT /v1/principals/{name}`: adds a principal.
pub(crate) async fn add(app: App, call: Call) -> Result<Response, Failure> {
    let AddPrincipal { roles, token_sha256 } = call.json()?;
    if call.caller.is_none() {
        return Err(refused(
            "this node has no certificates, so everyone can do everything, and tokens have no effect",
            "start all nodes with certificates first: `quorate cert`",
        ));
    }
    let name = call.path("name");
    if app.access.operators.contains(&name) {
        return Err(refused(
            format!("{name} is an operator by the setting access.operators"),
            "choose another name, or remove this one from access.operators on all nodes",
        ));
    }
    let grants = roles.iter().map(|role| role.parse()).collect::<Result<Vec<Grant>, String>>();
    let grants = grants
        .map_err(|what| Failure::invalid_argument(what, "write ROLE or ROLE:PREFIX, as in reader:order"))?;
    let token = token_sha256.as_deref().map(read_hash).transpose()?;
    let change = AccessChange::Add { name: name.clone(), principal: Principal { token, grants, key: None } };
    submit(&app, &call, name, change).await
}

/// `DELETE /v1/principals/{name}`: removes a principal.
pub(crate) async fn revoke(app: App, call: Call) -> Result<Response, Failure> {
    let name = call.path("name");
    submit(&app, &call, name.clone(), AccessChange::Revoke { name }).await
}

/// `PUT /v1/principals/{name}/key`: sets the principal's public key for signed proposals.
pub(crate) async fn add_key(app: App, call: Call) -> Result<Response, Failure> {
    let AddKey { public_key } = call.json()?;
    let bytes = from_hex(&public_key).ok_or_else(|| {
        Failure::invalid_argument(
            "`public_key` is not an Ed25519 key",
            "send 32 bytes as 64 lower-case hex digits",
        )
    })?;
    let key = Some(PublicKey { bytes, cluster: app.cluster_id()? });
    change_key(&app, &call, key).await
}

/// `DELETE /v1/principals/{name}/key`: removes the principal's public key.
pub(crate) async fn revoke_key(app: App, call: Call) -> Result<Response, Failure> {
    change_key(&app, &call, None).await
}

/// Sets or removes the public key of a principal.
async fn change_key(app: &App, call: &Call, key: Option<PublicKey>) -> Result<Response, Failure> {
    let name = call.path("name");
    submit(app, call, name.clone(), AccessChange::Key { name, key }).await
}

/// The hint for a cluster in which no user has the role `operator` yet. It tells the caller how to get that role.
fn first_operator(call: &Call) -> String {
    let own = call.caller.as_ref().filter(|caller| !caller.is_node());
    let name = own.map_or("NAME", |caller| &caller.name);
    format!(
        "make yourself an operator first: `quorate token create {name} --role operator --certificate`, or set access.operators"
    )
}

/// Describes the caller for the checks in `apply`.
fn requester(app: &App, call: &Call) -> Requester {
    let operators = &app.access.operators;
    let from_table =
        |caller: &&Caller| caller.token.is_some() || !(caller.is_node() || operators.contains(&caller.name));
    let caller = call.caller.as_deref().filter(from_table);
    Requester {
        name: caller.map(|caller| caller.name.clone()),
        token: caller.and_then(|caller| caller.token),
        has_static_operator: !operators.is_empty(),
    }
}

/// Proposes a change of the principal `name`, and answers when the change is in effect on all nodes.
async fn submit(app: &App, call: &Call, name: String, change: AccessChange) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let is_key = matches!(change, AccessChange::Key { .. });
    let command = Command::AccessBy { change, requester: requester(app, call) };
    translate::check(&command)?
        .map_err(|rejection| Failure::invalid_argument(rejection.detail, "send less"))?;
    let proposed = app.propose(call.write_headers()?, command, false, call.timeout()?).await;
    let Reply::Table(changed) = proposed.map_err(|error| Failure::propose(&error))?.reply else {
        return Err(translate::strange_reply());
    };
    match changed.outcome {
        TableOutcome::Done => {}
        TableOutcome::AlreadyExists if is_key => {
            return Err(refused(
                format!("{name} has another key"),
                format!("run `quorate key revoke {name}` first"),
            ));
        }
        TableOutcome::AlreadyExists => {
            return Err(refused(
                format!("there is another principal with the name {name} or with this token"),
                format!("choose another name, or run `quorate token revoke {name}` first"),
            ));
        }
        TableOutcome::Unknown => {
            return Err(refused(format!("there is no principal {name}"), "`quorate token list` lists all"));
        }
        TableOutcome::LimitReached { max_len } => {
            let detail = format!("there are {max_len} principals, and no more are allowed");
            return Err(Failure::new(ProblemCode::LimitReached, detail, "revoke those that are not used"));
        }
        TableOutcome::NoOperator => {
            return Err(refused(
                "after this change the cluster would have no operator",
                first_operator(call),
            ));
        }
        TableOutcome::Lockout => {
            return Err(refused("after this change you would have no rights", first_operator(call)));
        }
        TableOutcome::Forbidden => {
            let detail = "you lost the role operator before this change was applied";
            return Err(Failure::new(ProblemCode::Forbidden, detail, "ask an operator"));
        }
        TableOutcome::Invalid => return Err(translate::strange_reply()),
    }
    in_force(app, changed.index).await;
    Ok(json(200, &PrincipalChanged { name, cluster: app.cluster_id()? }))
}

fn refused(detail: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure::new(ProblemCode::Refused, detail, hint)
}

fn read_hash(text: &str) -> Result<Hash, Failure> {
    let digits = text.as_bytes().as_chunks::<2>();
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let bytes = digits.0.iter().map(byte).collect::<Option<Vec<u8>>>();
    let hash = bytes.filter(|_| text.bytes().all(|digit| digit.is_ascii_hexdigit()) && digits.1.is_empty());
    hash.and_then(|bytes| bytes.try_into().ok()).map(Hash).ok_or_else(|| {
        // The error message omits the value, because the caller may have sent the secret token instead of its hash.
        Failure::invalid_argument(
            "`token_sha256` is not a SHA-256",
            "send 64 hex digits, as `sha256sum` prints them",
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_api::access::Grant;
    use quorate_machine::Registry;

    use crate::routes::tests::Guarded;

    /// Regression test: both requests passed the check for the last operator, and the empty table made every certificate an operator.
    #[tokio::test]
    async fn concurrent_revocations_leave_an_operator() {
        for paths in [["/v1/principals/p1", "/v1/principals/p0"], ["/v1/principals/p0", "/v1/principals/p1"]]
        {
            let guarded = Guarded::start(&[Grant::operator(), Grant::operator()]).await;
            let answers = tokio::join!(
                guarded.ask("DELETE", paths[0], &[("authorization", "Bearer p0")], ""),
                guarded.ask("DELETE", paths[1], &[("authorization", "Bearer p1")], ""),
            );
            assert!((answers.0.0 == 200) != (answers.1.0 == 200), "{answers:?}");
            assert_eq!(guarded.app.node.read(Registry::principals).await.unwrap().len(), 1);
            guarded.server.shutdown().await;
        }
    }
}
