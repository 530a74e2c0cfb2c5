//! The limits of one cluster: memory use and pauses with a large state, and scaling.

pub(crate) mod deletion;
pub(crate) mod orders;
pub(crate) mod replies;
pub(crate) mod scaling;
pub(crate) mod timers;
pub(crate) mod transcript;

use anyhow::Result;

use crate::harness::batches::{Loader, Steps, Totals};
use crate::harness::cluster::{Cluster, Disk};

/// Takes `instances` instances through `steps`. Prints a row for each tenth, and then the totals.
async fn fill(cluster: &Cluster, loader: &Loader, instances: u64, steps: Steps) -> Result<Totals> {
    println!("   instances  transitions/s  slowest batch   disk MiB   peak memory");
    let mut totals = Totals::default();
    let cpu_before = cluster.cpu_us()?;
    for tenth in 0..10 {
        let start = instances * tenth / 10;
        let end = instances * (tenth + 1) / 10;
        let part = loader.run(start..end, steps).await?;
        println!(
            "{end:>12} {:>14.0} {:>12.2} s {:>10}   {}",
            part.per_second(),
            part.slowest_batch.as_secs_f64(),
            cluster.disk_bytes() >> 20,
            cluster.peak_memory()?
        );
        totals.add(part);
    }
    totals.print(cluster.cpu_us()? - cpu_before);
    println!("peak memory: {}", cluster.peak_memory()?);
    let mut usage = cluster.servers[0].disk_usage();
    usage.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let largest = usage.iter().take(3).map(|(name, bytes)| format!("{name} {} MiB", bytes >> 20));
    println!(
        "disk: {} bytes per instance; largest parts: {}",
        cluster.disk_bytes() / instances,
        largest.collect::<Vec<_>>().join(", ")
    );
    Ok(totals)
}

/// Kills and restarts a follower, and prints how long it takes to serve a read.
async fn restart(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.follower().await?;
    let before = cluster.servers[node].peak_mib()?;
    let seconds = cluster.restart(node, Disk::Same).await?.as_secs_f64();
    let after = cluster.servers[node].peak_mib()?;
    println!("restart after kill -9: {seconds:.2} s; peak {before} MiB before, {after} MiB after");
    Ok(())
}
