//! The outbox and the mirror together, while everything is killed in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use quorate_e2e::wait_until;

use crate::support::{Setup, connect};

const WRITERS: i64 = 8;
const INSTANCES_PER_WRITER: i64 = 50;

/// One step of a writer: the next number for each of its instances.
const STEP: &str = r#"
    INSERT INTO quorate.outbox (machine, instance_id, event, data, context)
    SELECT 'counter', $1::bigint || '-' || instance, 'add', json_build_object('number', $2::bigint), '{}'
    FROM generate_series(1, $3::bigint) AS instance"#;

/// Commits `steps` steps, and rolls back a copy of every third. Its own table tells it how far it
/// has come, because a crash of the database can hide whether a commit has succeeded.
async fn write(
    url: &str,
    writer: i64,
    steps: i64,
    allowed: &AtomicI64,
) -> Result<(), tokio_postgres::Error> {
    let mut database = connect(url).await?;
    let done =
        database.query_one("SELECT count(*) FROM steps WHERE writer = $1", &[&writer]).await?;
    for number in done.get::<_, i64>(0) + 1..=steps {
        while number > allowed.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for is_committed in [false, true].into_iter().skip(usize::from(number % 3 != 0)) {
            let transaction = database.transaction().await?;
            transaction.execute(STEP, &[&writer, &number, &INSTANCES_PER_WRITER]).await?;
            transaction.execute("INSERT INTO steps VALUES ($1, $2)", &[&writer, &number]).await?;
            // So that transactions commit out of the order of their ids.
            tokio::time::sleep(Duration::from_millis((writer * number % 7).cast_unsigned())).await;
            if is_committed { transaction.commit().await? } else { transaction.rollback().await? }
        }
    }
    Ok(())
}

/// `E2E_OUTBOX_ROWS` sets the number of rows, and with it the number of faults.
#[test]
#[ignore = "needs PostgreSQL"]
fn each_row_takes_effect_once_while_connectors_the_database_and_the_leader_are_killed() {
    let rows: i64 = std::env::var("E2E_OUTBOX_ROWS").map_or(3_600, |rows| rows.parse().unwrap());
    let steps = rows / (WRITERS * INSTANCES_PER_WRITER);
    let faults = (rows / 2_000).max(3);
    let mut setup = Setup::start(3);
    setup.sql("CREATE TABLE steps (writer bigint, number bigint, PRIMARY KEY (writer, number))");
    let mut connectors = [setup.connector(&[]).ready(), setup.connector(&[]).ready()];
    let allowed = Arc::new(AtomicI64::new(0));
    let writers = (0..WRITERS).map(|writer| {
        let url = setup.postgres.url();
        let allowed = Arc::clone(&allowed);
        setup.runtime.spawn(async move {
            while write(&url, writer, steps, &allowed).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
    });
    let writers: Vec<_> = writers.collect();

    let count = |setup: &Setup, condition: &str| {
        let rows = setup.try_sql(&format!("SELECT count(*) FROM quorate.outbox WHERE {condition}"));
        rows.map_or(0, |rows| rows.parse::<i64>().unwrap())
    };
    let mut interrupted = 0;
    for fault in 0..faults {
        // Each fault gets its own share of the rows, and strikes once the first of them are in
        // flight.
        let before = allowed.swap(steps * (fault + 1) / faults, Ordering::Relaxed)
            * WRITERS
            * INSTANCES_PER_WRITER;
        wait_until("new rows are sent", || count(&setup, "first_attempt_at IS NOT NULL") > before)
            .unwrap();
        match fault % 3 {
            0 => {
                let active = usize::from(connectors[1].metric("outbox_active") == 1.0);
                connectors[active].process.stop("KILL").unwrap();
                connectors[active] = setup.connector(&[]);
                interrupted += count(&setup, "status = 'pending' AND first_attempt_at IS NOT NULL");
            }
            1 => {
                setup.postgres.crash().unwrap();
                setup.postgres.restart().unwrap();
            }
            _ => {
                let leader = setup.cluster.leader().unwrap();
                setup.cluster.kill(leader).unwrap();
                setup.cluster.start_node(leader).unwrap();
            }
        }
    }
    writers.into_iter().for_each(|writer| setup.runtime.block_on(writer).unwrap());
    println!("{interrupted} rows were in flight when a connector was killed");

    setup.wait_for("SELECT count(*) FROM quorate.outbox WHERE status = 'pending'", "0");
    assert_eq!(
        setup.sql("SELECT status, count(*) FROM quorate.outbox GROUP BY 1"),
        format!("applied|{rows}")
    );
    setup.assert_mirrored("counter");
    let instances = WRITERS * INSTANCES_PER_WRITER;
    let totals = "SELECT count, revision, count(*) FROM quorate.counter_instances GROUP BY 1, 2";
    assert_eq!(setup.sql(totals), format!("{steps}|{}|{instances}", steps + 1));
    let events = "SELECT count(*), count(DISTINCT (instance_id, revision)) FROM quorate.events WHERE machine = 'counter'";
    assert_eq!(setup.sql(events), format!("{0}|{0}", rows + instances));
}
