//! `GET /v1/backup`, and the location of a continuous backup. The tests of the command line check
//! what a backup holds.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use crate::tests::support::{Cluster, batch, get, send, until};

#[tokio::test]
async fn a_node_sends_one_backup_at_a_time() {
    let cluster = Cluster::one().await;
    let other = cluster.node().backup().await.unwrap();
    let response = send(cluster.address(), get("/v1/backup")).await;
    assert_eq!((response.status, &response.headers["retry-after"]), (429, &"1".parse().unwrap()));
    assert!(String::from_utf8_lossy(&response.body).contains("another backup is in progress"));
    drop(other);
    let response = send(cluster.address(), get("/v1/backup")).await;
    assert_eq!((response.status, &response.body[..8]), (200, &b"QRTESNP\n"[..]));
    assert_eq!(response.headers["content-length"], response.body.len().to_string());
}

/// A client that stops reading would keep the backup file on the node's disk, and would block the
/// next backup.
#[tokio::test]
async fn a_client_that_does_not_read_its_backup_is_cut_off() {
    // The timeout is for each of the backup's 9 MiB.
    let cluster =
        Cluster::one_with(|config| config.timeouts.response = Duration::from_secs(1)).await;
    // Make the backup larger than the buffers of both sockets.
    let data = json!({ "x": "x".repeat(60_000) });
    for id in 0..10 {
        let id = id.to_string();
        cluster.create("lifecycle", &id).await;
        let line =
            |event| json!({ "machine": "lifecycle", "id": id, "event": event, "data": data });
        let steps: Vec<_> = ["start", "stop", "reset"].repeat(5).into_iter().map(line).collect();
        let responses = cluster.run_batch(0, batch(&steps)).await;
        assert_eq!(responses[14]["revision"], 16);
    }
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut stream = socket.connect(cluster.address()).await.unwrap();
    stream.write_all(b"GET /v1/backup HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut begin = [0; 15];
    stream.read_exact(&mut begin).await.unwrap();
    assert_eq!(&begin, b"HTTP/1.1 200 OK");
    until(async || send(cluster.address(), get("/v1/backup")).await.status == 200).await;
    let mut rest = Vec::new();
    let end = stream.read_to_end(&mut rest).await;
    assert!(end.is_err() || rest.len() < 9_000_000, "the client got the whole backup");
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
    let foreign =
        ["files/invoice-1.pdf", "files/contracts/lease.txt", "base/2024-01-31", "log/2024-01-31"]
            .map(put);
    let url = location.path().display().to_string();
    let _cluster = Cluster::one_with(|config| {
        config.backup.url = Some(url.clone());
        config.backup.interval = Duration::from_secs(1);
        config.backup.base_interval = Duration::from_secs(1);
    })
    .await;
    // Once a second leftover has gone, the expiry that has deleted the first is complete.
    for part in 0..2 {
        let leftover = put(&format!("files/{:032x}-{part}.quorate", 1));
        until(async || !leftover.exists()).await;
    }
    for path in foreign {
        assert!(path.exists(), "{} was deleted", path.display());
    }
}
