//! The watch of the Python and TypeScript clients leaves a node that no longer serves it, and fails
//! when no node is left.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use quorate_e2e::Cluster;

const PYTHON: &str = r#"
from quorate import Client, QuorateError
try:
    for event in Client(timeout=15).watch("lifecycle"):
        print(event["id"], flush=True)
except QuorateError as error:
    print(error.code, flush=True)
"#;

const JAVASCRIPT: &str = r#"
import { Client } from "./quorate.js";
try {
  for await (const event of new Client(undefined, { timeoutMs: 15000 }).watch({ machine: "lifecycle" })) console.log(event.id);
} catch (error) {
  console.log(error.code);
}
"#;

const LINE_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
#[ignore = "needs python3"]
fn the_python_watch_leaves_a_removed_node_and_reports_an_outage() {
    check("python", Command::new("python3").args(["-B", "-c", PYTHON]));
}

#[test]
#[ignore = "needs node"]
fn the_typescript_watch_leaves_a_removed_node_and_reports_an_outage() {
    check("typescript", Command::new("node").args(["--input-type=module", "-e", JAVASCRIPT]));
}

/// Kills the script if the test fails.
struct Script(std::process::Child);

impl Drop for Script {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn check(language: &str, command: &mut Command) {
    let mut cluster = Cluster::start(3).unwrap();
    (0..3).for_each(|node| cluster.wait_ready(node).unwrap());
    let create = |cluster: &Cluster, id: &str| {
        let output = cluster.cli(&["create", &format!("lifecycle/{id}")]).unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients").join(language));
    command.env("QUORATE_ENDPOINTS", cluster.endpoints()).stdout(Stdio::piped());
    let mut script = Script(command.spawn().unwrap());
    let stdout = BufReader::new(script.0.stdout.take().unwrap());
    let (sender, lines) = mpsc::sync_channel(1_000);
    std::thread::spawn(move || {
        stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let next = || loop {
        let line = lines.recv_timeout(LINE_TIMEOUT).unwrap();
        if !line.starts_with("early") {
            return line;
        }
    };
    // The watch starts at the first endpoint, and sees only what happens after it has connected.
    let begin = Instant::now();
    for number in 0.. {
        create(&cluster, &format!("early{number}"));
        if lines.recv_timeout(Duration::from_millis(200)).is_ok() {
            break;
        }
        assert!(begin.elapsed() < LINE_TIMEOUT, "the watch does not start");
    }
    let removed = cluster.cli(&["cluster", "remove", "1"]).unwrap();
    assert!(removed.status.success(), "{removed:?}");
    create(&cluster, "later");
    assert_eq!(next(), "later");
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    assert_eq!(next(), "no_response");
}
