//! Servers with default settings that a benchmark can kill, restart and add to.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use hyper::Method;
use rustix::fs::{Advice, fadvise};
use serde_json::Value;

use crate::harness::http::{self, Connection};
use crate::harness::process::{cpu_us, free_addresses, status_kib};
use crate::harness::server;

/// How long a server may take to start or to catch up.
const TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Args, Clone)]
pub(crate) struct ClusterArgs {
    /// Number of servers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) nodes: u8,
    /// The `quorate` binary to measure [default: the one next to `quorate-bench`]
    #[arg(long, value_name = "FILE")]
    quorate: Option<PathBuf>,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

impl ClusterArgs {
    pub(crate) fn binary(&self) -> Result<PathBuf> {
        server::binary(self.quorate.as_deref())
    }
}

/// A server process; killed when dropped.
pub(crate) struct Server {
    command: Command,
    child: Child,
    /// The address on which it listens for clients.
    pub(crate) address: String,
    data_dir: PathBuf,
}

impl Server {
    fn start(mut command: Command, address: String, data_dir: PathBuf) -> Result<Server> {
        let child = command.spawn().context("starting a server")?;
        Ok(Server { command, child, address, data_dir })
    }

    /// Starts a server on free ports. `arguments` follow `quorate server`.
    pub(crate) fn start_with(binary: &Path, data_dir: &Path, arguments: &[&str]) -> Result<Server> {
        let addresses = free_addresses(2)?;
        let mut command = Command::new(binary);
        command.arg("server").args(arguments).arg("--data-dir").arg(data_dir);
        command.args(["--listen-api", &addresses[0], "--listen-peer", &addresses[1]]);
        command.args(["--set", "log.level=warn"]).stdin(Stdio::null()).stdout(Stdio::null());
        Server::start(command, addresses[0].clone(), data_dir.to_owned())
    }

    /// Repeats a request until it succeeds and `accept` returns true, and returns the response.
    pub(crate) async fn wait_for(
        &mut self,
        path: &str,
        accept: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let started = Instant::now();
        loop {
            match http::get(&self.address, path).await {
                Ok(response) if accept(&response) => return Ok(response),
                last if started.elapsed() > TIMEOUT => bail!("gave up on {path}: {last:?}"),
                _ => ensure!(self.child.try_wait()?.is_none(), "a server exited: see its output"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the number of instances of `machine` in `state`, from a linearizable read.
    pub(crate) async fn count(&mut self, machine: &str, state: &str) -> Result<u64> {
        let count = self.wait_for(&format!("/v1/machines/{machine}/count"), |_| true).await?;
        count["states"][state].as_u64().with_context(|| format!("{count} has no state {state}"))
    }

    /// Sends SIGKILL and starts the server again. Returns the time from the start until it has
    /// served a linearizable read.
    pub(crate) async fn kill_and_restart(&mut self) -> Result<Duration> {
        self.child.kill()?;
        self.child.wait()?;
        let started = Instant::now();
        self.child = self.command.spawn().context("restarting a server")?;
        self.wait_for("/v1/machines/lifecycle/count", |_| true).await?;
        Ok(started.elapsed())
    }

    /// Sends SIGKILL, and starts the server again with an empty data directory. Returns the time from
    /// the start until it is ready and has served a linearizable read.
    pub(crate) async fn wipe_and_restart(&mut self) -> Result<Duration> {
        self.child.kill()?;
        self.child.wait()?;
        fs::remove_dir_all(&self.data_dir)?;
        let started = Instant::now();
        self.child = self.command.spawn().context("restarting a server")?;
        self.wait_for("/readyz", |_| true).await?;
        self.wait_for("/v1/machines/lifecycle/count", |_| true).await?;
        Ok(started.elapsed())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The peak resident memory since the last start.
    pub(crate) fn peak_mib(&self) -> Result<u64> {
        Ok(status_kib(self.child.id(), "VmHWM:")? >> 10)
    }

    /// The space that each entry of the data directory takes on disk, in bytes.
    pub(crate) fn disk_usage(&self) -> Vec<(String, u64)> {
        let entries = fs::read_dir(&self.data_dir).into_iter().flatten().flatten();
        let usage = |entry: fs::DirEntry| {
            (entry.file_name().to_string_lossy().into_owned(), disk_bytes(&entry.path()))
        };
        entries.map(usage).collect()
    }

    /// Removes the files of the data directory from the page cache.
    pub(crate) fn drop_page_cache(&self) -> Result<()> {
        for file in files(&self.data_dir).iter().filter_map(|path| File::open(path).ok()) {
            // The advice has no effect on dirty pages.
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) struct Cluster {
    /// In the order of their ids, which start at 1.
    pub(crate) servers: Vec<Server>,
}

impl Cluster {
    /// Starts the servers with their data in `dir`, and waits until all serve reads.
    pub(crate) async fn start(args: &ClusterArgs, dir: &Path) -> Result<Cluster> {
        let direct = |peer: &str| Ok(peer.to_owned());
        let commands = server::commands(&args.binary()?, args.nodes.into(), dir, None, &direct)?;
        let start =
            |(id, (command, address))| Server::start(command, address, server::data_dir(dir, id));
        let mut servers: Vec<Server> = (1..).zip(commands).map(start).collect::<Result<_>>()?;
        server::init_cluster(&servers[0].address, None).await?;
        for server in &mut servers {
            server.count("lifecycle", "Init").await?;
        }
        Ok(Cluster { servers })
    }

    pub(crate) async fn leader(&mut self) -> Result<&mut Server> {
        let index = self.leader_index().await?;
        Ok(&mut self.servers[index])
    }

    /// A follower, or the leader if it is the only server.
    pub(crate) async fn follower(&mut self) -> Result<&mut Server> {
        let index = (self.leader_index().await? + 1) % self.servers.len();
        Ok(&mut self.servers[index])
    }

    async fn leader_index(&mut self) -> Result<usize> {
        let status = self.servers[0].wait_for("/v1/cluster", |status| status["leader"].is_u64());
        Ok(usize::try_from(status.await?["leader"].as_u64().context("no leader")?)? - 1)
    }

    /// Adds a machine, given in TOML.
    pub(crate) async fn define(&self, machine: &str, definition: &str) -> Result<()> {
        let path = format!("/v1/machines/{machine}");
        let body = definition.to_owned().into();
        let mut connection = Connection::open(&self.servers[0].address).await?;
        connection.send(Method::PUT, &path, "application/toml", body).await.map(drop)
    }

    /// The CPU time of all servers since their last start, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        self.servers.iter().map(|server| cpu_us(server.child.id())).sum()
    }

    /// The peak resident memory of each server, as in `301, 280, 284 MiB`.
    pub(crate) fn peak_memory(&self) -> Result<String> {
        let peaks = self.servers.iter().map(|server| Ok(server.peak_mib()?.to_string()));
        Ok(peaks.collect::<Result<Vec<_>>>()?.join(", ") + " MiB")
    }

    /// The size of the largest data directory.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.servers.iter().map(|server| disk_bytes(&server.data_dir)).max().unwrap_or(0)
    }
}

/// The space that a file or directory takes on disk.
pub(crate) fn disk_bytes(path: &Path) -> u64 {
    let metadata = files(path).into_iter().filter_map(|file| file.metadata().ok());
    metadata.map(|metadata| metadata.blocks() * 512).sum()
}

/// The files at or below `path`. The server is running, so they may disappear at any time.
fn files(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}
