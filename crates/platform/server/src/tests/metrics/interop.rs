//! Prometheus accepts the metrics and the alerts. `.ci/install-tools` installs its `promtool`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use super::{metrics, with_jobs};

/// Backfilling is the one command of promtool that parses OpenMetrics, as a scrape does. It needs a
/// time for each sample.
#[tokio::test]
#[ignore = "needs promtool"]
async fn prometheus_parses_a_page_with_machines() {
    let cluster = with_jobs().await;
    cluster.post("/v1/machines/unknown/instances", "{}").await;
    let page = cluster.metrics_with(r#"machine="(other)""#).await;
    let with_time =
        |line: &str| format!("{line}{}\n", if line.starts_with('#') { "" } else { " 1" });
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("page"), page.lines().map(with_time).collect::<String>())
        .unwrap();
    let mut promtool = Command::new("promtool");
    promtool.args(["tsdb", "create-blocks-from", "openmetrics", "page"]).current_dir(&directory);
    let output = promtool.output().expect("promtool runs");
    assert!(output.status.success(), "{output:?}");
}

/// `promtool check metrics` lints names, units and suffixes. It reads the classic text format, in
/// which a counter is described under its full name, so it gets the descriptions with one sample
/// each rather than the OpenMetrics page.
#[tokio::test]
#[ignore = "needs promtool"]
async fn metric_names_follow_the_prometheus_conventions() {
    let mut page = String::new();
    for (name, (kind, help)) in metrics().await {
        let suffix = if kind == "histogram" { "_count" } else { "" };
        writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name}{suffix} 0").unwrap();
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, page).unwrap();
    let output =
        Command::new("promtool").args(["check", "metrics"]).stdin(file.reopen().unwrap()).output();
    let output = output.expect("promtool runs");
    assert!(output.status.success(), "{output:?}");
}

/// Prometheus reads the rules, each alert fires in an unhealthy cluster, and none in a healthy one.
#[test]
#[ignore = "needs promtool"]
fn every_alert_fires_when_it_should() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy");
    let mut promtool = Command::new("promtool");
    let output =
        promtool.args(["test", "rules", "alerts_test.yml"]).current_dir(directory).output();
    let output = output.expect("promtool runs");
    assert!(output.status.success(), "{output:?}");
}
