//! The routes for operators: changes of the membership and the transfer of the leadership. Every node accepts these requests and forwards them to the
//! leader.

use std::pin::pin;
use std::time::Instant;

use axum_core::response::Response;
use quorate::{AdminRefusal, ClusterError, Level, NewMember, NodeId};
use quorate_api::cluster::{AddMember, LeaderIs, MemberAdded, MemberChanged, Transfer};
use quorate_api::problem::ProblemCode;

use crate::app::{App, within};
use crate::call::Call;
use crate::config::host_and_port;
use crate::interrupt::Interrupt;
use crate::problem::{Failure, json};

/// `POST /v1/cluster/transfer`: hands the leadership to another node.
pub(crate) async fn transfer(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let wanted: Transfer = if call.body.is_empty() { Transfer::default() } else { call.json()? };
    if wanted.to == Some(0) {
        return Err(Failure::invalid_argument("`to`: there is no node 0", "node ids are numbers from 1"));
    }
    let leader = match wanted.to.map(node_id).transpose()? {
        Some(to) => ask_leader(&app, &call, app.node.transfer_leadership_to(to)).await?.get(),
        None => ask_leader(&app, &call, app.node.transfer_leadership()).await?.get(),
    };
    Ok(json(200, &LeaderIs { leader }))
}

/// `POST /v1/cluster/members`: adds a node. It becomes a voter when it has caught up.
pub(crate) async fn add(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    let AddMember { id, peer, voter, replaces, max_feature_level, max_engine_level } = call.json()?;
    let reachable = host_and_port(&peer).and_then(|(_, port)| match port {
        0 => Err("port 0 means any free port, so no member can connect to it".to_owned()),
        _ => Ok(()),
    });
    reachable.map_err(|what| {
        Failure::invalid_argument(
            format!("`peer`: {what}"),
            "send the address at which the members reach the new node",
        )
    })?;
    let mut member = if voter { NewMember::voter(peer) } else { NewMember::learner(peer) };
    member.id = id.map(node_id).transpose()?;
    member.replaces = replaces.map(node_id).transpose()?;
    let number = |level| u16::try_from(level).unwrap_or(u16::MAX);
    member.max_level = max_feature_level
        .map(|machine| Level { engine: number(max_engine_level.unwrap_or(1)), machine: number(machine) });
    let id = ask_leader(&app, &call, app.node.add_member(member)).await?.get();
    Ok(json(200, &MemberAdded { id, cluster: app.cluster_id()? }))
}

/// `POST /v1/cluster/members/{node}/promote`: makes a learner a voter when it has caught up.
pub(crate) async fn promote(app: App, call: Call) -> Result<Response, Failure> {
    let id = member(&call)?;
    ask_leader(&app, &call, app.node.promote_member(node_id(id)?)).await?;
    Ok(json(200, &MemberChanged { id }))
}

/// `DELETE /v1/cluster/members/{node}`: removes a node forever.
pub(crate) async fn remove(app: App, call: Call) -> Result<Response, Failure> {
    let id = member(&call)?;
    ask_leader(&app, &call, app.node.remove_member(node_id(id)?)).await?;
    Ok(json(200, &MemberChanged { id }))
}

/// Waits for a leader and then sends `request` to it, both within the caller's timeout.
/// If no leader is known in time, the error is `NoLeader`, which tells the caller that nothing was changed.
async fn ask_leader<T>(
    app: &App,
    call: &Call,
    request: impl Future<Output = Result<T, ClusterError>>,
) -> Result<T, Failure> {
    let (begun, timeout) = (Instant::now(), call.timeout()?);
    let interrupt = Interrupt::register(app, call)?;
    if timeout.is_some() {
        let known = app.node.wait(|status| status.leader.is_some() || status.removed);
        if interrupt.guard(within(timeout, known)).await?.is_none() {
            return Err(Failure::cluster(&ClusterError::NoLeader { leader: None }));
        }
    }
    let left = timeout.map(|timeout| timeout.saturating_sub(begun.elapsed()));
    interrupt.check()?;
    let mut request = pin!(within(left, request));
    let answer = match interrupt.guard(&mut request).await {
        Ok(answer) => answer,
        // The request itself may have removed this node, and then its response is on the way.
        Err(reason) if reason.code() == ProblemCode::Removed => request.await,
        // Without a leader, only the node knows whether it has sent the request. It says so when its own timeout expires.
        Err(reason) if reason.code() == ProblemCode::NoLeader => request.await,
        Err(reason) => return Err(reason.maybe_applied()),
    };
    answer.unwrap_or(Err(ClusterError::TimedOut)).map_err(|error| Failure::cluster(&error))
}

/// The node id in the path.
fn member(call: &Call) -> Result<u64, Failure> {
    call.allow(&["timeout"])?;
    call.no_body()?;
    let text = call.path("node");
    let number = text.parse().ok().filter(|id| *id > 0);
    number.ok_or_else(|| {
        Failure::invalid_argument(
            format!("invalid node id `{text}`"),
            "node ids are numbers from 1: `GET /v1/cluster` lists them",
        )
    })
}

fn node_id(id: u64) -> Result<NodeId, Failure> {
    NodeId::checked(id).ok_or_else(|| Failure::cluster(&ClusterError::Refused(AdminRefusal::InvalidId)))
}
