//! `quorate dev` on free ports.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::fault::clock::Clocks;
use crate::process::Daemon;
use crate::quorate;

/// A running `quorate dev`. It is killed on drop, and its nodes exit with it.
pub struct Dev {
    /// The process.
    pub daemon: Daemon,
    /// The API addresses of the nodes, separated by commas.
    pub endpoints: String,
    /// The peer addresses of the nodes, separated by commas.
    pub peers: String,
    /// The URL of the web console.
    pub console: String,
}

impl Dev {
    /// Starts three nodes with their data in `dir`. All see the fake clock of node 0, as if on one
    /// host.
    pub fn start_with_clock(dir: &Path, clocks: &Clocks) -> Result<Dev> {
        let mut command = Command::new(quorate()?);
        clocks.configure(0, &mut command)?;
        Dev::spawn(command.arg("dev"), dir)
    }

    /// Runs a `quorate dev` command on free ports with its data in `dir`, and waits for a leader.
    pub fn spawn(command: &mut Command, dir: &Path) -> Result<Dev> {
        command.args(["--api-port", "0", "-o", "jsonl", "--data-dir"]).arg(dir);
        let daemon = Daemon::spawn(command)?;
        let nodes: Vec<Value> = serde_json::from_str(&daemon.wait_for_line(r#""console":"#)?)?;
        let list =
            |key| nodes.iter().filter_map(|node| node[key].as_str()).collect::<Vec<_>>().join(",");
        let console = nodes[0]["console"].as_str().context("no console")?.to_owned();
        Ok(Dev { daemon, endpoints: list("api"), peers: list("peer"), console })
    }
}
