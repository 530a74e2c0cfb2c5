//! Measures how long commands wait while a snapshot copies the stored replies of client sessions.

use std::path::Path;

use anyhow::{Context as _, Result};
use quorate::{Config, Node, Proposal, RequestId};

use crate::Load;
use crate::harness::node::Tally;

/// The number of requests in each session. It is below the limit of stored replies, so the session keeps all of them.
const REQUESTS_PER_SESSION: u64 = 250_000;
/// The number of client sessions that the benchmark fills with stored replies.
const SESSIONS: u64 = 4;

/// Measures how long snapshots pause a single node that stores up to a million replies. Four client sessions send requests and
/// never acknowledge the replies, so the node must keep them all.
pub(crate) fn measure(load: &Load, dir: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let mut config = Config::default();
        config.min_snapshot_log_bytes = 16 << 20;
        let node = Node::builder(dir).config(config).start(Tally::default()).await?;
        node.ready().await?;
        for session in 1..=SESSIONS {
            node.open_session(u128::from(session)).await?;
            fill(&node, load, session).await?;
            let pauses = node.metrics().snapshot_pause;
            let longest = pauses.buckets.iter().rposition(|count| *count > 0);
            // The histogram of snapshot pauses has power-of-two buckets, so the longest pause is known only within a factor of two.
            println!(
                "{:>9} replies kept: {} snapshots, {} us in the mean, the longest below {} us",
                session * REQUESTS_PER_SESSION,
                pauses.count(),
                pauses.sum_us / pauses.count().max(1),
                longest.map_or(0, |bucket| 1_u64 << bucket)
            );
        }
        node.stop().await?;
        Ok(())
    })
}

/// Sends all requests of a session, `window` of them at a time.
async fn fill(node: &Node<Tally>, load: &Load, session: u64) -> Result<()> {
    let window = load.window as u64;
    let tasks: Vec<_> = (0..window)
        .map(|first| {
            let (node, bytes) = (node.clone(), load.bytes);
            tokio::spawn(async move {
                let mut sequence = first + 1;
                while sequence <= REQUESTS_PER_SESSION {
                    let session = u128::from(session);
                    let request_id = RequestId::Session { session, sequence, acknowledged: 0 };
                    node.propose_with(Proposal::new(vec![7; bytes]).with_request_id(request_id)).await?;
                    sequence += window;
                }
                Ok::<_, quorate::ProposeError>(())
            })
        })
        .collect();
    for task in tasks {
        task.await.context("a client of the measurement panicked")??;
    }
    Ok(())
}
