//! Requests that go straight to the router. They must authenticate as if they had come over TLS.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{Method, Uri};
use axum::response::Response;
use quorate_api::access::Grant;

use super::Cluster;
use crate::auth::Caller;
use crate::middleware::{AllowedHosts, App};
use crate::net::connection::{Access, Connection};
use crate::service::RequestContext;

impl Cluster {
    pub(crate) fn connection(&self) -> Arc<Connection> {
        Arc::new(Connection::new(
            Arc::clone(&self.service().shares.memory),
            Access::Authenticated(None),
        ))
    }

    /// The context of a request by an operator with a client certificate.
    pub(crate) fn context_of(&self, name: &str) -> RequestContext {
        let caller = Caller::new(name, vec![Grant::operator()], None);
        RequestContext::new(self.connection(), Some(caller), Method::POST, Uri::default())
    }

    pub(crate) async fn call(&self, request: Request) -> Response {
        let new_router = async || App::new(self.service(), AllowedHosts::new(&self.configs[0]));
        self.router.get_or_init(new_router).await.handle(self.connection(), request).await
    }

    /// Sends a request, by default as JSON. Returns the status and the body.
    pub(crate) async fn send(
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

pub(crate) async fn text_of(response: Response) -> String {
    String::from_utf8_lossy(&to_bytes(response.into_body(), usize::MAX).await.unwrap()).into_owned()
}
