//! Ties a schema to one cluster.
//!
//! A process learns the id of its cluster once, and names it in every request, so that the nodes of
//! any other cluster refuse those. It acquires a lease only while the schema has the same id.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use quorate_client::{Client, ClientConfig, RetryPolicy};

use crate::database::{Connection, Lease};
use crate::{Fatal, mirror, outbox};

const IDENTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the cluster id of the endpoints that respond. Fails with [`Fatal`] if they disagree.
pub(crate) async fn identify(config: &ClientConfig) -> Result<String> {
    let questions = config.endpoints.iter().map(|endpoint| async move {
        let mut config = config.clone().with_retry(RetryPolicy::never());
        config.endpoints = vec![endpoint.clone()];
        anyhow::Ok(Client::new(config)?.cluster().await?.cluster)
    });
    let mut clusters = BTreeMap::new();
    let mut failure = anyhow!("the cluster is not initialized; run `quorate cluster init`");
    for (endpoint, answer) in config.endpoints.iter().zip(join_all(questions).await) {
        match answer {
            Ok(id) => clusters.extend(id.map(|id| (id, endpoint))),
            Err(error) => failure = error,
        }
    }
    if clusters.len() > 1 {
        let found: Vec<_> = clusters.iter().map(|(id, at)| format!("{id} at {at}")).collect();
        bail!(Fatal(format!(
            "QUORATE_ENDPOINTS leads to several clusters: {}\nhint: list the nodes of only one",
            found.join(", ")
        )));
    }
    clusters.into_keys().next().ok_or(failure)
}

/// Gives a new schema to the cluster `id`, within the caller's transaction. Fails with [`Fatal`] if
/// the schema belongs to another.
pub(crate) async fn check(connection: &Connection, id: &str) -> Result<()> {
    connection
        .execute("INSERT INTO cluster (id) VALUES ($1) ON CONFLICT DO NOTHING", &[&id])
        .await?;
    let owner: String = connection.query_one("SELECT id FROM cluster", &[]).await?.get(0);
    ensure!(owner == id, mismatch(connection.schema(), &owner, id));
    Ok(())
}

/// Fails with [`Fatal`] if the cluster `id` is not the copy that has applied the outbox so far.
pub(crate) async fn check_history(lease: &Lease, client: &Client, id: &str) -> Result<()> {
    lease.begin().await?;
    if let Some(index) = outbox::missing_change(lease, client).await? {
        bail!(Fatal(format!(
            "the cluster {id} lacks the change that the outbox has made at index {index}, so its \
             disks were copied or rolled back\n\
             hint: check QUORATE_ENDPOINTS; a rehearsal needs a database or a --schema of its own\n\
             hint: if this copy is the one to keep, stop the connectors of the other, and run \
             `quorate-postgres switch-cluster --schema {} --from {id} --to {id} \
             --restored-index INDEX --undone resend` with the last index that both copies share",
            lease.schema()
        )));
    }
    lease.commit().await
}

/// Returns once all endpoints that respond belong to one cluster other than `owner`.
pub(crate) async fn wait_until_replaced(config: &ClientConfig, schema: &str, owner: &str) -> Fatal {
    loop {
        tokio::time::sleep(IDENTIFY_INTERVAL).await;
        if let Ok(id) = identify(config).await
            && id != owner
        {
            return mismatch(schema, owner, &id);
        }
    }
}

fn mismatch(schema: &str, owner: &str, id: &str) -> Fatal {
    Fatal(format!(
        "the schema {schema} belongs to the cluster {owner}, but this connector has reached the \
         cluster {id}\n\
         hint: check QUORATE_ENDPOINTS; a rehearsal needs a database or a --schema of its own\n\
         hint: if that cluster replaces the old one permanently, run \
         `quorate-postgres switch-cluster --schema {schema} --from {owner} --to {id} \
         --restored-index INDEX --undone resend`, or the same with `--undone mark`"
    ))
}

/// Gives the schema to the cluster `to`, and returns how many rows of the outbox were undone. The
/// connectors of `from` lose their leases, and exit.
pub(crate) async fn switch(
    connection: &Connection,
    config: ClientConfig,
    from: &str,
    to: &str,
    restore: &outbox::Restore,
) -> Result<outbox::Undone> {
    let reached = identify(&config).await?;
    ensure!(reached == to, "QUORATE_ENDPOINTS leads to the cluster {reached}, and not to --to");
    let client = Client::new(config.with_cluster(to))?;
    let locks = [mirror::PART, outbox::PART].map(|part| connection.lock_statement(part));
    let lock_and_read = format!("{}; SELECT (SELECT id FROM cluster)", locks.join("; "));
    let Some(owner) = connection.begin_with(&lock_and_read).await? else {
        bail!("the schema belongs to no cluster yet; check DATABASE_URL and --schema");
    };
    // A second run would treat the rows that the new cluster has applied as undone.
    let is_done = owner == to && outbox::missing_change(connection, &client).await?.is_none();
    ensure!(!is_done, "the schema already belongs to the cluster {to}");
    ensure!(
        owner == from,
        "the schema belongs to the cluster {owner}; check --from, DATABASE_URL and --schema"
    );
    let undone = restore.apply(connection, &client).await?;
    connection.execute("UPDATE cluster SET id = $1", &[&to]).await?;
    // Even if the new cluster knows the mirror's position, a load may have listed later states.
    // A request to discard the history was meant for the old cluster, so it is replaced.
    let reload = "UPDATE mirror SET requested_load = 'keep_history'";
    connection.batch_execute(reload).await?;
    connection.batch_execute("DELETE FROM leases; COMMIT").await?;
    Ok(undone)
}
