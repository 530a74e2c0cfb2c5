//! Fills the tables from the instances and the histories that the cluster has.
//!
//! A list of several pages is not a snapshot, so the load first notes the end of the feed. It takes the
//! events up to there from the histories, and leaves the later ones to the feed. An instance may be
//! listed with changes that the feed then repeats, but each event has the whole state, so it ends up
//! right.
//!
//! It is one transaction, and until that commits, queries see the previous contents.

use anyhow::Result;
use quorate_api::feed::{EventFilter, Position};
use quorate_api::history::HistoryPage;
use quorate_client::{ClientError, ErrorKind};

use super::Mirror;
use super::batch::Batch;

const PAGE_LEN: u32 = 1_000;

impl Mirror<'_> {
    /// Returns the position from which the feed continues.
    pub(super) async fn load(&mut self) -> Result<Position> {
        let position = self.client.events(&EventFilter::default(), 1).await?.position;
        let mut machines = self.client.machines().page_size(PAGE_LEN).all().await?;
        machines.retain(|summary| self.is_mirrored(&summary.machine));
        for name in
            self.machines.iter().filter(|name| machines.iter().all(|it| it.machine != **name))
        {
            tracing::warn!(
                "the machine {name} does not exist yet, or the connector may not read it"
            );
        }
        // Changing a table blocks its readers until the transaction ends, so that is done before.
        for summary in &machines {
            for version in &summary.versions {
                self.tables.prepare(&summary.machine, *version).await?;
            }
        }
        tracing::info!("loading {} instances", machines.iter().map(|it| it.instances).sum::<u64>());

        // Unlike TRUNCATE, DELETE does not block readers.
        self.connection.batch_execute("BEGIN; DELETE FROM mirror; DELETE FROM events").await?;
        self.tables.delete_all_instances().await?;
        for summary in &machines {
            self.load_instances(&summary.machine).await?;
            self.load_histories(&summary.machine, position).await?;
        }
        let insert = "INSERT INTO mirror (position, machines) VALUES ($1, $2)";
        self.connection.execute(insert, &[&position.to_string(), &self.machines]).await?;
        self.connection.batch_execute("COMMIT").await?;
        self.metrics.loads.inc();
        tracing::info!("the mirror is loaded");
        Ok(position)
    }

    async fn load_instances(&mut self, machine: &str) -> Result<()> {
        let list = self.client.list(machine).page_size(PAGE_LEN);
        let mut cursor = None;
        loop {
            let page = list.page(cursor).await?;
            let mut batch = Batch::default();
            for instance in &page.instances {
                batch.add_listed(&mut self.tables, machine, instance).await?;
            }
            batch.write(self.connection, &self.tables).await?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    async fn load_histories(&self, machine: &str, end: Position) -> Result<()> {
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
                        std::mem::take(&mut batch).write(self.connection, &self.tables).await?;
                    }
                    rest = self.continue_history(machine, &id, next).await?;
                }
            }
            batch.write(self.connection, &self.tables).await?;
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
