//! Three processes that each embed a node. The leader's process generates the load.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use quorate_e2e::free_addresses;

use crate::Load;
use crate::harness::process::Process;
use crate::harness::production;
use crate::report::Measurement;

/// Limits how much one node writes in a run, so that a long run cannot fill a small disk between
/// snapshots.
const MAX_WRITTEN_BYTES: f64 = 8e9;
/// The highest expected throughput, used to turn `MAX_WRITTEN_BYTES` into a time limit.
const MAX_PROPOSALS_PER_S: f64 = 1e6;

/// Measures a new cluster with `window` proposals in flight.
pub(crate) fn measure(load: &Load, window: usize, dir: &Path) -> Result<Measurement> {
    let max_seconds = MAX_WRITTEN_BYTES / (MAX_PROPOSALS_PER_S * (load.bytes + 64) as f64);
    let seconds = load.seconds.min(max_seconds.max(1.0));
    let mut cluster = if load.production {
        let certificates = dir.join("certs");
        production::certificates(&certificates)?;
        EmbeddedCluster::start(dir, &["--production", &certificates.to_string_lossy()])?
    } else {
        EmbeddedCluster::start(dir, &[])?
    };
    let before = cluster.totals()?;
    let response = cluster.leader_request(&format!("run {window} {} {seconds}", load.bytes))?;
    let after = cluster.totals()?;
    let mut measurement: Measurement = serde_json::from_str(&response).context(response)?;
    let [cpu_us, fsyncs, bytes_written] = std::array::from_fn(|n| after[n] - before[n]);
    measurement.set_totals(cpu_us, fsyncs, bytes_written);
    cluster.stop()?;
    Ok(measurement)
}

pub(crate) struct EmbeddedCluster {
    nodes: Vec<Process>,
    pub(crate) leader: usize,
}

impl EmbeddedCluster {
    /// Starts three nodes with their data in `dir`, and warms the leader up. Each node gets the
    /// extra `arguments`.
    pub(crate) fn start(dir: &Path, arguments: &[&str]) -> Result<EmbeddedCluster> {
        EmbeddedCluster::start_program(&std::env::current_exe()?, dir, arguments)
    }

    /// Like [`start`](Self::start), but runs the `node` command of another program.
    pub(crate) fn start_program(
        program: &Path,
        dir: &Path,
        arguments: &[&str],
    ) -> Result<EmbeddedCluster> {
        let peers = free_addresses(3)?.join(",");
        let start = |id: u64| {
            let mut command = Command::new(program);
            command.args(["node", "--id", &id.to_string(), "--peers", &peers]).args(arguments);
            Process::start(command.arg("--dir").arg(dir.join(format!("n{id}"))))
        };
        let mut nodes = (1..=3).map(start).collect::<Result<Vec<_>>>()?;
        let roles = nodes.iter_mut().map(Process::line).collect::<Result<Vec<_>>>()?;
        let leader =
            roles.iter().position(|role| role == "leader").context("no leader was elected")?;
        let mut cluster = EmbeddedCluster { nodes, leader };
        cluster.leader_request("run 1 256 0.2")?;
        Ok(cluster)
    }

    /// Sends a request to the node that was the leader at startup.
    pub(crate) fn leader_request(&mut self, line: &str) -> Result<String> {
        self.nodes[self.leader].request(line)
    }

    /// Sends a request to one node. Returns the response, and the CPU time that all nodes used
    /// meanwhile, in microseconds.
    pub(crate) fn measure(&mut self, index: usize, line: &str) -> Result<(String, u64)> {
        let cpu_us = |cluster: &EmbeddedCluster| {
            cluster.nodes.iter().map(Process::cpu_us).sum::<Result<u64>>()
        };
        let before = cpu_us(self)?;
        let response = self.nodes[index].request(line)?;
        Ok((response, cpu_us(self)? - before))
    }

    /// The positions of the followers in `nodes`.
    pub(crate) fn followers(&self) -> impl Iterator<Item = usize> {
        let leader = self.leader;
        (0..self.nodes.len()).filter(move |index| *index != leader)
    }

    pub(crate) fn stop(mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(|node| node.request("stop").map(|_| ()))
    }

    /// Returns the CPU time in microseconds, the fsyncs and the bytes written, summed over all
    /// nodes.
    fn totals(&mut self) -> Result<[u64; 3]> {
        let mut totals = [0; 3];
        for node in &mut self.nodes {
            let counters = node.request("counters")?;
            let (fsyncs, written) = counters.split_once(' ').context("two counters")?;
            totals[0] += node.cpu_us()?;
            totals[1] += fsyncs.parse::<u64>()?;
            totals[2] += written.parse::<u64>()?;
        }
        Ok(totals)
    }
}
