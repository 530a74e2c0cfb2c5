//! `quorate dev` on free ports.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::fault::clock::Clocks;
use crate::quorate;

/// A running `quorate dev`.
pub struct Dev {
    child: Child,
    /// The API addresses of the nodes, separated by commas.
    pub endpoints: String,
}

impl Dev {
    /// Starts three nodes with their data in `dir`, and waits for a leader. `extra_args` are passed
    /// to `quorate dev`.
    pub fn start(dir: &Path, extra_args: &[&str]) -> Result<Dev> {
        Dev::spawn(Command::new(quorate()?), dir, extra_args)
    }

    /// Like [`Dev::start`], but all nodes see the fake clock of node 0, as if on one host.
    pub fn start_with_clock(dir: &Path, clocks: &Clocks) -> Result<Dev> {
        let mut command = Command::new(quorate()?);
        clocks.configure(0, &mut command)?;
        Dev::spawn(command, dir, &[])
    }

    fn spawn(mut command: Command, dir: &Path, extra_args: &[&str]) -> Result<Dev> {
        command
            .args(["dev", "--api-port", "0", "-o", "jsonl", "--data-dir"])
            .arg(dir)
            .args(extra_args);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("no stdout")?).read_line(&mut line)?;
        let nodes: Vec<Value> = serde_json::from_str(&line).context("quorate dev did not start")?;
        let endpoints = nodes.iter().filter_map(|node| node["api"].as_str());
        Ok(Dev { child, endpoints: endpoints.collect::<Vec<_>>().join(",") })
    }
}

/// Kills the `quorate dev` process. Its nodes exit with it.
impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
