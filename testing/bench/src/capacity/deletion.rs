//! The `deletion` benchmark: how far the store shrinks by itself after most instances are deleted.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use hyper::Method;

use crate::harness::batches::{BatchArgs, Loader};
use crate::harness::cluster::{Cluster, ClusterArgs};
use crate::harness::http::{Connection, JSON};
use crate::harness::runtime;

#[derive(Args)]
pub(crate) struct DeletionArgs {
    /// Number of instances, of which nine in ten are deleted
    #[arg(long, default_value_t = 1_000_000)]
    instances: u64,
    /// How long to watch the store afterwards, in seconds. A node takes a checkpoint every 300
    #[arg(long, default_value_t = 360)]
    seconds: u64,
    #[command(flatten)]
    batches: BatchArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

const DEFINITION: &str = r#"
format = 1
machine = "item"
version = 1
initial = "Open"
events.keep.payload.note = { type = "string" }
events.close.payload.note = { type = "string" }
states.Open.on = { keep = "Open", close = "Closed" }
states.Closed.type = "final"
"#;

pub(crate) fn measure(args: &DeletionArgs, dir: &Path) -> Result<()> {
    runtime()?.block_on(async {
        let kept = args.instances / 10;
        let (fresh, mut connection) = start_with(args, kept, 0, dir).await?;
        connection.send(Method::POST, "/v1/storage/compact", JSON, "".into()).await?;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let fresh_mib = store_mib(&fresh);
        drop(fresh);

        let (cluster, mut connection) = start_with(args, kept, args.instances - kept, dir).await?;
        println!(
            "{} instances: {:.1} MiB; {kept} fresh ones: {fresh_mib:.1} MiB",
            args.instances,
            store_mib(&cluster)
        );
        let delete = r#"{"state":"Closed","delete":true}"#;
        connection.send(Method::POST, "/v1/machines/item/bulk", JSON, delete.into()).await?;
        let is_done = |count: &serde_json::Value| count["states"]["Closed"] == 0;
        cluster.servers[0].wait_for("/v1/machines/item/count", is_done).await?;
        let deleted = Instant::now();
        while deleted.elapsed().as_secs() < args.seconds {
            tokio::time::sleep(Duration::from_secs(args.seconds.div_ceil(12))).await;
            let (seconds, mib) = (deleted.elapsed().as_secs(), store_mib(&cluster));
            println!("{seconds} s after the deletion: {mib:.1} MiB, ratio {:.2}", mib / fresh_mib);
        }
        Ok(())
    })
}

/// Starts a cluster with open and closed instances. Its feed is short, because the feed keeps the
/// events of deleted instances for as long as its own settings say.
async fn start_with(
    args: &DeletionArgs,
    open: u64,
    closed: u64,
    dir: &Path,
) -> Result<(Cluster, Connection)> {
    let cluster = Cluster::start(&args.cluster, dir)?;
    cluster.define("item", DEFINITION).await?;
    let address = &cluster.leader().await?.address;
    let settings = r#"{"feed_max_bytes":4194304}"#;
    Connection::open(address)
        .await?
        .send(Method::PUT, "/v1/storage", JSON, settings.into())
        .await?;
    let loader = Loader::new(address, "item", args.batches);
    // The two kinds are mixed, so that no file or block is deleted as a whole.
    tokio::try_join!(loader.run(open..open + closed, &[None, Some("close")]), async {
        for hundredth in 0..100 {
            loader
                .run(open * hundredth / 100..open * (hundredth + 1) / 100, &[None, Some("keep")])
                .await?;
        }
        Ok(())
    })?;
    let connection = Connection::open(address).await?;
    Ok((cluster, connection))
}

fn store_mib(cluster: &Cluster) -> f64 {
    let usage = cluster.servers[0].disk_usage();
    usage
        .iter()
        .find(|(name, _)| name == "state")
        .map_or(0.0, |(_, bytes)| *bytes as f64 / f64::from(1 << 20))
}
