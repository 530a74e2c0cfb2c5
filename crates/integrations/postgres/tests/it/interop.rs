//! The connector behind PgBouncer and Pgpool-II, and through failovers of PostgreSQL.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::process::Command;

use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::fault::net::{Namespaces, enter_namespaces};
use quorate_e2e::fault::process::{pause, signal};
use quorate_e2e::postgres::{self, Postgres};
use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, ClusterOptions, free_address, wait_until};
use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempDir};

use crate::support::{Connector, Setup, client, connect};

const PENDING: &str = "SELECT count(*) FROM quorate.outbox WHERE status = 'pending'";

struct PgBouncer {
    process: Daemon,
    address: String,
    config: NamedTempFile,
    pool_size: usize,
}

impl PgBouncer {
    fn start(server: &Postgres, pool_size: usize) -> PgBouncer {
        let (address, config) = (free_address().unwrap(), NamedTempFile::new().unwrap());
        std::fs::write(&config, PgBouncer::settings(&address, server, pool_size)).unwrap();
        let mut process = Daemon::spawn(postgres::command("pgbouncer").arg(config.path())).unwrap();
        process.wait_until(|| TcpStream::connect(&address).is_ok()).unwrap();
        PgBouncer { process, address, config, pool_size }
    }

    fn settings(address: &str, server: &Postgres, pool_size: usize) -> String {
        let (listen_host, listen_port) = address.split_once(':').unwrap();
        let (host, port) = server.address().split_once(':').unwrap();
        format!(
            "[databases]
             postgres = host={host} port={port} user=postgres
             [pgbouncer]
             listen_addr = {listen_host}
             listen_port = {listen_port}
             unix_socket_dir =
             auth_type = any
             pool_mode = transaction
             default_pool_size = {pool_size}
             server_round_robin = 1
             server_login_retry = 1"
        )
    }

    fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres", self.address)
    }

    /// Sends the next transactions to another server. The clients stay connected.
    fn switch_to(&self, server: &Postgres) {
        let settings = PgBouncer::settings(&self.address, server, self.pool_size);
        std::fs::write(&self.config, settings).unwrap();
        self.process.signal("HUP").unwrap();
        self.process.wait_for_line("SIGHUP").unwrap();
    }
}

/// Pgpool-II, which sends all reads that it may balance to the standby.
struct Pgpool {
    process: Daemon,
    address: String,
    _dir: TempDir,
}

impl Pgpool {
    fn start(primary: &Postgres, standby: &Postgres) -> Pgpool {
        let (address, dir) = (free_address().unwrap(), tempfile::tempdir().unwrap());
        let [(host, port), (_, primary), (_, standby)] =
            [&address, primary.address(), standby.address()].map(|it| it.split_once(':').unwrap());
        let path = dir.path().display();
        let settings = format!(
            "backend_clustering_mode = streaming_replication
             load_balance_mode = on
             listen_addresses = '{host}'
             port = {port}
             pcp_listen_addresses = ''
             socket_dir = '{path}'
             pcp_socket_dir = '{path}'
             logdir = '{path}'
             pid_file_name = '{path}/pid'
             sr_check_user = postgres
             num_init_children = 8
             backend_hostname0 = '{host}'
             backend_port0 = {primary}
             backend_weight0 = 0
             backend_hostname1 = '{host}'
             backend_port1 = {standby}
             backend_weight1 = 1
             "
        );
        let config = dir.path().join("pgpool.conf");
        std::fs::write(&config, settings).unwrap();
        let mut command = Command::new("pgpool");
        command.args(["--dont-detach", "--pcp-file=/dev/null", "--config-file"]).arg(config);
        let process = Daemon::spawn(&mut command).unwrap();
        process.wait_for_line("successfully started").unwrap();
        Pgpool { process, address, _dir: dir }
    }
}

/// After SIGKILL, its child processes would keep running.
impl Drop for Pgpool {
    fn drop(&mut self) {
        let _ = self.process.stop("QUIT");
    }
}

/// Makes `standby` the database of `setup`, and returns the previous one.
fn promote(setup: &mut Setup, standby: Postgres) -> Postgres {
    let previous = setup.replace_postgres(standby);
    assert_eq!(setup.sql("SELECT pg_promote()"), "t");
    previous
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn a_session_that_is_shared_with_the_application_keeps_nothing_of_the_connector() {
    let setup = Setup::start(1);
    let pooler = PgBouncer::start(&setup.postgres, 1);
    let url = pooler.url() + "?application_name=shop";
    let application = setup.runtime.block_on(connect(&url)).unwrap();
    let session = || -> Vec<String> {
        let query = "
            SELECT name || '=' || setting FROM pg_settings
            UNION SELECT statement FROM pg_prepared_statements
            UNION SELECT locktype FROM pg_locks WHERE locktype = 'advisory'
            UNION SELECT pg_backend_pid()::text ORDER BY 1";
        let rows = setup.runtime.block_on(application.query_typed(query, &[])).unwrap();
        rows.iter().map(|row| row.get(0)).collect()
    };
    let before = session();
    let copies =
        [(); 2].map(|()| Connector::start(&setup.cluster.endpoints(), &pooler.url(), &[]).ready());
    setup.sql("INSERT INTO quorate.outbox (machine, instance_id) VALUES ('counter', 'a')");
    setup.wait_for("SELECT id FROM quorate.counter_instances", "a");
    assert_eq!(session(), before);
    wait_until("one copy works", || {
        copies.iter().map(|copy| copy.metric("outbox_active")).sum::<f64>() == 1.0
    })
    .unwrap();
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn after_a_hidden_failover_an_outcome_does_not_end_another_row_with_the_same_id() {
    let mut setup = Setup::start(1);
    let pooler = PgBouncer::start(&setup.postgres, 2);
    let _connector = Connector::start(&setup.cluster.endpoints(), &pooler.url(), &[]).ready();
    let mut standby = setup.postgres.start_standby(&std::env::temp_dir()).unwrap();
    let insert = |id| {
        format!(
            "INSERT INTO quorate.outbox (machine, instance_id) VALUES ('counter', '{id}') RETURNING id"
        )
    };
    let primary = promote(&mut setup, standby);
    assert_eq!(setup.sql(&insert("new")), "1");
    standby = setup.replace_postgres(primary);

    let node = setup.cluster.pid(0).unwrap();
    pause(node).unwrap();
    assert_eq!(setup.sql(&insert("old")), "1");
    setup.wait_for("SELECT count(first_attempt_at) FROM quorate.outbox", "1");
    pooler.switch_to(&standby);
    let _primary = setup.replace_postgres(standby);
    signal(node, "CONT").unwrap();
    setup.wait_for(PENDING, "0");
    assert_eq!(setup.sql("SELECT status, outcome->>'id' FROM quorate.outbox"), "applied|new");
    setup.assert_mirrored("counter");
}

#[test]
#[ignore = "needs PostgreSQL and Pgpool-II"]
fn behind_pgpool_nothing_is_read_from_a_standby_that_lags() {
    let setup = Setup::start(1);
    let standby = setup.postgres.start_standby(&std::env::temp_dir()).unwrap();
    let pgpool = Pgpool::start(&setup.postgres, &standby);
    let url = format!("postgres://postgres@{}/postgres", pgpool.address);
    setup.runtime.block_on(async {
        let read_only = "SELECT current_setting('transaction_read_only')::bool";
        let row = connect(&url).await.unwrap().query_typed_one(read_only, &[]).await.unwrap();
        assert!(row.get::<_, bool>(0), "an ordinary read must reach the standby");
        let direct = connect(&standby.url()).await.unwrap();
        direct.batch_execute("SELECT pg_wal_replay_pause()").await.unwrap();
    });

    let start = || Connector::start(&setup.cluster.endpoints(), &url, &[]).ready();
    let add = |number: u32| {
        setup.sql(&format!(
            "INSERT INTO quorate.outbox (machine, instance_id, event, data, context)
             SELECT 'counter', instance, 'add', json_build_object('number', {number}), '{{}}'
             FROM generate_series(1, 20) AS instance"
        ));
        setup.wait_for(PENDING, "0");
    };
    let first = start();
    add(1);
    setup.assert_mirrored("counter");
    drop(first);

    // The next connector continues from those commits, and recovers from a failed statement.
    setup.sql("ALTER TABLE quorate.counter_instances ADD CONSTRAINT small CHECK (count < 2)");
    let second = start();
    add(2);
    second.process.wait_for_line("is stale").unwrap();
    setup.sql("ALTER TABLE quorate.counter_instances DROP CONSTRAINT small");
    second.process.wait_for_line("is repaired").unwrap();
    setup.assert_mirrored("counter");
    let log = second.process.output().unwrap();
    assert!(!log.contains("will try again"), "{log}");
    assert_eq!(setup.sql("SELECT status, count(*) FROM quorate.outbox GROUP BY 1"), "applied|40");
    assert_eq!(setup.sql("SELECT count(*) FROM quorate.events WHERE machine = 'counter'"), "60");
}

/// `E2E_OUTBOX_ROWS` sets the number of rows, which must be a multiple of ten.
#[test]
#[ignore = "needs PostgreSQL, PgBouncer and namespaces"]
fn each_row_is_applied_once_in_production() {
    const ROWS_PER_INSTANCE: u64 = 10;

    // Any user may mount a disk there.
    let name = "interop::each_row_is_applied_once_in_production";
    if enter_namespaces(name).unwrap() == Namespaces::Outside {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let rows: u64 = std::env::var("E2E_OUTBOX_ROWS").map_or(900, |rows| rows.parse().unwrap());
    let instances = rows / ROWS_PER_INSTANCE;
    let insert_third = |setup: &Setup, third: u64| {
        setup.sql(&format!(
            "INSERT INTO quorate.outbox (machine, instance_id, event, data, context)
             SELECT 'counter', instance, 'add', json_build_object('number', number), '{{}}'
             FROM generate_series(1, {instances}) AS instance, generate_series(1, {ROWS_PER_INSTANCE}) AS number
             WHERE instance % 3 = {third} ORDER BY number"
        ));
    };
    let wait_for_row = |setup: &Setup, condition: &str| {
        setup.wait_for(
            &format!("SELECT EXISTS (SELECT FROM quorate.outbox WHERE {condition})"),
            "t",
        );
    };
    let drain = |setup: &Setup| {
        let any = "SELECT EXISTS (SELECT FROM quorate.outbox WHERE status = 'pending')";
        setup.wait_for(any, "f");
    };

    let disk = TestDisk::in_memory((96 << 20) + rows * 8_192).unwrap();
    let data_dirs = (0..3).map(|node| (node, disk.path().join(node.to_string()))).collect();
    let options = ClusterOptions { data_dirs, ..ClusterOptions::default() };
    let mut setup = Setup::with_cluster(Cluster::start_with(options).unwrap());
    let rehearsal = setup.restore_paused();
    rehearsal.resume_cluster().unwrap();
    let mut standby = setup.postgres.start_standby(&std::env::temp_dir()).unwrap();
    let pooler = PgBouncer::start(&setup.postgres, 4);
    let endpoints = setup.cluster.endpoints();
    let start_copies =
        || [(); 2].map(|()| Connector::start(&endpoints, &pooler.url(), &[]).ready());
    let copies = start_copies();

    // The disk is full. The segments of the log are preallocated, so rejections are still logged.
    disk.fill().unwrap();
    wait_until("the cluster refuses instances", || {
        (0..3).any(|node| setup.cluster.metric(node, "quorate_watermark_reached").ok() == Some(1))
    })
    .unwrap();
    insert_third(&setup, 0);
    let written = setup.sql("SELECT pg_current_wal_lsn()");
    setup.wait_for(&format!("SELECT flush_lsn >= '{written}' FROM pg_stat_replication"), "t");
    // From here on the standby misses everything: postponements, outcomes, and the mirror's progress.
    standby.crash().unwrap();
    let now = setup.sql("SELECT now()");
    setup.wait_for(&format!("SELECT max(retry_at) > '{now}' FROM quorate.outbox"), "t");
    wait_until("the lag grows", || copies.iter().any(|it| it.metric("outbox_lag_seconds") > 1.0))
        .unwrap();
    assert_eq!(setup.sql("SELECT DISTINCT status FROM quorate.outbox"), "pending");
    disk.free().unwrap();
    wait_for_row(&setup, "status = 'applied'");

    // The database fails over.
    setup.postgres.crash().unwrap();
    standby.restart().unwrap();
    promote(&mut setup, standby);
    assert_eq!(setup.sql("SELECT DISTINCT status FROM quorate.outbox"), "pending");
    pooler.switch_to(&setup.postgres);
    drain(&setup);

    // The leader is killed.
    let leader = setup.cluster.leader().unwrap();
    insert_third(&setup, 1);
    wait_for_row(&setup, "instance_id::int % 3 = 1 AND first_attempt_at IS NOT NULL");
    setup.cluster.kill(leader).unwrap();
    drain(&setup);
    setup.cluster.start_node(leader).unwrap();

    // The rehearsal starts its connector while those of production restart.
    drop(copies);
    insert_third(&setup, 2);
    Connector::start(&rehearsal.api, &pooler.url(), &[]).assert_stops_with("switch-cluster");
    let _copies = start_copies();
    drain(&setup);

    let statuses = setup.sql("SELECT status, count(*) FROM quorate.outbox GROUP BY 1");
    assert_eq!(statuses, format!("applied|{rows}"));
    let astray = setup.runtime.block_on(client(&rehearsal.api).count("counter").into_future());
    assert_eq!(astray.unwrap().total, 0);
    setup.assert_mirrored("counter");
    let totals = "SELECT count, revision, count(*) FROM quorate.counter_instances GROUP BY 1, 2";
    assert_eq!(
        setup.sql(totals),
        format!("{ROWS_PER_INSTANCE}|{}|{instances}", ROWS_PER_INSTANCE + 1)
    );
    let query =
        "SELECT jsonb_build_array(id, revision, state, context) FROM quorate.counter_instances";
    assert_exported(&setup, &[], &["id", "revision", "state", "context"], query);
    let query = "SELECT jsonb_build_array(instance_id, revision, coalesce(event, '(create)'), to_state, data)
        FROM quorate.events WHERE machine = 'counter'";
    assert_exported(&setup, &["--history"], &["id", "revision", "event", "to", "data"], query);
}

/// Checks that `query` yields the `fields` of each exported row, and nothing else.
fn assert_exported(setup: &Setup, flags: &[&str], fields: &[&str], query: &str) {
    let parse = |line| serde_json::from_str::<Value>(line).unwrap();
    let exported = setup.cli(&[&["export", "counter", "--format=jsonl"], flags].concat());
    let mirrored = setup.sql(query);
    let mut balance = BTreeMap::<String, i64>::new();
    for row in exported.lines().map(parse) {
        let mut values = json!(fields.iter().map(|field| &row[field]).collect::<Vec<_>>());
        values.sort_all_objects();
        *balance.entry(values.to_string()).or_default() += 1;
    }
    for mut values in mirrored.lines().map(parse) {
        values.sort_all_objects();
        *balance.entry(values.to_string()).or_default() -= 1;
    }
    let differences: Vec<_> = balance.iter().filter(|(_, count)| **count != 0).take(5).collect();
    assert!(!balance.is_empty() && differences.is_empty(), "{differences:?}");
}
