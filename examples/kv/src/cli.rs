//! The command line, and the life of a node from its start to its graceful stop.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser};
use quorate::tls::{CertificateAuthority, Holder, Tls, valid_for};
use quorate::{BoxError, Config, Node};
use quorate_store::LsmStore;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::api;
use crate::state::Kv;

const CACHE_BYTES: u64 = 64 << 20;
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3_600);
/// Longer than `Config::proposal_timeout`, so that only a stalled client is cut off.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Parser)]
enum Cli {
    /// Issue a certificate for each node id into DIR/ID, signed by the CA in DIR/ca
    Certificates { dir: PathBuf, ids: Vec<u64> },
    /// Run a node
    Serve(Options),
}

#[derive(Args)]
struct Options {
    /// The address at which the other nodes reach this one
    #[arg(long)]
    address: String,
    /// The addresses of the initial members, in the order of their ids; the same on every node
    #[arg(long, required = true, value_delimiter = ',')]
    peers: Vec<String>,
    /// The address of the HTTP API
    #[arg(long)]
    http: String,
    /// The directory for the log and the state
    #[arg(long)]
    data: PathBuf,
    /// The directory with this node's certificate
    #[arg(long)]
    certificates: PathBuf,
    /// Form a new cluster; pass this only at the very first start
    #[arg(long)]
    init: bool,
}

pub(crate) async fn run() -> Result<(), BoxError> {
    tracing_subscriber::fmt::init();
    match Cli::parse() {
        Cli::Certificates { dir, ids } => issue_certificates(&dir, &ids),
        Cli::Serve(options) => serve(options).await,
    }
}

fn issue_certificates(dir: &Path, ids: &[u64]) -> Result<(), BoxError> {
    let ca_dir = dir.join("ca");
    let ca = if ca_dir.exists() {
        CertificateAuthority::open(&ca_dir)?
    } else {
        CertificateAuthority::create(&ca_dir, "kv")?
    };
    for &id in ids {
        let node_dir = dir.join(id.to_string());
        ca.issue(&Holder::Node(id), &[], valid_for(CERTIFICATE_LIFETIME), &node_dir)?;
    }
    Ok(())
}

async fn serve(options: Options) -> Result<(), BoxError> {
    let mut config = Config::default();
    // An upgrade can be rolled back until an operator raises the level.
    config.auto_raise_feature_level = false;
    let node = Node::builder(options.data)
        .address(options.address)
        .peers(options.peers)
        .init(options.init)
        .api_address(&options.http)
        .tls(Tls::open(&options.certificates)?)
        .config(config)
        .start(Kv::new(LsmStore::new(CACHE_BYTES), CACHE_BYTES))
        .await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let (drain, draining) = oneshot::channel::<()>();
    let server = axum::serve(TcpListener::bind(options.http).await?, api::router(node.clone()))
        .with_graceful_shutdown(async { _ = draining.await });
    let server = tokio::spawn(server.into_future());
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = node.stopped() => {} // `stop` returns the cause.
    }

    // The requests in flight still need the node, so they finish first.
    drop(drain);
    _ = tokio::time::timeout(DRAIN_TIMEOUT, server).await;
    // The node transfers its leadership, and saves its state so that the next start needs no replay.
    Ok(node.stop().await?)
}
