//! Measures the write gap after `kill -9` of the leader, for Quorate and etcd with default
//! settings.
//!
//! Both get the same HTTP/2 client. It starts a write every few milliseconds, alternating between
//! the two followers, without waiting for earlier ones. So no client timeout or backoff is part of the
//! result. The gap runs from the kill to the first acknowledgement of a write that was sent after
//! the leader's process had ended.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use quorate_client::{Client, ClientConfig, Endpoint};
use quorate_e2e::Cluster;
use quorate_e2e::process::Daemon;
use tokio::task::JoinSet;

use crate::harness::{Http2Client, cluster, etcd, runtime};
use crate::report::Spread;

#[derive(clap::Args)]
pub(crate) struct FailoverArgs {
    /// Number of failovers per system, each in a new cluster
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Restart a follower first, and kill the leader as soon as that follower serves writes again
    #[arg(long)]
    after_restart: bool,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// Runs the rounds, and prints each gap, the medians and their ratio.
pub(crate) fn measure(args: &FailoverArgs, dir: &Path) -> Result<()> {
    let version = Command::new("etcd").arg("--version").output();
    let version = version.context("running etcd (Debian: apt install etcd-server)")?.stdout;
    println!("{}", String::from_utf8_lossy(&version).lines().next().unwrap_or_default());
    let runtime = runtime()?;
    let mut quorate = Vec::new();
    let mut etcd = Vec::new();
    println!("| round | Quorate | etcd |\n|---|---|---|");
    for round in 1..=args.rounds {
        let gap_ms = |system: System| -> Result<f64> {
            let dir = dir.join(format!("{system:?}-{round}"));
            std::fs::create_dir(&dir)?;
            let gap = runtime.block_on(write_gap(system, args.after_restart, &dir));
            std::fs::remove_dir_all(&dir)?;
            Ok(gap.with_context(|| format!("{system:?}, round {round}"))?.as_secs_f64() * 1_000.0)
        };
        let ours = gap_ms(System::Quorate)?;
        let theirs = gap_ms(System::Etcd)?;
        println!("| {round} | {ours:.0} ms | {theirs:.0} ms |");
        quorate.push(ours);
        etcd.push(theirs);
    }
    let ours = Spread::of(quorate).median;
    let theirs = Spread::of(etcd).median;
    println!("| median | {ours:.0} ms | {theirs:.0} ms |");
    println!("Quorate's median write gap is {:.3} of etcd's.", ours / theirs);
    Ok(())
}

async fn write_gap(system: System, after_restart: bool, dir: &Path) -> Result<Duration> {
    let (mut nodes, addresses) = Nodes::start(system, dir)?;
    let stubs =
        addresses.iter().map(|address| Http2Client::new(address)).collect::<Result<Vec<_>>>()?;
    // The random part keeps the kill from always hitting the same phase of the heartbeat.
    write_for(system, &stubs, WARM_UP + Duration::from_millis(fastrand::u64(..500))).await?;
    if after_restart {
        let follower = (system.leader(&addresses).await? + fastrand::usize(1..3)) % 3;
        nodes.kill(follower)?;
        tokio::time::sleep(DOWNTIME).await;
        nodes.restart(follower)?;
        write_for(system, &stubs[follower..=follower], Duration::ZERO).await?;
    }
    let leader = system.leader(&addresses).await?;
    let followers = [1, 2].map(|offset| stubs[(leader + offset) % 3].clone());
    // Leaves writes in flight, so that the followers' logs may differ at the kill.
    let mut in_flight = JoinSet::new();
    for stub in &followers {
        in_flight.spawn(system.write(stub.clone()));
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    let killed = Instant::now();
    nodes.kill(leader)?;
    write_for(system, &followers, Duration::ZERO).await?;
    Ok(killed.elapsed())
}

/// Starts a write every `WRITE_EVERY`, at each stub in turn. Returns at the first acknowledgement
/// that comes at least `duration` after the very first one.
async fn write_for(system: System, stubs: &[Http2Client], duration: Duration) -> Result<()> {
    let started = Instant::now();
    let mut first_acknowledged = None;
    let mut writes = JoinSet::new();
    let mut last_error = "none".to_owned();
    let mut interval = tokio::time::interval(WRITE_EVERY);
    let mut stubs = stubs.iter().cycle();
    while started.elapsed() < duration + TIMEOUT {
        tokio::select! {
            _ = interval.tick() => {
                writes.spawn(system.write(stubs.next().context("a node to write to")?.clone()));
            }
            Some(written) = writes.join_next() => match written? {
                Ok(()) if first_acknowledged.get_or_insert_with(Instant::now).elapsed() >= duration => return Ok(()),
                Ok(()) => {}
                Err(error) => last_error = format!("{error:#}"),
            }
        }
    }
    bail!("no write was acknowledged within {TIMEOUT:?}; the last error: {last_error}")
}

#[derive(Copy, Clone, Debug)]
enum System {
    Quorate,
    Etcd,
}

impl System {
    async fn write(self, stub: Http2Client) -> Result<()> {
        if let System::Etcd = self {
            return etcd::put(stub.grpc()).await;
        }
        let create = Request::post(format!("{}v1/machines/lifecycle/instances", stub.origin))
            .header("content-type", "application/json")
            .body(tonic::body::Body::new(Full::new(Bytes::from_static(b"{}"))))?;
        let status = stub.client.request(create).await?.status();
        ensure!(status.is_success(), "Quorate responded with {status}");
        Ok(())
    }

    /// The position of the leader in `addresses`.
    async fn leader(self, addresses: &[String]) -> Result<usize> {
        if let System::Etcd = self {
            let leader = etcd::leader(addresses).await?;
            return addresses
                .iter()
                .position(|address| *address == leader)
                .context("the leader is not a member");
        }
        let client = Client::new(ClientConfig::new(Endpoint::parse_list(&addresses.join(","))?))?;
        Ok(usize::try_from(client.cluster().await?.leader.context("no leader")?.get())? - 1)
    }
}

/// The three processes of either system.
enum Nodes {
    Quorate(Box<Cluster>),
    Etcd { commands: Vec<Command>, members: Vec<Option<Daemon>> },
}

impl Nodes {
    /// Also returns the addresses for clients.
    fn start(system: System, dir: &Path) -> Result<(Nodes, Vec<String>)> {
        if let System::Etcd = system {
            let (mut commands, addresses): (Vec<_>, _) = etcd::commands(dir)?.into_iter().unzip();
            let members = commands.iter_mut().map(|command| Daemon::spawn(command).map(Some));
            return Ok((
                Nodes::Etcd { members: members.collect::<Result<_>>()?, commands },
                addresses,
            ));
        }
        let cluster = Cluster::start_with(cluster::options(None, dir)?)?;
        let addresses = (0..cluster.size()).map(|node| cluster.api(node).to_owned()).collect();
        Ok((Nodes::Quorate(Box::new(cluster)), addresses))
    }

    /// Sends SIGKILL, and waits until the process has ended.
    fn kill(&mut self, node: usize) -> Result<()> {
        match self {
            Nodes::Quorate(cluster) => cluster.kill(node)?,
            Nodes::Etcd { members, .. } => members[node] = None,
        }
        Ok(())
    }

    fn restart(&mut self, node: usize) -> Result<()> {
        match self {
            Nodes::Quorate(cluster) => cluster.start_node(node)?,
            Nodes::Etcd { commands, members } => {
                members[node] = Some(Daemon::spawn(&mut commands[node])?);
            }
        }
        Ok(())
    }
}

/// The resolution of the measurement.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// How long a new cluster serves writes before the first fault.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long a restarted follower is down: long enough for its peers' reconnect backoff to reach its
/// maximum.
const DOWNTIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(30);
