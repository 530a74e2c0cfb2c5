//! What the middleware needs to know about each route.
//!
//! The table is derived from the OpenAPI document, so it cannot disagree with it, and a new
//! operation needs no entry here.

use std::collections::HashMap;
use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::Method;

use crate::http::NDJSON;
use crate::http::openapi::{OPERATIONS, Operation};

#[derive(Debug)]
pub(super) struct Route {
    /// The path pattern, which labels metrics and spans.
    pub(super) path: &'static str,
    pub(super) kind: RouteKind,
    /// Needs no credentials.
    pub(super) is_public: bool,
    /// A health probe.
    pub(super) is_probe: bool,
    /// Has no side effects.
    pub(super) is_read: bool,
    /// Is served even while the node waits for an upgrade.
    pub(super) needs_no_state: bool,
}

#[derive(Debug)]
pub(super) enum RouteKind {
    Operation {
        /// The accepted query parameters. `None` if the query is ignored.
        parameters: Option<Vec<&'static str>>,
        body: BodyKind,
    },
    /// An unknown path, or a method that the path does not support.
    Unmatched,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) enum BodyKind {
    None,
    Buffered,
    /// The handler reads the body and enforces the limits itself.
    Streamed,
}

/// The routes of one path.
struct PathRoutes {
    by_method: Vec<(Method, Route)>,
    other_methods: Route,
}

/// axum uses `matchit` too, and has the same patterns, so both select the same route.
static ROUTES: LazyLock<matchit::Router<PathRoutes>> = LazyLock::new(|| {
    let mut routes = HashMap::new();
    for operation in &*OPERATIONS {
        let route = Route::of(operation);
        let empty =
            PathRoutes { by_method: Vec::new(), other_methods: Route::unmatched(route.path) };
        routes.entry(route.path).or_insert(empty).by_method.push((operation.method.clone(), route));
    }
    let mut router = matchit::Router::new();
    for (path, routes) in routes {
        router.insert(path, routes).expect("axum has accepted the same patterns");
    }
    router
});

/// The paths through which an operator diagnoses and begins an upgrade.
const WITHOUT_STATE: [&str; 4] =
    ["/metrics", "/v1/cluster", "/v1/cluster/findings", "/v1/cluster/upgrade"];

static UNMATCHED: Route = Route::unmatched("unmatched");

impl Route {
    /// Looks up the route to which the router will pass a request.
    pub(super) fn find(request: &Request) -> &'static Route {
        let Ok(matchit::Match { value: routes, .. }) = ROUTES.at(request.uri().path()) else {
            return &UNMATCHED;
        };
        let method = if request.method() == Method::HEAD { &Method::GET } else { request.method() };
        let found = routes.by_method.iter().find(|(candidate, _)| candidate == method);
        found.map_or(&routes.other_methods, |(_, route)| route)
    }

    fn of(operation: &'static Operation) -> Route {
        let body = match operation.media_type() {
            None => BodyKind::None,
            Some(NDJSON) => BodyKind::Streamed,
            Some(_) => BodyKind::Buffered,
        };
        let parameters =
            (!operation.has_tag("console")).then(|| operation.query_parameters().collect());
        Route {
            path: operation.path,
            kind: RouteKind::Operation { parameters, body },
            is_public: operation.is_public(),
            is_probe: operation.has_tag("probes"),
            is_read: operation.is_read(),
            needs_no_state: operation.is_public() || WITHOUT_STATE.contains(&operation.path),
        }
    }

    const fn unmatched(path: &'static str) -> Route {
        Route {
            path,
            kind: RouteKind::Unmatched,
            is_public: false,
            is_probe: false,
            is_read: true,
            needs_no_state: true,
        }
    }
}
