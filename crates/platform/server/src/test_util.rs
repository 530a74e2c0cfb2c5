//! A throw-away cluster for tests.

use std::io;
use std::net::TcpListener;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_client::{Client, ClientConfig};
use tempfile::TempDir;

use crate::config::{MemberSettings, ServerConfig};
use crate::integration::Integrations;
use crate::server::{Listeners, RunningServer, Server};

/// Generous, because tests run on busy hosts.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of real servers in this process, with its data in a temporary directory. Dropping it
/// stops the servers and removes the data. Requires the `test-util` feature.
///
/// The servers run on the Tokio runtime that starts them, and only their own clients reach them.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = quorate_server::TestCluster::start().await?;
/// let created = cluster.client().create("lifecycle", ()).await?;
/// assert_eq!(created.state, "Init");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TestCluster {
    config: ClientConfig,
    client: Client,
    _servers: Servers,
}

/// The settings of a [`TestCluster`].
#[derive(Clone, Debug)]
#[must_use = "call `start` to get a cluster"]
pub struct TestClusterBuilder {
    nodes: u8,
    test_clock: Option<String>,
}

#[derive(Debug)]
struct Servers {
    running: Vec<RunningServer>,
    directory: TempDir,
}

impl TestCluster {
    /// Starts a cluster of one node, and returns when it is ready.
    ///
    /// # Errors
    ///
    /// See [`TestClusterBuilder::start`].
    pub async fn start() -> io::Result<TestCluster> {
        TestCluster::builder().start().await
    }

    /// Returns the default settings.
    pub fn builder() -> TestClusterBuilder {
        TestClusterBuilder { nodes: 1, test_clock: None }
    }

    /// A client for the cluster.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The configuration of that client, from which you can make others.
    pub fn config(&self) -> ClientConfig {
        self.config.clone()
    }
}

impl TestClusterBuilder {
    /// Sets the number of nodes, from 1 (the default) to 9.
    pub fn nodes(mut self, nodes: u8) -> Self {
        self.nodes = nodes;
        self
    }

    /// Gives the cluster a clock that stands still until [`Client::test_clock`] advances it. `start`
    /// is a time in RFC 3339, such as `2030-01-31T09:00:00Z`, or `now`.
    pub fn test_clock(mut self, start: impl Into<String>) -> Self {
        self.test_clock = Some(start.into());
        self
    }

    /// Starts the cluster, and returns when it is ready.
    ///
    /// # Errors
    ///
    /// Fails if a setting of this builder is invalid, or a server does not start.
    pub async fn start(self) -> io::Result<TestCluster> {
        if !(1..=9).contains(&self.nodes) {
            return Err(io::Error::other("a test cluster has 1 to 9 nodes"));
        }
        let test_clock_start_ms = self.test_clock.as_deref().map(parse_start).transpose()?;
        let mut members = Vec::new();
        let mut sockets = Vec::new();
        for id in 1..=self.nodes.into() {
            let socket = TcpListener::bind("127.0.0.1:0")?;
            members.push(MemberSettings { id, peer: socket.local_addr()?.to_string(), api: None });
            sockets.push((id, socket));
        }
        let directory = tempfile::Builder::new().prefix("quorate-test-").tempdir()?;
        let mut servers = Servers { running: Vec::new(), directory };
        for (id, socket) in sockets {
            let mut config = ServerConfig::embedded(servers.directory.path().join(id.to_string()));
            config.node.id = id;
            config.cluster.members = members.clone();
            config.test_clock_start_ms = test_clock_start_ms;
            let listeners = Listeners { api: None, peer: Some(socket) };
            let server = Server::start_on(config, listeners, Integrations::default()).await;
            servers.running.push(server.map_err(io::Error::other)?);
        }

        let first = servers.running[0].node();
        first.init_cluster().await.map_err(io::Error::other)?;
        let mut endpoints = Vec::new();
        for server in &servers.running {
            server.node().ready().await.map_err(io::Error::other)?;
            endpoints.extend(server.client_config().endpoints);
        }
        // The clock can only start before the first definition is applied.
        while self.test_clock.is_some() && first.wait_for(|it| it.test_time_ms()).await.is_err() {
            first.ready().await.map_err(io::Error::other)?;
        }
        let config = ClientConfig::new(endpoints).with_retry_timeout(CALL_TIMEOUT);
        let client = Client::new(config.clone()).map_err(io::Error::other)?;
        Ok(TestCluster { config, client, _servers: servers })
    }
}

/// Parses the start of a test clock, as Unix time in milliseconds. The rules of time zones end with
/// 2199, and a much earlier start is probably a typing error.
fn parse_start(text: &str) -> io::Result<u64> {
    let years = 1_577_836_800_000..7_258_118_400_000;
    let time = if text == "now" { Ok(SystemTime::now()) } else { humantime::parse_rfc3339(text) };
    let since_epoch = time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let time_ms = since_epoch.and_then(|it| u64::try_from(it.as_millis()).ok());
    time_ms.filter(|time_ms| years.contains(time_ms)).ok_or_else(|| {
        io::Error::other("a test clock must start `now`, or at a UTC time from 2020 to 2199")
    })
}

impl Drop for Servers {
    /// Stops the nodes before their directory is removed. They need nothing from the caller's
    /// runtime for that, so this may block it.
    fn drop(&mut self) {
        for server in self.running.drain(..) {
            server.service.supervisor.stopping.cancel();
            let _ = futures_executor::block_on(tokio::task::unconstrained(
                server.node().shutdown_now(),
            ));
        }
    }
}
