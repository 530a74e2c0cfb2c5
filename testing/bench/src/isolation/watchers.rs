//! The `watchers` benchmark: the CPU time of a write, with and without watchers of another machine.

use std::path::Path;

use anyhow::{Result, ensure};
use clap::Args;
use hyper::Method;
use quorate_e2e::ClusterOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::cluster::{self, Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::runtime;
use crate::queue::compare;

#[derive(Args)]
pub(crate) struct WatchersArgs {
    /// Number of watchers, each with a connection of its own
    #[arg(long, default_value_t = 10_000)]
    watchers: u64,
    /// Number of sequential writes in each run
    #[arg(long, default_value_t = 20_000)]
    writes: u64,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const QUIET: &str =
    "format = 1\nmachine = 'quiet'\nversion = 1\ninitial = 'A'\nstates.A.type = 'final'";

pub(crate) fn measure(args: &WatchersArgs, dir: &Path) -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let title = format!("µs of CPU per write, with {} watchers against none", args.watchers);
    compare(&title, 3, dir, [&|dir| run(args, args.watchers, dir), &|dir| run(args, 0, dir)])
}

fn run(args: &WatchersArgs, watchers: u64, dir: &Path) -> Result<f64> {
    let options = cluster::options(Some(&args.cluster.binary()?), dir)?;
    // One client gets half of each limit.
    let limit =
        |name| (format!("QUORATE_LIMITS__MAX_{name}"), (2 * args.watchers + 100).to_string());
    let env = ["CONNECTIONS", "WAITING_REQUESTS"].map(limit).into();
    let cluster =
        Cluster::start_with(ClusterOptions { size: args.cluster.nodes.into(), env, ..options })?;
    runtime()?.block_on(async {
        cluster.define("quiet", QUIET).await?;
        let address = &cluster.leader().await?.address;
        let mut streams = Vec::new();
        for _ in 0..watchers {
            let mut stream = TcpStream::connect(address).await?;
            stream
                .write_all(b"GET /v1/watch?machine=quiet HTTP/1.1\r\nhost: localhost\r\n\r\n")
                .await?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await?;
            ensure!(status.ends_with(b"200"), "a watch has failed: {}", status.escape_ascii());
            streams.push(stream);
        }
        let mut connection = Connection::open(address).await?;
        let before_us = cluster.cpu_us()?;
        for _ in 0..args.writes {
            connection
                .send(Method::POST, "/v1/machines/lifecycle/instances", JSON, "{}".into())
                .await?;
        }
        Ok((cluster.cpu_us()? - before_us) as f64 / args.writes as f64)
    })
}
