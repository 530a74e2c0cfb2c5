//! A `quorate dev` cluster for one test.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::run::{Run, binary};

/// The timeout of every wait. It is long, because its only purpose is to end a test that hangs.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);

/// The timeout of commands that must succeed. The default can expire on a busy host.
pub(crate) const COMMAND_TIMEOUT: &str = "1m";

/// A running `quorate dev`. Killed when dropped.
pub(crate) struct Dev {
    child: Child,
    /// The addresses for clients, separated by commas.
    pub(crate) endpoints: String,
    /// The URL of the web console.
    pub(crate) console: String,
}

impl Dev {
    /// Starts the cluster and waits until it is ready.
    pub(crate) fn start(nodes: u64, data_dir: &Path) -> Dev {
        Dev::start_with(nodes, data_dir, &[])
    }

    /// Starts `quorate dev` with the additional flags `more`, and waits until the cluster is ready.
    pub(crate) fn start_with(nodes: u64, data_dir: &Path, more: &[&str]) -> Dev {
        Dev::spawn(Dev::cluster(nodes, data_dir).args(more))
    }

    /// The command for [`Dev::spawn`].
    pub(crate) fn cluster(nodes: u64, data_dir: &Path) -> Command {
        let mut command = binary(&["dev", "--api-port", "0", "--output", "jsonl"]);
        command.args(["--nodes", &nodes.to_string(), "--data-dir"]).arg(data_dir);
        command
    }

    /// Starts the command, and waits until the cluster is ready.
    pub(crate) fn spawn(command: &mut Command) -> Dev {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary runs");
        let stdout = child.stdout.take().expect("stdout is piped");
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).expect("dev writes UTF-8");
        let output: serde_json::Value =
            serde_json::from_str(&line).expect("dev prints its nodes when it is ready");
        let apis = output.as_array().expect("a list of nodes").iter();
        let apis = apis.map(|node| node["api"].as_str().expect("each has an address"));
        let endpoints = apis.collect::<Vec<_>>().join(",");
        let console = output[0]["console"].as_str().expect("it has a console").to_owned();
        Dev { child, endpoints, console }
    }

    /// Runs the binary against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        let output = self.command(arguments).output().expect("the binary runs");
        Run::of(&output)
    }

    /// Waits until all nodes have applied all entries. Right after an acknowledged write, a
    /// follower may still lack it.
    pub(crate) fn settle(&self) {
        let begin = Instant::now();
        loop {
            let status = self.run(&["cluster", "status", "-o", "json"]).json();
            let members = status["members"].as_array().expect("a list of members");
            let same = |member: &serde_json::Value| {
                member["last"] == members[0]["last"] && member["applied"] == member["last"]
            };
            if status["failed"].as_array().is_some_and(Vec::is_empty) && members.iter().all(same) {
                return;
            }
            assert!(begin.elapsed() < DEADLINE, "the nodes do not come to rest: {status:#}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The command that runs `quorate` with `arguments` against this cluster.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = binary(arguments);
        command.env("QUORATE_ENDPOINTS", &self.endpoints).env("QUORATE_TIMEOUT", COMMAND_TIMEOUT);
        command
    }

    /// Sends a signal and waits for the end of the cluster. Returns the exit code, if there is one.
    pub(crate) fn end(mut self, signal: &str) -> Option<i32> {
        let id = self.child.id().to_string();
        let sent = Command::new("kill").args([signal, &id]).status().expect("kill runs");
        assert!(sent.success(), "the signal was not sent");
        let begin = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("the child can be waited for") {
                return status.code();
            }
            assert!(begin.elapsed() < DEADLINE, "the cluster does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
