//! The examples of the documentation that are written for third-party programs.

use std::net::TcpStream;
use std::process::Command;

use quorate_e2e::postgres::Postgres;
use quorate_e2e::process::Daemon;
use quorate_e2e::{free_address, process_host};

use super::tools::{all_documented, documented, installed, python, run, script};

/// Starts a server, and waits until it accepts connections at `address`.
fn serve(command: &mut Command, address: &str) -> Daemon {
    let mut server = Daemon::spawn(command).unwrap();
    server.wait_until(|| TcpStream::connect(address).is_ok()).unwrap();
    server
}

#[test]
#[ignore = "needs promtool"]
fn prometheus_accepts_the_configurations_and_queries() {
    let dir = tempfile::tempdir().unwrap();
    let check = |command: &[&str], text: &str| {
        std::fs::write(dir.path().join("file.yml"), text).unwrap();
        run(Command::new("promtool").arg("check").args(command).arg("file.yml").current_dir(&dir));
    };
    for page in ["reference/metrics.md", "guides/monitoring.md"] {
        check(&["config", "--syntax-only"], &documented(page, "yaml"));
    }
    for query in all_documented("reference/metrics.md", "promql").concat().lines() {
        check(
            &["rules"],
            &format!("groups: [{{name: a, rules: [{{record: a, expr: '{query}'}}]}}]"),
        );
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_status_column_example_confirms_its_reservation() {
    let postgres = Postgres::start().unwrap();
    let example = documented("guides/coming-from-a-status-column.md", "sql");

    let output = run(Command::new("psql")
        .args(["--no-psqlrc", "--csv", "--command", &example])
        .arg(postgres.url()));

    assert!(output.ends_with("id,status\n1,Confirmed\n"), "{output}");
}

#[test]
#[ignore = "needs BullMQ and Valkey"]
fn the_bullmq_example_runs_its_job() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address().unwrap();
    let (host, port) = address.split_once(':').unwrap();
    let _valkey = serve(
        Command::new("valkey-server")
            .args(["--bind", host, "--port", port, "--protected-mode", "no"])
            .current_dir(&dir),
        &address,
    );
    let example = documented("guides/coming-from-a-job-queue.md", "js")
        .replace("6379", port)
        .replace("localhost", host);

    let mut node = Command::new("node");
    node.args(["--input-type=module", "--eval", &example]).current_dir(installed("."));
    let worker = Daemon::spawn(&mut node).unwrap();

    worker.wait_for_line("{ to: 'ann@example.com' }").unwrap();
}

#[test]
#[ignore = "needs Temporal"]
fn the_temporal_example_pays_an_approved_reimbursement() {
    let dir = tempfile::tempdir().unwrap();
    // On any other loopback address, the services of Temporal CLI 1.7.0 do not reach each other.
    let address = free_address().unwrap().replace(&process_host().to_string(), "127.0.0.1");
    let (host, port) = address.split_once(':').unwrap();
    let _temporal = serve(
        Command::new("temporal")
            .args(["server", "start-dev", "--headless", "--ip", host, "--port", port])
            .env("HOME", dir.path()),
        &address,
    );
    let example = documented("guides/coming-from-temporal.md", "python");
    std::fs::write(dir.path().join("reimbursement.py"), example).unwrap();

    let output = run(python()
        .arg(script("temporal_approval.py"))
        .arg(&address)
        .env("PYTHONPATH", dir.path()));

    assert!(output.contains("paying 4200\nresult: Paid\n"), "{output}");
}
