//! The examples of the documentation that are written for third-party programs.

use std::process::Command;

use super::tools::{documented, run};

#[test]
#[ignore = "needs promtool"]
fn prometheus_accepts_the_configurations_and_queries() {
    let dir = tempfile::tempdir().unwrap();
    let check = |command: &[&str], text: &str| {
        std::fs::write(dir.path().join("file.yml"), text).unwrap();
        run(Command::new("promtool").arg("check").args(command).arg("file.yml").current_dir(&dir));
    };
    for page in ["reference/metrics.md", "guides/monitoring.md"] {
        check(&["config", "--syntax-only"], &documented(page, "yaml"));
    }
    for query in documented("reference/metrics.md", "promql").lines() {
        check(
            &["rules"],
            &format!("groups: [{{name: a, rules: [{{record: a, expr: '{query}'}}]}}]"),
        );
    }
}
