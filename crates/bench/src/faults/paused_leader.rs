//! Measures how long the Rust, Python and TypeScript clients wait when the leader is paused
//! (SIGSTOP).
//!
//! Each language has two clients with default settings, which write in a closed loop. One knows all
//! three nodes, so its request is at the leader when the pause begins. The other knows only the
//! followers, which forward to the paused leader. A client's result is the longest time between two
//! acknowledgements, so a second stall after the election counts too.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use quorate_client::{Accepted, Client, ClientConfig, Endpoint};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::Load;
use crate::harness::process::Process;
use crate::harness::process::signal;
use crate::harness::runtime;
use crate::harness::server::ServerCluster;

#[derive(clap::Args)]
pub(crate) struct PausedLeaderArgs {
    /// Number of pauses, each in a new cluster
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Directory with the Python and TypeScript clients
    #[arg(long, default_value = "clients")]
    clients: PathBuf,
    /// Directory in which to create the nodes' temporary data
    #[arg(long, default_value = ".")]
    pub(crate) dir: PathBuf,
}

const LANGUAGES: [&str; 3] = ["Rust", "Python", "TypeScript"];
/// The time for the clients to find the leader.
const WARM_UP: Duration = Duration::from_secs(1);
/// The clients start writes for this long after the pause. It covers the time at which they try the
/// paused node again.
const OBSERVED: Duration = Duration::from_secs(9);
/// The delay between two writes of a client, which leaves the CPU to the servers.
const THINK_TIME: Duration = Duration::from_millis(5);

/// Runs the rounds, and prints the longest gap of each client.
pub(crate) fn measure(args: &PausedLeaderArgs, dir: &Path) -> Result<()> {
    let runtime = runtime()?;
    let columns = LANGUAGES.map(|language| format!("{language} | {language}, followers only"));
    println!("| round | {} |\n|{}", columns.join(" | "), "---|".repeat(7));
    let print = |name: &str, gaps: &[Duration]| {
        let cells: Vec<_> = gaps.iter().map(|gap| format!("{} ms", gap.as_millis())).collect();
        println!("| {name} | {} |", cells.join(" | "));
    };
    let mut longest = [Duration::ZERO; 6];
    for round in 1..=args.rounds {
        let dir = dir.join(round.to_string());
        std::fs::create_dir(&dir)?;
        let gaps = run_round(args, &runtime, &dir)?;
        print(&round.to_string(), &gaps);
        longest.iter_mut().zip(gaps).for_each(|(longest, gap)| *longest = gap.max(*longest));
    }
    print("max", &longest);
    Ok(())
}

fn run_round(args: &PausedLeaderArgs, runtime: &Runtime, dir: &Path) -> Result<Vec<Duration>> {
    let load = Load::default();
    let cluster = runtime.block_on(ServerCluster::start(&load, 0, dir))?;
    let (leader, pid) = runtime.block_on(cluster.leader())?;
    let mut followers = cluster.addresses.clone();
    followers.remove(leader);
    let mut writers = Vec::new();
    for language in LANGUAGES {
        for endpoints in [&cluster.addresses, &followers] {
            writers.push(Writer::start(language, &endpoints.join(","), &args.clients)?);
        }
    }
    let stop = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let spawn = |(number, writer): (usize, Writer)| {
            scope.spawn(move || writer.longest_gap(number, runtime, stop))
        };
        let threads: Vec<_> = writers.into_iter().enumerate().map(spawn).collect();
        std::thread::sleep(WARM_UP);
        let paused = signal(pid, Signal::STOP);
        std::thread::sleep(OBSERVED);
        stop.store(true, Ordering::Relaxed);
        paused?;
        threads
            .into_iter()
            .map(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
            .collect()
    })
}

/// A client. The Python and TypeScript clients run in the driver programs of their tests.
enum Writer {
    Rust(Client),
    Driver(Process),
}

impl Writer {
    fn start(language: &str, endpoints: &str, clients: &Path) -> Result<Writer> {
        let (program, script) = match language {
            "Python" => ("python3", "python/driver.py"),
            "TypeScript" => ("node", "typescript/driver.js"),
            _ => {
                return Ok(Writer::Rust(Client::new(ClientConfig::new(Endpoint::parse_list(
                    endpoints,
                )?))?));
            }
        };
        let script = clients.join(script);
        ensure!(script.exists(), "{} does not exist: set --clients", script.display());
        let mut driver = Process::start(Command::new(program).arg(script))?;
        driver.request(&json!({ "call": "connect", "endpoints": endpoints }).to_string())?;
        Ok(Writer::Driver(driver))
    }

    /// Creates instances until `stop` is set. Any error fails the measurement.
    fn longest_gap(
        mut self,
        number: usize,
        runtime: &Runtime,
        stop: &AtomicBool,
    ) -> Result<Duration> {
        let mut longest = Duration::ZERO;
        let mut last = Instant::now();
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            let id = format!("{number}-{count}");
            let outcome = match &mut self {
                Writer::Rust(client) => {
                    let create = client.create("lifecycle", ()).id(id);
                    json!({ "result": Accepted::Created(runtime.block_on(create.into_future())?) })
                }
                Writer::Driver(driver) => {
                    let call = json!({ "call": "create", "machine": "lifecycle", "id": id });
                    serde_json::from_str::<Value>(&driver.request(&call.to_string())?)?
                }
            };
            ensure!(outcome["result"]["outcome"] == "created", "{outcome}");
            longest = longest.max(last.elapsed());
            last = Instant::now();
            std::thread::sleep(THINK_TIME);
        }
        Ok(longest)
    }
}
