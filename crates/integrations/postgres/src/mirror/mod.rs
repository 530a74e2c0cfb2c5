//! The mirror: a table for each machine, and a table of events.
//!
//! Each transaction writes some events together with the position of the last one. Whatever crashes,
//! the tables and the position therefore agree, and the feed continues from there.
//!
//! - `load`: fills the tables at first, and again on request
//! - `batch`: the changes that are written together
//! - `table`: the table of one machine, and its typed columns
//! - `tables`: keeps trouble with one table from the others

mod batch;
mod load;
mod table;
mod tables;

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_api::feed::{Event, Position};
use quorate_api::history::HistoryKind;
use quorate_client::{Client, ClientError, ErrorKind, Watch};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use self::batch::Batch;
use self::tables::Tables;
use crate::cluster;
use crate::database::{Connection, Lease, RENEW_INTERVAL};
use crate::monitoring::Metrics;

/// The name of the lease.
pub(crate) const PART: &str = "mirror";

/// How often a quiet mirror saves its position. It is longer than one attempt of the watch to
/// reconnect, which it would otherwise keep interrupting.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a batch accepts more events. Fewer transactions leave the database more time for
/// reports.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The other tables wait during a repair, so the pause after one is this many times as long.
const REPAIR_PAUSE_FACTOR: u32 = 10;
const PAGE_LEN: u32 = 1_000;

const DISCARD_HISTORY: &str = "discard_history";
const GAP: &str = "the feed has a gap, so the tables miss all changes and purges; copy the events \
    that you need, and run `quorate-postgres reload --discard-history`";

/// Has one row, even if `mirror` has none.
const READ_STATE: &str = "
    SELECT position, loaded_index, requested_load, machines IS NOT DISTINCT FROM $1 AS has_same_machines,
        position IS NULL AND EXISTS (SELECT FROM events) AS has_lost_position
    FROM (SELECT) AS one LEFT JOIN mirror ON true";

struct Mirror<'a> {
    lease: &'a Lease,
    client: &'a Client,
    /// The machines to mirror, sorted. Empty for all.
    machines: Vec<String>,
    tables: Tables<'a>,
    metrics: &'a Metrics,
}

/// Returns only with an error.
pub(crate) async fn run(
    lease: &Lease,
    client: &Client,
    machines: &[String],
    metrics: &Metrics,
) -> Result<()> {
    let mut machines = machines.to_vec();
    machines.sort();
    machines.dedup();
    lease.begin().await?;
    let tables = Tables::open(lease, client).await?;
    lease.commit().await?;
    let mut mirror = Mirror { lease, client, machines, tables, metrics };
    loop {
        mirror.load_or_follow().await.map_err(|error| {
            let kind = error.downcast_ref().map(ClientError::kind);
            if kind == Some(ErrorKind::Compacted) { error.context(GAP) } else { error }
        })?;
    }
}

/// Asks the copy that runs the mirror, now or later, to load it again. Fails if the schema belongs
/// to another cluster than `cluster`.
pub(crate) async fn request_load(
    connection: &Connection,
    cluster: &str,
    discard_history: bool,
) -> Result<()> {
    connection.begin_with(&connection.lock_statement(PART)).await?;
    cluster::check(connection, cluster).await?;
    let request = if discard_history { DISCARD_HISTORY } else { "keep_history" };
    let upsert = "INSERT INTO mirror (requested_load) VALUES ($1)
        ON CONFLICT (is_only_row) DO UPDATE SET requested_load = $1";
    connection.execute(upsert, &[&request]).await?;
    connection.batch_execute("COMMIT").await
}

impl Mirror<'_> {
    fn is_mirrored(&self, machine: &str) -> bool {
        self.machines.is_empty() || self.machines.iter().any(|name| name == machine)
    }

    /// Does the load that is due, or else follows the feed until one is requested.
    async fn load_or_follow(&mut self) -> Result<()> {
        self.lease.begin().await?;
        let state = self.lease.query_one(READ_STATE, &[&self.machines]).await?;
        self.lease.commit().await?;
        let request: Option<String> = state.get("requested_load");
        if request.as_deref() == Some(DISCARD_HISTORY) {
            return self.load(None, request).await;
        }
        let has_lost_position: bool = state.get("has_lost_position");
        ensure!(!has_lost_position, "{GAP}: the position in the table `mirror` was deleted");
        match state.get::<_, Option<&str>>("position").map(str::parse).transpose()? {
            Some(position) if request.is_none() && state.get("has_same_machines") => {
                self.follow(position, state.try_get("loaded_index")?).await
            }
            position => self.load(position, request).await,
        }
    }

    /// Receives the next events while the database is writing the previous ones.
    async fn follow(&mut self, position: Position, loaded_index: i64) -> Result<()> {
        let watch = self.lease.keep_during(self.client.watch_all().from(position)).await??;
        self.tables.check_roles().await?;
        tracing::info!("the mirror follows the feed");
        self.metrics.mirror.on_progress();
        let (sender, pages) = mpsc::channel(1);
        tokio::select! {
            Err(error) = receive(watch, sender) => Err(error),
            result = self.write_pages(position, loaded_index, pages) => result,
        }
    }

    /// Returns once a load is requested.
    async fn write_pages(
        &mut self,
        mut position: Position,
        loaded_index: i64,
        mut pages: mpsc::Receiver<Page>,
    ) -> Result<()> {
        let mut next_repair = Instant::now();
        loop {
            // Without a page, the transaction still renews the lease, and looks for a request.
            let page = timeout(RENEW_INTERVAL, pages.recv()).await.ok().flatten();
            let Page { events, end } = page.unwrap_or_default();
            let (batch, len) = self.collect_batch(&events).await?;
            self.tables.check_roles().await?;
            let end = end.unwrap_or(position);
            self.lease.begin().await?;
            let update =
                "UPDATE mirror SET position = $2 WHERE position = $1 AND requested_load IS NULL";
            if self.lease.execute(update, &[&position.to_string(), &end.to_string()]).await? == 0 {
                return self.lease.commit().await;
            }
            batch.write(self.lease, &mut self.tables, loaded_index).await?;
            self.lease.commit().await?;
            position = end;
            self.metrics.events.inc_by(len);
            self.metrics.mirror.on_progress();

            self.metrics.stale_tables.set(i64::try_from(self.tables.stale.len())?);
            let now = Instant::now();
            if !self.tables.stale.is_empty() && now >= next_repair {
                self.repair().await?;
                next_repair = Instant::now() + RENEW_INTERVAL + REPAIR_PAUSE_FACTOR * now.elapsed();
            }
        }
    }

    /// Returns the changes, and how many of the events are mirrored.
    async fn collect_batch(&mut self, events: &[Event]) -> Result<(Batch, u64)> {
        if let Some(first) = events.first() {
            self.metrics.mirror.on_behind(first.record.time_ms);
        }
        let mut batch = Batch::default();
        let mut len = 0;
        for event in events {
            if self.is_mirrored(&event.machine) {
                batch.add_event(&mut self.tables, event).await?;
                len += 1;
            } else if let HistoryKind::Deleted { purged: true, .. } = event.record.kind
                && let Some(id) = &event.id
            {
                // The machine may have been mirrored before.
                batch.add_purge(&event.machine, id);
            }
        }
        Ok((batch, len))
    }
}

/// The events of one transaction.
#[derive(Default)]
struct Page {
    events: Vec<Event>,
    /// The position up to which the feed has been read.
    end: Option<Position>,
}

/// Time bounds the memory of a page: it has only what the connection delivers in `BATCH_INTERVAL`.
async fn receive(mut watch: Watch, pages: mpsc::Sender<Page>) -> Result<()> {
    loop {
        let mut events = Vec::new();
        let mut deadline = Instant::now() + IDLE_INTERVAL;
        while let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Ok(event) = timeout(left, watch.next()).await
        {
            if events.is_empty() {
                deadline = Instant::now() + BATCH_INTERVAL;
            }
            events.push(event?);
        }
        if pages.send(Page { events, end: watch.position() }).await.is_err() {
            return Ok(());
        }
    }
}
