//! `GET /v1/backup`, and the location of a continuous backup. The tests of the command line check
//! what a backup holds.

use std::time::Duration;

use quorate_api::storage::BackupStatus;

use crate::clock::now_ms;
use crate::telemetry::Telemetry;
use crate::tests::support::{Cluster, get, send, until};

#[tokio::test]
async fn a_node_sends_one_backup_at_a_time() {
    let cluster = Cluster::one().await;
    let other = cluster.node().backup().await.unwrap();
    let response = send(cluster.address(), get("/v1/backup")).await;
    assert_eq!((response.status, &response.headers["retry-after"]), (429, &"1".parse().unwrap()));
    assert!(String::from_utf8_lossy(&response.body).contains("another backup is in progress"));
    drop(other);
    let response = send(cluster.address(), get("/v1/backup")).await;
    assert_eq!((response.status, &response.body[..6]), (200, &b"owner\0"[..]));
    assert_eq!(response.headers["content-length"], response.body.len().to_string());
}

#[tokio::test]
async fn a_continuous_backup_deletes_only_its_own_objects() {
    let location = tempfile::tempdir().unwrap();
    let put = |name: &str| {
        let path = location.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "the only copy").unwrap();
        path
    };

    let url = location.path().display().to_string();
    let _cluster = Cluster::one_with(|config| {
        config.backup.url = Some(url.clone());
        config.backup.interval = Duration::from_secs(1);
        config.backup.base_interval = Duration::from_secs(1);
    })
    .await;
    until(async || location.path().join("owner").exists()).await;
    let foreign =
        ["files/invoice-1.pdf", "files/contracts/lease.txt", "base/2024-01-31", "log/2024-01-31"]
            .map(put);
    // Once a second leftover has gone, the expiry that has deleted the first is complete.
    for part in 0..2 {
        let leftover = put(&format!("files/{0:015}-{0:015}-{0:015}-{0:015}-{part:015}", 1));
        until(async || !leftover.exists()).await;
    }
    for path in foreign {
        assert!(path.exists(), "{} was deleted", path.display());
    }
}

#[tokio::test]
async fn the_age_of_a_backup_counts_in_log_time() {
    let cluster = Cluster::one().await;
    let telemetry = Telemetry::new(cluster.node());
    telemetry.set_log_time_offset(3 * 3_600_000);
    let restorable_until_ms = Some(now_ms() + 3_600_000);
    telemetry.set_backup(&BackupStatus { restorable_until_ms, ..BackupStatus::default() });
    let page = telemetry.page(|_| true).unwrap();
    let line = page.lines().find(|line| line.starts_with("quorate_backup_age_seconds")).unwrap();
    let seconds: u64 = line.rsplit_once(' ').unwrap().1.parse().unwrap();
    assert_eq!(seconds / 3_600, 2);
}
