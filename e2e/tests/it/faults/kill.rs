//! Random nodes are killed with SIGKILL under load, for twenty seconds or for `E2E_LONG` minutes. Afterwards every
//! acknowledged proposal must be on every node exactly once.

use std::time::{Duration, Instant};

use quorate_e2e::Cluster;

use crate::workload::load::Load;
use crate::workload::random::setting;

/// The number of clients; each has its own instance.
const CLIENTS: usize = 16;
/// The minimum number of kills for a meaningful test.
const MIN_KILLS: usize = 5;
/// The minimum number of acknowledged proposals for a meaningful test.
const MIN_ACKNOWLEDGED: usize = 100;

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_proposal_survives_random_kills_exactly_once_on_every_node() {
    let mut cluster = Cluster::start(3).expect("three servers start");
    let load = Load::start(&cluster, CLIENTS);

    let long = setting("E2E_LONG").map_or(Duration::from_secs(20), |long| Duration::from_secs(60 * long));
    let mut kills = 0;
    let killing = tokio::task::spawn_blocking(move || {
        let begin = Instant::now();
        // The seed fixes which nodes are killed and the pauses between kills. Runs still differ, because the timing of real processes varies.
        let mut random = 0x9E37_79B9_7F4A_7C15_u64;
        // On a slow computer, the loop runs longer than planned, until it has killed a node `MIN_KILLS` times.
        while begin.elapsed() < long || kills < MIN_KILLS {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let victim = usize::try_from(random >> 33).expect("31 bits") % 3;
            cluster.kill(victim).expect("every node runs");
            kills += 1;
            std::thread::sleep(Duration::from_millis(200 + (random >> 40) % 1_500));
            cluster.run(victim).expect("a killed node starts again");
            cluster.wait_ready(victim).expect("a killed node gets ready again");
        }
        (cluster, kills)
    });
    let (cluster, kills) = killing.await.expect("the killer does not panic");
    // With all nodes back, the cluster continues.
    load.progress(MIN_ACKNOWLEDGED).await;
    let told = load.stop().await;
    let total = told.total();
    println!("{kills} kills, {total} proposals acknowledged");
    assert!(total >= MIN_ACKNOWLEDGED, "a test that met nothing proves nothing: {total} acknowledged");
    told.verify(&cluster).await;
}
