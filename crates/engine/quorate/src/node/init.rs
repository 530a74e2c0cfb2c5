//! Forming a new cluster on request (ADR 4).

use quorate_raft::bootstrap::Bootstrap;
use quorate_raft::types::ClusterId;
use quorate_transport::SharedBootstrap;

use super::Node;
use crate::builder::InitPolicy;
use crate::error::InitError;

/// # Initialization
impl<S> Node<S> {
    /// Forms a new cluster from the initial members, and returns its id. Call it once, on any one
    /// of them, if they were started with [`init(false)`](crate::NodeBuilder::init).
    ///
    /// Waits until all initial members are running and have confirmed that they have no data.
    /// Dropping the future withdraws the request, but the cluster may still form.
    ///
    /// Let an operator decide to call this. If a cluster has grown and all its initial members have
    /// lost their disks, they cannot know that it exists, and this call forms a second one.
    ///
    /// # Errors
    ///
    /// Fails with [`InitError::AlreadyInitialized`] if this node or another initial member belongs
    /// to a cluster, so it is safe to repeat. See [`InitError`] for the other causes.
    ///
    /// # Examples
    ///
    /// ```
    /// # use quorate::error::InitError;
    /// # use quorate::{Node, testing::Counter};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let data_dir = tempfile::tempdir()?;
    /// let node = Node::builder(data_dir.path()).init(false).start(Counter::default()).await?;
    /// let cluster = node.init_cluster().await?;
    /// assert_eq!(node.init_cluster().await, Err(InitError::AlreadyInitialized { cluster }));
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn init_cluster(&self) -> Result<ClusterId, InitError> {
        if let Some(cluster) = self.cluster_id() {
            return Err(InitError::AlreadyInitialized { cluster });
        }
        if self.inner.init_policy == InitPolicy::Never {
            return Err(InitError::Recovered);
        }
        let _request = InitRequest::open(&self.inner.bootstrap);
        self.wait(|status| !status.bootstrapping).await.map_err(|_| InitError::Stopped)?;
        let record = self.inner.bootstrap.with(|state| state.record().cloned());
        let record = record.expect("the status says that the node has a cluster");
        if record.is_founder(self.id(), self.inner.incarnation) {
            Ok(record.id)
        } else {
            Err(InitError::AlreadyInitialized { cluster: record.id })
        }
    }
}

/// A request for a new cluster, which is withdrawn when it is dropped. Otherwise a call that was
/// given up could form a cluster days later.
struct InitRequest<'a>(&'a SharedBootstrap);

impl InitRequest<'_> {
    fn open(bootstrap: &SharedBootstrap) -> InitRequest<'_> {
        bootstrap.with(Bootstrap::request_init);
        InitRequest(bootstrap)
    }
}

impl Drop for InitRequest<'_> {
    fn drop(&mut self) {
        self.0.with(Bootstrap::withdraw_init);
    }
}
