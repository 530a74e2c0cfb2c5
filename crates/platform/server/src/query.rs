//! Runs queries that may read the disk.
//!
//! The node only hands out a [`View`], which is cheap. The query then runs
//! on tokio's blocking pool, so a slow disk or a long scan delays no write.

use std::io::ErrorKind;
use std::time::Duration;

use quorate::{Node, ReadError};
use quorate_machine::{QueryError, Registry, View};

use crate::erased::{Erased, run_blocking};
use crate::error::{ApiError, Result};
use crate::net::quota::FairPermit;

const OVERLOAD_BACKOFF: Duration = Duration::from_millis(100);

/// Runs `query` on the blocking pool. If it meets damage or panics, only this call fails.
///
/// The query owns the permit, because it still runs if the caller goes away. Only tasks of which a
/// server has one may pass `None`.
pub(crate) async fn run<T: Send + 'static>(
    permit: impl Into<Option<FairPermit>>,
    query: impl FnOnce() -> Result<T, QueryError> + Send + 'static,
) -> Result<T> {
    let query = Box::new(|| query().map(Erased::new));
    Ok(run_erased(permit.into(), query).await?.downcast())
}

async fn run_erased(
    permit: Option<FairPermit>,
    query: Box<dyn FnOnce() -> Result<Erased, QueryError> + Send>,
) -> Result<Erased> {
    let run = move || {
        let _permit = permit;
        query().inspect_err(|error| {
            // The store logs damage itself, once for each file.
            if matches!(error, QueryError::Storage { kind, .. } if *kind != ErrorKind::InvalidData)
            {
                tracing::error!(%error, "a query has failed");
            }
        })
    };
    Ok(run_blocking(run).await.map_err(ApiError::internal)??)
}

/// Returns this node's state, even if it has not recovered. So use it only for diagnostics, or after
/// a linearizable read. Waits while the node is overloaded.
pub(crate) async fn local_view(node: &Node<Registry>) -> Result<View> {
    let node = node.with_inline_reads();
    loop {
        match node.peek(Registry::view).await {
            Ok(read) => return Ok(read.value),
            Err(ReadError::Overloaded) => tokio::time::sleep(OVERLOAD_BACKOFF).await,
            Err(error) => return Err(error.into()),
        }
    }
}
