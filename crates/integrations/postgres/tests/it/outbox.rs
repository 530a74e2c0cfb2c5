//! The outbox.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_api::batch::Mutation;
use quorate_e2e::fault::process::{pause, signal};
use quorate_e2e::{http, process, wait_until};

use crate::support::{Connector, Setup, connect};

const INSERT: &str =
    "INSERT INTO quorate.outbox (machine, instance_id, event, data, context) VALUES";
const STATUSES: &str = "SELECT status, coalesce(outcome->>'code', outcome->>'outcome', postponed_for) FROM quorate.outbox ORDER BY id";

#[test]
#[ignore = "needs PostgreSQL"]
fn a_rejected_or_malformed_row_is_marked_and_blocks_nothing() {
    let setup = Setup::start(1);
    let rows = [
        (r#"'counter', 'a', NULL, NULL, '{"note": "a\u0000b"}'"#, "applied|created"),
        (r#"'counter', 'a', 'add', '{"number": 2}', NULL"#, "rejected|guard_failed"),
        (r#"'counter', 'a', 'add', '[1]', NULL"#, "failed|invalid_argument"),
        (r#"'counter', 'a', 'add', '{"number": 1, "number": 1}', NULL"#, "failed|invalid_argument"),
        (r#"'counter', 'a', 'add', '{"number": 1e999}', NULL"#, "failed|invalid_argument"),
        (r#"'counter', 'a', 'add', '{"number": "\ud800"}', NULL"#, "failed|invalid_argument"),
        (r#"'counter', 'a', 'add', '{"\u0000": 1}', NULL"#, "rejected|payload_invalid"),
        ("'counter', 'a', 'add', to_json(repeat('x', 9000000)), NULL", "failed|too_large"),
        ("'counter', 'a', NULL, '{}', NULL", "failed|invalid_argument"),
        ("'counter', '', 'add', NULL, NULL", "failed|invalid_argument"),
        ("'missing', 'a', 'add', NULL, NULL", "rejected|machine_not_found"),
        (r#"'counter', 'a', 'add', '{"number": 1}', 'null'"#, "applied|committed"),
        (r#"'counter', 'b', 'add', '{"number": 1}', '{}'"#, "applied|committed"),
    ];
    setup.sql(&format!("{INSERT} ({})", rows.map(|(values, _)| values).join("), (")));
    let connector = setup.connector(&[]).ready();
    setup.wait_for("SELECT count(*) FROM quorate.outbox WHERE status = 'pending'", "0");
    assert_eq!(setup.sql(STATUSES), rows.map(|(_, status)| status).join("\n"));
    assert!(setup.cli(&["get", "counter/a", "-o", "json"]).contains(r"a\u0000b"));
    wait_until("the rows are counted", || {
        connector.metric(r#"outbox_rows_total{status="applied"}"#) == 3.0
    })
    .unwrap();

    drop(connector);
    let _connector = setup.connector(&["--outbox-retention", "0s"]);
    setup.wait_for(
        "SELECT count(*), count(*) FILTER (WHERE status = 'applied') FROM quorate.outbox",
        "10|0",
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_that_commits_after_a_later_one_is_not_lost() {
    let setup = Setup::start(1);
    let _connector = setup.connector(&["--no-mirror"]).ready();
    let slow = setup.runtime.block_on(connect(&setup.postgres.url())).unwrap();
    let run = |sql: &str| setup.runtime.block_on(slow.batch_execute(sql)).unwrap();
    run(&format!("BEGIN; {INSERT} ('counter', 'slow', NULL, NULL, NULL)"));
    setup.sql(&format!("{INSERT} ('counter', 'fast', NULL, NULL, NULL)"));
    setup.wait_for(STATUSES, "applied|created");
    run("COMMIT");
    setup.wait_for(STATUSES, "applied|created\napplied|created");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_whose_key_may_be_gone_is_never_sent_as_new() {
    let mut setup = Setup::start(1);
    let connector = setup.connector(&["--no-mirror"]).ready();
    setup.sql(&format!(
        "{INSERT} ('lifecycle', 'a', NULL, NULL, NULL), ('lifecycle', 'b', NULL, NULL, NULL)"
    ));
    setup.wait_for(STATUSES, "applied|created\napplied|created");
    drop(connector);

    // This is the table after a crash between sending the rows and writing their outcomes.
    let crash = "UPDATE quorate.outbox SET status = 'pending', outcome = NULL";
    setup.sql(&format!(
        "{crash}; UPDATE quorate.outbox SET principal = 'other' WHERE instance_id = 'b'"
    ));
    let connector = setup.connector(&["--no-mirror"]).ready();
    setup.wait_for(STATUSES, "applied|created\npending|other_principal");
    drop(connector);

    // The standby has the row `lost`, but nothing of its attempt.
    setup.sql(&format!("{INSERT} ('lifecycle', 'lost', NULL, NULL, NULL)"));
    let standby = setup.postgres.start_standby(&std::env::temp_dir()).unwrap();
    let primary = setup.replace_postgres(standby);
    setup.sql("SELECT pg_promote()");
    let connector = Connector::start(&setup.cluster.endpoints(), &primary.url(), &["--no-mirror"]);
    let exists = |instance| setup.cluster.cli(&["get", instance]).unwrap().status.success();
    wait_until("the row is applied", || exists("lifecycle/lost")).unwrap();
    drop(connector);

    for instance in ["lifecycle/a", "lifecycle/lost"] {
        setup.cli(&["delete", instance, "--force", "--reason", "to show a second creation"]);
    }
    evict_keys(&setup);
    setup.sql(&format!("{crash} WHERE instance_id = 'a'"));
    let _connector = setup.connector(&["--no-mirror"]).ready();
    setup.sql(&format!(
        "{INSERT} ('lifecycle', 'lost', 'start', NULL, NULL), ('lifecycle', 'new', NULL, NULL, NULL)"
    ));
    let rows =
        "SELECT instance_id, status, in_doubt_since IS NOT NULL FROM quorate.outbox ORDER BY id";
    setup.wait_for(rows, "a|pending|t\nb|pending|t\nlost|pending|t\nlost|pending|f\nnew|applied|f");
    // By now only their age tells the others from new rows.
    let now = setup.sql("SELECT now()");
    setup.sql("LOCK quorate.outbox; UPDATE quorate.outbox SET retry_at = NULL");
    let refused = format!("SELECT count(*) FROM quorate.outbox WHERE retry_at > '{now}'");
    setup.wait_for(&refused, "4");
    assert!(!exists("lifecycle/a") && !exists("lifecycle/lost"));

    setup.sql("LOCK quorate.outbox; UPDATE quorate.outbox SET in_doubt_since = NULL, retry_at = NULL WHERE instance_id = 'lost'");
    setup.wait_for(rows, "a|pending|t\nb|pending|t\nlost|applied|f\nlost|applied|f\nnew|applied|f");
}

/// Evicts all keys so far. Then it waits out the 30 seconds in which new keys are refused too.
fn evict_keys(setup: &Setup) {
    /// The number of keys that the cluster keeps. Large replies would evict only replies.
    const MAX_KEYS_LEN: usize = 524_288;

    let create = |key: usize| setup.client.create("lifecycle", ()).id("one").key(key.to_string());
    let lines = (0..MAX_KEYS_LEN).map(create);
    setup.runtime.block_on(setup.client.propose_all(lines)).expect_err("the instance exists");
    // The age leaves the connector time between reading a row and sending it.
    wait_until("new keys are accepted", || {
        let line = Mutation {
            machine: "lifecycle".into(),
            id: "two".into(),
            key: Some("probe".into()),
            ..Mutation::default()
        };
        let results =
            setup.runtime.block_on(setup.client.resend_all(&[line], Duration::from_secs(3)));
        results.is_ok_and(|results| results[0].is_ok())
    })
    .unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn health_and_lag_show_an_outage_and_a_second_copy_takes_over() {
    let mut setup = Setup::start(1);
    let first = setup.connector(&[]).ready();
    let second = setup.connector(&[]).ready();
    wait_until("one copy works", || {
        first.metric("outbox_active") + second.metric("outbox_active") == 1.0
    })
    .unwrap();
    first.process.signal("STOP").unwrap();
    // PostgreSQL would take 30 seconds to end a transaction that the copy may have left open.
    let end_open = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity
        WHERE state = 'idle in transaction' AND state_change < now() - interval '3 seconds'";
    wait_until("the second copy takes over", || {
        setup.sql(end_open);
        second.metric("outbox_active") + second.metric("mirror_active") == 2.0
    })
    .unwrap();
    first.process.signal("CONT").unwrap();
    wait_until("the first copy notices", || {
        first.metric("outbox_errors_total") > 0.0 && first.metric("mirror_errors_total") > 0.0
    })
    .unwrap();
    drop(first);
    setup.sql(&format!("{INSERT} ('counter', 'a', NULL, NULL, NULL)"));
    setup.wait_for("SELECT id FROM quorate.counter_instances", "a");

    setup.postgres.crash().unwrap();
    let lags = || ["mirror_lag_seconds", "outbox_lag_seconds"].map(|name| second.metric(name));
    wait_until("the lag grows", || lags().iter().all(|lag| *lag > 0.5)).unwrap();
    assert!(!http::is_ok(&second.address, "/readyz") && http::is_ok(&second.address, "/livez"));
    setup.postgres.restart().unwrap();
    wait_until("it has recovered", || {
        http::is_ok(&second.address, "/readyz") && lags() == [0.0; 2]
    })
    .unwrap();
}

#[test]
#[ignore = "needs PostgreSQL, and the Python and TypeScript clients"]
fn the_helpers_of_the_clients_insert_within_the_transaction_of_the_application() {
    let setup = Setup::start(1);
    let _connector = setup.connector(&[]).ready();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    for (program, script) in [
        (root.join("target/clients/venv/bin/python"), "outbox_python.py"),
        ("node".into(), "outbox_node.mjs"),
    ] {
        let mut command = Command::new(program);
        command.arg(root.join("testing/e2e/interop").join(script)).arg(setup.postgres.url());
        let (status, output) = process::output(&mut command).unwrap();
        assert!(status.success(), "{output}");
    }
    let instances = "SELECT id, count, note FROM quorate.counter_instances ORDER BY id";
    setup
        .wait_for(instances, "asyncio|1|\nblocking|1|a\u{fffd}%s\nnode|1|a\u{fffd}$1\nnode-new|1|");
    setup.wait_for("SELECT DISTINCT status FROM quorate.outbox", "applied");
}

/// Regression test: rows were taken in the order of their ids.
#[test]
#[ignore = "needs PostgreSQL"]
fn the_backlog_of_one_instance_does_not_hold_up_another() {
    let setup = Setup::start(1);
    setup.sql(&format!(
        "INSERT INTO quorate.outbox (machine, instance_id, event, data, context)
         SELECT 'counter', 'busy', 'add', json_build_object('number', number), '{{}}' FROM generate_series(1, 2000) AS number;
         {INSERT} ('counter', 'other', NULL, NULL, NULL)"
    ));
    let _connector = setup.connector(&[]);
    setup.wait_for(
        "SELECT count(*) FROM quorate.counter_instances WHERE id = 'other' OR count > 20",
        "2",
    );
    let earlier = "SELECT count(*) < 20 FROM quorate.events
        WHERE log_index < (SELECT log_index FROM quorate.events WHERE instance_id = 'other')";
    assert_eq!(setup.sql(earlier), "t");
    assert_eq!(
        setup.sql("SELECT count(*) FROM quorate.outbox WHERE status NOT IN ('pending', 'applied')"),
        "0"
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_wait_in_order_until_the_cause_of_a_transient_rejection_has_passed() {
    let setup = Setup::start(1);
    let connector = setup.connector(&["--no-mirror"]).ready();
    let large = "json_build_object('note', repeat('x', 5000))";
    setup.sql(&format!("{INSERT} ('counter', 'old', NULL, NULL, {large})"));
    setup.wait_for(STATUSES, "applied|created");
    setup.cli(&["storage", "set", "--quota", "1KiB"]);

    // The events take several turns. One that overtook the creation would be rejected permanently.
    setup.sql(&format!(
        "{INSERT} ('counter', 'new', NULL, NULL, NULL);
         INSERT INTO quorate.outbox (machine, instance_id, event, data)
         SELECT 'counter', 'new', 'add', json_build_object('number', number) FROM generate_series(1, 20) AS number"
    ));
    wait_until("the lag grows", || connector.metric("outbox_lag_seconds") > 3.0).unwrap();
    drop(connector);
    let connector = setup.connector(&["--no-mirror"]).ready();
    setup.sql(&format!("{INSERT} ('counter', 'old', 'stop', NULL, NULL)"));
    let counts =
        "SELECT instance_id, status, count(*) FROM quorate.outbox GROUP BY 1, 2 ORDER BY 1";
    setup.wait_for(counts, "new|pending|21\nold|applied|2");

    setup.cli(&["storage", "set", "--quota", "1GiB"]);
    setup.wait_for(counts, "new|applied|21\nold|applied|2");
    wait_until("the lag ends", || connector.metric("outbox_lag_seconds") == 0.0).unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_request_without_a_response_leaves_only_its_own_rows_in_the_attempt() {
    let setup = Setup::start(1);
    let _connector = setup.connector(&["--no-mirror"]).ready();
    let node = setup.cluster.pid(0).unwrap();
    pause(node).unwrap();
    setup.sql(&format!(
        "{INSERT} ('counter', 'a', NULL, NULL, NULL), ('counter', 'a', 'stop', NULL, NULL),
            ('counter', 'b', 'add', '[]', NULL)"
    ));
    let rows = "SELECT status, first_attempt_at IS NOT NULL FROM quorate.outbox ORDER BY id";
    setup.wait_for(rows, "pending|t\npending|f\nfailed|t");
    signal(node, "CONT").unwrap();
    setup.wait_for(STATUSES, "applied|created\napplied|committed\nfailed|invalid_argument");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn only_a_few_rows_are_retried_while_there_is_no_space() {
    let setup = Setup::start(1);
    let _connector = setup.connector(&["--no-mirror"]).ready();
    let large = "json_build_object('note', repeat('x', 5000))";
    setup.sql(&format!("{INSERT} ('counter', 'old', NULL, NULL, {large})"));
    setup.wait_for(STATUSES, "applied|created");
    setup.cli(&["storage", "set", "--quota", "1KiB"]);
    setup.sql("INSERT INTO quorate.outbox (machine, instance_id) SELECT 'counter', generate_series(1, 500)");
    setup.wait_for("SELECT count(postponed_for) FROM quorate.outbox", "500");
    setup.sql("CREATE TABLE first_round AS SELECT max(retry_at) AS ends_at FROM quorate.outbox");
    let retried = "SELECT count(*) BETWEEN 20 AND 499 FROM quorate.outbox, first_round WHERE retry_at > ends_at";
    setup.wait_for(retried, "t");
    setup.cli(&["storage", "set", "--quota", "1GiB"]);
    setup.wait_for("SELECT DISTINCT status FROM quorate.outbox", "applied");
}
