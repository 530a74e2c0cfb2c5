//! The optional parts of a server, which have crates of their own because they need large libraries.
//!
//! A program passes those that it has to [`Server::start_on`](crate::Server::start_on), as
//! [`Integrations`]. The other items of this module are for those crates.

use std::sync::Arc;

use object_store::ObjectStore;
use url::Url;

pub use crate::auth::oidc::{
    ConnectToProvider, IdentityProvider, TokenRequest, VerifiedToken, exchange_failed,
    keys_unavailable, token_refused,
};
pub use crate::config::missing;
pub use crate::config::oidc::{DISCOVERY_PATH, secure_url};
use crate::config::{ConfigError, Location, ServerConfig};
pub use crate::error::ApiError;
pub use crate::outbound::{Route, parse_http_url, root_cause};
pub use crate::telemetry::{
    ConnectToCollector, ProposalContext, SPANS_DROPPED, SpanLayer, TraceExport, TraceExporter,
    otel_variable,
};

/// Connects to the bucket that an `s3://`, `gs://` or `az://` URL names. The store repeats a failed
/// request up to `max_retries` times.
pub type ConnectToBucket =
    fn(url: &Url, max_retries: usize) -> object_store::Result<Arc<dyn ObjectStore>>;

/// The integrations that a program includes. By default, it has none.
#[derive(Copy, Clone, Debug, Default)]
pub struct Integrations {
    /// Continuous backups to S3, Google Cloud Storage or Azure: `quorate_cloud_storage::connect`.
    pub cloud_storage: Option<ConnectToBucket>,
    /// Single sign-on with OpenID Connect: `quorate_oidc::connect`.
    pub oidc: Option<ConnectToProvider>,
    /// The export of traces over OTLP: `quorate_otlp::connect`.
    pub otlp: Option<ConnectToCollector>,
}

impl Integrations {
    /// Checks that these integrations suffice for `config`.
    ///
    /// # Errors
    /// Names the first setting that needs a missing integration, and says how to get it.
    pub fn check(&self, config: &ServerConfig) -> Result<(), ConfigError> {
        let backup = config.backup.url.as_deref().map(Location::parse);
        if matches!(backup, Some(Ok(Location::Bucket(_)))) && self.cloud_storage.is_none() {
            return Err(ConfigError::new("backup.url", missing("cloud-storage")));
        }
        if config.oidc.issuer.is_some() && self.oidc.is_none() {
            return Err(ConfigError::new("oidc.issuer", missing("oidc")));
        }
        if config.traces.endpoint.is_some() && self.otlp.is_none() {
            return Err(ConfigError::new("traces.endpoint", missing("otlp")));
        }
        Ok(())
    }
}
