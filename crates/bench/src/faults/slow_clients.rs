//! Measures how much slow clients or change feed readers lower throughput.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use quorate_tls::ClientTls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::Load;
use crate::harness::runtime;
use crate::harness::server::ServerCluster;

/// The number of slow clients, and of change feed readers.
const EXTRA_CLIENTS: usize = 1_000;
/// The number of clients that never finish their TLS handshake.
const HALF_OPEN: usize = 200;
/// The number of pairs of measurements: one without the slow clients or feed readers, and one with
/// them.
const PAIRS: usize = 10;
/// How long a slow client waits between bytes, and before it reconnects.
const PAUSE: Duration = Duration::from_secs(1);
/// How long the extra clients get to connect before a measurement starts.
const CONNECT_TIME: Duration = Duration::from_secs(3);

/// Measures the throughput with and without slow clients. Prints the rates and their median ratio.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let load = &Load { production: true, ..load.clone() };
    let runtime = runtime()?;
    runtime.block_on(async {
        let cluster = ServerCluster::start(load, load.window, dir).await?;
        let tls = ClientTls::open(&dir.join("certs/client"))?;
        pairs(&cluster, load, "slow clients", |open| slow_clients(&cluster.addresses, &tls, open))
            .await
    })
}

/// Measures the throughput with and without readers of the change feed. Each reader follows one
/// instance.
pub(crate) fn measure_watchers(load: &Load, dir: &Path) -> Result<()> {
    let runtime = runtime()?;
    runtime.block_on(async {
        let cluster = ServerCluster::start(load, load.window, dir).await?;
        pairs(&cluster, load, "watchers", |open| watchers(&cluster.addresses, open)).await
    })
}

/// Alternates between runs without and with the extra clients that `start` connects. Prints each
/// pair, and the median ratio.
async fn pairs(
    cluster: &ServerCluster,
    load: &Load,
    others: &str,
    start: impl Fn(&Arc<AtomicUsize>) -> JoinSet<()>,
) -> Result<()> {
    let term = cluster.term().await?;
    let mut ratios = Vec::new();
    for _ in 0..PAIRS {
        let alone = cluster.measure(load).await?.proposals_per_s;
        let open = Arc::new(AtomicUsize::new(0));
        let clients = start(&open);
        tokio::time::sleep(CONNECT_TIME).await;
        let together = cluster.measure(load).await?.proposals_per_s;
        println!("{alone}/s alone, {together}/s with {} {others}", open.load(Ordering::Relaxed));
        drop(clients);
        ratios.push(together as f64 / alone as f64);
    }
    ratios.sort_by(f64::total_cmp);
    let median = f64::midpoint(ratios[PAIRS / 2 - 1], ratios[PAIRS / 2]);
    println!("median ratio: {median:.3}; leader changes: {}", cluster.term().await? - term);
    Ok(())
}

/// Connects readers of the change feed, which stay connected until the result is dropped. Each
/// reader watches a different state machine instance. Some of these instances may not exist.
fn watchers(addresses: &[String], open: &Arc<AtomicUsize>) -> JoinSet<()> {
    let readers = (0..EXTRA_CLIENTS).zip(addresses.iter().cycle());
    readers
        .map(|(number, address)| {
            let address = address.clone();
            let open = Arc::clone(open);
            async move {
                let path = format!("/v1/watch?machine=lifecycle&id=bench-{number}");
                let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
                let Ok(mut stream) = TcpStream::connect(address).await else { return };
                let _guard = ConnectionGuard::new(&open);
                let _ = stream.write_all(request.as_bytes()).await;
                let mut part = vec![0; 4_096];
                while stream.read(&mut part).await.is_ok_and(|len| len > 0) {}
            }
        })
        .collect()
}

/// Connects the slow clients, and keeps them connected until the result is dropped. `open` counts
/// their connections.
fn slow_clients(addresses: &[String], tls: &ClientTls, open: &Arc<AtomicUsize>) -> JoinSet<()> {
    let connector = TlsConnector::from(Arc::new(tls.config()));
    let clients = (0..EXTRA_CLIENTS + HALF_OPEN).zip(addresses.iter().cycle());
    clients
        .map(|(number, address)| {
            let connector = connector.clone();
            let address = address.clone();
            let open = Arc::clone(open);
            async move {
                loop {
                    // Errors are ignored: a server may refuse or close the connection of a slow
                    // client at any time.
                    let _ = if number < EXTRA_CLIENTS {
                        send_slowly(&connector, &address, &open).await
                    } else {
                        half_open(&address, &open).await
                    };
                    tokio::time::sleep(PAUSE).await;
                }
            }
        })
        .collect()
}

/// Sends a request byte by byte until the server ends the connection.
async fn send_slowly(connector: &TlsConnector, address: &str, open: &AtomicUsize) -> Result<()> {
    let tcp = TcpStream::connect(address).await?;
    let mut stream = connector.connect(ServerName::try_from("localhost")?, tcp).await?;
    let _guard = ConnectionGuard::new(open);
    for byte in
        b"GET /v1/cluster HTTP/1.1\r\nhost: localhost\r\n".iter().chain(std::iter::repeat(&b'x'))
    {
        stream.write_all(&[*byte]).await?;
        stream.flush().await?;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Begins a TLS handshake, and waits until the server ends the connection.
async fn half_open(address: &str, open: &AtomicUsize) -> Result<()> {
    let mut tcp = TcpStream::connect(address).await?;
    let _guard = ConnectionGuard::new(open);
    // Announce a TLS `ClientHello` of 512 bytes, but send only its first byte.
    tcp.write_all(&[22, 3, 1, 2, 0, 1]).await?;
    tcp.read_u8().await?;
    Ok(())
}

/// Counts a connection as open until it is dropped.
struct ConnectionGuard<'a>(&'a AtomicUsize);

impl<'a> ConnectionGuard<'a> {
    fn new(open: &'a AtomicUsize) -> ConnectionGuard<'a> {
        open.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(open)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
