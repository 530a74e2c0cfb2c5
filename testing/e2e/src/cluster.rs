//! A cluster of `quorate server` processes on free ports, with temporary data directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use anyhow::{Context, Result, ensure};

use crate::binary::{NO_DRAIN, NO_WATERMARK};
use crate::fault::clock::Clocks;
use crate::fault::net::Net;
use crate::fault::proxy::Mesh;
use crate::{cli, free_address, http, quorate, wait_for};

/// How to start a [`Cluster`].
pub struct ClusterOptions {
    /// The number of nodes.
    pub size: usize,
    /// The network between the nodes.
    pub network: Network,
    /// TOML appended to each node's settings file.
    pub settings: &'static str,
    /// Extra environment variables for each node.
    pub env: Vec<(String, String)>,
    /// The directory in which the cluster creates its temporary files.
    pub parent_dir: PathBuf,
    /// Data directories for some nodes; the others get temporary directories.
    pub data_dirs: BTreeMap<usize, PathBuf>,
    /// A directory with the certificates of each node in `node-ID`, which turn on TLS. They must
    /// name [`process_host`](crate::process_host). The caller then needs its own client, also to
    /// read metrics and to find the leader.
    pub certs: Option<PathBuf>,
    /// Fake wall clocks for the nodes; `None` for the system clock.
    pub clocks: Option<Clocks>,
    /// The binary that the nodes run until [`Cluster::upgrade`]; `None` for the one under test.
    pub binary: Option<PathBuf>,
}

impl Default for ClusterOptions {
    /// Three nodes on loopback. Log segments are small, because each node preallocates one.
    fn default() -> ClusterOptions {
        let network = Network::Loopback;
        ClusterOptions {
            size: 3,
            network,
            settings: SMALL_SEGMENTS,
            env: Vec::new(),
            parent_dir: std::env::temp_dir(),
            data_dirs: BTreeMap::new(),
            certs: None,
            clocks: None,
            binary: None,
        }
    }
}

const SMALL_SEGMENTS: &str = "[limits]\nsegment_bytes = \"4MiB\"\n";

/// The network between the nodes of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Network {
    /// The nodes connect directly over loopback.
    Loopback,
    /// The nodes connect through the proxies of a [`Mesh`], which can inject faults.
    Mesh,
    /// The nodes connect through a virtual network ([`Net`]), with one network namespace for each
    /// node. The test itself must run inside namespaces.
    Net,
}

/// The `quorate server` processes of one cluster. Methods take a node's index, which is its id
/// minus one.
pub struct Cluster {
    dir: tempfile::TempDir,
    options: ClusterOptions,
    mesh: Option<Mesh>,
    net: Option<Net>,
    /// Peer and API address of each node, node 1 first.
    addresses: Vec<(String, String)>,
    processes: Vec<Option<Child>>,
    /// The nodes that were removed from the cluster's membership.
    removed: BTreeSet<usize>,
    /// The nodes that no longer run [`ClusterOptions::binary`].
    upgraded: BTreeSet<usize>,
}

impl Cluster {
    /// Starts `size` nodes and waits until each is ready.
    pub fn start(size: usize) -> Result<Cluster> {
        Cluster::start_with(ClusterOptions { size, ..ClusterOptions::default() })
    }

    /// Starts and initializes a cluster with these options, and waits until each node is ready.
    pub fn start_with(options: ClusterOptions) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(options)?;
        (0..cluster.size()).try_for_each(|node| cluster.start_node(node))?;
        // Exit code 3 means that the given data directories already hold a cluster.
        cluster.wait_until(0, "initialized", |cluster| {
            Ok(TcpStream::connect(cluster.api(0)).is_ok()
                && matches!(cluster.run_as(0, &["cluster", "init"])?.code(), Some(0 | 3)))
        })?;
        (0..cluster.size()).try_for_each(|node| cluster.wait_ready(node))?;
        Ok(cluster)
    }

    /// Writes the settings of a cluster with these options, but starts no node.
    pub fn prepare(options: ClusterOptions) -> Result<Cluster> {
        let size = options.size;
        let net = (options.network == Network::Net).then(|| Net::start(size)).transpose()?;
        let addresses: Vec<(String, String)> = if let Some(net) = &net {
            (0..size).map(|node| net.addresses(node)).collect()
        } else {
            (0..size).map(|_| Ok((free_address()?, free_address()?))).collect::<Result<_>>()?
        };
        let peers: Vec<String> = addresses.iter().map(|(peer, _)| peer.clone()).collect();
        let mesh = (options.network == Network::Mesh).then(|| Mesh::start(&peers)).transpose()?;
        let processes = (0..size).map(|_| None).collect();
        let cluster = Cluster {
            dir: tempfile::tempdir_in(&options.parent_dir)?,
            options,
            mesh,
            net,
            addresses,
            processes,
            removed: BTreeSet::new(),
            upgraded: BTreeSet::new(),
        };
        (0..size).try_for_each(|node| cluster.write_config(node))?;
        Ok(cluster)
    }

    /// Writes the settings file of a node. With a `Mesh`, the peer addresses in it are those of the
    /// node's proxies.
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
        std::fs::write(self.config_path(node), text)?;
        Ok(())
    }

    /// The data directory of a node.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        let given = self.options.data_dirs.get(&node).cloned();
        given.unwrap_or_else(|| self.dir.path().join(format!("n{}", node + 1)))
    }

    fn config_path(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("n{}.toml", node + 1))
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("n{}.log", node + 1))
    }

    /// Starts a stopped node. Its output is appended to its log.
    pub fn start_node(&mut self, node: usize) -> Result<()> {
        ensure!(self.processes[node].is_none(), "node {} is already running", node + 1);
        let log = File::options().create(true).append(true).open(self.log_path(node))?;
        let program = self.program(node)?;
        let mut command = match &self.net {
            Some(net) => net.command(node, program),
            None => Command::new(program),
        };
        if let Some(clocks) = &self.options.clocks {
            clocks.configure(node, &mut command)?;
        }
        if !self.has_watermark(node) {
            command.envs([NO_WATERMARK]);
        }
        let child = command
            .args(["server", "--config"])
            .arg(self.config_path(node))
            .envs([NO_DRAIN])
            .envs(self.certs_variable(node))
            .envs(self.options.env.iter().cloned())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.processes[node] = Some(child);
        Ok(())
    }

    fn program(&self, node: usize) -> Result<&Path> {
        match &self.options.binary {
            Some(binary) if !self.upgraded.contains(&node) => Ok(binary),
            _ => quorate(),
        }
    }

    /// The host's free space must not matter. So a node has a watermark only if the test sets one,
    /// or has mounted a disk for the node.
    fn has_watermark(&self, node: usize) -> bool {
        let device = |path: &Path| path.ancestors().find_map(|it| Some(it.metadata().ok()?.dev()));
        self.options.settings.contains("reserved_space")
            || device(&self.data_dir(node)) != device(self.dir.path())
    }

    fn certs_variable(&self, node: usize) -> Option<(&str, PathBuf)> {
        Some(("QUORATE_CERTS", self.options.certs.as_ref()?.join(format!("node-{}", node + 1))))
    }

    /// Runs the CLI against one node, with the binary and the certificate of that node.
    fn run_as(&self, node: usize, args: &[&str]) -> Result<ExitStatus> {
        let mut command = Command::new(self.program(node)?);
        command.args(args).args(["--endpoint", self.api(node)]).envs(self.certs_variable(node));
        Ok(command.output()?.status)
    }

    /// Restarts a node with other settings, which replace [`ClusterOptions::settings`], and waits
    /// until it is ready.
    pub fn reconfigure(&mut self, node: usize, settings: &'static str) -> Result<()> {
        self.stop(node)?;
        self.options.settings = settings;
        self.write_config(node)?;
        self.start_node(node)?;
        self.wait_ready(node)
    }

    /// Starts a stopped node with the binary under test.
    pub fn upgrade(&mut self, node: usize) -> Result<()> {
        self.upgraded.insert(node);
        self.start_node(node)
    }

    /// Starts a stopped node with [`ClusterOptions::binary`] again.
    pub fn downgrade(&mut self, node: usize) -> Result<()> {
        self.upgraded.remove(&node);
        self.start_node(node)
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        let mut child = self.processes[node]
            .take()
            .with_context(|| format!("node {} is not running", node + 1))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Stops a node with SIGTERM, and waits for a clean exit.
    pub fn stop(&mut self, node: usize) -> Result<()> {
        crate::fault::process::signal(self.pid(node)?, "TERM")?;
        let (status, log) = self.wait_exit(node)?;
        ensure!(
            status.success(),
            "node {} did not stop cleanly: {status}; its log:\n{log}",
            node + 1
        );
        Ok(())
    }

    /// Adds a node through the member `seed`, waits until it is ready, and returns its index.
    pub fn join(&mut self, seed: usize) -> Result<usize> {
        let node = self.start_join(seed)?;
        self.wait_ready(node)?;
        Ok(node)
    }

    /// Like [`join`](Self::join), but does not wait.
    pub fn start_join(&mut self, seed: usize) -> Result<usize> {
        ensure!(self.options.network == Network::Loopback, "nodes can join only on loopback");
        let node = self.addresses.len();
        let peer = free_address()?;
        let api = free_address()?;
        let text = format!(
            "[node]\ndata_dir = \"{}\"\n\n[cluster]\ntoken = \"e2e\"\njoin = \"{}\"\n\n[listen]\napi = \"{api}\"\npeer = \"{peer}\"\ninsecure = {}\n\n{}\n",
            self.data_dir(node).display(),
            self.addresses[seed].0,
            self.net.is_some(),
            self.options.settings
        );
        self.addresses.push((peer, api));
        self.processes.push(None);
        std::fs::write(self.config_path(node), text)?;
        self.start_node(node)?;
        Ok(node)
    }

    /// Removes a node from the membership. Its process keeps running.
    pub fn remove(&mut self, node: usize) -> Result<()> {
        let output = self.cli(&["cluster", "remove", &(node + 1).to_string()])?;
        ensure!(output.status.success(), "node {} was not removed: {output:?}", node + 1);
        self.removed.insert(node);
        Ok(())
    }

    /// The indexes of all nodes that have not been removed.
    pub fn members(&self) -> Vec<usize> {
        (0..self.addresses.len()).filter(|node| !self.removed.contains(node)).collect()
    }

    /// Waits until a node reports that it is ready.
    pub fn wait_ready(&mut self, node: usize) -> Result<()> {
        self.wait_until(node, "ready", |cluster| match cluster.options.certs {
            None => Ok(http::is_ok(cluster.api(node), "/readyz")),
            Some(_) => Ok(cluster.run_as(node, &["machine", "list"])?.success()),
        })
    }

    /// Polls `check` until it returns true. Fails if the node exits first. `state` names what is
    /// awaited.
    fn wait_until(
        &mut self,
        node: usize,
        state: &str,
        check: impl Fn(&Cluster) -> Result<bool>,
    ) -> Result<()> {
        let result = wait_for(&format!("it is {state}"), || {
            ensure!(!self.has_exited(node)?, "it has exited");
            Ok(check(self)?.then_some(()))
        });
        let log = || self.log_text(node).unwrap_or_default();
        result.with_context(|| format!("node {} is not {state}; its log:\n{}", node + 1, log()))
    }

    /// The virtual network that connects the nodes. Each node runs in its own Linux network
    /// namespace.
    pub fn net(&self) -> Result<&Net> {
        self.net.as_ref().context("this cluster has no namespaces")
    }

    /// The fake wall clocks of the nodes.
    pub fn clocks(&self) -> Result<&Clocks> {
        self.options.clocks.as_ref().context("this cluster uses the system clock")
    }

    /// The proxies between the nodes.
    pub fn mesh(&self) -> Result<&Mesh> {
        self.mesh.as_ref().context("this cluster has no mesh")
    }

    /// Clears all network faults.
    pub fn heal(&self) -> Result<()> {
        self.mesh.iter().for_each(Mesh::heal);
        self.net.iter().try_for_each(Net::heal)
    }

    /// The output (stdout and stderr) of a node so far.
    pub fn log_text(&self, node: usize) -> Result<String> {
        Ok(std::fs::read_to_string(self.log_path(node))?)
    }

    /// Waits until the log of a node contains this text.
    pub fn wait_log(&self, node: usize, text: &str) -> Result<()> {
        wait_for(&format!("node {} logs `{text}`", node + 1), || {
            Ok(self.log_text(node)?.contains(text).then_some(()))
        })
    }

    /// The process id of a node.
    pub fn pid(&self, node: usize) -> Result<u32> {
        let child = self.processes[node]
            .as_ref()
            .with_context(|| format!("node {} is not running", node + 1))?;
        Ok(child.id())
    }

    /// Whether the process of a node was started, and the test has neither killed it nor waited for
    /// its exit.
    pub fn is_running(&self, node: usize) -> bool {
        self.processes[node].is_some()
    }

    /// Whether a running node has exited on its own, so that [`wait_exit`](Self::wait_exit) returns
    /// immediately.
    pub fn has_exited(&mut self, node: usize) -> Result<bool> {
        let child = self.processes[node].as_mut();
        let child = child.with_context(|| format!("node {} is not running", node + 1))?;
        Ok(child.try_wait()?.is_some())
    }

    /// Waits until a node exits on its own. Returns its exit status and log.
    pub fn wait_exit(&mut self, node: usize) -> Result<(ExitStatus, String)> {
        let child = self.processes[node]
            .as_mut()
            .with_context(|| format!("node {} is not running", node + 1))?;
        let status = wait_for(&format!("node {} exits", node + 1), || Ok(child.try_wait()?))?;
        self.processes[node] = None;
        Ok((status, std::fs::read_to_string(self.log_path(node))?))
    }

    /// The leader according to `node`, or `None` if it knows none or does not respond.
    pub fn leader_seen_by(&self, node: usize) -> Option<usize> {
        usize::try_from(self.metric(node, "quorate_leader").ok()?).ok()?.checked_sub(1)
    }

    /// Waits until a node reports a leader that `wanted` accepts.
    pub fn wait_leader(&self, node: usize, wanted: impl Fn(usize) -> bool) -> Result<usize> {
        wait_for(&format!("node {} sees such a leader", node + 1), || {
            Ok(self.leader_seen_by(node).filter(|leader| wanted(*leader)))
        })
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
    pub fn metric(&self, node: usize, name: &str) -> Result<u64> {
        let text = http::get(&self.addresses[node].1, "/metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("no metric {name}"))?.trim().parse()?)
    }

    /// The API addresses of all nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        (0..self.addresses.len()).map(|node| self.endpoint(node)).collect::<Vec<_>>().join(",")
    }

    /// Waits until any node reports a leader, and returns the leader's index.
    pub fn leader(&self) -> Result<usize> {
        let id = wait_for("there is a leader", || {
            let output = self.cli(&["-o", "json", "cluster", "status"])?;
            let status: serde_json::Value =
                serde_json::from_slice(&output.stdout).unwrap_or_default();
            let members = status["members"].as_array().cloned().unwrap_or_default();
            let leader = members.iter().find(|member| member["role"] == "leader");
            Ok(leader.and_then(|leader| leader["id"].as_u64()))
        })?;
        Ok(usize::try_from(id)? - 1)
    }

    /// Runs the `quorate` CLI with the endpoints of this cluster.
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
                let log = std::fs::read_to_string(self.log_path(node)).unwrap_or_default();
                eprintln!("--- log of node {} ---\n{log}", node + 1);
            }
        }
    }
}
