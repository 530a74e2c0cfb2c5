//! The probes `/livez` (must the node be restarted?) and `/readyz` (can the node serve requests?), and the page `/metrics`.

use std::time::Duration;

use axum_core::response::Response;
use quorate::Stale;
use quorate_api::cluster::{Health, HealthCheck};
use quorate_api::diagnosis::{self, FindingCode};
use quorate_api::problem::ProblemCode;

use crate::app::App;
use crate::call::Call;
use crate::cluster::member;
use crate::problem::{Failure, json};
use crate::webhook_health;

/// `GET /livez` fails only if the node must be restarted.
pub(crate) async fn livez(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["verbose", "exclude"])?;
    let verbose = call.flag("verbose")?;
    report(verbose, &select(&call, &["loop"])?, vec![check_loop(&app).await])
}

/// `GET /readyz` fails while requests to this node would wait or fail.
pub(crate) async fn readyz(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["verbose", "exclude"])?;
    let verbose = call.flag("verbose")?;
    let excluded = select(&call, &["loop", "member", "leader", "applied", "disk", "damage"])?;
    let (running, applied) = tokio::join!(check_loop(&app), check_applied(&app));
    report(
        verbose,
        &excluded,
        vec![running, check_member(&app), check_leader(&app), applied, check_disk(&app), check_damage(&app)],
    )
}

/// `GET /metrics`: the metrics of the node and of the HTTP interface.
pub(crate) async fn metrics(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    let sizes = app.node.read_stale(|registry| (registry.instances(), registry.bytes()));
    // Read the size of the state with a timeout, so that `/metrics` still answers if the node hangs.
    let (sizes, webhooks) =
        tokio::join!(tokio::time::timeout(PATIENCE, sizes), webhook_health::read(&app, PATIENCE));
    if let Some(webhooks) = webhooks {
        app.telemetry.webhooks.update(webhooks);
    }
    if let Ok(Ok(Stale { value: (instances, bytes), .. })) = sizes {
        app.telemetry.instances.set(i64::try_from(instances).unwrap_or(i64::MAX));
        app.telemetry.state_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
    let page = app.telemetry.page().map_err(|_| Failure::internal(quorate_api::problem::WasApplied::No))?;
    let content_type = [(hyper::header::CONTENT_TYPE, crate::telemetry::OPENMETRICS)];
    Ok(axum_core::response::IntoResponse::into_response((content_type, page)))
}

/// `PUT /v1/log-level`
pub(crate) async fn set_log_level(call: Call) -> Result<Response, Failure> {
    use crate::telemetry::SetLogLevelError;
    call.allow(&[])?;
    let quorate_api::log::LogLevel { level } = call.json()?;
    let set = crate::telemetry::set_log_level(&level).map_err(|error| match error {
        SetLogLevelError::Invalid(message) => {
            Failure::invalid_argument(message, r#"send {"level": "debug"}"#)
        }
        SetLogLevelError::NotInstalled => Failure::new(
            quorate_api::problem::ProblemCode::Refused,
            error.to_string(),
            "change the level in that application",
        ),
    })?;
    Ok(crate::problem::json(200, &set))
}

/// The checks that the caller excludes, as in `?exclude=disk,applied`.
fn select(call: &Call, known: &[&str]) -> Result<Vec<String>, Failure> {
    let names: Vec<String> = call
        .text("exclude")
        .unwrap_or_default()
        .split(',')
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    match names.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(names),
        Some(name) => Err(Failure::invalid_argument(
            format!("invalid value {name:?} for the parameter exclude"),
            format!("the checks are: {}", known.join(", ")),
        )),
    }
}

fn report(verbose: bool, excluded: &[String], mut checks: Vec<HealthCheck>) -> Result<Response, Failure> {
    checks.retain(|check| !excluded.contains(&check.name));
    if checks.iter().all(|check| check.ok) {
        let checks = if verbose { checks } else { Vec::new() };
        return Ok(json(200, &Health { ok: true, checks }));
    }
    checks.retain(|check| !check.ok);
    let words: Vec<String> = checks.iter().map(|check| format!("{}: {}", check.name, check.detail)).collect();
    let mut failure = Failure::new(
        ProblemCode::NotReady,
        words.join("; "),
        "`GET /v1/cluster` on any node shows the whole cluster",
    );
    failure.problem_mut().checks = checks;
    Err(failure)
}

/// Checks that the node's event loop runs. The loop publishes its status several times a second, even without other nodes.
async fn check_loop(app: &App) -> HealthCheck {
    let mut looks = 0;
    let next = app.node.wait(move |_| {
        looks += 1;
        looks > 1
    });
    match tokio::time::timeout(PATIENCE, next).await {
        Ok(Ok(_)) => check("loop", true, "the node runs"),
        Ok(Err(_)) => check("loop", false, "the node has stopped"),
        Err(_) => check("loop", false, "the node did not react for 1 s"),
    }
}

/// Checks that the node was not removed from the cluster. A removed node never serves requests again.
fn check_member(app: &App) -> HealthCheck {
    match problem(app, &[FindingCode::Removed]) {
        Some(detail) => check("member", false, detail),
        None => check("member", true, "this node is a member of the cluster"),
    }
}

fn check_leader(app: &App) -> HealthCheck {
    if let Some(detail) = problem(app, &[FindingCode::Bootstrapping]) {
        return check("leader", false, detail);
    }
    match app.node.status().leader {
        None => check("leader", false, "no leader is known"),
        Some(leader) => check("leader", true, format!("node {} leads", leader.get())),
    }
}

/// Checks that a linearizable read succeeds in time: a quorum confirms the leader, and this node has applied the entries up to the read index.
async fn check_applied(app: &App) -> HealthCheck {
    let served = tokio::time::timeout(PATIENCE, app.node.read(|_| ())).await;
    let status = app.node.status();
    let seen = format!("applied {} of {} committed", status.applied_index, status.commit_index);
    match served {
        Ok(Ok(())) => check("applied", true, seen),
        Ok(Err(error)) => check("applied", false, format!("{error} ({seen})")),
        Err(_) => check("applied", false, format!("a linearizable read took more than 1 s ({seen})")),
    }
}

/// Checks that the disk is not full and that not too many log entries wait to be written. Other write errors stop the node, and `check_loop` reports
/// a stopped node.
fn check_disk(app: &App) -> HealthCheck {
    if let Some(detail) = problem(app, &[FindingCode::DiskFull]) {
        return check("disk", false, detail);
    }
    let status = app.node.status();
    let waiting = status.last_index.saturating_sub(status.persisted_index);
    let detail = format!(
        "{waiting} entries wait for the disk, 99% of the fsyncs take up to {} µs",
        status.fsync_latency.map_or(0, |latency| latency.p99.as_micros())
    );
    check("disk", waiting <= MAX_UNPERSISTED_LEN, detail)
}

/// Checks that all damage on the disk is repaired. Until then the state of this node may be old or missing.
fn check_damage(app: &App) -> HealthCheck {
    match problem(app, &[FindingCode::Damaged, FindingCode::Rejoining]) {
        Some(detail) => check("damage", false, detail),
        None => check("damage", true, "there is no damage on the disk"),
    }
}

/// The description of this node's first problem whose code is in `codes`.
fn problem(app: &App, codes: &[FindingCode]) -> Option<String> {
    let status = app.node.status();
    let commit = status.commit_index;
    let found = diagnosis::of_member(&member(app, status, commit));
    found.into_iter().find(|finding| codes.contains(&finding.code)).map(|finding| finding.what)
}

fn check(name: &str, ok: bool, detail: impl Into<String>) -> HealthCheck {
    HealthCheck { name: name.to_owned(), ok, detail: detail.into() }
}

/// How long a health check or `GET /metrics` waits for the node to respond.
const PATIENCE: Duration = Duration::from_secs(1);
/// The node is not ready if more entries than this wait for the disk.
const MAX_UNPERSISTED_LEN: u64 = 100_000;
