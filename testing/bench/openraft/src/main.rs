//! A node of [openraft](https://docs.rs/openraft) for the `engine` benchmark. It takes the same
//! arguments and requests as `quorate-bench node`, and has the same state machine and allocator.
//!
//! Its log is on disk, and is synced before an entry counts. Its snapshots stay in memory, which
//! favors openraft, so the node cannot restart.

mod counter;
mod log;
mod network;
#[expect(dead_code, reason = "only the parent process prints results")]
#[path = "../../src/report.rs"]
mod report;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use clap::Parser;
use openraft::{BasicNode, Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::counter::Counter;
use crate::log::Log;
use crate::network::Network;
use crate::report::Measurement;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Command(Bytes);

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(Types: D = Command, R = u64);

type Raft = openraft::Raft<Types, Counter>;

#[derive(Parser)]
enum Cli {
    Node {
        #[arg(long)]
        id: usize,
        #[arg(long)]
        dir: PathBuf,
        /// The peer addresses of nodes 1, 2, 3.
        #[arg(long, value_delimiter = ',')]
        peers: Vec<String>,
        /// How long the log waits for more entries before a sync.
        #[arg(long)]
        sync_wait_us: u64,
    },
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let Cli::Node { id, dir, peers, sync_wait_us } = Cli::parse();
    // These are Quorate's timeouts. With openraft's shorter ones, a busy host causes elections.
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        // The defaults would split a full window into several messages, and compact the log many
        // times a second.
        max_payload_entries: 4_096,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(100_000),
        ..Config::default()
    };
    let log = Log::open(&dir, Duration::from_micros(sync_wait_us))?;
    let listener = TcpListener::bind(&peers[id - 1]).await?;
    let id = u64::try_from(id)?;
    let raft = Raft::new(id, Arc::new(config), Network, log, Counter::default()).await?;
    tokio::spawn(network::serve(listener, raft.clone()));
    if id == 1 {
        let members: BTreeMap<_, _> = (1..).zip(peers.into_iter().map(BasicNode::new)).collect();
        raft.initialize(members).await?;
    }
    let wait = raft.wait(Some(Duration::from_secs(30)));
    let metrics = wait.applied_index_at_least(Some(1), "a leader has committed").await?;
    println!("{}", if metrics.current_leader == Some(id) { "leader" } else { "follower" });

    for line in std::io::stdin().lines() {
        let line = line?;
        let ["run", window, bytes, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("unknown request {line:?}");
        };
        let duration = Duration::from_secs_f64(seconds.parse()?);
        let measurement = closed_loop(&raft, window.parse()?, bytes.parse()?, duration).await?;
        println!("{}", serde_json::to_string(&measurement)?);
    }
    Ok(())
}

/// Keeps `window` proposals in flight for `duration`.
async fn closed_loop(
    raft: &Raft,
    window: usize,
    bytes: usize,
    duration: Duration,
) -> Result<Measurement> {
    let started = Instant::now();
    let mut callers = JoinSet::new();
    for _ in 0..window {
        let raft = raft.clone();
        callers.spawn(async move {
            let mut latencies_us = Vec::new();
            let mut since = Instant::now();
            while since < started + duration {
                raft.client_write(Command(vec![7; bytes].into())).await?;
                let now = Instant::now();
                latencies_us.push(u32::try_from((now - since).as_micros())?);
                since = now;
            }
            anyhow::Ok(latencies_us)
        });
    }
    let latencies_us = callers.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    Ok(Measurement::new(window, bytes, latencies_us.len() as u64, started.elapsed(), latencies_us))
}
