//! The rows that a restore of the cluster has undone.

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use quorate_api::feed::{EventFilter, Position, Start};
use quorate_api::history::HistoryKind;
use quorate_api::problem::HintCode;
use quorate_api::token::Etag;
use quorate_client::{Client, ErrorKind};

use crate::database::Connection;

/// An unfinished attempt would be sent first, and overtake the undone rows.
const END_ATTEMPTS: &str = "
    UPDATE outbox SET in_doubt_since = least(in_doubt_since, first_attempt_at), first_attempt_at = NULL,
        was_interrupted = true
    WHERE status = 'pending' AND first_attempt_at IS NOT NULL";

/// The last change that the outbox has made up to the index `$1`, and the first one after it.
const CHANGES_AROUND: &str = "
    WITH changes AS (
        SELECT (outcome->>'index')::bigint AS index, outcome->>'etag' AS etag FROM outbox
        WHERE status = 'applied' AND outcome->>'outcome' IN ('created', 'committed'))
    SELECT (SELECT etag FROM changes WHERE index <= $1 ORDER BY index DESC LIMIT 1),
        (SELECT etag FROM changes WHERE index > $1 ORDER BY index LIMIT 1)";

const LAST_CHANGE: &str = "
    SELECT outcome->>'etag' FROM outbox
    WHERE status = 'applied' AND outcome->>'outcome' IN ('created', 'committed')
    ORDER BY finished_at DESC LIMIT 1";

const IS_UNDONE: &str = "status IN ('applied', 'deferred') AND (outcome->>'index')::bigint > $1";

/// How many rows a restore has undone.
pub(crate) struct Undone {
    pub(crate) rows: u64,
    /// Those among them whose instances were purged. They are never sent again.
    pub(crate) purged: u64,
}

/// What the operator says about a restore.
#[derive(Args)]
pub(crate) struct Restore {
    /// The last log index of the old cluster that the new one contains, as printed by the restore
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..), value_name = "INDEX")]
    restored_index: i64,
    /// What to do with the rows of the outbox that were applied or deferred after that index
    #[arg(long, value_name = "ACTION")]
    undone: Action,
    /// Continue even if some of those rows were deleted after --outbox-retention
    #[arg(long)]
    accept_missing_rows: bool,
}

#[derive(Copy, Clone, ValueEnum)]
enum Action {
    /// Send them again, ahead of the later rows of their instances
    Resend,
    /// Give them the status `undone`, and keep them
    Mark,
}

impl Restore {
    /// Checks the index against the new cluster, and changes the undone rows within the caller's
    /// transaction.
    pub(crate) async fn apply(&self, connection: &Connection, client: &Client) -> Result<Undone> {
        let index = self.restored_index;
        // Reading the feed can take longer than a transaction may normally be idle.
        connection.batch_execute("SET LOCAL idle_in_transaction_session_timeout = '10min'").await?;
        let last_kept = self.check_index(connection, client).await?;
        let rewind = "UPDATE outbox_state SET deleted_index = $1 WHERE deleted_index > $1";
        let has_missing_rows = connection.execute(rewind, &[&index]).await? > 0;
        ensure!(
            !has_missing_rows || self.accept_missing_rows,
            "the restore has undone rows that were already deleted after --outbox-retention\n\
             hint: restore a later backup, or pass --accept-missing-rows to continue without them"
        );
        connection.batch_execute(END_ATTEMPTS).await?;
        let (machines, ids) = purges_after(client, index.cast_unsigned(), last_kept).await?;
        let mark_purged = format!(
            "UPDATE outbox SET status = 'undone'
             WHERE {IS_UNDONE} AND (machine, instance_id) IN (SELECT * FROM unnest($2, $3))"
        );
        let purged = connection.execute(&mark_purged, &[&index, &machines, &ids]).await?;
        // The rows keep their ids, and so their order, and their keys.
        let change = match self.undone {
            Action::Resend => {
                "status = 'pending', outcome = NULL, finished_at = NULL, first_attempt_at = NULL,
                 in_doubt_since = NULL, postponed_for = NULL"
            }
            Action::Mark => "status = 'undone'",
        };
        let update = format!("UPDATE outbox SET {change} WHERE {IS_UNDONE}");
        Ok(Undone { rows: purged + connection.execute(&update, &[&index]).await?, purged })
    }

    /// An index that is too high would lose rows, and one that is too low would repeat them. Returns
    /// the position of the outbox's last change that the new cluster has.
    async fn check_index(
        &self,
        connection: &Connection,
        client: &Client,
    ) -> Result<Option<Position>> {
        const HINT: &str = "hint: pass the index that the restore of this cluster has printed";
        let row = connection.query_one(CHANGES_AROUND, &[&self.restored_index]).await?;
        let etag =
            |column: usize| row.get::<_, Option<&str>>(column).map(str::parse::<Etag>).transpose();
        let last_kept = etag(0)?.map(|Etag(position)| position);
        if let Some(position) = last_kept {
            ensure!(
                has_change(client, position).await?,
                "--restored-index is too high: the cluster lacks the change at index {}\n{HINT}",
                position.log.index
            );
        }
        if let Some(Etag(position)) = etag(1)? {
            ensure!(
                !has_change(client, position).await?,
                "--restored-index is too low: the cluster has the change at index {}\n{HINT}",
                position.log.index
            );
        }
        Ok(last_kept)
    }
}

/// Returns the log index of the outbox's last change if the cluster lacks it, within the caller's
/// transaction. Only this tells a cluster from a copy of its disks, which has the same id.
pub(crate) async fn missing_change(
    connection: &Connection,
    client: &Client,
) -> Result<Option<u64>> {
    let Some(row) = connection.query(LAST_CHANGE, &[]).await?.pop() else { return Ok(None) };
    let Etag(position) = row.try_get::<_, &str>(0)?.parse()?;
    Ok((!has_change(client, position).await?).then_some(position.log.index))
}

/// Whether the change at `position` is part of the cluster's history.
async fn has_change(client: &Client, position: Position) -> Result<bool> {
    match client.watch_all().from(position).await {
        Ok(_) => Ok(true),
        // A position that has only left the feed is still part of the history.
        Err(error) if error.kind() == ErrorKind::Compacted => {
            Ok(error.problem().and_then(|problem| problem.hint_code)
                != Some(HintCode::CheckCluster))
        }
        Err(error) => Err(error.into()),
    }
}

/// The machines and the ids that the cluster has purged after `index`, which includes the purges
/// that the restore has repeated. `known` is a position up to that index.
async fn purges_after(
    client: &Client,
    index: u64,
    known: Option<Position>,
) -> Result<(Vec<String>, Vec<String>)> {
    let (mut machines, mut ids) = (Vec::new(), Vec::new());
    let newest = client.events(&EventFilter::default(), 1).await?.events.pop();
    let Some(end) = newest.map(|event| event.position.log).filter(|end| end.index > index) else {
        return Ok((machines, ids));
    };
    let mut watch = match client.watch_all().from(known.map_or(Start::Oldest, Start::After)).await {
        Err(error) if error.kind() == ErrorKind::Compacted => {
            client.watch_all().from(Start::Oldest).await?
        }
        watch => watch?,
    };
    loop {
        let event = watch.next().await?;
        if event.record.index > index
            && let HistoryKind::Deleted { purged: true, .. } = event.record.kind
            && let Some(id) = event.id
        {
            machines.push(event.machine);
            ids.push(id);
        }
        if event.position.log >= end {
            return Ok((machines, ids));
        }
    }
}
