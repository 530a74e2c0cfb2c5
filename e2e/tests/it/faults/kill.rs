//! Random nodes are killed with SIGKILL under load, for twenty seconds or for `E2E_LONG` minutes.
//! Afterwards every acknowledged proposal must be on every node exactly once.

use std::time::{Duration, Instant};

use quorate_e2e::Cluster;

use crate::workload::load::Load;
use crate::workload::random::{Random, env_number};

/// The number of clients; each has its own instance.
const CLIENTS: usize = 16;
/// The minimum number of kills for a meaningful test.
const MIN_KILLS: usize = 5;
/// The minimum number of acknowledged proposals for a meaningful test.
const MIN_ACKNOWLEDGED: usize = 100;

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_random_kills() {
    let mut cluster = Cluster::start(3).unwrap();
    let load = Load::start(&cluster, CLIENTS);

    let long = env_number("E2E_LONG")
        .map_or(Duration::from_secs(20), |long| Duration::from_secs(60 * long));
    let mut kills = 0;
    let killing = tokio::task::spawn_blocking(move || {
        let start = Instant::now();
        // The seed fixes which nodes are killed and the pauses between kills. Runs still differ,
        // because the timing of real processes varies.
        let mut random = Random::new(1);
        // On a slow host, the loop runs longer than planned, until it has killed a node `MIN_KILLS`
        // times.
        while start.elapsed() < long || kills < MIN_KILLS {
            let victim = random.below(3);
            cluster.kill(victim).unwrap();
            kills += 1;
            std::thread::sleep(Duration::from_millis(200 + random.below(1_500) as u64));
            cluster.start_node(victim).unwrap();
            cluster.wait_ready(victim).unwrap();
        }
        (cluster, kills)
    });
    let (cluster, kills) = killing.await.unwrap();
    // With all nodes back, the cluster continues.
    load.progress(MIN_ACKNOWLEDGED).await;
    let result = load.stop().await;
    let total = result.total();
    println!("{kills} kills, {total} proposals acknowledged");
    assert!(
        total >= MIN_ACKNOWLEDGED,
        "too few writes for a meaningful test: {total} acknowledged"
    );
    result.verify(&cluster).await;
}
