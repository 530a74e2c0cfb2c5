//! Servers on the directories and the network of a [`TestCluster`].

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::recovery::RestoreOptions;
use quorate::testing::TestCluster;
use quorate::{Node, NodeId};
use quorate_machine::{AccessChange, Command, Hash, Principal, Registry};
use tokio::sync::OnceCell;

use super::{bounded, get, send};
use crate::middleware::App;
use crate::service::Service;
use crate::{
    Archive, Listeners, MemberSettings, RestorePoint, RunningServer, Server, ServerConfig, server,
};

/// Methods use the first of the running servers, unless they take another.
pub(crate) struct Cluster {
    pub(crate) servers: Vec<RunningServer>,
    /// The settings for the next start of each node, in order of id.
    pub(crate) configs: Vec<ServerConfig>,
    /// Creates the state of a node, instead of the usual one on disk.
    pub(crate) new_registry: Option<Box<dyn Fn() -> Registry + Send + Sync>>,
    pub(super) router: OnceCell<App>,
    nodes: TestCluster<Registry>,
}

/// Settings that suit a busy host with an almost full disk.
pub(crate) fn settings(data_dir: &Path) -> ServerConfig {
    let mut config = ServerConfig::default();
    config.node.data_dir = data_dir.to_owned();
    config.listen.api = "127.0.0.1:0".to_owned();
    config.listen.peer = "127.0.0.1:0".to_owned();
    config.limits.memory = Some(1 << 30);
    config.limits.segment_bytes = 4 << 20;
    config.storage.reserved_space = Some(0);
    config.timeouts.proposal = Duration::from_secs(60);
    config.timeouts.read = Duration::from_secs(30);
    config
}

impl Cluster {
    /// Prepares `size` nodes without starting them.
    pub(crate) fn new(size: u64) -> Cluster {
        let nodes = TestCluster::new(size, Registry::new).unwrap();
        let member =
            |id: NodeId| MemberSettings { id: id.get(), peer: nodes.peer_address(id), api: None };
        let mut configs = Vec::new();
        for id in nodes.ids() {
            let mut config = settings(&nodes.data_dir(id));
            config.node.id = id.get();
            if size == 1 {
                // This speeds up the start, and a sole voter cannot lose its leadership.
                config.timeouts.election = Duration::from_millis(50);
                config.timeouts.heartbeat = Duration::from_millis(10);
            } else {
                config.cluster.members = nodes.ids().into_iter().map(member).collect();
            }
            configs.push(config);
        }
        Cluster { servers: Vec::new(), configs, new_registry: None, router: OnceCell::new(), nodes }
    }

    pub(crate) fn configure(mut self, change: impl FnMut(&mut ServerConfig)) -> Cluster {
        self.configs.iter_mut().for_each(change);
        self
    }

    pub(crate) fn registry(
        mut self,
        new: impl Fn() -> Registry + Send + Sync + 'static,
    ) -> Cluster {
        self.new_registry = Some(Box::new(new));
        self
    }

    /// Starts all nodes, and waits until they have formed a cluster.
    pub(crate) async fn start(mut self) -> Cluster {
        self.restart().await;
        bounded(self.node().init_cluster()).await.unwrap();
        for node in self.nodes() {
            bounded(node.ready()).await.unwrap();
            bounded(node.wait(|status| status.feature_level.is_some())).await.unwrap();
        }
        self
    }

    pub(crate) async fn one() -> Cluster {
        Cluster::new(1).start().await
    }

    pub(crate) async fn one_with(change: impl FnMut(&mut ServerConfig)) -> Cluster {
        Cluster::new(1).configure(change).start().await
    }

    /// Starts a node with one principal for each grant, named `p0`, `p1` and so on.
    pub(crate) async fn with_principals(grants: &[&str]) -> Cluster {
        let cluster = Cluster::new(1).registry(Registry::new).start().await;
        for (number, grant) in grants.iter().enumerate() {
            cluster.add_principal(&format!("p{number}"), grant).await;
        }
        cluster
    }

    /// Starts a stopped node, which becomes the first of `servers`. Does not wait for a leader.
    pub(crate) async fn start_node(&mut self, id: u64) {
        let config = self.configs.iter().find(|config| config.node.id == id).unwrap().clone();
        let peer = self.nodes.listener(NodeId::new(id)).unwrap();
        let listeners = Listeners { api: None, peer: Some(peer) };
        let integrations = crate::Integrations::default();
        let server = match &self.new_registry {
            Some(new_registry) => {
                server::start(config, listeners, integrations, new_registry()).await
            }
            None => Server::start_on(config, listeners, integrations).await,
        };
        self.servers.insert(0, server.unwrap());
        self.router.take();
    }

    pub(crate) async fn stop_node(&mut self, id: u64) {
        let position = self.nodes().position(|node| node.id().get() == id).unwrap();
        self.servers.remove(position).shutdown().await;
    }

    /// Stops all nodes and starts them again. Does not wait for a leader.
    pub(crate) async fn restart(&mut self) {
        join_all(self.servers.drain(..).map(RunningServer::shutdown_with_all)).await;
        for id in self.nodes.ids().into_iter().rev() {
            self.start_node(id.get()).await;
        }
    }

    pub(crate) async fn back_up(&self) -> Archive {
        let path = self.path("backup");
        std::fs::write(&path, send(self.address(), get("/v1/backup")).await.body).unwrap();
        Archive::open_file(path).unwrap()
    }

    /// Replaces a cluster of one node with a restored one, which is paused.
    pub(crate) async fn restore(&mut self, backup: &Archive) {
        let restore =
            backup.restore(RestorePoint::Latest, self.path("restored"), RestoreOptions::default());
        let restored = restore.await.unwrap().cluster;
        self.configs[0].node.data_dir = restored.directory;
        self.configs[0].cluster.token = restored.token;
        self.restart().await;
    }

    pub(crate) async fn stop(mut self) {
        for server in self.servers.drain(..) {
            server.shutdown().await;
        }
    }

    /// A path in the cluster's temporary directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.nodes.data_dir(NodeId::new(1)).with_file_name(name)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.servers[0].api_address().unwrap()
    }

    pub(crate) fn service(&self) -> &Service {
        &self.servers[0].service
    }

    pub(crate) fn node(&self) -> &Node<Registry> {
        self.servers[0].node()
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node<Registry>> {
        self.servers.iter().map(RunningServer::node)
    }

    /// Waits for a leader, and returns its position in `servers`.
    pub(crate) async fn leader(&self) -> usize {
        let status = bounded(self.node().wait(|status| status.leader.is_some())).await.unwrap();
        self.nodes().position(|node| Some(node.id()) == status.leader).unwrap()
    }

    pub(crate) async fn change_access(&self, change: AccessChange) {
        self.node().propose(Command::Access(change)).await.unwrap();
    }

    /// Adds a principal whose token is its name. Commas separate the grants.
    pub(crate) async fn add_principal(&self, name: &str, grants: &str) {
        let token = Some(Hash::of(&[name.as_bytes()]));
        let grants = grants.split(',').map(|grant| grant.parse().unwrap()).collect();
        let principal = Principal { token, grants, key: None, expires_ms: None };
        self.change_access(AccessChange::Add { name: name.to_owned(), principal }).await;
    }

    pub(crate) async fn revoke(&self, name: &str) {
        self.change_access(AccessChange::Revoke { name: name.to_owned() }).await;
    }
}
