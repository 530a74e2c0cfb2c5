//! The leases that choose which copy runs the mirror, and which the outbox.
//!
//! Each transaction of a part first acquires the part's lock, and checks that it still has the
//! lease. A lease changes hands only under the same lock. So time decides when another copy may
//! take over, but safety does not depend on it.
//!
//! A lease also ends with the server that has granted it. A pooler can hide a failover, after which
//! the last commits may be missing, and the ids that a copy remembers may belong to other rows.

use std::cell::Cell;
use std::ops::Deref;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Connection, Database, literal};
use crate::cluster;

const EXPIRY: &str = "clock_timestamp() + interval '5 seconds'";
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const ACQUIRE_INTERVAL: Duration = Duration::from_millis(500);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection with the right to work on one part.
pub(crate) struct Lease {
    connection: Connection,
    part: &'static str,
    holder: String,
    server: String,
    renewed_at: Cell<Instant>,
}

impl Lease {
    /// Waits for the lease of `part`, and calls `on_busy` whenever another copy turns out to have
    /// it. Fails with [`Fatal`](crate::Fatal) if the schema belongs to another cluster.
    pub(crate) async fn acquire(
        database: &Database,
        part: &'static str,
        cluster: &str,
        on_busy: impl Fn(),
    ) -> Result<Lease> {
        let connection = database.connect().await?;
        let holder = database.holder.clone();
        // Waiting for the lock during a long load would occupy a connection of the pool.
        let try_lock = format!("SELECT pg_try_advisory_xact_lock({})", connection.lock_id(part));
        let is_taken = "SELECT EXISTS (
            SELECT FROM leases WHERE part = $1 AND holder <> $2 AND expires_at > clock_timestamp())";
        loop {
            let has_lock = connection.begin_with(&try_lock).await?.as_deref() == Some("t");
            cluster::check(&connection, cluster).await?;
            if has_lock
                && !connection.query_one(is_taken, &[&part, &holder]).await?.get::<_, bool>(0)
            {
                break;
            }
            connection.batch_execute("COMMIT").await?;
            on_busy();
            tokio::time::sleep(ACQUIRE_INTERVAL).await;
        }
        let take = format!(
            "INSERT INTO leases VALUES ($1, $2, {EXPIRY})
             ON CONFLICT (part) DO UPDATE SET holder = $2, expires_at = excluded.expires_at
             RETURNING incarnation()"
        );
        let server = connection.query_one(&take, &[&part, &holder]).await?.get(0);
        connection.batch_execute("COMMIT").await?;
        Ok(Lease { connection, part, holder, server, renewed_at: Cell::new(Instant::now()) })
    }

    /// Lets another copy take over immediately. It uses a new connection, because the old one may
    /// be broken or busy.
    pub(crate) async fn release(database: &Database, part: &str) {
        let delete = format!(
            "DELETE FROM leases WHERE part = {} AND holder = {}; COMMIT",
            literal(part),
            literal(&database.holder)
        );
        let release = async { database.open().await?.begin_with(&delete).await };
        // If this fails, the lease expires.
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
    }

    /// Begins a transaction, during which the lease cannot be lost. Fails if it is lost already.
    pub(crate) async fn begin(&self) -> Result<()> {
        let check = format!(
            "{}; SELECT (SELECT incarnation() FROM leases WHERE part = {} AND holder = {})",
            self.lock_statement(self.part),
            literal(self.part),
            literal(&self.holder)
        );
        let server = self.begin_with(&check).await?;
        ensure!(server.is_some(), "this copy has lost its lease");
        ensure!(
            server.as_ref() == Some(&self.server),
            "PostgreSQL has restarted, failed over or been restored"
        );
        Ok(())
    }

    /// Commits the transaction, and renews the lease if that is due.
    pub(crate) async fn commit(&self) -> Result<()> {
        if self.renewed_at.get().elapsed() >= RENEW_INTERVAL {
            let renew = format!("UPDATE leases SET expires_at = {EXPIRY} WHERE part = $1");
            self.execute(&renew, &[&self.part]).await?;
            self.renewed_at.set(Instant::now());
        }
        self.batch_execute("COMMIT").await
    }

    /// Keeps the lease while it waits for `future`. No transaction may be open.
    pub(crate) async fn keep_during<T>(&self, future: impl IntoFuture<Output = T>) -> Result<T> {
        let mut future = pin!(future.into_future());
        loop {
            if let Ok(output) = tokio::time::timeout(RENEW_INTERVAL, &mut future).await {
                return Ok(output);
            }
            self.begin().await?;
            self.commit().await?;
        }
    }
}

impl Deref for Lease {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}
