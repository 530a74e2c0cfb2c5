//! The outbox: turns each row of a table into a creation or a proposal, exactly once.
//!
//! A batch of rows goes through three steps:
//!
//! 1. The time of its first attempt is committed.
//! 2. It is sent, with the idempotency key of each row and the age of that attempt.
//! 3. The outcomes are committed.
//!
//! After a crash, the rows that have done only step 1 are sent again. The cluster then returns the
//! original outcomes, or says that it may have evicted the keys. There is no cursor, because
//! transactions commit out of the order of their ids; a row is found by its status.
//!
//! Neither a transient rejection nor `forbidden` is an outcome. The row is *postponed*: it goes
//! back to before step 1, and its instance is skipped for a while. The cluster stores `forbidden`
//! under the key, so the row then needs a new key, which follows from the previous one. If a
//! failover of the database loses the last commits, the row goes through the same keys again, and
//! meets the one that has applied it.
//!
//! A failover or a restore can also lose step 1. So when the database has a new incarnation, all
//! pending rows are *in doubt*: their age counts from the last moment of which it has a full record.
//! If the cluster may have evicted the key of such a row, the row is postponed until an operator
//! decides. Sending it as new could apply it twice, and ending it would let later rows overtake it.
//!
//! Instances are served round-robin, so that a long backlog of one does not block the others.

mod row;
mod undone;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_api::batch::Mutation;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::WasApplied;
use quorate_client::Client;
use serde::Serialize;
use tokio_postgres::Row;

use self::row::{Finished, MAX_ROW_BYTES, Verdict, Wait};
pub(crate) use self::undone::{Restore, Undone, missing_change};
use crate::database::Lease;
use crate::json;
use crate::monitoring::Metrics;

/// The name of the lease.
pub(crate) const PART: &str = "outbox";

const MAX_BATCH_LEN: i64 = 1_000;
/// Each of these takes a round trip, for which the rest of the batch waits.
const ROWS_PER_TURN: i64 = 8;
const MAX_BATCH_BYTES: i64 = 4 << 20;
/// Outcomes are committed at least this often, which also renews the lease.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// More than arrive between two cleanups.
const MAX_CLEANUP_LEN: i64 = 50_000;
/// How many postponed rows are released at each cleanup. Their retries must not crowd out other rows.
const MAX_RELEASE_LEN: i64 = 1_000;
/// The same for rows that wait for space, while there is none. Each rejection uses more of it.
const MAX_PROBE_LEN: i64 = 10;
/// A search skips the postponed instances. One that finds nothing is followed by a pause that is
/// this many times as long.
const PAUSE_PER_SEARCH: u32 = 4;

const MARK_IN_DOUBT: &str = "
    UPDATE outbox SET in_doubt_since = least(first_attempt_at, state.complete_until),
        principal = CASE WHEN first_attempt_at IS NULL THEN state.principal ELSE outbox.principal END
    FROM outbox_state AS state
    WHERE (SELECT incarnation <> incarnation() FROM outbox_state)
        AND status = 'pending' AND in_doubt_since IS NULL";

const MARK_COMPLETE: &str =
    "UPDATE outbox_state SET incarnation = incarnation(), complete_until = now(), principal = $1";

/// The round-robin resumes from here. Rows whose attempts a failover has lost are then among the
/// first to be sent, before a long backlog can evict their keys and leave them to an operator.
const LAST_TURN: &str = "
    SELECT instance_hash FROM outbox WHERE status IN ('applied', 'deferred') ORDER BY finished_at DESC LIMIT 1";

/// Step 1, for the oldest rows of each instance from the hash `$2` on. Returns the last hash that has
/// had its turn. The first row always fits.
const BEGIN_ATTEMPT: &str = "
    WITH RECURSIVE waiting AS NOT MATERIALIZED (
        SELECT * FROM outbox WHERE status = 'pending' AND first_attempt_at IS NULL AND retry_at IS NULL
    ), turns (hash) AS (
        (SELECT instance_hash FROM waiting WHERE instance_hash >= $2 ORDER BY 1 LIMIT 1)
        UNION ALL
        SELECT (SELECT instance_hash FROM waiting WHERE instance_hash > hash ORDER BY 1 LIMIT 1)
        FROM turns WHERE hash IS NOT NULL
    ), candidates AS (
        SELECT turn.* FROM turns, LATERAL (
            SELECT instance_hash, id,
                coalesce(octet_length(data::text), 0)::bigint + coalesce(octet_length(context::text), 0) AS bytes
            FROM waiting WHERE instance_hash BETWEEN hash AND hash AND NOT EXISTS (
                SELECT FROM outbox WHERE instance_hash = hash AND status = 'pending' AND retry_at IS NOT NULL)
            ORDER BY instance_hash, id LIMIT $3) AS turn
        LIMIT $4
    ), sized AS (
        SELECT id, sum(bytes) OVER (ORDER BY instance_hash, id) - bytes AS bytes_before FROM candidates
    ), begun AS (
        UPDATE outbox SET first_attempt_at = statement_timestamp(),
            principal = CASE WHEN in_doubt_since IS NULL THEN $1 ELSE coalesce(principal, $1) END
        WHERE id = ANY (ARRAY(SELECT id FROM sized WHERE bytes_before < $5::bigint))
        RETURNING instance_hash
    )
    SELECT max(instance_hash) FROM begun";

/// The Unix time in seconds at which the oldest row that waits for its turn was inserted.
const OLDEST_WAITING: &str = "
    SELECT extract(epoch FROM created_at)::float8 FROM outbox
    WHERE status = 'pending' AND first_attempt_at IS NULL ORDER BY first_attempt_at, id LIMIT 1";

/// Reads the rows of the oldest unfinished attempt. A row that is too large comes without its values.
const READ_ATTEMPT: &str = "
    SELECT id, instance_hash, idempotency_key::text || '.' || retries AS key, principal, bytes, postponed_for,
        extract(epoch FROM statement_timestamp() - least(first_attempt_at, in_doubt_since))::float8 AS age_s,
        extract(epoch FROM created_at)::float8 AS created_s,
        CASE WHEN bytes <= $1 THEN machine END AS machine,
        CASE WHEN bytes <= $1 THEN instance_id END AS instance_id,
        CASE WHEN bytes <= $1 THEN event END AS event,
        CASE WHEN bytes <= $1 THEN data::text END AS data,
        CASE WHEN bytes <= $1 THEN context::text END AS context
    FROM outbox, LATERAL (
        SELECT octet_length(machine)::bigint + octet_length(instance_id) + coalesce(octet_length(event), 0)
            + coalesce(octet_length(data::text), 0) + coalesce(octet_length(context::text), 0) AS bytes) AS size
    WHERE status = 'pending'
        AND first_attempt_at = (SELECT min(first_attempt_at) FROM outbox WHERE status = 'pending')
    ORDER BY id";

/// Step 3. The list of ids makes the planner use the primary key, whatever its statistics say.
const FINISH: &str = "
    UPDATE outbox SET status = new.status, outcome = new.outcome, finished_at = clock_timestamp()
    FROM jsonb_to_recordset($2::text::jsonb) AS new (id bigint, status text, outcome jsonb)
    WHERE outbox.id = ANY ($1) AND outbox.id = new.id";

const POSTPONE: &str = "
    UPDATE outbox SET first_attempt_at = NULL, retries = retries + needs_new_key::int, postponed_for = cause,
        in_doubt_since = least(in_doubt_since, CASE WHEN may_be_applied THEN first_attempt_at END),
        was_interrupted = was_interrupted OR may_be_applied,
        retry_at = now() + least((now() - created_at) / 10, interval '1 minute')
    FROM jsonb_to_recordset($2::text::jsonb)
        AS new (id bigint, cause text, needs_new_key boolean, may_be_applied boolean)
    WHERE outbox.id = ANY ($1) AND outbox.id = new.id";

/// Releases the instances of `$1` rows that wait for space, and of `$2` other rows.
const RELEASE: &str = "
    UPDATE outbox SET retry_at = NULL
    WHERE status = 'pending' AND retry_at IS NOT NULL AND instance_hash = ANY (ARRAY(
        (SELECT instance_hash FROM outbox WHERE status = 'pending' AND postponed_for = 'quota_exceeded'
            AND retry_at <= now() ORDER BY retry_at LIMIT $1)
        UNION ALL
        (SELECT instance_hash FROM outbox WHERE status = 'pending' AND postponed_for <> 'quota_exceeded'
            AND retry_at <= now() ORDER BY retry_at LIMIT $2)))";

const CLEAN_UP: &str = "
    WITH deleted AS (
        DELETE FROM outbox WHERE id = ANY (ARRAY(
            SELECT id FROM outbox WHERE status IN ('applied', 'deferred') AND finished_at < now() - make_interval(secs => $1)
            ORDER BY finished_at LIMIT $2 FOR UPDATE SKIP LOCKED))
        RETURNING (outcome->>'index')::bigint AS index
    )
    UPDATE outbox_state SET deleted_index = highest
    FROM (SELECT max(index) AS highest FROM deleted) AS batch WHERE highest > deleted_index";

#[derive(Copy, Clone)]
pub(crate) struct Settings {
    pub(crate) poll_interval: Duration,
    /// How long applied and deferred rows are kept.
    pub(crate) retention: Duration,
}

struct Relay<'a> {
    lease: &'a Lease,
    client: &'a Client,
    metrics: &'a Metrics,
    /// The name under which the cluster knows this connector. Empty without authentication.
    principal: String,
    /// The causes of waiting that were logged since the outbox was last empty.
    logged_causes: HashSet<&'static str>,
    /// Whether the last attempt with rows that wait for space has found none.
    is_out_of_space: bool,
}

/// Rows that have done step 1 together.
struct Attempt {
    rows: Vec<Row>,
    read_at: Instant,
    /// Whether the rows may have been sent before.
    is_retry: bool,
}

#[derive(Serialize)]
struct Postponed {
    id: i64,
    #[serde(flatten)]
    wait: Wait,
}

/// What has become of the rows of an attempt. The others stay in it, and are sent again first.
#[derive(Default)]
struct Progress {
    is_retry: bool,
    finished: Vec<Finished>,
    postponed: Vec<Postponed>,
    /// How the remaining rows of an instance wait, by its hash.
    blocked: HashMap<i64, Wait>,
    /// The error that has ended the attempt.
    error: Option<anyhow::Error>,
}

impl Progress {
    fn record(&mut self, row: &Row, verdict: Verdict) {
        let id = row.get("id");
        match verdict {
            Verdict::Finished(finished) => self.finished.push(finished),
            Verdict::Wait(wait) => {
                let may_be_applied = self.is_retry && wait.may_be_applied;
                let behind = Wait { needs_new_key: false, may_be_applied, ..wait };
                self.blocked.insert(row.get("instance_hash"), behind);
                self.postponed.push(Postponed { id, wait });
            }
            Verdict::Interrupted(error) => {
                if error.applied() == WasApplied::No {
                    self.record_unsent(row);
                }
                self.error.get_or_insert_with(|| error.into());
            }
        }
    }

    /// A row that no node has ever accepted can wait for longer than keys are kept.
    fn record_unsent(&mut self, row: &Row) {
        if !self.is_retry {
            self.record(row, Verdict::Wait(Wait::with_same_key("unavailable", false)));
        }
    }
}

/// Returns only with an error.
pub(crate) async fn run(
    lease: &Lease,
    client: &Client,
    settings: Settings,
    metrics: &Metrics,
) -> Result<()> {
    let principal = lease.keep_during(client.access()).await??.name.unwrap_or_default();
    let mut relay = Relay {
        lease,
        client,
        metrics,
        principal,
        logged_causes: HashSet::new(),
        is_out_of_space: false,
    };
    tracing::info!("the outbox has started");
    let mut next_turn = relay.recover().await?;
    let mut cleaned_at = Instant::now();
    loop {
        lease.begin().await?;
        if cleaned_at.elapsed() >= CLEANUP_INTERVAL {
            lease.execute(CLEAN_UP, &[&settings.retention.as_secs_f64(), &MAX_CLEANUP_LEN]).await?;
            lease.execute(MARK_COMPLETE, &[&relay.principal]).await?;
            relay.release().await?;
            cleaned_at = Instant::now();
        }
        let search_started = Instant::now();
        let last_turn = relay.begin_attempt(next_turn).await?;
        let pause = settings.poll_interval.max(PAUSE_PER_SEARCH * search_started.elapsed());
        let attempt = if last_turn.is_some() { relay.read_attempt(false).await? } else { None };
        lease.commit().await?;
        if let Some(attempt) = attempt {
            relay.finish_attempt(attempt).await?;
        }
        metrics.outbox.on_success();
        // Polling needs no trigger. `NOTIFY` would make all transactions that insert a row commit in turn.
        if last_turn.is_none() && next_turn == i64::MIN {
            lease.keep_during(tokio::time::sleep(pause)).await?;
        }
        next_turn = last_turn.map_or(i64::MIN, |hash| hash.wrapping_add(1));
    }
}

impl Relay<'_> {
    /// Finishes the attempts that were interrupted. Returns the hash whose turn is next.
    async fn recover(&mut self) -> Result<i64> {
        self.lease.begin().await?;
        self.lease.execute(MARK_IN_DOUBT, &[]).await?;
        self.lease.execute(MARK_COMPLETE, &[&self.principal]).await?;
        self.lease.commit().await?;
        loop {
            self.lease.begin().await?;
            let attempt = self.read_attempt(true).await?;
            let last_turn = self.lease.query(LAST_TURN, &[]).await?.pop();
            self.lease.commit().await?;
            let Some(attempt) = attempt else {
                return Ok(last_turn.map_or(i64::MIN, |row| row.get(0)));
            };
            self.report_lag(attempt.rows[0].get("created_s"));
            self.finish_attempt(attempt).await?;
        }
    }

    /// Lets postponed rows have a turn again, within the caller's transaction.
    async fn release(&self) -> Result<()> {
        let len = if self.is_out_of_space { MAX_PROBE_LEN } else { MAX_RELEASE_LEN };
        self.lease.execute(RELEASE, &[&len, &MAX_RELEASE_LEN]).await?;
        Ok(())
    }

    /// Does step 1 within the caller's transaction. Returns the last hash that has had its turn.
    async fn begin_attempt(&mut self, next_turn: i64) -> Result<Option<i64>> {
        let Some(oldest) = self.lease.query(OLDEST_WAITING, &[]).await?.pop() else {
            self.metrics.outbox.on_progress();
            self.logged_causes.clear();
            return Ok(None);
        };
        self.report_lag(oldest.get(0));
        let begun = self
            .lease
            .query_one(
                BEGIN_ATTEMPT,
                &[&self.principal, &next_turn, &ROWS_PER_TURN, &MAX_BATCH_LEN, &MAX_BATCH_BYTES],
            )
            .await?;
        Ok(begun.get(0))
    }

    fn report_lag(&self, created_s: f64) {
        self.metrics.outbox.on_behind(u64::try_from(duration(created_s).as_millis()).unwrap_or(0));
    }

    /// Reads the oldest unfinished attempt, within the caller's transaction.
    async fn read_attempt(&self, is_retry: bool) -> Result<Option<Attempt>> {
        let read_at = Instant::now();
        let rows = self.lease.query(READ_ATTEMPT, &[&MAX_ROW_BYTES]).await?;
        Ok((!rows.is_empty()).then_some(Attempt { rows, read_at, is_retry }))
    }

    /// Does steps 2 and 3.
    async fn finish_attempt(&mut self, attempt: Attempt) -> Result<()> {
        let Attempt { rows, read_at, is_retry } = attempt;
        let no_space = Some(RejectionCode::QuotaExceeded.as_str());
        if rows.iter().any(|row| row.get::<_, Option<&str>>("postponed_for") == no_space) {
            // `commit` sets it again if one of them is still rejected.
            self.is_out_of_space = false;
        }
        let mut progress = Progress { is_retry, ..Progress::default() };
        let mut committed_at = Instant::now();
        for ((_, age), round) in rounds(&rows) {
            self.send_round(round, age + read_at.elapsed(), &mut progress).await?;
            // Rows are postponed only at the end, or a crash could let those behind them overtake.
            if committed_at.elapsed() >= COMMIT_INTERVAL {
                self.commit(&std::mem::take(&mut progress.finished), &[]).await?;
                committed_at = Instant::now();
            }
        }
        self.commit(&progress.finished, &progress.postponed).await?;
        progress.error.map_or(Ok(()), Err)
    }

    async fn send_round(
        &self,
        round: Vec<&Row>,
        age: Duration,
        progress: &mut Progress,
    ) -> Result<()> {
        let mut sent = Vec::new();
        let mut lines: Vec<Mutation> = Vec::new();
        for row in round {
            if let Some(&wait) = progress.blocked.get(&row.get::<_, i64>("instance_hash")) {
                progress.record(row, Verdict::Wait(wait));
            } else if progress.error.is_some() {
                progress.record_unsent(row);
            } else if row.get::<_, Option<&str>>("principal") != Some(&self.principal) {
                // The cluster would not recognize the key under another name, and apply the row again.
                let wait = Wait::with_same_key("other_principal", progress.is_retry);
                progress.record(row, Verdict::Wait(wait));
            } else {
                match row::to_line(row) {
                    Ok(line) => {
                        sent.push(row);
                        lines.push(line);
                    }
                    Err(refused) => progress.finished.push(refused),
                }
            }
        }
        match self.lease.keep_during(self.client.resend_all(&lines, age)).await? {
            Ok(results) => {
                for (row, result) in sent.into_iter().zip(results) {
                    progress.record(row, row::judge(row.get("id"), result, progress.is_retry)?);
                }
            }
            Err(error) => {
                for row in sent {
                    progress.record(row, Verdict::Interrupted(error.clone()));
                }
            }
        }
        Ok(())
    }

    async fn commit(&mut self, finished: &[Finished], postponed: &[Postponed]) -> Result<()> {
        let ids: Vec<i64> = finished.iter().map(|row| row.id).collect();
        self.lease.begin().await?;
        self.lease.execute(FINISH, &[&ids, &json::encode(&finished)?]).await?;
        if !postponed.is_empty() {
            let ids: Vec<i64> = postponed.iter().map(|row| row.id).collect();
            self.lease.execute(POSTPONE, &[&ids, &json::encode(&postponed)?]).await?;
        }
        self.lease.commit().await?;
        for row in finished {
            self.metrics.rows.get_or_create(&[("status", row.status)]).inc();
        }
        for cause in postponed.iter().map(|row| row.wait.cause) {
            self.is_out_of_space |= cause == RejectionCode::QuotaExceeded.as_str();
            if self.logged_causes.insert(cause) {
                tracing::warn!("rows of the outbox wait because of {cause}; {}", remedy(cause));
            }
        }
        Ok(())
    }
}

fn remedy(cause: &str) -> &'static str {
    match cause {
        "forbidden" => "give the connector the roles that they need",
        "request_id_expired" | "other_principal" => {
            "if a row has `in_doubt_since`, read the history of its instance; \
             delete the row if it was applied, and otherwise set that column to NULL"
        }
        "machine_suspended" => "a restored cluster is suspended as a whole; see `quorate doctor`",
        _ => "see `quorate doctor`",
    }
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Splits rows into rounds that have at most one row for each instance. A row is then sent only
/// once the one before it has an outcome, so no failure can let it overtake. The key of a round is
/// the position of its rows in their turns, and their age, of which a request has only one.
fn rounds(rows: &[Row]) -> BTreeMap<(usize, Duration), Vec<&Row>> {
    let mut counts = HashMap::<i64, usize>::new();
    let mut rounds = BTreeMap::<_, Vec<_>>::new();
    for row in rows {
        let count = counts.entry(row.get("instance_hash")).or_default();
        rounds.entry((*count, duration(row.get("age_s")))).or_default().push(row);
        *count += 1;
    }
    rounds
}
