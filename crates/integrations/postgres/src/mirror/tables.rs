//! The tables of all machines, kept apart so that trouble with one does not stop the others.
//!
//! If PostgreSQL refuses a change, the table becomes *stale*: it receives no more changes, apart
//! from purges, until it has been loaded again. Its machine's events still arrive in `events`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Result, ensure};
use quorate_api::access::{Grant, Role};
use quorate_client::Client;
use tokio_postgres::error::{DbError, SqlState};

use super::GAP;
use super::table::{Column, NewRows, Table};
use crate::database::{Connection, Lease};

const UNREADABLE: &str =
    "the connector may not read the machine; give it the role, or drop the table";

pub(super) struct Tables<'a> {
    lease: &'a Lease,
    client: &'a Client,
    by_machine: BTreeMap<String, Table<'a>>,
    /// The machines whose tables are stale.
    pub(super) stale: BTreeSet<String>,
    /// The machines for which the connector has lost its role.
    unreadable: BTreeSet<String>,
}

impl<'a> Tables<'a> {
    /// Reads the list of tables, within the caller's transaction.
    pub(super) async fn open(lease: &'a Lease, client: &'a Client) -> Result<Tables<'a>> {
        let mark_dropped = "UPDATE mirrored_machines SET error = 'the table was dropped'
            WHERE table_name IS NOT NULL AND to_regclass(quote_ident(table_name)) IS NULL";
        lease.batch_execute(mark_dropped).await?;
        let mut tables = Tables {
            lease,
            client,
            by_machine: BTreeMap::new(),
            stale: BTreeSet::new(),
            unreadable: BTreeSet::new(),
        };
        let query = "SELECT machine, error IS NOT NULL FROM mirrored_machines";
        for row in lease.query(query, &[]).await? {
            tables.table(row.get(0)).read().await?;
            if row.get(1) {
                tables.stale.insert(row.get(0));
            }
        }
        Ok(tables)
    }

    fn table(&mut self, machine: &str) -> &mut Table<'a> {
        let new = || Table::new(self.lease, self.client, machine);
        self.by_machine.entry(machine.to_owned()).or_insert_with(new)
    }

    /// All machines that have ever been mirrored.
    pub(super) fn machines(&self) -> BTreeSet<String> {
        self.by_machine.keys().cloned().collect()
    }

    pub(super) fn exists(&self, machine: &str) -> bool {
        self.by_machine.get(machine).is_some_and(Table::exists)
    }

    /// Asks the cluster which machines the connector may still read. No transaction may be open.
    pub(super) async fn read_roles(&mut self) -> Result<()> {
        let roles = self.lease.keep_during(self.client.access()).await??.roles;
        ensure!(
            !roles.is_empty(),
            "the node does not know the connector's roles; it may have no leader"
        );
        let grants: Vec<Grant> = roles.iter().map(|role| role.parse()).collect::<Result<_, _>>()?;
        let may_read =
            |machine: &str| grants.iter().any(|it| it.allows(Role::Reader, Some(machine)));
        self.unreadable = self.by_machine.keys().filter(|it| !may_read(it)).cloned().collect();
        Ok(())
    }

    /// Fails if the mirror has events of a machine that the connector may no longer read. The feed
    /// leaves out its purges without notice, so the position must stay. No transaction may be open.
    pub(super) async fn check_roles(&mut self) -> Result<()> {
        self.read_roles().await?;
        if self.unreadable.is_empty() {
            return Ok(());
        }
        self.lease.begin().await?;
        for machine in self.unreadable.clone() {
            let any_event = "SELECT FROM events WHERE machine = $1 LIMIT 1";
            ensure!(
                self.lease.query(any_event, &[&machine]).await?.is_empty(),
                "the connector may no longer read the machine {machine}; unless the role is granted again, {GAP}"
            );
            if self.exists(&machine) {
                self.mark_stale(&machine, UNREADABLE).await?;
            }
        }
        self.lease.commit().await
    }

    /// Creates the table and the columns that instances of this version need. That blocks readers,
    /// so it has a transaction of its own.
    pub(super) async fn prepare(&mut self, machine: &str, version: u64) -> Result<()> {
        if self.prepared(machine, version).is_some() || self.stale.contains(machine) {
            return Ok(());
        }
        self.lease.begin().await?;
        self.isolate(machine, async |table| table.prepare(version).await.map(drop)).await?;
        self.lease.commit().await
    }

    fn prepared(&self, machine: &str, version: u64) -> Option<&Arc<[Column]>> {
        self.by_machine.get(machine)?.versions.get(&version)
    }

    pub(super) fn forget_versions(&mut self, machine: &str) {
        self.table(machine).versions.clear();
    }

    /// The columns of a version that has been prepared. A stale table may have none.
    pub(super) fn columns(&self, machine: &str, version: u64) -> Arc<[Column]> {
        self.prepared(machine, version).cloned().unwrap_or_default()
    }

    /// Repairs the structure of a table, in a transaction of its own. [`Self::load`] must follow.
    pub(super) async fn restore(&mut self, machine: &str) -> Result<()> {
        self.stale.remove(machine);
        self.lease.begin().await?;
        self.isolate(machine, async |table| table.restore().await).await?;
        self.lease.commit().await
    }

    /// Brings a table up to date, within the caller's transaction. It deletes only the instances
    /// that are gone, because a foreign key could cascade a deletion to the application's tables.
    pub(super) async fn load(&mut self, machine: &str, new_rows: NewRows) -> Result<()> {
        if self.unreadable.contains(machine) && self.exists(machine) {
            return self.mark_stale(machine, UNREADABLE).await;
        }
        // The deletions come first, because they free values in unique indexes. They stay even if the
        // rest fails, because they may be purges.
        let lease = self.lease;
        match in_savepoint(lease, self.table(machine).unlisted_ids()).await? {
            Ok(ids) => self.delete(machine, &ids).await?,
            Err(refusal) => self.mark_stale(machine, refusal.message()).await?,
        }
        self.isolate(machine, async |table| {
            table.load(new_rows).await?;
            let clear = "UPDATE mirrored_machines SET error = NULL WHERE machine = $1 AND error IS NOT NULL";
            if lease.execute(clear, &[&machine]).await? > 0 {
                tracing::info!("the table of the machine {machine} is repaired");
            }
            Ok(())
        })
        .await
    }

    /// Changes a table within the caller's transaction, unless it is stale or becomes so.
    pub(super) async fn isolate(
        &mut self,
        machine: &str,
        change: impl AsyncFnOnce(&mut Table<'a>) -> Result<()>,
    ) -> Result<()> {
        if self.stale.contains(machine) {
            return Ok(());
        }
        let lease = self.lease;
        match in_savepoint(lease, change(self.table(machine))).await? {
            Ok(()) => Ok(()),
            Err(refusal) => self.mark_stale(machine, refusal.message()).await,
        }
    }

    /// `error` must not include the detail of a refusal, which can have the values of a row.
    async fn mark_stale(&mut self, machine: &str, error: &str) -> Result<()> {
        if !self.stale.insert(machine.to_owned()) {
            return Ok(());
        }
        let mark = "INSERT INTO mirrored_machines AS known (machine, error) VALUES ($1, $2)
            ON CONFLICT (machine) DO UPDATE SET error = $2 WHERE known.error IS DISTINCT FROM $2";
        if self.lease.execute(mark, &[&machine, &error]).await? > 0 {
            tracing::warn!(
                "the table of the machine {machine} is stale until it can be loaded again: {error}"
            );
        }
        Ok(())
    }

    /// Deletes as many of these rows as PostgreSQL allows, within the caller's transaction, and even
    /// from a stale table. If one stays, the table is stale, so that each repair tries again.
    pub(super) async fn delete(&mut self, machine: &str, ids: &[String]) -> Result<()> {
        if ids.is_empty() || !self.exists(machine) {
            return Ok(());
        }
        let lease = self.lease;
        let mut parts = vec![ids];
        while let Some(part) = parts.pop() {
            let delete = self.table(machine).delete(part.iter().collect());
            let Err(refusal) = in_savepoint(lease, delete).await? else { continue };
            self.mark_stale(machine, refusal.message()).await?;
            // Each half would meet the same lock or timeout, or the same missing table or privilege,
            // whose errors have the class 42.
            let code = refusal.code();
            let is_about_table = code.code().starts_with("42")
                || [SqlState::LOCK_NOT_AVAILABLE, SqlState::QUERY_CANCELED].contains(code);
            if part.len() > 1 && !is_about_table {
                parts.extend(part.chunks(part.len().div_ceil(2)));
            }
        }
        Ok(())
    }
}

/// Runs `change`. If PostgreSQL refuses it, undoes it and returns the reason.
async fn in_savepoint<T>(
    connection: &Connection,
    change: impl Future<Output = Result<T>>,
) -> Result<Result<T, DbError>> {
    // While a statement waits for a lock, so do the other tables, and all queries behind it. And a
    // deferred constraint would fail the whole transaction.
    let begin = "SAVEPOINT change; SET LOCAL lock_timeout = '500ms'; SET CONSTRAINTS ALL IMMEDIATE";
    connection.batch_execute(begin).await?;
    let error = match change.await {
        Ok(value) => {
            connection.batch_execute("SET LOCAL lock_timeout = DEFAULT; RELEASE change").await?;
            return Ok(Ok(value));
        }
        Err(error) => error,
    };
    let refusal = error.downcast_ref().and_then(tokio_postgres::Error::as_db_error);
    let Some(refusal) = refusal else { return Err(error) };
    connection.batch_execute("ROLLBACK TO change; RELEASE change").await?;
    Ok(Err(refusal.clone()))
}
