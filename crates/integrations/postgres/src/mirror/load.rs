//! Fills the tables from the instances and the histories that the cluster has.
//!
//! A list of several pages is not a snapshot, so a load starts from a position in the feed. It
//! reads the missing events up to there from the histories, and leaves the later ones to the feed.
//! An instance may be listed with changes that the feed then repeats, but each event has the whole
//! state, so it ends up right.
//!
//! A reload starts from the mirror's own position. It therefore misses no purge, and can keep the
//! events that the cluster no longer has.
//!
//! It is one transaction, and until that commits, queries see the previous contents.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use quorate_api::feed::{EventFilter, Position};
use quorate_api::history::HistoryPage;
use quorate_client::{ClientError, ErrorKind};

use super::batch::Batch;
use super::table::NewRows;
use super::{Mirror, PAGE_LEN};

/// Saves the result of a load. A request other than `$4` has arrived since, and stays.
const SAVE: &str = "
    INSERT INTO mirror (position, machines, loaded_index, loaded_at) VALUES ($1, $2, $3, now())
    ON CONFLICT (is_only_row) DO UPDATE SET position = $1, machines = $2, loaded_index = $3,
        loaded_at = now(), requested_load = nullif(mirror.requested_load, $4)";

/// The versions of each machine that the cluster lists.
type Versions = BTreeMap<String, Vec<u64>>;

impl Mirror<'_> {
    /// Loads all tables. `kept` is the position of the events that stay, or `None` to discard them.
    /// `request` is the value of `requested_load` that this load fulfills.
    pub(super) async fn load(
        &mut self,
        kept: Option<Position>,
        request: Option<String>,
    ) -> Result<()> {
        let (lease, client) = (self.lease, self.client);
        let position = match kept {
            Some(position) => {
                // The feed must be able to bring every purge of the events that stay.
                lease.keep_during(client.watch_all().from(position)).await??;
                self.tables.check_roles().await?;
                position
            }
            None => {
                self.tables.read_roles().await?;
                lease.keep_during(client.events(&EventFilter::default(), 1)).await??.position
            }
        };
        let versions = self.versions().await?;
        for name in self.machines.iter().filter(|name| !versions.contains_key(*name)) {
            tracing::warn!(
                "the machine {name} does not exist yet, or the connector may not read it"
            );
        }
        let mirrored: Vec<_> =
            versions.keys().filter(|name| self.is_mirrored(name)).cloned().collect();
        tracing::info!("loading {} machines", mirrored.len());
        let mut machines = self.tables.machines();
        machines.extend(mirrored.iter().cloned());
        self.begin_load(&machines, &versions).await?;
        if kept.is_none() {
            // Unlike TRUNCATE, DELETE does not block readers.
            lease.batch_execute("DELETE FROM events").await?;
        }
        let index = position.log.index.cast_signed();
        let known_index = if kept.is_some() { index } else { 0 };
        for machine in &mirrored {
            self.load_histories(machine, position, known_index).await?;
        }
        lease.execute(SAVE, &[&position.to_string(), &self.machines, &index, &request]).await?;
        lease.commit().await?;
        self.metrics.loads.inc();
        tracing::info!("the mirror is loaded");
        Ok(())
    }

    /// Tries to load the stale tables.
    pub(super) async fn repair(&mut self) -> Result<()> {
        let versions = self.versions().await?;
        self.begin_load(&self.tables.stale.clone(), &versions).await?;
        self.lease.commit().await
    }

    async fn versions(&self) -> Result<Versions> {
        let all =
            self.lease.keep_during(self.client.machines().page_size(PAGE_LEN).all()).await??;
        Ok(all.into_iter().map(|summary| (summary.machine, summary.versions)).collect())
    }

    /// Loads the tables of `machines`, in a transaction that it leaves open.
    async fn begin_load(&mut self, machines: &BTreeSet<String>, versions: &Versions) -> Result<()> {
        // Changing a table blocks its readers until the transaction ends, so that is done before.
        for machine in machines {
            self.tables.restore(machine).await?;
            if self.is_mirrored(machine) || self.tables.exists(machine) {
                for version in versions.get(machine).into_iter().flatten() {
                    self.tables.prepare(machine, *version).await?;
                }
            }
        }
        self.lease.begin().await?;
        for machine in machines {
            // The rows of a machine that is no longer mirrored are still replaced, because one may
            // belong to a purged instance whose id is in use again.
            let new_rows = if self.is_mirrored(machine) { NewRows::Insert } else { NewRows::Skip };
            self.tables.load(machine, new_rows).await?;
        }
        Ok(())
    }

    /// Copies the events up to `end`. Those up to `known_index` may be there already.
    async fn load_histories(
        &mut self,
        machine: &str,
        end: Position,
        known_index: i64,
    ) -> Result<()> {
        let list = self.client.list(machine).histories().page_size(PAGE_LEN);
        let mut cursor = None;
        loop {
            let page = list.page(cursor).await?;
            let mut batch = Batch::default();
            for history in page.histories {
                let mut rest = Some(history);
                while let Some(HistoryPage { id, records, next, .. }) = rest {
                    for record in records.iter().filter(|record| record.index <= end.log.index) {
                        batch.add_record(machine, &id, record)?;
                    }
                    if batch.is_full() {
                        std::mem::take(&mut batch)
                            .write(self.lease, &mut self.tables, known_index)
                            .await?;
                    }
                    rest = self.continue_history(machine, &id, next).await?;
                }
            }
            batch.write(self.lease, &mut self.tables, known_index).await?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn continue_history(
        &self,
        machine: &str,
        id: &str,
        from: Option<u64>,
    ) -> Result<Option<HistoryPage>, ClientError> {
        if from.is_none() {
            return Ok(None);
        }
        let history = self.client.history(machine, id).page_size(PAGE_LEN);
        // The instance may have been deleted meanwhile, or have dropped these records.
        let page = match history.page(from).await {
            Err(error) if error.kind() == ErrorKind::Compacted => history.page(None).await,
            page => page,
        };
        match page {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            page => page.map(Some),
        }
    }
}
