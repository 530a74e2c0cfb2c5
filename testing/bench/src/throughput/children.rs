//! The `children` benchmark: one parent with many children that end simultaneously, compared with
//! as many instances that clients create in batches. Meanwhile, one client uses another machine.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use crate::harness::batches::{BatchArgs, Loader};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::runtime;
use crate::report::percentile;

#[derive(Args)]
pub(crate) struct ChildrenArgs {
    /// Number of children
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    children: u64,
    /// Number of pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    batches: BatchArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const CHILD: &str = r#"
format = 1
machine = "child"
version = 1
initial = "Working"
states.Working = { always = "Done", on.cancel = "Done" }
states.Done.type = "final"
"#;

const PARENT: &str = r#"
format = 1
machine = "parent"
version = 1
initial = "Waiting"
context.children.type = "int"
states.Waiting.invoke = { machine = "child", forEach = "ctx.children", onDone = "Done" }
states.Done.type = "final"
"#;

pub(crate) fn measure(args: &ChildrenArgs, dir: &Path) -> Result<()> {
    let mut ratios = Vec::new();
    for round in 0..args.rounds {
        let run = |has_parent| {
            let dir = dir.join(format!("{round}-{has_parent}"));
            std::fs::create_dir(&dir)?;
            runtime()?.block_on(run(args, has_parent, &dir))
        };
        ratios.push(run(true)? / run(false)?);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio {:.2}; all {ratios:.2?}", ratios[ratios.len() / 2]);
    Ok(())
}

/// Returns the instances per second.
async fn run(args: &ChildrenArgs, has_parent: bool, dir: &Path) -> Result<f64> {
    let cluster = Cluster::start(&args.cluster, dir)?;
    cluster.define("child", CHILD).await?;
    cluster.define("parent", PARENT).await?;
    let address = cluster.leader().await?.address.clone();
    let is_done = Arc::new(AtomicBool::new(false));
    let bystander = tokio::spawn(propose_until(address.clone(), Arc::clone(&is_done)));

    let started = Instant::now();
    if has_parent {
        let mut connection = Connection::open(&address).await?;
        let parent = json!({ "id": "p", "context": { "children": args.children } });
        post(&mut connection, "/v1/machines/parent/instances", &parent).await?;
        let waited = connection.get("/v1/machines/parent/instances/p/wait?wait=5m").await?;
        ensure!(waited["state"] == "Done", "the parent is not done: {waited}");
    } else {
        Loader::new(&address, "child", args.batches).run(0..args.children, &[None]).await?;
    }
    let rate = args.children as f64 / started.elapsed().as_secs_f64();
    is_done.store(true, Ordering::Relaxed);

    let mut latencies_us = bystander.await??;
    latencies_us.sort_unstable();
    let done = cluster.leader().await?.count("child", "Done").await?;
    ensure!(done == args.children, "only {done} instances are done");
    println!(
        "{}: {rate:.0}/s; p99 of another machine {:.1} ms; peak memory {}",
        if has_parent { "children" } else { "independent" },
        f64::from(percentile(&latencies_us, 990)) / 1e3,
        cluster.peak_memory()?
    );
    Ok(rate)
}

/// Sends one proposal after the other, and returns their latencies in microseconds.
async fn propose_until(address: String, is_done: Arc<AtomicBool>) -> Result<Vec<u32>> {
    let mut connection = Connection::open(&address).await?;
    let mut latencies_us = Vec::new();
    for event in ["start", "stop", "reset"].iter().cycle() {
        let proposal = json!({ "event": event, "create": true });
        let sent = Instant::now();
        post(&mut connection, "/v1/machines/lifecycle/instances/other/proposals", &proposal)
            .await?;
        latencies_us.push(sent.elapsed().as_micros().try_into()?);
        if is_done.load(Ordering::Relaxed) {
            break;
        }
    }
    Ok(latencies_us)
}

async fn post(connection: &mut Connection, path: &str, body: &Value) -> Result<()> {
    connection.send(Method::POST, path, JSON, body.to_string().into()).await.map(drop)
}
