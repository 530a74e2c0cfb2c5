//! The server: a node with its HTTP interface.
//!
//! **Start**: the server binds both sockets, so that nothing is written if a port is in use. Then the node opens its data and joins the cluster. Then the
//! server accepts connections.
//!
//! **Stop**: every step has a time limit.
//! 1. The server accepts no more connections, and ends the requests that wait or stream.
//! 2. If the node is the leader, it hands the leadership over (at most an election timeout), so that clients do not wait for an election.
//! 3. Open requests are finished (at most `timeouts.shutdown`) while the node still runs, so that every request gets its answer.
//! 4. The node finishes its writes and stops. The data directory is free again.
//!
//! If the node fails (a broken disk, a bug), the server stops too. [`RunningServer::failed`] returns the reason.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;

use quorate::{Node, NodeError, NodeId};
use quorate_machine::Registry;
use quorate_tls::Tls;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::accept::accept;
use crate::access::tell_if_open;
use crate::app::App;
use crate::config::{ConfigError, ServerConfig};
use crate::connection_limit::fit_to_open_files;
use crate::task::boxed;
use crate::{discovery, webhooks};

/// The entry point of this crate: call `Server::start` to run a Quorate node with its HTTP API.
pub struct Server;

/// Sockets that are already bound. The server uses them instead of the listen addresses in the settings.
#[derive(Debug, Default)]
pub struct Listeners {
    /// The listening socket for clients.
    pub api: Option<TcpListener>,
    /// The listening socket for peers.
    pub peer: Option<TcpListener>,
}

/// A running server. It stops with [`RunningServer::shutdown`], or if its node fails. If it is dropped, it stops without finishing requests.
pub struct RunningServer {
    node: Node<Registry>,
    api_address: SocketAddr,
    peer_address: SocketAddr,
    stopping: CancellationToken,
    connections: TaskTracker,
    acceptor: JoinHandle<()>,
    patience: std::time::Duration,
}

/// The reason why a server does not start. Every message has advice for the user.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// The server cannot listen on an address.
    #[error("cannot listen for {side} on {address}: {}", listen_help(.source, .setting))]
    Listen {
        /// The purpose of the socket: `clients` or `peers`.
        side: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The name of the setting that specifies the socket's listen address.
        setting: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The node does not start. For example, its data directory is in use, not writable, damaged, or belongs to another cluster.
    #[error("{0}")]
    Node(#[from] quorate::StartError),
}

impl Server {
    /// Starts a server with these settings. Must be called within a tokio runtime. Raises the process's soft limit on open files to the hard limit.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: ServerConfig) -> Result<RunningServer, StartError> {
        Server::start_on(config, Listeners::default()).await
    }

    /// Starts a server on bound sockets.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_on(
        config: ServerConfig,
        listeners: Listeners,
    ) -> Pin<Box<dyn Future<Output = Result<RunningServer, StartError>> + Send>> {
        // Rust compiles an unboxed future in the crate that awaits it. With the box, the server is compiled once in this crate, and not again in
        // each program and test that starts a server.
        Box::pin(Server::start_tasks(config, listeners))
    }

    /// Checks the settings, starts the node, and starts the tasks that serve clients.
    async fn start_tasks(
        mut config: ServerConfig,
        listeners: Listeners,
    ) -> Result<RunningServer, StartError> {
        config.validate()?;
        if config.joined()?.is_none() && config.cluster.join.is_some() {
            let message = "this node has not been added to the cluster yet; run `quorate server --join`";
            return Err(ConfigError::new("cluster.join", message).into());
        }
        let tls = config.load_tls()?;
        let max_connections = fit_to_open_files(config.limits.max_connections).map_err(ConfigError::other)?;
        if tls.is_none() && config.listen.insecure {
            tracing::warn!(
                "connections are not encrypted, and anyone who reaches this node can change the cluster (listen.insecure)"
            );
        }
        let (api, api_address) = bound(listeners.api, "clients", &config.listen.api, "listen.api")?;
        let (peer, peer_address) = bound(listeners.peer, "peers", &config.listen.peer, "listen.peer")?;
        let node = start_node(&config, tls.clone(), peer, peer_address, api_address).await?;
        let listener = tokio::net::TcpListener::from_std(api).map_err(|source| StartError::Listen {
            side: "clients",
            address: api_address.to_string(),
            setting: "listen.api",
            source,
        })?;
        let app = App::new(node.clone(), &config);
        tokio::spawn(crate::telemetry::export_proposal_traces(node.traces()));
        let (stopping, connections) = (app.stopping.clone(), TaskTracker::new());
        let deliveries = (webhooks::run(app.clone()), stopping.clone());
        tokio::spawn(boxed(async move {
            deliveries.1.run_until_cancelled(deliveries.0).await;
        }));
        if let Some(seed) = config.cluster.join.clone() {
            let discovery = discovery::run(node.clone(), seed, tls.clone());
            let discovery = stopping.clone().run_until_cancelled_owned(discovery);
            tokio::spawn(boxed(async move {
                discovery.await;
            }));
        }
        if tls.is_some() {
            let (app, stopping) = (app.clone(), stopping.clone());
            connections.spawn(boxed(async move {
                stopping.run_until_cancelled(tell_if_open(app)).await;
            }));
        }
        let acceptor = tokio::spawn(boxed(accept(listener, tls, app, max_connections, connections.clone())));
        stop_with_the_node(&node, &stopping);
        tracing::info!(node = config.node.id, api = %api_address, peer = %peer_address, "server started");
        let patience = config.timeouts.shutdown;
        Ok(RunningServer { node, api_address, peer_address, stopping, connections, acceptor, patience })
    }
}

impl RunningServer {
    /// The address on which the server listens for clients.
    pub fn api_address(&self) -> SocketAddr {
        self.api_address
    }

    /// The address on which the node listens for the other nodes.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// The Raft node that this server runs.
    pub fn node(&self) -> &Node<Registry> {
        &self.node
    }

    /// Waits until the node has stopped or failed. Returns the reason.
    pub async fn failed(&self) -> NodeError {
        self.node.stopped().await.err().unwrap_or(NodeError::Stopped)
    }

    /// Stops the server gracefully: hands the leadership over, finishes open requests and stops the node. Returns when the data directory is free.
    pub async fn shutdown(self) {
        self.stopping.cancel();
        self.node.resign().await;
        self.finish().await;
    }

    /// Stops the server without handing the leadership over, because all other servers of the cluster stop too.
    pub async fn shutdown_with_all(self) {
        self.finish().await;
    }

    async fn finish(mut self) {
        self.stopping.cancel();
        let _ = (&mut self.acceptor).await;
        self.connections.close();
        if tokio::time::timeout(self.patience, self.connections.wait()).await.is_err() {
            tracing::warn!(
                open = self.connections.len(),
                "open requests did not end in time; the node stops anyway"
            );
        }
        // The node logs its own failure.
        let _ = self.node.shutdown_now().await;
        tracing::info!("server stopped");
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}

async fn start_node(
    config: &ServerConfig,
    tls: Option<Tls>,
    listener: TcpListener,
    peer_address: SocketAddr,
    api_address: SocketAddr,
) -> Result<Node<Registry>, StartError> {
    let mut members: Vec<(u64, String)> =
        config.cluster.members.iter().map(|member| (member.id, member.peer.clone())).collect();
    if members.is_empty() && config.joined_cluster().is_none() {
        let told = config.advertised_peer(peer_address).unwrap_or_else(|| {
            tracing::warn!(
                listens = %peer_address,
                "other nodes cannot connect to this node: set advertise.peer to an address that they can use"
            );
            peer_address.to_string()
        });
        members.push((config.node.id, told));
    }
    let told = config.advertised_api(api_address).unwrap_or_default();
    let builder = Node::builder(&config.node.data_dir)
        .id(NodeId::new(config.node.id))
        .cluster_token(config.cluster.token.clone())
        .listener(listener)
        .peers(members.into_iter().map(|(id, address)| (NodeId::new(id), address)))
        .api_address(told)
        .config(config.node_config());
    let builder = match config.joined_cluster() {
        Some(cluster) => builder.join(cluster),
        None => builder,
    };
    let builder = match config.advertised_peer(peer_address) {
        Some(address) => builder.advertise(address),
        None => builder,
    };
    let builder = match tls {
        Some(tls) => builder.tls(tls),
        None => builder,
    };
    Ok(builder.start(Registry::new()).await?)
}

/// Stops the server if the node fails.
fn stop_with_the_node(node: &Node<Registry>, stopping: &CancellationToken) {
    let (node, stopping) = (node.clone(), stopping.clone());
    tokio::spawn(boxed(async move {
        tokio::select! {
            () = stopping.cancelled() => {}
            result = node.stopped() => {
                let cause = result.err().unwrap_or(NodeError::Stopped);
                tracing::error!(%cause, "the node has stopped, so the server stops");
                stopping.cancel();
            }
        }
    }));
}

fn bound(
    given: Option<TcpListener>,
    side: &'static str,
    address: &str,
    setting: &'static str,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let listen = || {
        let listener = match given {
            Some(listener) => listener,
            None => quorate::bind_listener(address)?,
        };
        // Ask for the largest listen backlog; the kernel caps the value. With the default of 128, further clients that connect at the same moment
        // would wait a second for a TCP retransmission.
        socket2::SockRef::from(&listener).listen(i32::MAX)?;
        listener.set_nonblocking(true)?;
        let bound = listener.local_addr()?;
        Ok((listener, bound))
    };
    listen().map_err(|source| StartError::Listen { side, address: address.to_owned(), setting, source })
}

fn listen_help(error: &io::Error, setting: &str) -> String {
    let variable = setting.to_ascii_uppercase().replace('.', "__");
    let choose = format!("choose another address with {setting} (QUORATE_{variable})");
    let kind = error.kind();
    if kind == io::ErrorKind::AddrInUse {
        format!("another program uses this port, perhaps another node; stop it, or {choose}")
    } else if kind == io::ErrorKind::AddrNotAvailable {
        format!("this machine has no such address; {choose}")
    } else if kind == io::ErrorKind::PermissionDenied {
        format!("no permission (ports below 1024 need special rights); {choose}")
    } else {
        format!("{error}; {choose}")
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    /// Regression test: the listen backlog was 128. If more clients connected at once, they had to wait for a TCP retransmission.
    #[test]
    #[ignore = "needs a kernel that allows a listen backlog of 300 (net.core.somaxconn)"]
    fn many_connections_can_wait_to_be_accepted() {
        let (_listener, address) = super::bound(None, "clients", "127.0.0.1:0", "listen.api").unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(10));
        (0..300).map(connect).collect::<Result<Vec<_>, _>>().expect("the queue holds all connections");
    }
}
