//! Which cluster and which database the connector talks to, and how it is monitored.

use std::io::copy;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use quorate_e2e::{http, process};

use crate::support::{Connector, Setup, client};

const INSERT: &str = "INSERT INTO quorate.outbox (machine, instance_id) VALUES ('counter', 'new')";

/// Passes the connections to the address `from` on to `to`.
fn forward(from: &str, to: String) {
    let listener = TcpListener::bind(from).unwrap();
    std::thread::spawn(move || {
        while let (Ok((near, _)), Ok(far)) = (listener.accept(), TcpStream::connect(&to)) {
            let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
            for (mut source, mut sink) in [(near, far), back] {
                std::thread::spawn(move || {
                    let _ = copy(&mut source, &mut sink);
                    let _ = sink.shutdown(Shutdown::Both);
                });
            }
        }
    });
}

fn switch(setup: &Setup, api: &str, from: &str, to: &str, flags: &[&str]) -> bool {
    setup.command_at(api, &[&["switch-cluster", "--from", from, "--to", to], flags].concat())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_of_the_disks_gets_no_rows_until_an_operator_switches_to_it() {
    let mut setup = Setup::start(1);
    let statuses = "SELECT string_agg(status, ' ' ORDER BY id) FROM quorate.outbox";
    let id = setup.runtime.block_on(setup.client.cluster()).unwrap().cluster.unwrap();
    let index = setup.cluster.metric(0, "quorate_last_index").unwrap().to_string();
    let disk = setup.cluster.data_dir(0);
    let copy = disk.with_extension("copy");
    setup.cluster.stop(0).unwrap();
    assert!(Command::new("cp").arg("-a").args([&disk, &copy]).status().unwrap().success());
    setup.cluster.start_node(0).unwrap();
    let connector = setup.connector(&["--no-mirror"]);
    setup.sql(INSERT);
    setup.wait_for(statuses, "applied");
    drop(connector);

    setup.cluster.stop(0).unwrap();
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&copy, &disk).unwrap();
    setup.cluster.start_node(0).unwrap();
    setup.sql("INSERT INTO quorate.outbox (machine, instance_id, event) VALUES ('counter', 'new', 'stop')");
    setup.connector(&["--no-mirror"]).assert_stops_with("copied or rolled back");
    assert_eq!(setup.sql(statuses), "applied pending");

    let (api, flags) =
        (setup.cluster.endpoints(), ["--restored-index", &index, "--undone", "resend"]);
    assert!(switch(&setup, &api, &id, &id, &flags));
    let _connector = setup.connector(&["--no-mirror"]);
    setup.wait_for(statuses, "applied applied");
    assert!(!switch(&setup, &api, &id, &id, &flags), "the rows would be sent once more");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_that_a_restore_has_undone_are_sent_again_in_order_or_marked() {
    let setup = Setup::start(1);
    let add = |number: u32| {
        setup.sql(&format!(
            "INSERT INTO quorate.outbox (machine, instance_id, event, data, context)
             VALUES ('counter', 'a', 'add', json_build_object('number', {number}), '{{}}')"
        ))
    };
    let statuses = "SELECT string_agg(status, ' ' ORDER BY id) FROM quorate.outbox";
    let connector = setup.connector(&["--no-mirror"]);
    add(1);
    setup.wait_for(statuses, "applied");
    let index = setup.sql("SELECT outcome->>'index' FROM quorate.outbox");
    let restored = setup.restore_paused();
    restored.resume_cluster().unwrap();
    add(2);
    setup.wait_for(statuses, "applied applied");
    drop(connector);
    // This row was in flight when the cluster was lost.
    add(3);
    setup.sql("UPDATE quorate.outbox SET first_attempt_at = now(), principal = '' WHERE id = 3");

    let [old, new] = [setup.cluster.api(0), &restored.api]
        .map(|api| setup.runtime.block_on(client(api).cluster()).unwrap().cluster.unwrap());
    for wrong in ["--restored-index=1", "--restored-index=1000"] {
        assert!(!switch(&setup, &restored.api, &old, &new, &[wrong, "--undone=resend"]));
    }
    let resend = ["--restored-index", &index, "--undone=resend"];
    assert!(!switch(&setup, setup.cluster.api(0), &old, &new, &resend));
    assert!(switch(&setup, &restored.api, &old, &new, &resend));
    assert_eq!(setup.sql(statuses), "applied pending pending");
    let connector = Connector::start(&restored.api, &setup.postgres.url(), &["--no-mirror"]);
    setup.wait_for(statuses, "applied applied applied");
    assert!(!switch(&setup, &restored.api, &old, &new, &resend));

    setup.sql("UPDATE quorate.outbox SET finished_at = now() - interval '1 year' WHERE id = 2");
    setup.wait_for(statuses, "applied applied");
    let mark = ["--restored-index", &index, "--undone=mark", "--accept-missing-rows"];
    assert!(!switch(&setup, setup.cluster.api(0), &new, &old, &mark[..3]));
    assert!(switch(&setup, setup.cluster.api(0), &new, &old, &mark));
    assert_eq!(setup.sql(statuses), "applied undone");
    connector.assert_stops_with(&format!("belongs to the cluster {old}"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_undone_rows_of_a_purged_instance_are_not_sent_again() {
    let setup = Setup::start(1);
    let restored = setup.restore_paused();
    let connector = setup.connector(&["--no-mirror"]);
    setup.sql(&format!("{INSERT}, ('counter', 'purged')"));
    let statuses = "SELECT string_agg(status, ' ' ORDER BY id) FROM quorate.outbox";
    setup.wait_for(statuses, "applied applied");
    drop(connector);
    // A restore from a continuous backup repeats later purges like this.
    let purge =
        ["--timeout=2m", "delete", "counter/purged", "--purge", "--force", "--reason=asked"];
    let purged = quorate_e2e::cli(&restored.api, &purge).unwrap();
    assert!(purged.status.success(), "{purged:?}");

    let [old, new] = [setup.cluster.api(0), &restored.api]
        .map(|api| setup.runtime.block_on(client(api).cluster()).unwrap().cluster.unwrap());
    assert!(switch(&setup, &restored.api, &old, &new, &["--restored-index=1", "--undone=resend"]));
    assert_eq!(setup.sql(statuses), "pending undone");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn another_cluster_gets_nothing_until_an_operator_switches_to_it() {
    let mut setup = Setup::start(1);
    setup.cli(&["create", "counter/saved"]);
    let restored = setup.restore_paused();
    setup.cli(&["create", "counter/undone"]);
    let url = setup.postgres.url();
    let [old, new] = [setup.cluster.api(0), &restored.api]
        .map(|api| setup.runtime.block_on(client(api).cluster()).unwrap().cluster.unwrap());

    let both = format!("{},{}", setup.cluster.endpoints(), restored.api);
    Connector::start(&both, &url, &[]).assert_stops_with("several clusters");
    let running = setup.connector(&[]).ready();
    Connector::start(&restored.api, &url, &[])
        .assert_stops_with(&format!("--from {old} --to {new}"));

    // The address changes hands while the connector runs. The paused cluster would reject the row.
    setup.cluster.kill(0).unwrap();
    forward(setup.cluster.api(0), restored.api.clone());
    setup.sql(INSERT);
    running.assert_stops_with(&format!("--from {old} --to {new}"));
    assert_eq!(setup.sql("SELECT status, retries FROM quorate.outbox"), "pending|0");

    let flags = ["--restored-index=0", "--undone=mark"];
    assert!(!switch(&setup, &restored.api, &new, &new, &flags));
    assert!(switch(&setup, &restored.api, &old, &new, &flags));
    let connector = setup.connector(&[]);
    connector.process.wait_for_line("wait because of machine_suspended").unwrap();
    restored.resume_cluster().unwrap();
    setup.wait_for("SELECT status FROM quorate.outbox", "applied");

    // The mirror may be the only record of what the restore has undone.
    connector.process.wait_for_line("reload --discard-history").unwrap();
    let instances = "SELECT id FROM quorate.counter_instances ORDER BY 1";
    assert_eq!(setup.sql(instances), "saved\nundone");
    assert!(setup.command(&["reload", "--discard-history"]));
    setup.wait_for(instances, "new\nsaved");
    assert_eq!(setup.sql("SELECT instance_id FROM quorate.events ORDER BY 1"), "new\nsaved");
}

/// The `connect_timeout` of tokio-postgres 0.7.19 would wait for the silent host forever.
#[test]
#[ignore = "needs PostgreSQL"]
fn it_passes_over_a_silent_host_and_a_standby_and_follows_a_failover() {
    let mut setup = Setup::start(1);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let standby = setup.postgres.start_standby(&std::env::temp_dir()).unwrap();
    let url = format!(
        "postgres://postgres@{},{},{}/postgres?connect_timeout=1",
        silent.local_addr().unwrap(),
        standby.address(),
        setup.postgres.address()
    );
    let _connector = Connector::start(&setup.cluster.endpoints(), &url, &[]).ready();
    drop(silent);
    drop(setup.replace_postgres(standby));
    setup.sql("SELECT pg_promote()");
    setup.sql(INSERT);
    setup.wait_for("SELECT id FROM quorate.counter_instances", "new");
}

#[test]
#[ignore = "needs promtool"]
fn the_alerts_use_existing_metrics_and_fire_when_they_should() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy");
    let mut promtool = Command::new("promtool");
    promtool.args(["test", "rules", "connector_alerts_test.yml"]).current_dir(&deploy);
    let (status, output) = process::output(&mut promtool).unwrap();
    assert!(status.success(), "{output}");

    let connector = Connector::start("127.0.0.1:1", "host=/missing", &[]);
    connector.process.wait_for_line("will try again").unwrap();
    let metrics = http::get(&connector.address, "/metrics").unwrap();
    let rules = std::fs::read_to_string(deploy.join("connector_alerts.yml")).unwrap();
    let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    for name in words.filter(|word| word.starts_with("quorate_")) {
        assert!(metrics.split(['\n', ' ', '{']).any(|word| word == name), "{name} does not exist");
    }
}
