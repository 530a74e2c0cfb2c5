//! Startup and shutdown.
//!
//! The server binds both sockets before the node opens its data, so nothing is written if a port is
//! in use. If the node fails, the server stops too.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use quorate::{Node, NodeError, NodeId, Peer};
use quorate_machine::{Limits, Registry};
use quorate_store::LsmStore;
use quorate_tls::Tls;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::auth::observed_registry;
use crate::backup;
use crate::config::{ConfigError, ServerConfig};
use crate::integration::Integrations;
use crate::middleware::{AllowedHosts, App};
use crate::net::accept::Acceptor;
use crate::net::connection_limit::connection_capacity;
use crate::service::{ApplyTime, Service, TaskObserver};
use crate::telemetry::export_proposal_traces;

/// Starts a Quorate node with its HTTP API. See the [crate documentation](crate)
/// for an example.
#[derive(Debug)]
pub struct Server;

/// Sockets that are already bound, to use instead of the listen addresses in the settings.
#[derive(Debug, Default)]
pub struct Listeners {
    /// The socket for clients.
    pub api: Option<TcpListener>,
    /// The socket for peers.
    pub peer: Option<TcpListener>,
}

/// A running server.
///
/// It runs until [`RunningServer::shutdown`] is called or its node fails. Dropping it stops the
/// server without waiting for open requests.
pub struct RunningServer {
    pub(crate) service: Service,
    api_address: SocketAddr,
    peer_address: SocketAddr,
    connections: TaskTracker,
    acceptor: JoinHandle<()>,
}

/// Why a server did not start. Each message says how to fix the problem.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// A socket could not be bound.
    #[error("cannot listen for {side} on {address}: {}", listen_hint(.source, .setting))]
    Listen {
        /// Whom the socket is for: `clients` or `peers`.
        side: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The setting that specifies the address.
        setting: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The node did not start. For example, its data directory is in use, not writable, corrupt, or
    /// belongs to another cluster.
    #[error("{0}")]
    Node(#[from] quorate::StartError),
}

impl Server {
    /// Starts a server without [`Integrations`] on the current tokio runtime.
    ///
    /// With `cluster.join`, an empty node is admitted by its cluster before this returns. Any other
    /// empty node waits for its cluster afterwards. To create a new one, call
    /// [`Node::init_cluster`] on [`RunningServer::node`], or send `POST /v1/cluster/init`.
    ///
    /// This raises the process's soft limit on open files to the hard limit.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: ServerConfig) -> Result<RunningServer, StartError> {
        Server::start_on(config, Listeners::default(), Integrations::default()).await
    }

    /// Like [`Server::start`], with sockets that are already bound, and with integrations.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_on(
        mut config: ServerConfig,
        listeners: Listeners,
        integrations: Integrations,
    ) -> Result<RunningServer, StartError> {
        config.limits.detect_memory();
        let cache = config.limits.cache_bytes();
        let table_cache = cache / 3;
        let store = LsmStore::new(cache - table_cache).with_tree_per_first_byte();
        let limits = Limits { max_timer_lag_ms: Some(1_000), ..Limits::default() };
        start(config, listeners, integrations, Registry::with_store(store, table_cache, limits))
            .await
    }
}

/// Reads the whole store of a stopped server, and returns its size in bytes. `directory` is `state` in
/// its data directory. Nothing is changed.
///
/// # Errors
/// Fails with [`io::ErrorKind::InvalidData`] if the store is damaged. The message names the files.
pub fn verify_store(directory: &Path) -> io::Result<u64> {
    LsmStore::verify(directory)
}

/// The future is boxed so that it is compiled here, not in every crate that starts a server.
pub(crate) fn start(
    config: ServerConfig,
    listeners: Listeners,
    integrations: Integrations,
    registry: Registry,
) -> futures_util::future::BoxFuture<'static, Result<RunningServer, StartError>> {
    Box::pin(async move {
        config.validate()?;
        integrations.check(&config)?;
        let tls = config.load_tls()?;
        let max_connections = connection_capacity(config.limits.max_connections)?;
        if tls.is_none() && config.listen.insecure {
            tracing::warn!(
                "connections are not encrypted, and anyone who can reach this node can change the cluster \
                 (listen.insecure)"
            );
        }
        let (api, api_address) = bind(
            listeners.api,
            "clients",
            &config.listen.api,
            "listen.api",
            tokio::net::TcpListener::from_std,
        )?;
        let (peer, peer_address) =
            bind(listeners.peer, "peers", &config.listen.peer, "listen.peer", Ok)?;
        let (mut registry, principals) = observed_registry(registry);
        let apply_time = ApplyTime::observe(&mut registry);
        let task_observer = TaskObserver::observe(&mut registry);
        let node = node_builder(&config, tls.clone(), peer_address, api_address)
            .listener(peer)
            .start(registry)
            .await?;

        let service =
            Service::start(node, principals, apply_time, task_observer, &config, integrations);
        spawn_background_tasks(&service, &config, tls.as_ref());
        let app = App::new(&service, AllowedHosts::new(&config));
        let connections = TaskTracker::new();
        let acceptor = tokio::spawn(Acceptor::new(service.clone(), app, tls).run(
            api,
            max_connections,
            connections.clone(),
        ));
        tracing::info!(node = service.node.id().get(), api = %api_address, peer = %peer_address, "server started");
        if service.node.cluster_id().is_none() {
            tracing::info!(
                "waiting for this node's cluster. If the cluster is new, start all initial members \
                 and run `quorate cluster init`"
            );
        }
        Ok(RunningServer { service, api_address, peer_address, connections, acceptor })
    })
}

impl RunningServer {
    /// The address on which the server listens for clients.
    pub fn api_address(&self) -> SocketAddr {
        self.api_address
    }

    /// The address on which the node listens for its peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// The node that this server runs.
    pub fn node(&self) -> &Node<Registry> {
        &self.service.node
    }

    /// Waits until the node has stopped or failed, and returns the reason.
    pub async fn failed(&self) -> NodeError {
        self.node().stopped().await.err().unwrap_or(NodeError::Stopped)
    }

    /// Announces a shutdown, and gives load balancers `timeouts.drain` to notice it. From now on
    /// `/readyz` fails, while all other requests are served as usual.
    ///
    /// Returns early if the node fails. Call [`RunningServer::shutdown`] next; to shorten the wait,
    /// drop the future.
    pub async fn drain(&self) {
        let period = self.service.timeouts.drain;
        self.service.draining.cancel();
        tracing::info!(?period, "draining before shutdown; another signal ends the wait");
        let _ = tokio::time::timeout(period, self.failed()).await;
    }

    /// Stops the server gracefully, and returns when the data directory is free. Behind a load
    /// balancer, call [`RunningServer::drain`] first.
    ///
    /// 1. The server stops accepting connections, and ends the requests that wait or stream.
    /// 2. A leader transfers its leadership, which takes at most an election timeout.
    /// 3. Open requests finish, for at most `timeouts.shutdown`.
    /// 4. The node completes its writes and stops.
    pub async fn shutdown(self) {
        self.service.stopping.cancel();
        self.node().resign().await;
        self.shutdown_with_all().await;
    }

    /// Like [`RunningServer::shutdown`], but without transferring the leadership. Use it when the
    /// whole cluster is stopping.
    pub async fn shutdown_with_all(mut self) {
        self.service.stopping.cancel();
        let _ = (&mut self.acceptor).await;
        self.connections.close();
        if tokio::time::timeout(self.service.timeouts.shutdown, self.connections.wait())
            .await
            .is_err()
        {
            tracing::warn!(
                open = self.connections.len(),
                "open requests did not finish in time; stopping anyway"
            );
        }
        // A failure of the node has already been logged.
        let _ = self.node().shutdown_now().await;
        tracing::info!("server stopped");
    }
}

impl std::fmt::Debug for RunningServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningServer")
            .field("api_address", &self.api_address)
            .field("peer_address", &self.peer_address)
            .finish_non_exhaustive()
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.service.stopping.cancel();
    }
}

fn node_builder(
    config: &ServerConfig,
    tls: Option<Tls>,
    peer_address: SocketAddr,
    api_address: SocketAddr,
) -> quorate::NodeBuilder<Registry> {
    let advertised = config.advertised_peer(peer_address);
    if advertised.is_none() && config.cluster.members.is_empty() {
        tracing::warn!(listen = %peer_address, "other nodes cannot connect to this node: set advertise.peer");
    }
    // The settings have been validated, so every id is in range, and one of the lists is empty.
    let members =
        config.cluster.members.iter().map(|it| Peer::from((NodeId::new(it.id), &it.peer)));
    let mut builder = Node::builder(&config.node.data_dir)
        .cluster_token(config.cluster.token.clone())
        .peers(members.chain(config.cluster.join.iter().map(Peer::from)))
        .init(false)
        .config(config.node_config());
    if let Some(id) = config.given_id() {
        builder = builder.id(NodeId::new(id));
    }
    if let Some(address) = config.advertised_api(api_address) {
        builder = builder.api_address(address);
    }
    if let Some(address) = advertised {
        builder = builder.address(address);
    }
    if let Some(tls) = tls {
        builder = builder.tls(tls);
    }
    for name in &config.node.skip {
        tracing::warn!(name, "`node.skip` names an entry; all nodes need the same setting");
        builder = builder.skip_entry(name);
    }
    builder
}

fn spawn_background_tasks(service: &Service, config: &ServerConfig, tls: Option<&Tls>) {
    tokio::spawn(export_proposal_traces(service.node.traces()));
    if let Some(url) = &config.backup.url {
        // The settings have been validated, so every name parses.
        let skipped = config.node.skip.iter().filter_map(|name| name.parse().ok()).collect();
        service.spawn(backup::run(service.clone(), url.clone(), config.backup.clone(), skipped));
    }
    let handle = service.clone();
    if tls.is_some() {
        service.spawn(async move { handle.auth.warn_if_unrestricted().await });
    } else {
        service.spawn(async move { handle.auth.warn_if_tokens_are_ignored().await });
    }
    let handle = service.clone();
    service.spawn(async move {
        if let Err(cause) = handle.node.stopped().await {
            tracing::error!(%cause, "the node has failed, so the server is stopping");
        }
        handle.stopping.cancel();
    });
}

fn bind<T>(
    bound: Option<TcpListener>,
    side: &'static str,
    address: &str,
    setting: &'static str,
    convert: fn(TcpListener) -> io::Result<T>,
) -> Result<(T, SocketAddr), StartError> {
    let listen = || {
        let listener = bound.map_or_else(|| quorate::bind_listener(address), Ok)?;
        // The kernel caps this. With the default backlog of 128, a burst of clients would have to
        // wait a second for a TCP retransmission.
        socket2::SockRef::from(&listener).listen(i32::MAX)?;
        listener.set_nonblocking(true)?;
        let local_address = listener.local_addr()?;
        Ok((convert(listener)?, local_address))
    };
    listen().map_err(|source| StartError::Listen {
        side,
        address: address.to_owned(),
        setting,
        source,
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "`ErrorKind` is non-exhaustive")]
fn listen_hint(error: &io::Error, setting: &str) -> String {
    let cause = match error.kind() {
        io::ErrorKind::AddrInUse => "the port is in use, perhaps by another node".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this host has no such address".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "permission denied (ports below 1024 are privileged)".to_owned()
        }
        _ => error.to_string(),
    };
    let variable = setting.to_ascii_uppercase().replace('.', "__");
    format!("{cause}; choose another address with {setting} (QUORATE_{variable})")
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    /// Regression test: the listen backlog was 128.
    #[test]
    #[ignore = "needs a kernel that allows a listen backlog of 300 (net.core.somaxconn)"]
    fn many_connections_can_wait_to_be_accepted() {
        let (_listener, address) =
            super::bind(None, "clients", "127.0.0.1:0", "listen.api", Ok).unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(10));
        (0..300)
            .map(connect)
            .collect::<Result<Vec<_>, _>>()
            .expect("the backlog holds all connections");
    }
}
