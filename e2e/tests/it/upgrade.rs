//! Tests a rolling upgrade under load, from an older binary to the current binary. The file `.ci/baseline` names the Git commit of the older binary.
//! The CI script builds that binary and puts its path in `E2E_BASELINE`.

use std::path::PathBuf;

use quorate_e2e::{Cluster, Options, http_get};

use crate::load::Load;

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// This many acknowledgements show that the cluster works.
const SOME: usize = 50;

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_loses_nothing_and_repeats_nothing() {
    let Some(baseline) = std::env::var_os("E2E_BASELINE").map(PathBuf::from) else {
        return println!("skipped: E2E_BASELINE names no program to upgrade from");
    };
    let options = Options { older: Some(baseline), ..Options::default() };
    let mut cluster = Cluster::start_with(options).expect("three servers of the baseline start");
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME).await;
    let older_level = gauge(&cluster, 0, "quorate_feature_level_max");
    for node in 0..cluster.size() {
        cluster.upgrade(node).expect("the new version starts on the data of the old one");
        load.progress(SOME).await;
    }
    // Restart all nodes, to check that the new version can read the data that it has written since the upgrade.
    for node in 0..cluster.size() {
        cluster.kill(node).expect("it runs");
        cluster.run(node).expect("it starts again");
        cluster.wait_ready(node).expect("it gets ready again");
    }
    load.progress(SOME).await;
    let level = gauge(&cluster, 0, "quorate_feature_level_max");
    while !(0..cluster.size()).all(|node| gauge(&cluster, node, "quorate_feature_level") == level) {
        load.progress(1).await;
    }
    if level == older_level {
        // The feature level has not risen, so the old version must understand everything that the new version has written. The metrics do not show
        // the level of the engine. A change that raises only that level must extend the condition above.
        cluster.downgrade(0).expect("the old version starts on the data of the new one");
    } else {
        // The old version refuses to start on this data, and changes nothing. Known bug Q05.
        cluster.stop(0).expect("it runs");
        let (status, log) = cluster.run_older(0).expect("the old version ends by itself");
        assert!(!status.success() && log.contains("start a newer binary"), "{status}: {log}");
        cluster.run(0).expect("the new version starts on the same data");
        cluster.wait_ready(0).expect("it gets ready again");
    }
    load.progress(SOME).await;
    load.stop().await.verify(&cluster).await;
}

/// The value of the metric `name` on a running node.
fn gauge(cluster: &Cluster, node: usize, name: &str) -> u64 {
    let metrics = http_get(cluster.api(node), "/metrics").expect("the node shows its metrics");
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no metric {name}"))
}
