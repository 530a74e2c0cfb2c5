//! Startup and shutdown.
//!
//! The server binds both sockets before the node opens its data, so nothing is written if a port is
//! in use. If the node fails, the server stops too.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::error::InitError;
use quorate::{Node, NodeError, NodeId, Peer};
use quorate_client::{Client, ClientConfig, Endpoint};
use quorate_machine::{Limits, Registry};
use quorate_store::LsmStore;
use quorate_tls::Tls;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::accept::Acceptor;
use crate::config::{ConfigError, EMBEDDED_MEMORY_BYTES, ServerConfig};
use crate::integration::Integrations;
use crate::middleware::{AllowedHosts, App};
use crate::net::connection_limit::connection_capacity;
use crate::service::{Observers, Service};

/// How many connections of clients in this process can wait to be accepted before `send` waits.
const IN_PROCESS_BACKLOG: usize = 128;
/// How long a call of [`RunningServer::client`] keeps trying, as with `Client::from_env`.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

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
/// server in the background, without waiting for open requests. Its clients do not keep it running.
pub struct RunningServer {
    pub(crate) service: Service,
    api_address: Option<SocketAddr>,
    peer_address: SocketAddr,
    client: Client,
    /// The accept loops and their connections.
    connections: TaskTracker,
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
    /// [`Server::open`] could not form its cluster of one node.
    #[error("{0}")]
    Init(#[from] InitError),
    /// [`Server::open`] has found data of an earlier release that it cannot take over exactly. Nothing
    /// was changed.
    #[error("cannot upgrade the data: {0}")]
    Upgrade(String),
    /// The node failed before it was ready.
    #[error("{0}")]
    Failed(#[from] NodeError),
}

impl Server {
    /// Starts a cluster of one node with [`ServerConfig::embedded`], and returns when it is ready.
    /// The directory is created if it does not exist.
    ///
    /// # Errors
    /// See [`StartError`]. It also fails if the data belongs to a cluster with other members.
    pub async fn open(data_dir: impl Into<PathBuf>) -> Result<RunningServer, StartError> {
        let server = Server::start(ServerConfig::embedded(data_dir)).await?;
        let node = server.node();
        if node.cluster_id().is_none() {
            node.init_cluster().await?;
        }
        if let Err(wait) = node.upgrade_begun().await {
            server.shutdown_with_all().await;
            return Err(StartError::Upgrade(format!(
                "{wait}. In this program, that is `Client::begin_upgrade` after `Server::start`"
            )));
        }
        tokio::select! {
            biased;
            Ok(_) = node.wait(|status| !status.peers.is_empty()) => {
                server.shutdown_with_all().await;
                let message = "the cluster has other members; start the node with `Server::start`";
                Err(ConfigError::new("node.data_dir", message).into())
            }
            ready = node.ready() => Ok(ready.map(|()| server)?),
        }
    }

    /// Starts a server without [`Integrations`] on the current tokio runtime.
    ///
    /// With `cluster.join`, an empty node is admitted by its cluster before this returns. Any other
    /// empty node waits for its cluster afterwards. To create a new one, call
    /// [`Node::init_cluster`] on [`RunningServer::node`], or send `POST /v1/cluster/init`.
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
        config.limits.memory.get_or_insert(EMBEDDED_MEMORY_BYTES);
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
        if tls.is_none() && config.listen.insecure {
            tracing::warn!(
                "connections are not encrypted, and anyone who can reach this node can change the cluster \
                 (listen.insecure)"
            );
        }
        let mut api = None;
        let mut api_address = None;
        if config.listen.has_api() || listeners.api.is_some() {
            let max_connections = connection_capacity(config.limits.max_connections)?;
            let (listener, address) = bind(
                listeners.api,
                "clients",
                &config.listen.api,
                "listen.api",
                tokio::net::TcpListener::from_std,
            )?;
            api = Some((listener, max_connections));
            api_address = Some(address);
        }
        let (peer, peer_address) =
            bind(listeners.peer, "peers", &config.listen.peer, "listen.peer", Ok)?;
        let (registry, observers) = Observers::of(registry);
        let node = node_builder(&config, tls.clone(), peer_address, api_address)
            .listener(peer)
            .start(registry)
            .await?;

        let service = Service::start(node, observers, &config, integrations);
        spawn_monitors(&service, tls.is_some());
        let acceptor =
            |hosts| Acceptor::new(service.clone(), App::new(&service, hosts), tls.clone());
        let connections = TaskTracker::new();
        let id = service.node.id().get();
        if let Some((listener, max_connections)) = api {
            let acceptor = acceptor(AllowedHosts::new(&config));
            let accept = acceptor.run(listener, max_connections, connections.clone());
            service.supervisor.spawn_through_shutdown("accept", connections.track_future(accept));
        }
        let (sender, pipes) = mpsc::channel(IN_PROCESS_BACKLOG);
        let endpoint = Endpoint::in_process(id, sender);
        let acceptor = acceptor(AllowedHosts::new(&config).with(endpoint.authority()));
        let accept = acceptor.run_in_process(pipes, connections.clone());
        service.supervisor.spawn_through_shutdown("accept", connections.track_future(accept));
        let client = Client::new(client_config(vec![endpoint])).expect("it has an endpoint");
        let api = api_address.map(tracing::field::display);
        tracing::info!(node = id, api, peer = %peer_address, "server started");
        if service.node.cluster_id().is_none() {
            tracing::info!(
                "waiting for this node's cluster. If the cluster is new, start all initial members \
                 and run `quorate cluster init`"
            );
        }
        Ok(RunningServer { service, api_address, peer_address, client, connections })
    })
}

fn client_config(endpoints: Vec<Endpoint>) -> ClientConfig {
    ClientConfig::new(endpoints).with_retry_timeout(CALL_TIMEOUT)
}

impl RunningServer {
    /// A client that reaches this server without a socket, and has the operator role.
    ///
    /// A call keeps trying for 30 s. Once the server has stopped, calls, waits, watches and workers
    /// end with [`Unavailable`](quorate_client::ErrorKind::Unavailable), without retrying.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The configuration of [`client`](Self::client), from which you can make others. If the server
    /// has certificates, a client with a token has only the roles of that token.
    pub fn client_config(&self) -> ClientConfig {
        client_config(self.client.endpoints().to_vec())
    }

    /// The address on which the server listens for clients. `None` if `listen.api` is `off`.
    pub fn api_address(&self) -> Option<SocketAddr> {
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

    /// Waits until the node has stopped or failed, or a background task of the server has panicked.
    /// Returns the reason.
    pub async fn failed(&self) -> NodeError {
        tokio::select! {
            biased;
            stopped = self.node().stopped() => stopped.err().unwrap_or(NodeError::Stopped),
            failure = self.service.supervisor.failed() => failure,
        }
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
    /// 4. The node takes a checkpoint, for at most as long again, and stops.
    pub async fn shutdown(self) {
        self.service.supervisor.stopping.cancel();
        self.node().resign().await;
        self.shutdown_with_all().await;
    }

    /// Like [`RunningServer::shutdown`], but without transferring the leadership. Use it when the
    /// whole cluster is stopping.
    pub async fn shutdown_with_all(self) {
        self.service.supervisor.stopping.cancel();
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
        // The checkpoint spares the next start a replay. A failure of either call is already logged.
        if self.node().upgrade_wait().is_none() {
            let _ =
                tokio::time::timeout(self.service.timeouts.shutdown, self.node().snapshot()).await;
        }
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
        self.service.supervisor.stopping.cancel();
    }
}

fn node_builder(
    config: &ServerConfig,
    tls: Option<Tls>,
    peer_address: SocketAddr,
    api_address: Option<SocketAddr>,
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
    if let Some(address) = api_address.and_then(|bound| config.advertised_api(bound)) {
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

/// Starts the tasks that only watch the server. Those that serve requests belong to the service.
fn spawn_monitors(service: &Service, has_tls: bool) {
    let handle = service.clone();
    service.supervisor.spawn("access warnings", async move {
        if has_tls {
            handle.auth.warn_if_unrestricted().await;
        } else {
            handle.auth.warn_if_tokens_are_ignored().await;
        }
    });
    let handle = service.clone();
    service.supervisor.spawn("node monitor", async move {
        if let Err(cause) = handle.node.stopped().await {
            tracing::error!(%cause, "the node has failed, so the server is stopping");
        }
        handle.supervisor.stopping.cancel();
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
        let listener = bound.map_or_else(|| quorate::internal::bind_listener(address), Ok)?;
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
