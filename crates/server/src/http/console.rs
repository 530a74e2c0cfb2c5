//! `/ui/`: the web console. Its files contain no secrets and are public; the page calls the API
//! with the credentials of its user.

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Redirect, Response};
use quorate_api::problem::ProblemCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::Path;
use crate::error::ApiError;
use crate::service::Service;

pub(super) fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(redirect_to_console))
        .routes(routes!(get_console))
        .routes(routes!(get_console_file))
}

/// Redirect to the web console
#[utoipa::path(
    get, path = "/ui", tag = "console", security(()),
    responses((status = 308, description = "The relative URLs in the console need the trailing slash.")),
)]
async fn redirect_to_console() -> Redirect {
    Redirect::permanent("/ui/")
}

/// Open the web console
#[utoipa::path(
    get, path = "/ui/", tag = "console", security(()),
    responses((status = 200, description = "The page.", body = String, content_type = "text/html")),
)]
async fn get_console() -> Response {
    console_file("index.html")
}

/// Get a file of the web console
#[utoipa::path(
    get, path = "/ui/{file}", tag = "console", security(()),
    params(("file" = String, Path, description = "The name of a script or style sheet.")),
    responses((status = 200, description = "The file.", content((String = "text/javascript"), (String = "text/css")))),
)]
async fn get_console_file(Path(file): Path<String>) -> Response {
    console_file(&file)
}

/// Returns the HTTP response for a file of the web console, such as `index.html`, or a 404 response
/// if there is no such file.
pub fn console_file(name: &str) -> Response {
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    let (media_type, text) = match name {
        "index.html" => ("text/html; charset=utf-8", include_str!("../../ui/index.html")),
        "console.css" => ("text/css; charset=utf-8", include_str!("../../ui/console.css")),
        "console.js" => (SCRIPT, include_str!("../../ui/console.js")),
        "api.js" => (SCRIPT, include_str!("../../ui/api.js")),
        "parts.js" => (SCRIPT, include_str!("../../ui/parts.js")),
        "cluster.js" => (SCRIPT, include_str!("../../ui/cluster.js")),
        "machines.js" => (SCRIPT, include_str!("../../ui/machines.js")),
        _ => {
            let detail = format!("the console has no file {name}");
            return ApiError::new(ProblemCode::UnknownRoute, detail, "open /ui/").into_response();
        }
    };
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "no-cache"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'self'; img-src 'self' blob: data:; frame-ancestors 'none'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers.map(|(name, value)| (name, HeaderValue::from_static(value))), text).into_response()
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn every_file_of_the_console_is_served() {
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/ui")).unwrap() {
            let entry = entry.unwrap();
            let response = super::console_file(entry.file_name().to_str().unwrap());
            let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert!(body == std::fs::read(entry.path()).unwrap(), "{entry:?}");
        }
    }
}
