//! A child process of the `embedded` benchmark: one node with a state machine that counts commands. On request of the parent
//! process, it generates load or reports its metrics. Requests come on standard input, answers go to standard output.

use std::io::{BufRead, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use quorate::{Config, Context, Node, NodeId, Proposal, ProposeError, ReadMode, Snapshot, StateMachine};
use quorate_tls::Tls;
use tokio::sync::broadcast::error::RecvError;

use crate::faults::pressure::Overloaded;
use crate::harness::production::{TRACED_ONE_IN, TRACEPARENT};
use crate::report::Measured;

#[derive(clap::Args)]
pub(crate) struct NodeArgs {
    #[arg(long)]
    id: u64,
    #[arg(long)]
    dir: PathBuf,
    /// The peer addresses of nodes 1, 2, 3.
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// The address on which this node listens, if it differs from its address in `--peers`.
    #[arg(long)]
    listen: Option<String>,
    /// The priority of this node for becoming the leader.
    #[arg(long, default_value_t = 100)]
    priority: u8,
    /// How reads are confirmed: `round` or `lease`.
    #[arg(long, default_value = "round")]
    reads: String,
    /// The directory with the certificates of all nodes. If given, the node uses TLS and traces one of 100 proposals.
    #[arg(long)]
    production: Option<PathBuf>,
}

/// The state machine of the measurement: counts commands and the bytes in them.
#[derive(Default)]
pub(crate) struct Tally {
    commands: u64,
    bytes: u64,
}

impl StateMachine for Tally {
    type Command = Vec<u8>;
    type Reply = u64;

    fn apply(&mut self, _: &Context, command: Vec<u8>) -> u64 {
        self.commands += 1;
        self.bytes += command.len() as u64;
        self.commands
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        let state = [self.commands.to_le_bytes(), self.bytes.to_le_bytes()].concat();
        Box::new(move |out| out.write_all(&state))
    }

    fn restore(&mut self, source: &mut dyn Read) -> std::io::Result<()> {
        let mut state = [[0; 8]; 2];
        source.read_exact(state.as_flattened_mut())?;
        (self.commands, self.bytes) = (u64::from_le_bytes(state[0]), u64::from_le_bytes(state[1]));
        Ok(())
    }
}

/// The main loop of the process.
pub(crate) fn run(args: NodeArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let members = (1..).map(NodeId::new).zip(args.peers);
        let builder = Node::builder(args.dir).id(NodeId::new(args.id)).cluster_token("bench").peers(members);
        let builder = match args.listen {
            Some(address) => builder.listen(address),
            None => builder,
        };
        let builder = match &args.production {
            Some(directory) => builder.tls(Tls::open(&directory.join(format!("node-{}", args.id)))?),
            None => builder,
        };
        let mut config = Config::default();
        config.priority = args.priority;
        config.read_mode = if args.reads == "lease" { ReadMode::Lease } else { ReadMode::ReadIndex };
        let node = builder.config(config).start(Tally::default()).await?;
        if args.production.is_some() {
            let mut traces = node.traces();
            tokio::spawn(async move { while !matches!(traces.recv().await, Err(RecvError::Closed)) {} });
        }
        node.ready().await?;
        println!("{}", if node.status().is_leader() { "leader" } else { "follower" });
        let traced = args.production.is_some();
        for line in std::io::stdin().lock().lines() {
            let line = line?;
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["run", window, bytes, seconds] => {
                    let measured =
                        closed_loop(&node, window.parse()?, bytes.parse()?, seconds.parse()?, traced).await?;
                    println!("{}", serde_json::to_string(&measured)?);
                }
                [verb @ ("read" | "read-stale"), window, seconds] => {
                    let stale = verb == "read-stale";
                    let measured =
                        closed_loop_of_reads(&node, stale, window.parse()?, seconds.parse()?).await?;
                    println!("{}", serde_json::to_string(&measured)?);
                }
                ["overload", callers, bytes, seconds] => {
                    let met = overload(&node, callers.parse()?, bytes.parse()?, seconds.parse()?).await?;
                    println!("{}", serde_json::to_string(&met)?);
                }
                ["settle"] => {
                    node.wait(|status| {
                        status.peers.iter().all(|peer| peer.connected && peer.lag_entries.unwrap_or(0) == 0)
                    })
                    .await?;
                    println!("settled");
                }
                ["counters"] => {
                    let metrics = node.metrics();
                    println!("{} {}", metrics.fsync.count(), metrics.log_written_bytes);
                }
                ["stop"] => {
                    node.stop().await?;
                    println!("stopped");
                    return Ok(());
                }
                _ => bail!("unknown request {line:?}"),
            }
        }
        Ok(())
    })
}

/// Runs `callers` that propose without pause for `seconds`. A refused caller retries a moment later.
async fn overload(node: &Node<Tally>, callers: usize, bytes: usize, seconds: f64) -> Result<Overloaded> {
    let end = Instant::now() + Duration::from_secs_f64(seconds);
    let tasks: Vec<_> = (0..callers)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move {
                let (mut answered, mut refusals) = (0, Vec::new());
                while Instant::now() < end {
                    let since = Instant::now();
                    match node.propose(vec![7_u8; bytes]).await {
                        Ok(_) => answered += 1,
                        Err(ProposeError::Overloaded) => {
                            refusals.push(u32::try_from(since.elapsed().as_micros()).unwrap_or(u32::MAX));
                            tokio::time::sleep(REFUSED_PAUSE).await;
                        }
                        Err(error) => return Err(error),
                    }
                }
                Ok((answered, refusals))
            })
        })
        .collect();
    let (mut answered, mut refusals) = (0_u64, Vec::new());
    for task in tasks {
        let (of_one, refused) = task.await.context("a client of the measurement panicked")??;
        answered += of_one;
        refusals.extend(refused);
    }
    Ok(Overloaded::new(answered, refusals))
}

/// How long a caller waits before it retries a proposal that was refused as `Overloaded`.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// Sends proposals for the given number of seconds. The argument `window` is the number of proposals to keep in flight.
async fn closed_loop(
    node: &Node<Tally>,
    window: usize,
    bytes: usize,
    seconds: f64,
    traced: bool,
) -> Result<Measured> {
    let command = Arc::new(vec![7_u8; bytes]);
    let begin = Instant::now();
    let end = begin + Duration::from_secs_f64(seconds);
    let tasks: Vec<_> = (0..window)
        .map(|_| {
            let (node, command) = (node.clone(), Arc::clone(&command));
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                let mut since = Instant::now();
                while since < end {
                    let mut proposal = Proposal::new(command.to_vec());
                    if traced && latencies.len().is_multiple_of(TRACED_ONE_IN) {
                        proposal.trace = Some(TRACEPARENT.to_owned());
                    }
                    node.propose_with(proposal).await?;
                    let now = Instant::now();
                    latencies.push(u32::try_from((now - since).as_micros()).unwrap_or(u32::MAX));
                    since = now;
                }
                Ok::<_, quorate::ProposeError>(latencies)
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.context("a client of the measurement panicked")??);
    }
    Ok(Measured::new(window, bytes, latencies.len() as u64, begin.elapsed(), latencies))
}

/// Measures reads for the given number of seconds. `window` is the number of concurrent reads. The reads are linearizable unless `stale` is true.
async fn closed_loop_of_reads(
    node: &Node<Tally>,
    stale: bool,
    window: usize,
    seconds: f64,
) -> Result<Measured> {
    let begin = Instant::now();
    let end = begin + Duration::from_secs_f64(seconds);
    let tasks: Vec<_> = (0..window)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                let mut since = Instant::now();
                while since < end {
                    if stale {
                        node.read_stale(|tally: &Tally| tally.commands).await?;
                    } else {
                        node.read(|tally: &Tally| tally.commands).await?;
                    }
                    let now = Instant::now();
                    latencies.push(u32::try_from((now - since).as_micros()).unwrap_or(u32::MAX));
                    since = now;
                }
                Ok::<_, quorate::ReadError>(latencies)
            })
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.context("a client of the measurement panicked")??);
    }
    Ok(Measured::new(window, 0, latencies.len() as u64, begin.elapsed(), latencies))
}
