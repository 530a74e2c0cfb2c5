//! The rules that cron timers with a `zone` follow.

use quorate_api::time_zones::TimeZoneRules;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// Time zones.
impl Client {
    /// Returns the release of the time zone database that the cluster uses, and the newest one that
    /// the responding node has.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn time_zones(&self) -> Result<TimeZoneRules, ClientError> {
        self.call(&Operation::get(&["v1", "time-zones"])).await
    }

    /// Makes the cluster adopt the newest rules of the responding node, unless its own are as new.
    ///
    /// # Errors
    ///
    /// Fails with `internal` if the time zone database of the node's host is damaged. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn update_time_zones(&self) -> Result<TimeZoneRules, ClientError> {
        self.call(&Operation::post(&["v1", "time-zones", "update"]).idempotent()).await
    }
}
