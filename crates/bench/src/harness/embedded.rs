//! Three processes that each embed a node. The leader's process generates the load.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::Load;
use crate::harness::process::{Process, free_addresses};
use crate::harness::production;
use crate::harness::slow_link::SlowLink;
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
        EmbeddedCluster::start_with(dir, &["--production", &certificates.to_string_lossy()])?
    } else {
        EmbeddedCluster::start(dir)?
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
    pub(crate) nodes: Vec<Process>,
    pub(crate) leader: usize,
    /// The command line of each node, for restarts.
    arguments: Vec<Vec<OsString>>,
}

impl EmbeddedCluster {
    /// Starts three nodes with their data in `dir`, and warms the leader up.
    pub(crate) fn start(dir: &Path) -> Result<EmbeddedCluster> {
        EmbeddedCluster::start_with(dir, &[])
    }

    /// Like `start`, with extra command-line arguments for every node.
    pub(crate) fn start_with(dir: &Path, arguments: &[&str]) -> Result<EmbeddedCluster> {
        let peers = free_addresses(3)?;
        EmbeddedCluster::start_at(dir, &peers, |_| arguments.to_vec())
    }

    /// Like `start`, but the last node never leads and is behind a link that can be throttled.
    pub(crate) fn start_with_slow_link(dir: &Path) -> Result<(EmbeddedCluster, SlowLink)> {
        let mut peers = free_addresses(3)?;
        let listen_address = peers.pop().context("three addresses")?;
        let link = SlowLink::start(listen_address.clone())?;
        peers.push(link.address().to_owned());
        let last_node_arguments = ["--listen", &listen_address, "--priority", "0"];
        let cluster = EmbeddedCluster::start_at(dir, &peers, |id| {
            if id == 3 { last_node_arguments.to_vec() } else { Vec::new() }
        })?;
        Ok((cluster, link))
    }

    fn start_at<'a>(
        dir: &Path,
        peers: &[String],
        extra: impl Fn(u64) -> Vec<&'a str>,
    ) -> Result<EmbeddedCluster> {
        let peers = peers.join(",");
        let arguments_of = |id: u64| {
            let own = ["node", "--id", &id.to_string(), "--peers", &peers].map(OsString::from);
            let data = ["--dir".into(), dir.join(format!("n{id}")).into_os_string()];
            own.into_iter()
                .chain(extra(id).into_iter().map(OsString::from))
                .chain(data)
                .collect::<Vec<_>>()
        };
        let arguments: Vec<Vec<OsString>> = (1..=3).map(arguments_of).collect();
        let mut nodes = arguments.iter().map(|own| start(own)).collect::<Result<Vec<_>>>()?;
        let roles = nodes.iter_mut().map(Process::line).collect::<Result<Vec<_>>>()?;
        let leader =
            roles.iter().position(|role| role == "leader").context("no leader was elected")?;
        let mut cluster = EmbeddedCluster { nodes, leader, arguments };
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

    /// Waits until the followers have all entries of the leader.
    pub(crate) fn wait_for_followers(&mut self) -> Result<()> {
        self.leader_request("settle").map(|_| ())
    }

    /// Returns the peak resident memory of each node, in KiB.
    pub(crate) fn max_resident_kib(&self) -> Result<Vec<u64>> {
        self.nodes.iter().map(Process::max_resident_kib).collect()
    }

    /// Stops a node gracefully, starts it again, and returns when it knows a leader.
    pub(crate) fn restart(&mut self, index: usize) -> Result<()> {
        self.nodes[index].request("stop")?;
        self.nodes[index] = start(&self.arguments[index])?;
        self.nodes[index].line().map(|_| ())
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

fn start(arguments: &[OsString]) -> Result<Process> {
    Process::start(Command::new(std::env::current_exe()?).args(arguments))
}
