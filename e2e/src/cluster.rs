//! A cluster of `quorate server` processes on free ports, with temporary data directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::fault::clock::Clocks;
use crate::fault::net::Net;
use crate::fault::proxy::Mesh;
use crate::ports::free_addresses;
use crate::{BOUND, cli, http_get, http_ok, quorate};

/// Options of a cluster.
pub struct Options {
    /// The number of nodes.
    pub size: usize,
    /// The number of nodes that may join later. With `Network::Net` their namespaces are created at the start.
    pub joiners: usize,
    /// The network between the nodes.
    pub network: Network,
    /// Further sections for the settings of each node.
    pub settings: &'static str,
    /// Data directories for some nodes; the others get temporary directories.
    pub data_dirs: BTreeMap<usize, PathBuf>,
    /// Fake wall clocks for the nodes; `None` for the system clock.
    pub clocks: Option<Clocks>,
}

impl Default for Options {
    /// Three nodes on loopback, with smaller log segments than in a real cluster, because each node preallocates a segment at its start.
    fn default() -> Options {
        let network = Network::Loopback;
        Options {
            size: 3,
            joiners: 0,
            network,
            settings: SMALL_SEGMENTS,
            data_dirs: BTreeMap::new(),
            clocks: None,
        }
    }
}

/// The default settings of a test node: log segments of only 4 MiB.
const SMALL_SEGMENTS: &str = "[limits]\nsegment_bytes = \"4MiB\"\n";

/// The network between the nodes of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Network {
    /// The nodes connect directly over loopback.
    Loopback,
    /// The nodes connect through the proxies of a [`Mesh`], which can inject faults.
    Mesh,
    /// The nodes connect through a virtual network ([`Net`]), with one network namespace for each node. The test itself must run inside namespaces.
    Net,
}

/// `quorate server` processes of one cluster. Nodes are counted from 0, their ids from 1.
pub struct Cluster {
    dir: tempfile::TempDir,
    options: Options,
    mesh: Option<Mesh>,
    net: Option<Net>,
    /// Peer and API address of each node, node 1 first.
    addresses: Vec<(String, String)>,
    processes: Vec<Option<Child>>,
    /// The nodes that were removed from the cluster's membership.
    removed: BTreeSet<usize>,
}

impl Cluster {
    /// Starts `size` nodes and waits until each is ready.
    ///
    /// # Errors
    /// If a node does not start; its log is printed.
    pub fn start(size: usize) -> Result<Cluster> {
        Cluster::start_with(Options { size, ..Options::default() })
    }

    /// Starts a cluster with these options and waits until each node is ready.
    ///
    /// # Errors
    /// If a node does not start; its log is printed.
    pub fn start_with(options: Options) -> Result<Cluster> {
        let size = options.size;
        let net =
            (options.network == Network::Net).then(|| Net::start(size + options.joiners)).transpose()?;
        let addresses: Vec<(String, String)> = if let Some(net) = &net {
            (0..size).map(|node| net.addresses(node)).collect()
        } else {
            let free = free_addresses(size * 2)?;
            free.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
        };
        let peers: Vec<String> = addresses.iter().map(|(peer, _)| peer.clone()).collect();
        let mesh = (options.network == Network::Mesh).then(|| Mesh::start(&peers)).transpose()?;
        let processes = (0..size).map(|_| None).collect();
        let mut cluster = Cluster {
            dir: tempfile::tempdir()?,
            options,
            mesh,
            net,
            addresses,
            processes,
            removed: BTreeSet::new(),
        };
        for node in 0..size {
            cluster.write_config(node)?;
            cluster.run(node)?;
        }
        for node in 0..size {
            cluster.wait_ready(node)?;
        }
        Ok(cluster)
    }

    /// Writes the settings file of a node. With a `Mesh`, the peer addresses in it are those of the node's proxies.
    fn write_config(&self, node: usize) -> Result<()> {
        let members: Vec<String> = self
            .addresses
            .iter()
            .enumerate()
            .map(|(member, (peer, api))| {
                let proxy = self.mesh.as_ref().and_then(|mesh| mesh.address(node, member));
                let peer = proxy.as_ref().unwrap_or(peer);
                format!("{{ id = {}, peer = \"{peer}\", api = \"{api}\" }}", member + 1)
            })
            .collect();
        let (peer, api) = &self.addresses[node];
        let text = format!(
            "[node]\nid = {}\ndata_dir = \"{}\"\n\n[cluster]\ntoken = \"e2e\"\nmembers = [{}]\n\n[listen]\napi = \"{api}\"\npeer = \"{peer}\"\ninsecure = {}\n\n{}\n",
            node + 1,
            self.data_dir(node).display(),
            members.join(", "),
            self.net.is_some(),
            self.options.settings
        );
        std::fs::write(self.config(node), text)?;
        Ok(())
    }

    /// The data directory of a node.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        let given = self.options.data_dirs.get(&node).cloned();
        given.unwrap_or_else(|| self.dir.path().join(format!("n{}", node + 1)))
    }

    fn config(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("n{}.toml", node + 1))
    }

    fn log(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("n{}.log", node + 1))
    }

    /// Starts a node that is not running. Its output is appended to that of its earlier runs.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn run(&mut self, node: usize) -> Result<()> {
        ensure!(self.processes[node].is_none(), "node {} runs already", node + 1);
        let log = File::options().create(true).append(true).open(self.log(node))?;
        let program = quorate()?;
        let mut command = match &self.net {
            Some(net) => net.command(node, program),
            None => Command::new(program),
        };
        if let Some(clocks) = &self.options.clocks {
            clocks.equip(node, &mut command)?;
        }
        let child = command
            .args(["server", "--config"])
            .arg(self.config(node))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.processes[node] = Some(child);
        Ok(())
    }

    /// Restarts a node with other settings, which replace [`Options::settings`], and waits until it is ready.
    ///
    /// # Errors
    /// If the node does not shut down cleanly or does not start.
    pub fn reconfigure(&mut self, node: usize, settings: &'static str) -> Result<()> {
        self.stop(node)?;
        self.options.settings = settings;
        self.write_config(node)?;
        self.run(node)?;
        self.wait_ready(node)
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        let mut child =
            self.processes[node].take().with_context(|| format!("node {} does not run", node + 1))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Stops a node with SIGTERM, and waits until it has ended.
    ///
    /// # Errors
    /// If it does not end, or ends with an error.
    pub fn stop(&mut self, node: usize) -> Result<()> {
        crate::fault::process::signal(self.pid(node)?, "TERM")?;
        let (status, log) = self.wait_end(node)?;
        ensure!(status.success(), "node {} was asked to stop: {status}; its log:\n{log}", node + 1);
        Ok(())
    }

    /// Starts another node, which joins through the API of `through`, and waits until it is ready. Returns its number, counted from 0.
    ///
    /// # Errors
    /// If it does not start or does not get ready.
    pub fn join(&mut self, through: usize) -> Result<usize> {
        let node = self.begin_join(through)?;
        self.wait_ready(node)?;
        Ok(node)
    }

    /// Starts a new node, which joins the cluster. `through` is the index of the existing node that receives the join request.
    ///
    /// # Errors
    /// If the node cannot be started, or the network was not set up for another node.
    pub fn begin_join(&mut self, through: usize) -> Result<usize> {
        ensure!(self.options.network != Network::Mesh, "a mesh has no wires for a node that joins");
        let node = self.addresses.len();
        let (peer, api) = if let Some(net) = &self.net {
            ensure!(node < self.options.size + self.options.joiners, "the network has no room for it");
            net.addresses(node)
        } else {
            let mut free = free_addresses(2)?.into_iter();
            free.next().zip(free.next()).context("two addresses were asked for")?
        };
        let text = format!(
            "[node]\ndata_dir = \"{}\"\n\n[cluster]\njoin = \"{}\"\n\n[listen]\napi = \"{api}\"\npeer = \"{peer}\"\ninsecure = {}\n\n{}\n",
            self.data_dir(node).display(),
            self.api(through),
            self.net.is_some(),
            self.options.settings
        );
        self.addresses.push((peer, api));
        self.processes.push(None);
        std::fs::write(self.config(node), text)?;
        self.run(node)?;
        Ok(node)
    }

    /// Removes a node from the cluster permanently. Its process continues.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub fn remove(&mut self, node: usize) -> Result<()> {
        let said = self.cli(&["cluster", "remove", &(node + 1).to_string()])?;
        ensure!(said.status.success(), "node {} is not removed: {said:?}", node + 1);
        self.removed.insert(node);
        Ok(())
    }

    /// The numbers (counted from 0) of all nodes that were not removed.
    pub fn members(&self) -> Vec<usize> {
        (0..self.addresses.len()).filter(|node| !self.removed.contains(node)).collect()
    }

    /// Waits until a node reports that it is ready.
    ///
    /// # Errors
    /// If it ends, or is not ready within [`BOUND`]; the error contains its log.
    pub fn wait_ready(&mut self, node: usize) -> Result<()> {
        let begin = Instant::now();
        loop {
            if http_ok(&self.addresses[node].1, "/readyz") {
                return Ok(());
            }
            let ended = match &mut self.processes[node] {
                Some(child) => child.try_wait()?.is_some(),
                None => true,
            };
            if ended || begin.elapsed() > BOUND {
                let log = std::fs::read_to_string(self.log(node)).unwrap_or_default();
                bail!("node {} is not ready (ended: {ended}); its log:\n{log}", node + 1);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The virtual network that connects the nodes. Each node runs in its own Linux network namespace.
    ///
    /// # Errors
    /// If the cluster was started without a virtual network.
    pub fn net(&self) -> Result<&Net> {
        self.net.as_ref().context("this cluster has no namespaces")
    }

    /// The fake wall clocks of the nodes.
    ///
    /// # Errors
    /// If the cluster uses the system clock.
    pub fn clocks(&self) -> Result<&Clocks> {
        self.options.clocks.as_ref().context("this cluster has the clock of the system")
    }

    /// The proxies between the nodes.
    ///
    /// # Errors
    /// If the cluster was started without them.
    pub fn mesh(&self) -> Result<&Mesh> {
        self.mesh.as_ref().context("this cluster has no mesh")
    }

    /// Ends all faults of the network between the nodes.
    ///
    /// # Errors
    /// If a tool fails.
    pub fn heal(&self) -> Result<()> {
        self.mesh.iter().for_each(Mesh::heal);
        self.net.iter().try_for_each(Net::heal)
    }

    /// The output (stdout and stderr) of a node so far.
    ///
    /// # Errors
    /// If it was never started.
    pub fn said(&self, node: usize) -> Result<String> {
        Ok(std::fs::read_to_string(self.log(node))?)
    }

    /// Waits until the log of a node contains this text.
    ///
    /// # Errors
    /// If the text does not appear within [`BOUND`].
    pub fn wait_log(&self, node: usize, text: &str) -> Result<()> {
        let begin = Instant::now();
        while !std::fs::read_to_string(self.log(node))?.contains(text) {
            ensure!(begin.elapsed() < BOUND, "node {} does not say: {text}", node + 1);
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// The process id of a node.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pid(&self, node: usize) -> Result<u32> {
        let child =
            self.processes[node].as_ref().with_context(|| format!("node {} does not run", node + 1))?;
        Ok(child.id())
    }

    /// Whether the process of a node was started, and the test has neither killed it nor waited for its exit.
    pub fn runs(&self, node: usize) -> bool {
        self.processes[node].is_some()
    }

    /// Waits until a node ends by itself. Returns its exit status and its log.
    ///
    /// # Errors
    /// If it does not end within [`BOUND`].
    pub fn wait_end(&mut self, node: usize) -> Result<(ExitStatus, String)> {
        let begin = Instant::now();
        let child =
            self.processes[node].as_mut().with_context(|| format!("node {} does not run", node + 1))?;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            ensure!(begin.elapsed() < BOUND, "node {} does not end", node + 1);
            std::thread::sleep(Duration::from_millis(10));
        };
        self.processes[node] = None;
        Ok((status, std::fs::read_to_string(self.log(node))?))
    }

    /// The leader that a node reports; `None` if the node knows no leader or does not answer.
    pub fn leader_seen_by(&self, node: usize) -> Option<usize> {
        usize::try_from(self.metric(node, "quorate_leader").ok()?).ok()?.checked_sub(1)
    }

    /// Waits until a node reports a leader that `wanted` accepts.
    ///
    /// # Errors
    /// If the node reports no such leader within [`BOUND`].
    pub fn wait_leader(&self, node: usize, wanted: impl Fn(usize) -> bool) -> Result<usize> {
        let begin = Instant::now();
        while begin.elapsed() < BOUND {
            if let Some(leader) = self.leader_seen_by(node).filter(|leader| wanted(*leader)) {
                return Ok(leader);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("node {} sees no such leader within {BOUND:?}", node + 1)
    }

    /// The number of nodes.
    pub fn size(&self) -> usize {
        self.addresses.len()
    }

    /// The base URL of a node's HTTP interface.
    pub fn endpoint(&self, node: usize) -> String {
        format!("http://{}", self.addresses[node].1)
    }

    /// The address of a node's HTTP interface.
    pub fn api(&self, node: usize) -> &str {
        &self.addresses[node].1
    }

    /// The id and the peer address of each node.
    pub fn peers(&self) -> Vec<(u64, String)> {
        (1..).zip(&self.addresses).map(|(id, (peer, _))| (id, peer.clone())).collect()
    }

    /// The value of a metric without labels.
    ///
    /// # Errors
    /// If the node does not answer, or has no such metric.
    pub fn metric(&self, node: usize, name: &str) -> Result<u64> {
        let text = http_get(&self.addresses[node].1, "/metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("no metric {name}"))?.trim().parse()?)
    }

    /// The API addresses of all nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        (0..self.addresses.len()).map(|node| self.endpoint(node)).collect::<Vec<_>>().join(",")
    }

    /// The number of the leader (counted from 0), as reported by a running node.
    ///
    /// # Errors
    /// If there is no leader within [`BOUND`].
    pub fn leader(&self) -> Result<usize> {
        let begin = Instant::now();
        while begin.elapsed() < BOUND {
            let output = self.cli(&["-o", "json", "cluster", "status"])?;
            let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let members = status["members"].as_array().cloned().unwrap_or_default();
            if let Some(leader) = members.iter().find(|member| member["role"] == "leader") {
                let id = leader["id"].as_u64().context("a node's id")?;
                return Ok(usize::try_from(id)? - 1);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("no node leads within {BOUND:?}")
    }

    /// Runs the `quorate` CLI with the endpoints of this cluster.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn cli(&self, args: &[&str]) -> Result<Output> {
        cli(&self.endpoints(), args)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.processes.iter_mut().flatten() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            for node in 0..self.addresses.len() {
                let log = std::fs::read_to_string(self.log(node)).unwrap_or_default();
                eprintln!("--- log of node {} ---\n{log}", node + 1);
            }
        }
    }
}
