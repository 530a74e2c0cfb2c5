//! Tests that call the router directly, without sockets or TLS.

mod authorization;
mod batches;
mod config;
mod grpc;
mod http;
mod import;
mod limits;
mod links;
mod metrics;
mod panics;
mod revocation;
mod signatures;
mod start;
mod storage;
mod support;
mod tasks;

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{Method, Uri};
use axum::response::Response;
use quorate_api::access::Grant;
use quorate_machine::{AccessChange, Command, Hash, Principal, Registry};
use tempfile::TempDir;

use crate::auth::Caller;
use crate::config::ServerConfig;
use crate::middleware::{AllowedHosts, App};
use crate::net::connection::{Access, Connection};
use crate::server::{self, Listeners, RunningServer};
use crate::service::{RequestContext, Service};

/// A server whose clients must authenticate. The token of each principal is its name.
pub(crate) struct TestServer {
    pub(crate) service: Service,
    app: App,
    running: RunningServer,
    _directory: TempDir,
}

impl TestServer {
    /// Starts a single node with one principal for each grant, named `p0`, `p1` and so on.
    pub(crate) async fn start(grants: &[&str]) -> TestServer {
        let server = TestServer::with_registry(Registry::new()).await;
        for (number, grant) in grants.iter().enumerate() {
            server.add_principal(&format!("p{number}"), grant).await;
        }
        server
    }

    pub(crate) async fn with_registry(registry: Registry) -> TestServer {
        let mut config = ServerConfig::default();
        config.timeouts.election = Duration::from_millis(50);
        config.timeouts.heartbeat = Duration::from_millis(10);
        let server = TestServer::launch(config, Listeners::default(), registry).await;
        server.service.node.init_cluster().await.unwrap();
        server.service.node.ready().await.unwrap();
        server
    }

    async fn launch(
        mut config: ServerConfig,
        listeners: Listeners,
        registry: Registry,
    ) -> TestServer {
        let directory = tempfile::tempdir().unwrap();
        config.node.data_dir = directory.path().to_owned();
        config.listen.api = "127.0.0.1:0".to_owned();
        config.listen.peer = "127.0.0.1:0".to_owned();
        config.limits.segment_bytes = 4 << 20;
        config.timeouts.proposal = Duration::from_secs(60);
        let running = server::start(config.clone(), listeners, registry).await.unwrap();
        let service = running.service.clone();
        let app = App::new(&service, AllowedHosts::new(&config)).await;
        TestServer { service, app, running, _directory: directory }
    }

    async fn change_access(&self, change: AccessChange) {
        self.service.node.propose(Command::Access(change)).await.unwrap();
    }

    async fn add_principal(&self, name: &str, grant: &str) {
        let token = Some(Hash::of(&[name.as_bytes()]));
        let grants = vec![grant.parse().unwrap()];
        self.change_access(AccessChange::Add {
            name: name.to_owned(),
            principal: Principal { token, grants, key: None, expires_ms: None },
        })
        .await;
    }

    fn connection(&self) -> Arc<Connection> {
        Arc::new(Connection::new(Arc::clone(&self.service.memory), Access::Authenticated(None)))
    }

    /// The context of a request by an operator with a client certificate.
    pub(crate) fn context_of(&self, name: &str) -> RequestContext {
        let caller = Caller::new(name, vec![Grant::operator()], None);
        RequestContext::new(self.connection(), Some(caller), Method::POST, Uri::default())
    }

    async fn call(&self, request: Request) -> Response {
        self.app.handle(self.connection(), request).await
    }

    /// Sends a request, by default as JSON. Returns the status and the body.
    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (u16, String) {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if headers.iter().all(|(name, _)| *name != "content-type") {
            request = request.header("content-type", "application/json");
        }
        let response = self.call(request.body(Body::from(body.to_owned())).unwrap()).await;
        (response.status().as_u16(), text_of(response).await)
    }
}

async fn text_of(response: Response) -> String {
    String::from_utf8_lossy(&to_bytes(response.into_body(), usize::MAX).await.unwrap()).into_owned()
}
