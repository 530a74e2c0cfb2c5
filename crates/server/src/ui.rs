//! The web console at `/ui/`, which shows the cluster and its machines. Its files contain no secrets and need no authentication; the page calls the
//! HTTP interface with the rights of its user.

use axum_core::response::{IntoResponse, Response};
use hyper::http::{HeaderValue, StatusCode, header};
use quorate_api::access::Access;
use quorate_api::problem::ProblemCode;

use crate::app::App;
use crate::call::Call;
use crate::problem::{Failure, json};

/// `GET /ui`: redirects to `/ui/`, because the relative URLs on the page need the trailing slash.
pub(crate) async fn redirect(_: App, _: Call) -> Result<Response, Failure> {
    Ok((StatusCode::PERMANENT_REDIRECT, [(header::LOCATION, "/ui/")]).into_response())
}

/// `GET /ui/`: the HTML page of the web console.
pub(crate) async fn page(_: App, _: Call) -> Result<Response, Failure> {
    Ok(console_file("index.html"))
}

/// `GET /ui/{file}`: the scripts and the style sheet of the web console.
pub(crate) async fn part(_: App, call: Call) -> Result<Response, Failure> {
    Ok(console_file(&call.path("file")))
}

/// A file of the console.
pub fn console_file(name: &str) -> Response {
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    match name {
        "index.html" => file("text/html; charset=utf-8", include_str!("../ui/index.html")),
        "console.js" => file(SCRIPT, include_str!("../ui/console.js")),
        "api.js" => file(SCRIPT, include_str!("../ui/api.js")),
        "parts.js" => file(SCRIPT, include_str!("../ui/parts.js")),
        "cluster.js" => file(SCRIPT, include_str!("../ui/cluster.js")),
        "machines.js" => file(SCRIPT, include_str!("../ui/machines.js")),
        "console.css" => file("text/css; charset=utf-8", include_str!("../ui/console.css")),
        _ => Failure::new(ProblemCode::UnknownRoute, format!("the console has no file {name}"), "open /ui/")
            .into_response(),
    }
}

fn file(media_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "no-cache"),
        // The page loads only files of this server, and no other page can show it in a frame.
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'self'; img-src 'self' blob: data:; frame-ancestors 'none'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers.map(|(name, value)| (name, HeaderValue::from_static(value))), text).into_response()
}

/// `GET /v1/access`: what the caller may do.
pub(crate) async fn access(_: App, call: Call) -> Result<Response, Failure> {
    call.allow(&[])?;
    let access = match &call.caller {
        None => Access { name: None, roles: vec!["operator".to_owned()] },
        Some(caller) => Access {
            name: Some(caller.name.clone()),
            roles: caller.grants.iter().map(ToString::to_string).collect(),
        },
    };
    Ok(json(200, &access))
}
