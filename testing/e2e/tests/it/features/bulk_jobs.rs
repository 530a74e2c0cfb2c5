//! A bulk job changes each instance exactly once, whatever happens to its client and to the cluster.

use std::fmt::Write;

use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, ClusterOptions, Server};
use serde_json::Value;

use crate::disks::support::{define, run, wait_for_backup};
use crate::workload::random::env_number;

/// The event is always accepted, so only the job can keep it from being applied twice.
const ACCOUNT: &str = r#"
format = 1
machine = "account"
version = 1
initial = "Open"
context.credit = { type = "int", default = 0 }
states.Open.on.credit = { assign.credit = "ctx.credit + 1" }
"#;

fn json(endpoints: &str, line: &str) -> Value {
    let args: Vec<_> = line.split(' ').chain(["-o", "json", "--timeout", "5m"]).collect();
    serde_json::from_str(&run(endpoints, &args)).unwrap()
}

fn assert_credited_once(endpoints: &str, instances: u64) {
    assert_eq!(json(endpoints, "bulk wait 1")["changed"], instances);
    assert_eq!(json(endpoints, "list account --count --where ctx.credit==1")["total"], instances);
}

/// For the full run, set `E2E_INSTANCES=100000`.
#[test]
fn a_job_outlives_its_client_and_its_leader_and_continues_after_a_restore() {
    let instances = env_number("E2E_INSTANCES").unwrap_or(10_000);
    let dir = tempfile::tempdir().unwrap();
    let [archive, file] =
        ["archive", "accounts.csv"].map(|it| dir.path().join(it).display().to_string());
    let env = vec![("QUORATE_BACKUP__URL".to_owned(), archive.clone())];
    let settings = "[backup]\ninterval = '200ms'";
    let options = ClusterOptions { size: 3, settings, env, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let endpoints = &cluster.endpoints();
    define(cluster.api(0), "account", ACCOUNT);
    let mut rows = "id,state\n".to_owned();
    (0..instances).for_each(|id| writeln!(rows, "{id:07},Open").unwrap());
    std::fs::write(&file, rows).unwrap();
    run(endpoints, &["import", &file, "--machine", "account", "--timeout", "5m"]);
    wait_for_backup(&cluster);

    let leader = cluster.leader().unwrap();
    let mut command = quorate_e2e::command().unwrap();
    command.args(["bulk", "propose", "account", "credit", "--all", "--endpoint", endpoints]);
    let client = Daemon::spawn(command.args(["--timeout", "5m"])).unwrap();
    client.wait_for_line("job 1: scanned").unwrap();
    cluster.kill(leader).unwrap();
    drop(client);
    assert_credited_once(endpoints, instances);

    cluster.start_node(leader).unwrap();
    wait_for_backup(&cluster);
    let history = json(endpoints, &format!("history account/{:07}", instances / 2));
    let middle = history["records"][1]["index"].to_string();
    let restored = Server::restore_paused(&[], &archive, &["--to", &middle]).unwrap();
    let job = json(&restored.api, "bulk list")["jobs"][0].take();
    assert!(job["status"] == "running" && job["changed"].as_u64() > Some(instances / 2), "{job}");
    restored.resume_cluster().unwrap();
    assert_credited_once(&restored.api, instances);
}
