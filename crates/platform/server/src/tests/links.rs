//! A definition can do nothing to other machines that its author may not do.

use serde_json::json;

use crate::tests::support::Cluster;

const TOML: (&str, &str) = ("content-type", "application/toml");

/// Threat: a `definer` escalates its privileges through a definition.
#[tokio::test]
async fn a_definition_reaches_only_what_its_author_may() {
    let cluster = Cluster::with_principals(&["definer:door", "definer"]).await;
    let send = "states.A.on.go.send = { machine = 'lifecycle', id = 'id', event = 'start' }";
    let invoke = "states.A.invoke = { machine = 'lifecycle', abandon = true }";
    let with_role = format!("sendRoles = ['approver']\n{send}");
    for (token, chart, status) in [
        ("Bearer p0", send, 403),
        ("Bearer p0", invoke, 403),
        ("Bearer p1", &with_role, 403),
        ("Bearer p1", send, 201),
    ] {
        let source = format!("format = 1\nmachine = 'door'\nversion = 1\ninitial = 'A'\n{chart}");
        let path = "/v1/machines/door";
        let response = cluster.send("PUT", path, &[("authorization", token), TOML], &source).await;
        assert_eq!(response.0, status, "{token} {chart}: {}", response.1);
    }
}

#[tokio::test]
async fn a_deployment_needs_each_role_and_hides_what_its_author_may_not_read() {
    let cluster = Cluster::with_principals(&["definer:door", "definer"]).await;
    let chart = |name: &str, version: u64, on: &str| {
        format!(
            "format = 1\nmachine = '{name}'\nversion = {version}\ninitial = 'A'\nstates.A.on.{on}"
        )
    };
    let sender = chart("secret", 1, "go.send = { machine = 'door', id = 'id', event = 'open' }");
    let both = json!({ "definitions": [chart("door", 1, "open = 'A'"), sender] }).to_string();
    let change = |dry_run: bool| {
        json!({ "definitions": [chart("door", 2, "shut = 'A'")], "dry_run": dry_run }).to_string()
    };
    let send = async |token: &str, method: &'static str, path: &str, body: &str| {
        let headers = [("authorization", token), ("content-type", "application/json")];
        let response = cluster.send(method, path, &headers, body).await;
        (response.0, response.1.to_string().contains("secret"))
    };
    assert_eq!(send("Bearer p0", "POST", "/v1/deployments", &both).await.0, 403);
    assert_eq!(send("Bearer p1", "POST", "/v1/deployments", &both).await.0, 200);
    for (token, is_named) in [("Bearer p0", false), ("Bearer p1", true)] {
        assert_eq!(send(token, "POST", "/v1/deployments", &change(true)).await, (200, is_named));
        assert_eq!(send(token, "POST", "/v1/deployments", &change(false)).await, (409, is_named));
        assert_eq!(send(token, "DELETE", "/v1/machines/door", "").await, (409, is_named));
    }
    assert_eq!(send("Bearer p0", "DELETE", "/v1/machines/door?force=true", "").await.0, 200);
}

#[tokio::test]
async fn a_deployment_that_is_retried_after_later_ones_changes_nothing() {
    let cluster = Cluster::with_principals(&["definer"]).await;
    let deploy = async |key: &str, version: u64, event: &str, rollback: bool| {
        let source = format!(
            "format = 1\nmachine = 'door'\nversion = {version}\ninitial = 'A'\nstates.A.on.{event} = 'A'"
        );
        let body = json!({ "definitions": [source], "rollback": rollback }).to_string();
        let headers = [
            ("authorization", "Bearer p0"),
            ("content-type", "application/json"),
            ("idempotency-key", key),
        ];
        let response = cluster.send("POST", "/v1/deployments", &headers, &body).await;
        serde_json::from_str::<serde_json::Value>(&response.1).unwrap()
    };
    deploy("first", 1, "open", false).await;
    deploy("second", 2, "shut", false).await;
    assert_eq!(deploy("back", 1, "open", true).await["machines"][0]["version"], 3);
    deploy("later", 4, "lock", false).await;
    let conflict = deploy("back", 1, "open", true).await;
    assert!(conflict["hint"].to_string().contains("would replace them"), "{conflict}");

    cluster.send("DELETE", "/v1/machines/door", &[("authorization", "Bearer p0")], "").await;
    assert_eq!(deploy("other", 1, "knock", false).await["applied"], true);
    assert_eq!(deploy("first", 1, "open", false).await["machines"][0]["result"], "new");
}
