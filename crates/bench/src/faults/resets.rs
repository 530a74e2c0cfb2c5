//! Resets random connections between three servers under load, and checks that no election follows.
//!
//! Each server's peer port is behind a proxy, which aborts a connection with a TCP RST to both ends
//! and keeps accepting new ones.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::harness::runtime;
use crate::harness::server::ServerCluster;
use crate::{Load, report};

#[derive(clap::Args)]
pub(crate) struct ResetsArgs {
    #[command(flatten)]
    pub(crate) load: Load,
    /// Mean time between resets, in milliseconds
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    every_ms: u64,
}

/// Prints throughput and latency, and the numbers of resets and elections.
pub(crate) fn measure(args: &ResetsArgs, dir: &Path) -> Result<()> {
    let runtime = runtime()?;
    runtime.block_on(async {
        let load = &args.load;
        let proxies = Proxies::default();
        let cluster =
            ServerCluster::start_routed(load, load.window, dir, &|peer| proxies.start(peer))
                .await?;
        let term = cluster.term().await?;
        let mut resets = 0u64;
        let resetting = async {
            loop {
                tokio::time::sleep(Duration::from_millis(fastrand::u64(..=2 * args.every_ms)))
                    .await;
                resets += u64::from(proxies.reset_one());
            }
        };
        let measurement = tokio::select! {
            measurement = cluster.measure(load) => measurement?,
            never = resetting => never,
        };
        let elections = cluster.term().await? - term;
        if load.json {
            println!("{}", serde_json::json!({ "resets": resets, "elections": elections }));
        } else {
            println!("{resets} connections reset in {} s, {elections} elections", load.seconds);
            report::print_header();
        }
        report::print(&measurement, load.json)?;
        ensure!(resets > 0, "no connection was reset: raise --seconds");
        ensure!(elections == 0, "the term rose by {elections}");
        Ok(())
    })
}

/// The open connections of all proxies. A message on a connection's channel resets it.
#[derive(Clone, Default)]
struct Proxies(Arc<Mutex<Vec<oneshot::Sender<()>>>>);

impl Proxies {
    /// Starts a proxy in front of `target`, and returns its address.
    fn start(&self, target: &str) -> Result<String> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?.to_string();
        let listener = TcpListener::from_std(listener)?;
        let proxies = self.clone();
        let target = target.to_owned();
        tokio::spawn(async move {
            while let Ok((inbound, _)) = listener.accept().await {
                tokio::spawn(proxies.clone().forward(inbound, target.clone()));
            }
        });
        Ok(address)
    }

    async fn forward(self, mut inbound: TcpStream, target: String) -> Result<()> {
        let mut outbound = TcpStream::connect(target).await?;
        for stream in [&inbound, &outbound] {
            stream.set_nodelay(true)?;
            // Closing the socket then sends RST instead of FIN.
            stream.set_zero_linger()?;
        }
        let (reset, is_reset) = oneshot::channel();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(reset);
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound) => {}
            _ = is_reset => {}
        }
        Ok(())
    }

    /// Resets a random open connection. Returns whether there was one.
    fn reset_one(&self) -> bool {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|reset| !reset.is_closed());
        fastrand::choice(0..open.len())
            .is_some_and(|index| open.swap_remove(index).send(()).is_ok())
    }
}
