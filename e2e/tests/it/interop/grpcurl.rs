//! grpcurl, which learns the services through reflection.

use std::process::Command;

use quorate_e2e::{Cluster, process};
use serde_json::json;

use super::tools::{installed, run, single_node};

fn grpcurl(cluster: &Cluster, method: &str, request: &str) -> Command {
    let mut command = Command::new(installed("conda/bin/grpcurl"));
    command.args(["-plaintext", "-d", request, cluster.api(0), method]);
    command
}

#[test]
#[ignore = "needs grpcurl"]
fn the_health_check_works_through_reflection() {
    let cluster = single_node();
    let output = run(&mut grpcurl(&cluster, "grpc.health.v1.Health/Check", "{}"));
    assert!(output.contains(r#""SERVING""#), "{output}");
}

#[test]
#[ignore = "needs grpcurl"]
fn define_reports_the_errors_in_a_definition() {
    let cluster = single_node();
    let states = json!({ "A": { "on": { "go": "Nowhere", "leave": "Elsewhere" } } });
    let definition =
        json!({ "format": 1, "machine": "m", "version": 1, "initial": "A", "states": states });
    let request = json!({ "machine": "m", "definition": definition.to_string() }).to_string();
    let (status, output) =
        process::output(&mut grpcurl(&cluster, "quorate.v1.Quorate/Define", &request)).unwrap();
    assert!(!status.success(), "{output}");
    for expected in ["InvalidArgument", "Nowhere", "Elsewhere"] {
        assert!(output.contains(expected), "{expected} is missing in {output}");
    }
}
