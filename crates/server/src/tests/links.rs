//! A definition can do nothing to other machines that its author may not do.

use crate::tests::support::Cluster;

const TOML: (&str, &str) = ("content-type", "application/toml");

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
        // `pending` skips the comparison of the definitions, but not the check of the roles.
        let path = "/v1/machines/door?pending=lifecycle";
        let response = cluster.send("PUT", path, &[("authorization", token), TOML], &source).await;
        assert_eq!(response.0, status, "{token} {chart}: {}", response.1);
    }
}
