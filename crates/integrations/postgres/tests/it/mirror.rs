//! The mirror.

use std::path::PathBuf;
use std::process::Command;

use quorate_e2e::dev::Dev;
use quorate_e2e::process::{Daemon, output};
use quorate_e2e::{command, data, wait_until};
use serde_json::json;

use crate::support::{COUNTER, Setup, connect};

const IDS: &str = "SELECT id FROM quorate.counter_instances ORDER BY id";
const STALE: &str =
    "SELECT machine FROM quorate.mirrored_machines WHERE error IS NOT NULL ORDER BY 1";

/// `E2E_INCIDENTS` names a file with the whole log, instead of the sample.
#[test]
#[ignore = "needs PostgreSQL"]
fn sql_counts_the_incident_log_as_the_cluster_does() {
    let setup = Setup::start(1);
    let log = std::env::var_os("E2E_INCIDENTS")
        .map_or_else(|| data("incidents-sample.csv"), PathBuf::from);
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("incidents.csv");
    std::fs::copy(log, &copy).unwrap();
    setup.cli(&["apply", &data("incident.toml").to_string_lossy()]);

    // One mirror follows the feed. The other loads while the import runs, and follows the rest.
    let _following = setup.connector(&[]).ready();
    let _loading = std::thread::scope(|scope| {
        // The log has transitions that the machine rejects, so the import reports a failure.
        scope.spawn(|| {
            setup.cluster.cli(&[
                "propose",
                "incident",
                "--create",
                "--file",
                &copy.to_string_lossy(),
            ])
        });
        setup.wait_for("SELECT count(*) > 0 FROM quorate.incident_instances", "t");
        setup.connector(&["--schema", "late"]).ready()
    });
    setup.assert_mirrored("incident");

    let counts = setup.runtime.block_on(setup.client.count("incident").into_future()).unwrap();
    let by_state = counts.states.iter().filter(|(_, count)| **count > 0);
    let by_state: Vec<_> = by_state.map(|(state, count)| format!("{state}|{count}")).collect();
    let statistics = setup.runtime.block_on(setup.client.statistics("incident")).unwrap();
    let mut by_transition: Vec<_> = (statistics.edges.iter().filter(|it| it.count > 0))
        .filter_map(|it| Some(format!("{} {}|{}", it.from.as_ref()?, it.to, it.count)))
        .collect();
    by_transition.sort();
    assert!(counts.total >= 100 && by_transition.len() >= 20, "{counts:?} {by_transition:?}");
    println!(
        "{} incidents, {} events",
        counts.total,
        setup.sql("SELECT count(*) FROM quorate.events WHERE machine = 'incident'")
    );
    for schema in ["quorate", "late"] {
        let states = format!(
            "SELECT state, count(*) FROM {schema}.incident_instances GROUP BY 1 ORDER BY 1"
        );
        setup.wait_for(&states, &by_state.join("\n"));
        let transitions = format!(
            "SELECT from_state || ' ' || to_state || '|' || count(*) FROM {schema}.events
             WHERE machine = 'incident' AND outcome = 'committed' GROUP BY from_state, to_state ORDER BY 1"
        );
        setup.wait_for(&transitions, &by_transition.join("\n"));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn every_type_and_value_arrives_by_the_feed_and_by_a_load() {
    let setup = Setup::start(1);
    let (machine, long) = ("M-".repeat(32), "f".repeat(64));
    let fields = json!({
        "text": { "type": "string" }, "tier": { "type": "enum", "values": ["gold"] },
        "amount": { "type": "int" }, "ratio": { "type": "double" }, "paid": { "type": "bool" },
        "due": { "type": "timestamp" }, "wait": { "type": "duration" }, "extra": { "type": "json" },
        "state": { "type": "string" }, "xmin": { "type": "int" }, long.clone(): { "type": "int" },
    });
    let definition = json!({
        "format": 1, "machine": machine, "version": 1, "initial": "Open", "context": fields, "states": { "Open": {} },
    });
    setup.apply(&machine, &definition.to_string());
    let _following = setup.connector(&[]).ready();
    let low = json!({
        "text": "a\0b'\\", "tier": "gold", "amount": i64::MIN, "ratio": 5e-324, "paid": false,
        "due": "0001-01-01T00:00:00Z", "wait": "-9223372036.854775807s", "extra": { "k\0": ["\0", u64::MAX] },
        "state": "own", "xmin": 1, long: 2,
    });
    let mut high = low.clone();
    let values = json!({
        "text": "", "amount": i64::MAX, "ratio": f64::MAX, "due": "9999-12-31T23:59:59.999999999Z",
        "wait": "9223372036.854775807s", "extra": "plain",
    });
    high.as_object_mut().unwrap().extend(values.as_object().unwrap().clone());
    for (id, context) in [("low '\"\\", low), ("top", high)] {
        setup
            .runtime
            .block_on(setup.client.create(&*machine, context).id(id).into_future())
            .unwrap();
    }
    // Regression test: the cluster accepted data so deep that a page of histories could not be parsed.
    for (levels, is_accepted) in [(101, false), (100, true)] {
        let data = (1..levels).fold(json!({}), |inner, _| json!({ "a": inner }));
        let proposal = setup.client.propose("lifecycle", "deep", ("start", data)).or_create(());
        assert_eq!(setup.runtime.block_on(proposal.into_future()).is_ok(), is_accepted);
    }
    let _loading = setup.connector(&["--schema", "A \"schema\""]).ready();
    setup.wait_for_mirror();

    for schema in ["quorate", r#""A ""schema""""#] {
        let table = setup.sql(&format!(
            "SELECT table_name FROM {schema}.mirrored_machines WHERE machine = '{machine}'"
        ));
        let query = format!(
            "SELECT id, text, tier, amount, ratio, paid, due, extract(epoch FROM wait), extra, state, state_text, xmin_bigint
             FROM {schema}.\"{table}\" ORDER BY id"
        );
        let expected = [
            r#"low '"\|a�b'\|gold|-9223372036854775808|5e-324|f|0001-01-01 00:00:00+00|-9223372036.854776|{"k�": ["�", 18446744073709551615]}|Open|own|1"#,
            r#"top||gold|9223372036854775807|1.7976931348623157e+308|f|10000-01-01 00:00:00+00|9223372036.854776|"plain"|Open|own|1"#,
        ];
        assert_eq!(setup.sql(&query), expected.join("\n"));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn it_follows_versions_deletions_and_purges() {
    let setup = Setup::start(1);
    for id in ["kept", "deleted", "purged"] {
        setup.cli(&[
            "create",
            &format!("counter/{id}"),
            "--context",
            &format!(r#"{{"note":"about {id}"}}"#),
        ]);
    }
    let connector = setup.connector(&[]).ready();
    setup.sql("CREATE VIEW report AS SELECT id, note FROM quorate.counter_instances");

    let retyped = r#"note = { type = "int", default = 7 }
        owner = { type = "string", default = "ann" }"#;
    let second = COUNTER
        .replace("version = 1", "version = 2")
        .replace(r#"note = { type = "string", default = "" }"#, retyped);
    setup.apply("counter", &second);
    setup.cli(&["create", "counter/new"]);
    setup.cli(&["delete", "counter/deleted", "--force", "--reason", "test"]);
    setup.cli(&["delete", "counter/purged", "--purge", "--force", "--reason", "test"]);
    setup.assert_mirrored("counter");
    let instances =
        "SELECT id, version, note, note_bigint, owner FROM quorate.counter_instances ORDER BY id";
    assert_eq!(setup.sql(instances), "kept|1|about kept|NULL|NULL\nnew|2|NULL|7|ann");
    let events = "SELECT instance_id, outcome, context->>'note' FROM quorate.events
        WHERE instance_id IN ('deleted', 'purged') ORDER BY id";
    assert_eq!(
        setup.sql(events),
        "deleted|created|about deleted\ndeleted|deleted|NULL\npurged|purged|NULL"
    );
    setup.cli(&["migrate", "counter", "--allow-data-loss"]);
    setup.assert_mirrored("counter");
    assert_eq!(setup.sql(instances), "kept|2|NULL|7|ann\nnew|2|NULL|7|ann");

    // While the connector is down, the machine is replaced by one whose version 1 has other types.
    drop(connector);
    setup.cli(&["create", "counter/last"]);
    setup.cli(&["bulk", "delete", "counter", "--all", "--force", "--reason", "test"]);
    setup.cli(&["delete", "counter"]);
    let other = second
        .replace(r#"type = "string", default = "ann""#, r#"type = "duration", default = "1m""#);
    setup.apply("counter", &other);
    setup.cli(&["create", "counter/again"]);
    let connector = setup.connector(&[]).ready();
    setup.assert_mirrored("counter");
    assert_eq!(
        setup.sql("SELECT id, owner, owner_interval FROM quorate.counter_instances"),
        "again|NULL|00:01:00"
    );
    assert_eq!(connector.metric("mirror_loads_total"), 0.0);

    setup.sql("DROP TABLE quorate.counter_instances CASCADE");
    setup.cli(&["create", "counter/after"]);
    setup.wait_for("SELECT id FROM quorate.counter_instances ORDER BY id", "after\nagain");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn after_a_gap_in_the_feed_the_tables_stay_until_an_operator_decides() {
    let setup = Setup::start(1);
    setup.cli(&["create", "counter/purged"]);
    drop(setup.connector(&[]).ready());

    let position = setup
        .sql("SELECT position FROM quorate.mirror")
        .parse::<quorate_api::feed::Position>()
        .unwrap();
    setup.cli(&["create", "counter/missed"]);
    purge(&setup, "counter/purged");
    setup.cli(&["storage", "set", "--feed-max-age", "1s"]);
    let has_gap = || {
        setup.cli(&["create", "lifecycle"]);
        setup.runtime.block_on(setup.client.watch_all().from(position).into_future()).is_err()
    };
    wait_until("the feed has a gap", has_gap).unwrap();
    setup.cli(&["storage", "set", "--feed-max-age", "1d"]);
    let events = "SELECT instance_id FROM quorate.events WHERE machine = 'counter'";
    let assert_waits = || {
        let connector = setup.connector(&[]);
        connector.process.wait_for_line("reload --discard-history").unwrap();
        // The alert depends on a count that keeps growing.
        wait_until("it keeps failing", || connector.metric("mirror_errors_total") > 1.0).unwrap();
        assert_eq!(setup.sql(events), "purged");
    };
    assert_waits();
    assert!(setup.command(&["reload"]));
    assert_waits();
    setup.sql("DELETE FROM quorate.mirror");
    assert_waits();

    // A rehearsal has this database, but another cluster.
    setup.sql("UPDATE quorate.cluster SET id = reverse(id)");
    assert!(!setup.command(&["reload", "--discard-history"]));
    setup.sql("UPDATE quorate.cluster SET id = reverse(id)");
    assert_waits();

    assert!(setup.command(&["reload", "--discard-history"]));
    let _connector = setup.connector(&[]).ready();
    setup.assert_mirrored("counter");
    assert_eq!(setup.sql(events), "missed");
}

fn purge(setup: &Setup, instance: &str) {
    setup.cli(&["delete", instance, "--purge", "--force", "--reason", "test"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_reload_keeps_the_history_and_misses_no_purge() {
    let setup = Setup::start(1);
    for id in ["deleted", "early", "late", "live", "meanwhile"] {
        setup.cli(&["create", &format!("counter/{id}")]);
    }
    let connector = setup.connector(&["--machine=counter"]).ready();
    setup.cli(&["delete", "counter/deleted", "--force", "--reason", "test"]);
    setup.wait_for("SELECT count(*) FROM quorate.events", "6");
    drop(connector);

    // For a while, the machine is not mirrored.
    purge(&setup, "counter/early");
    let connector = setup.connector(&["--machine=lifecycle"]).ready();
    setup.cli(&["propose", "counter/live", "stop"]);
    purge(&setup, "counter/meanwhile");
    setup.wait_for_mirror();
    assert_eq!(setup.sql(IDS), "late\nlive");
    drop(connector);

    purge(&setup, "counter/late");
    let connector = setup.connector(&[]).ready();
    setup.assert_mirrored("counter");
    let events =
        "SELECT instance_id, outcome FROM quorate.events WHERE machine = 'counter' ORDER BY 1, id";
    let expected = "deleted|created\ndeleted|deleted\nlate|purged\nlive|created\nlive|committed";
    assert_eq!(setup.sql(events), expected);

    setup.sql(
        "CREATE TABLE notes (id text REFERENCES quorate.counter_instances ON DELETE CASCADE);
         INSERT INTO notes VALUES ('live');
         ALTER TABLE quorate.counter_instances DROP count, DROP state;
         DELETE FROM quorate.events WHERE outcome = 'committed'",
    );
    assert!(setup.command(&["reload"]));
    wait_until("it has loaded", || connector.metric("mirror_loads_total") == 2.0).unwrap();
    assert_eq!(setup.sql(events), expected);
    let joined = "SELECT state, count FROM notes JOIN quorate.counter_instances USING (id)";
    assert_eq!(setup.sql(joined), "Stopped|0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn trouble_with_one_table_stops_neither_the_others_nor_its_purges() {
    let setup = Setup::start(1);
    setup.sql("CREATE TABLE quorate.taken_instances AS SELECT 'of the application' AS id");
    setup.apply("taken", &COUNTER.replace("counter", "taken"));
    setup.cli(&["create", "taken/a"]);
    setup.cli(&["create", "counter/purged"]);
    let connector = setup.connector(&[]).ready();
    setup.sql("ALTER TABLE quorate.counter_instances ADD CONSTRAINT picky CHECK (id <> 'refused')");
    setup.cli(&["create", "counter/refused"]);
    purge(&setup, "counter/purged");
    setup.assert_mirrored("lifecycle");
    assert_eq!(setup.sql("SELECT id FROM quorate.counter_instances"), "");
    assert_eq!(setup.sql("SELECT id FROM quorate.taken_instances"), "of the application");
    assert_eq!(setup.sql(STALE), "counter\ntaken");
    wait_until("it is reported", || connector.metric("mirror_stale_tables") == 2.0).unwrap();
    drop(connector);

    setup.sql("ALTER TABLE quorate.counter_instances DROP CONSTRAINT picky; DROP TABLE quorate.taken_instances");
    let _connector = setup.connector(&[]).ready();
    setup.wait_for(STALE, "");
    setup.assert_mirrored("counter");
    setup.assert_mirrored("taken");
    assert_eq!(setup.sql("SELECT count(*) FROM quorate.events WHERE instance_id = 'refused'"), "1");
}

/// Regression test: `ALTER TABLE` waited without a limit, and all other queries waited behind it.
#[test]
#[ignore = "needs PostgreSQL"]
fn a_long_query_delays_a_new_column_but_does_not_block_other_queries() {
    let setup = Setup::start(1);
    let connector = setup.connector(&[]).ready();
    let reader = setup.runtime.block_on(connect(&setup.postgres.url())).unwrap();
    let run = |sql: &str| setup.runtime.block_on(reader.batch_execute(sql)).unwrap();
    run("BEGIN; SELECT * FROM quorate.counter_instances");
    let second = COUNTER.replace("version = 1", "version = 2");
    setup.apply(
        "counter",
        &second.replace("[context]", "[context]\nadded = { type = 'int', default = 3 }"),
    );
    setup.cli(&["create", "counter/new"]);
    wait_until("the mirror reports it", || connector.metric("mirror_stale_tables") > 0.0).unwrap();
    setup.assert_mirrored("lifecycle");
    assert_eq!(setup.sql("SELECT count(*) FROM quorate.counter_instances"), "0");
    run("COMMIT");
    setup.wait_for("SELECT added FROM quorate.counter_instances", "3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_new_column_cancels_autovacuum() {
    let setup = Setup::start(1);
    let _connector = setup.connector(&[]).ready();
    let admin = setup.runtime.block_on(connect(&setup.postgres.url())).unwrap();
    setup.runtime.block_on(admin.batch_execute("ALTER SYSTEM SET autovacuum_naptime = 1")).unwrap();
    setup.sql(
        "ALTER TABLE quorate.counter_instances
            SET (fillfactor = 10, autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
         INSERT INTO quorate.counter_instances SELECT generate_series(1, 20000), '', 1, 1, now(), now(), '{}';
         SELECT pg_stat_force_next_flush(), pg_reload_conf()",
    );
    let vacuums = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'quorate.counter_instances'::regclass";
    setup.wait_for(vacuums, "1");
    let second = COUNTER.replace("version = 1", "version = 2");
    setup.apply("counter", &second.replace("note =", "added ="));
    setup.wait_for("SELECT count(added) FROM quorate.counter_instances", "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_reload_restores_the_key_frees_unique_values_and_skips_unchanged_rows() {
    let setup = Setup::start(1);
    setup.cli(&["create", "counter/old"]);
    setup.cli(&["create", "counter/same", "--context", r#"{"note":"other"}"#]);
    drop(setup.connector(&[]).ready());
    setup.sql(
        "CREATE UNIQUE INDEX ON quorate.counter_instances (note);
         ALTER TABLE quorate.counter_instances DROP CONSTRAINT counter_instances_pkey",
    );
    let writers = "SELECT xmin, xmax FROM quorate.counter_instances WHERE id = 'same'";
    let before = setup.sql(writers);
    setup.cli(&["delete", "counter/old", "--force", "--reason", "test"]);
    setup.cli(&["create", "counter/new"]);
    assert!(setup.command(&["reload"]));
    let _connector = setup.connector(&[]).ready();
    setup.assert_mirrored("counter");
    assert_eq!(setup.sql(writers), before);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_that_cannot_be_loaded_loses_its_purged_rows_and_no_others() {
    let setup = Setup::start(1);
    for id in ["early", "held", "late", "live"] {
        setup.cli(&["create", &format!("counter/{id}")]);
    }
    drop(setup.connector(&[]).ready());
    setup.sql(
        "CREATE TABLE holds (id text REFERENCES quorate.counter_instances ON DELETE RESTRICT);
         INSERT INTO holds VALUES ('held');
         ALTER TABLE quorate.counter_instances ADD CHECK (id <> 'refused')",
    );
    setup.cli(&["create", "counter/refused"]);
    purge(&setup, "counter/early");
    purge(&setup, "counter/held");
    assert!(setup.command(&["reload", "--discard-history"]));
    let _connector = setup.connector(&[]).ready();
    assert_eq!(setup.sql(IDS), "held\nlate\nlive");
    purge(&setup, "counter/late");
    setup.wait_for_mirror();
    assert_eq!(setup.sql(IDS), "held\nlive");
    setup.sql("DELETE FROM holds");
    setup.wait_for(IDS, "live");
    assert_eq!(setup.sql(STALE), "counter");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn after_losing_a_role_the_mirror_fails_and_misses_no_purge() {
    // Only a cluster with TLS has roles.
    let setup = Setup::start(1);
    let dir = tempfile::tempdir().unwrap();
    let dev =
        Dev::spawn(command().unwrap().args(["dev", "--tls", "--nodes=1"]), dir.path()).unwrap();
    let run_as = |mut command: Command, certificate: &str, args: &str| {
        command.env("QUORATE_CERTS", dir.path().join("certs").join(certificate));
        command.env("QUORATE_ENDPOINTS", &dev.endpoints).env("QUORATE_TIMEOUT", "2m");
        command.env("DATABASE_URL", setup.postgres.url()).args(args.split(' '));
        command
    };
    let cli = |args: &str| {
        let (status, text) = output(&mut run_as(command().unwrap(), "node-1", args)).unwrap();
        assert!(status.success(), "{args}: {text}");
    };
    cli("token create admin --role operator");
    cli("token create dev --certificate --role reader");
    cli("create lifecycle/purged");
    let program = Command::new(env!("CARGO_BIN_EXE_quorate-postgres"));
    let connector = Daemon::spawn(&mut run_as(program, "client-dev", "run --no-outbox")).unwrap();
    setup.wait_for("SELECT outcome FROM quorate.events", "created");

    cli("token revoke dev");
    cli("token create dev --certificate --role reader:other");
    cli("delete lifecycle/purged --purge --force --reason test");
    connector.wait_for_line("may no longer read the machine lifecycle").unwrap();
    cli("token revoke dev");
    cli("token create dev --certificate --role reader");
    setup.wait_for("SELECT outcome FROM quorate.events", "purged");
}
