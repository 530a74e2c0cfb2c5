//! `/livez` and `/readyz`. The tag `probes` exempts them from the Host check.

use axum::extract::State;
use quorate_api::cluster::Health;
use serde::Deserialize;

use super::extract::{Json, Query};
use super::openapi::resource;
use crate::error::Result;
use crate::service::{Service, flag};

resource![livez, readyz];

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ProbeParams {
    /// List the checks even if all of them pass.
    #[serde(default, deserialize_with = "flag")]
    verbose: bool,
    /// The checks to ignore, separated by commas.
    #[serde(default)]
    exclude: String,
}

impl ProbeParams {
    fn respond(&self, mut health: Health) -> Json<Health> {
        health.checks.retain(|_| self.verbose);
        Json(health)
    }
}

/// Liveness probe
///
/// Fails with 503 only if the node must be restarted.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/livez", tag = "probes", security(()), params(ProbeParams),
    responses((status = 200, description = "The node is running.", body = Health)),
))]
async fn livez(
    State(service): State<Service>,
    Query(query): Query<ProbeParams>,
) -> Result<Json<Health>> {
    Ok(query.respond(service.liveness(&query.exclude).await?))
}

/// Readiness probe
///
/// Fails with 503 while requests to this node would wait or fail, and before it shuts down.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/readyz", tag = "probes", security(()), params(ProbeParams),
    responses((status = 200, description = "The node can serve requests.", body = Health)),
))]
async fn readyz(
    State(service): State<Service>,
    Query(query): Query<ProbeParams>,
) -> Result<Json<Health>> {
    Ok(query.respond(service.readiness(&query.exclude).await?))
}
