//! The real upload and restore, between a simulated cluster and a simulated bucket, in simulated time.
//! `testing/e2e/tests/it/disks/backups` has the tests with real ones.

mod bucket;
mod cluster;
mod cost;
mod fallback;
mod file;
mod random;
mod scenarios;

use std::time::Duration;

use crate::config::BackupSettings;

fn settings() -> BackupSettings {
    BackupSettings {
        url: None,
        interval: Duration::from_secs(1),
        check_interval: Duration::from_secs(5),
        base_interval: Duration::from_secs(15),
        retention: Duration::from_secs(40),
    }
}

fn simulate(seed: u64, test: impl Future<Output = ()>) {
    fastrand::seed(seed);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}
