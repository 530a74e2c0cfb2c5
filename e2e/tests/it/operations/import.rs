//! Tests `quorate import` with a real CSV file of status changes. The numbers of committed and
//! rejected rows must be correct, even if processes are killed during the import.

use std::process::{Command, Output, Stdio};

use quorate_e2e::dev::Dev;
use quorate_e2e::{Cluster, cli, data, quorate};
use serde_json::Value;

/// The expected result of importing `incidents-sample.csv`, such as the numbers of committed and
/// rejected rows.
fn expected() -> Value {
    let text = std::fs::read_to_string(data("incidents-sample-expected.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

fn json_output(output: &Output) -> Value {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "exit {:?}\n{stdout}\n{stderr}", output.status.code());
    serde_json::from_str(&stdout).unwrap_or(Value::Null)
}

fn import_args(rejected: &std::path::Path) -> Vec<String> {
    let csv = data("incidents-sample.csv").display().to_string();
    let rejected = rejected.display().to_string();
    ["-o", "json", "import", &csv, "--machine", "incident", "--rejected", &rejected]
        .map(String::from)
        .to_vec()
}

fn import(endpoints: &str, rejected: &std::path::Path) -> Value {
    let args = import_args(rejected);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    json_output(&cli(endpoints, &args).unwrap())
}

/// Compares the totals of the import, its rejected rows and the number of instances in each state
/// with the expected result.
fn check(endpoints: &str, report: &Value, rejected: &std::path::Path) {
    let expected = expected();
    assert_eq!(report["committed"], expected["committed"], "{report}");
    assert_eq!(report["rejected"], expected["rejected"], "{report}");
    let rows = std::fs::read_to_string(rejected).unwrap().lines().count();
    assert_eq!(
        rows as u64,
        expected["rejected"].as_u64().unwrap() + 1,
        "a header and each rejected row"
    );
    let count = json_output(&cli(endpoints, &["-o", "json", "count", "incident"]).unwrap());
    let states = count["states"].as_object().unwrap().clone();
    let states: serde_json::Map<String, Value> =
        states.into_iter().filter(|(_, count)| *count != 0).collect();
    assert_eq!(Value::Object(states), expected["final_states"]);
}

fn apply(endpoints: &str) {
    let definition = data("incident.toml").display().to_string();
    json_output(&cli(endpoints, &["-o", "json", "apply", &definition]).unwrap());
}

#[test]
#[ignore = "needs a long run under load"]
fn an_import_survives_leader_kills_and_is_idempotent() {
    let mut cluster = Cluster::start(3).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let rejected = dir.path().join("rejected.csv");
    apply(&cluster.endpoints());
    let mut command = Command::new(quorate().unwrap());
    command.env("QUORATE_ENDPOINTS", cluster.endpoints()).args(import_args(&rejected));
    let running = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    for _ in 0..2 {
        let leader = cluster.leader().unwrap();
        cluster.kill(leader).unwrap();
        cluster.leader().unwrap();
        cluster.start_node(leader).unwrap();
        cluster.wait_ready(leader).unwrap();
    }
    let report = json_output(&running.wait_with_output().unwrap());
    check(&cluster.endpoints(), &report, &rejected);
    let again = import(&cluster.endpoints(), &rejected);
    check(&cluster.endpoints(), &again, &rejected);
    for node in 0..3 {
        check(&cluster.endpoint(node), &again, &rejected);
    }
}

#[test]
#[ignore = "needs a long run under load"]
fn an_import_resumes_after_the_dev_cluster_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let (directory, rejected) = (dir.path().join("data"), dir.path().join("rejected.csv"));
    let dev = Dev::start(&directory, &[]).unwrap();
    apply(&dev.endpoints);
    let mut command = Command::new(quorate().unwrap());
    command.env("QUORATE_ENDPOINTS", &dev.endpoints).args(import_args(&rejected));
    let mut running = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // The import must have begun when the process is killed.
    loop {
        let count =
            json_output(&cli(&dev.endpoints, &["-o", "json", "count", "incident"]).unwrap());
        if count["total"].as_u64().unwrap() >= 50 || running.try_wait().unwrap().is_some() {
            break;
        }
    }
    drop(dev);
    running.kill().unwrap();
    running.wait().unwrap();

    let dev = Dev::start(&directory, &[]).unwrap();
    let report = import(&dev.endpoints, &rejected);
    check(&dev.endpoints, &report, &rejected);
    drop(dev);
}
