//! The table of routes, and the responses to unknown paths and methods.

use crate::tests::support::{Cluster, get, json_of, operations, post, send};

#[tokio::test]
async fn the_index_lists_exactly_the_existing_routes() {
    let cluster = Cluster::one().await;
    let (status, index) = cluster.get("/").await;
    assert_eq!((status, index["name"].as_str()), (200, Some("quorate")));
    let routes = index["routes"].as_array().unwrap();
    assert_eq!(routes.len(), operations().count());
    for (route, operation) in routes.iter().zip(operations()) {
        assert_eq!([&route["method"], &route["path"]], [operation.method, operation.path]);
    }
    for (method, path) in all_routes() {
        let response = send(cluster.address(), get(&path).method(method)).await;
        assert!(![405, 501].contains(&response.status), "{path}");
        assert!(!String::from_utf8_lossy(&response.body).contains("there is no route"), "{path}");
    }
}

/// Regression test: a web page of another origin could change the cluster. Routes that write must
/// refuse each content type that a browser sends without a CORS preflight, and a missing content
/// type.
///
/// Threat: cross-site request forgery (CSRF).
#[tokio::test]
async fn write_routes_reject_cross_site_requests() {
    let cluster = Cluster::one().await;
    let before = cluster.get("/v1/machines").await;
    for (method, path) in all_routes() {
        let simple =
            ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"];
        for media_type in simple.into_iter().map(Some).chain([None]) {
            let ask = get(&path).method(method).body("{}");
            let ask = media_type
                .into_iter()
                .fold(ask, |ask, media_type| ask.header("content-type", media_type));
            let response = send(cluster.address(), ask).await;
            let refused = (
                response.status,
                String::from_utf8_lossy(&response.body).contains("Content-Type: application/json"),
            );
            assert_eq!(
                refused == (415, true),
                matches!(method, "POST" | "PUT" | "PATCH"),
                "{method} {path} as {media_type:?}: {refused:?}"
            );
        }
    }
    assert_eq!(cluster.get("/v1/machines").await, before);
}

/// Regression test: every `Host` was accepted, so a web page could read every response with DNS
/// rebinding.
///
/// Threat: DNS rebinding.
#[tokio::test]
async fn every_route_rejects_an_unknown_host() {
    let cluster =
        Cluster::one_with(|config| config.listen.hosts = vec!["api.example.com".to_owned()]).await;
    for (method, path) in all_routes().filter(|(_, path)| path != "/livez" && path != "/readyz") {
        let ask = post(&path, "{}").method(method).header("host", "evil.example:7480");
        let (status, problem) = cluster.check(ask).await;
        assert_eq!(
            (status, problem["code"].as_str()),
            (421, Some("unknown_host")),
            "{method} {path}"
        );
        assert!(problem["detail"].as_str().unwrap().contains("evil.example"), "{problem}");
        assert!(problem["hint"].as_str().unwrap().contains("listen.hosts"), "{problem}");
    }
    for host in ["api.example.com", "localhost:1", "192.168.1.7:7480"] {
        assert_eq!(cluster.check(get("/").header("host", host)).await.0, 200, "{host}");
    }
}

#[tokio::test]
async fn every_route_rejects_a_request_for_a_cluster_with_another_name() {
    for (name, found) in [(Some("production"), "\"production\""), (None, "no cluster name")] {
        let cluster = Cluster::one_with(|it| it.cluster.name = name.map(str::to_owned)).await;
        for (method, path) in all_routes() {
            let ask = post(&path, "{}").method(method).header("quorate-cluster-name", "staging");
            let problem = cluster.fails(ask, 421, "wrong_cluster").await;
            assert!(problem["detail"].as_str().unwrap().contains(found), "{problem}");
        }
    }
}

#[tokio::test]
async fn a_restored_cluster_does_not_take_the_name_of_the_original() {
    let mut cluster = Cluster::one_with(|it| it.cluster.name = Some("production".into())).await;
    assert_eq!(cluster.get("/v1/cluster").await.1["cluster_name"], "production");
    let backup = cluster.back_up().await;
    cluster = cluster.configure(|it| it.cluster.name = None);
    cluster.restore(&backup).await;
    let ask = get("/v1/cluster").header("quorate-cluster-name", "production");
    cluster.fails(ask, 421, "wrong_cluster").await;
}

/// The method and a path of every operation. `/v1/watch` gets an invalid `from`, because a valid
/// request would stream forever.
fn all_routes() -> impl Iterator<Item = (&'static str, String)> {
    operations().map(|it| (it.method, it.path_for("none").replace("/watch", "/watch?from=x")))
}

#[tokio::test]
async fn an_unknown_route_suggests_the_nearest_one() {
    let cluster = Cluster::one().await;
    let (status, problem) = cluster.get("/v1/machine").await;
    assert_eq!((status, problem["code"].as_str()), (404, Some("unknown_route")));
    assert!(problem["detail"].as_str().unwrap().contains("there is no route"), "{problem}");
    assert!(problem["hint"].as_str().unwrap().contains("/v1/machines"), "{problem}");
    assert_eq!(cluster.get("/v1/machines/").await.0, 404);
    assert_eq!(cluster.get("//").await.0, 404);
}

#[tokio::test]
async fn a_wrong_method_lists_the_allowed_ones() {
    let cluster = Cluster::one().await;
    let ask = get("/v1/machines/a/instances").method("DELETE");
    let response = send(cluster.address(), ask.clone()).await;
    let (status, problem) = json_of(&ask, &response);
    assert_eq!((status, problem["code"].as_str()), (405, Some("method_not_allowed")));
    assert_eq!(response.headers["allow"], "POST,GET,HEAD");
    let response = send(cluster.address(), get("/v1/cluster").method("HEAD")).await;
    assert_eq!((response.status, response.body.len()), (200, 0));
}

#[tokio::test]
async fn head_has_the_length_of_get_and_no_body_and_a_last_part_is_not_empty() {
    let cluster = Cluster::one().await;
    let bytes = send(cluster.address(), get("/")).await.body.len().to_string();
    for ask in [get("/"), get("/").h2c()] {
        let response = send(cluster.address(), ask.method("HEAD")).await;
        assert!(
            response.status == 200
                && response.body.is_empty()
                && response.headers["content-length"] == bytes,
            "{response:?}"
        );
    }
    assert_eq!(cluster.get("/v1/machines/").await.1["code"], "unknown_route");
    cluster.stop().await;
}
