//! Generates `docs/reference/metrics.md` from `/metrics` and `deploy/alerts.yml`. Checks that the
//! alerts and the dashboard use only existing metrics.

mod interop;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value;

use crate::tests::support::{Cluster, MAIL, delete, post, until};

const INTRO: &str = "# Metrics and alerts

Every node serves its metrics at `GET /metrics`, on its API address. This `prometheus.yml` scrapes
them and loads the alerts:

```yaml
rule_files: [alerts.yml]         # deploy/alerts.yml
scrape_configs:
  - job_name: orders             # one job per cluster
    static_configs:
      - targets: [\"10.0.0.1:7480\", \"10.0.0.2:7480\", \"10.0.0.3:7480\"]
```

Import `deploy/dashboard.json` into Grafana for a dashboard. To diagnose a cluster without
Prometheus, run `quorate doctor`.

This page is generated. After changing a metric or an alert, run
`cargo xtask generate`.

## Machines and queues

`quorate_state_*`, `quorate_transitions_total`, `quorate_task*` (except for the workers),
`quorate_incidents`, `quorate_waiting_work`, `quorate_queued_jobs`,
`quorate_rejections_total` and `quorate_timer_failures_total`
describe the replicated state. Every node reports the whole cluster, so combine nodes with `max`,
never with `sum`:

```promql
max by (machine, state) (quorate_state_instances)
max by (machine, from, event, to) (rate(quorate_transitions_total[5m]))
```

- The counters of machines are replicated, and do not reset on a restart. A node that
  catches up counts the entries that it has missed, so its rate has a brief peak; `min` hides it.
- Steps of a transaction that is rolled back do not count, nor do retries that get a cached reply.
  Requests that are refused before they reach the log are not in `quorate_rejections_total`.
- The event is `(timeout)` for a timeout, `(after NAME)` for another timer, `(always)` for leaving a
  queue, and `(force)` for a forced transition. An event that the definition does not name counts under its wildcard.
- About 1,000 states have gauges, those of the oldest machines first. The three counters together
  have about 1,000 series, in the order of first use. One machine gets 200 of each. The rest are
  summed up under the label value `(other)`, as are rejections for unknown machines.
- The series of a machine disappear when it is deleted.

The time of a task is split in two, because the remedies differ. A long wait calls for more workers
or higher limits, and a long run for a faster handler. These are the means; `GET /v1/task-queues`
also has percentiles:

```promql
rate(quorate_task_wait_seconds_total[5m]) / rate(quorate_task_attempts_started_total[5m])
rate(quorate_task_run_seconds_total[5m]) / rate(quorate_task_attempts_ended_total[5m])
```

The counters of tasks are replicated. The first 1,000 task queues, by machine and name, have series.

A scrape reads at most one instance per state, and not on the thread that applies commands. If that
takes more than a second, it returns the previous values.
";

/// Reads `/metrics` from a node. Returns a map from each metric's name to its type and description.
async fn metrics() -> BTreeMap<String, (String, String)> {
    let cluster = Cluster::one().await;
    // A metric with labels appears only after its first sample, so send one request.
    cluster.post("/v1/machines/lifecycle/instances", "{}").await;
    cluster.metrics_with("quorate_cluster_paused 0").await;
    let page = cluster.text("/metrics").await;
    let describes = |word: &str| {
        let lines = page.lines().filter_map(move |line| line.strip_prefix(word)?.split_once(' '));
        lines
            .map(|(name, text)| (name.to_owned(), text.trim_end_matches('.').to_owned()))
            .collect::<Vec<_>>()
    };
    let types: BTreeMap<_, _> = describes("# TYPE ").into_iter().collect();
    let described = describes("# HELP ").into_iter().map(|(name, help)| {
        let kind = types[&name].clone();
        let suffix = if kind == "counter" { "_total" } else { "" };
        (format!("{name}{suffix}"), (kind, help))
    });
    described.collect()
}

/// Parses the alerts: each line `key: "value"` below a line `- alert: NAME`. The quoted YAML values
/// are read as JSON strings.
fn alerts(text: &str) -> Vec<(String, BTreeMap<String, String>)> {
    let mut alerts: Vec<(String, BTreeMap<String, String>)> = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("- alert: ") {
            alerts.push((name.to_owned(), BTreeMap::new()));
        } else if let Some((key, value)) = line.split_once(": \"") {
            let value = serde_json::from_str(&format!("\"{value}")).unwrap();
            alerts.last_mut().unwrap().1.insert(key.to_owned(), value);
        }
    }
    alerts
}

/// All values of `expr` in a dashboard.
fn expressions(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| expressions(value, found)),
        Value::Object(fields) => {
            found.extend(fields.get("expr").and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|value| expressions(value, found));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[tokio::test]
async fn the_page_is_up_to_date_and_alerts_use_only_existing_metrics() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let read = |name: &str| std::fs::read_to_string(root.join(name)).unwrap();
    let metrics = metrics().await;
    let alerts = alerts(&read("deploy/alerts.yml"));

    let mut page =
        format!("{INTRO}\n## Alerts\n\n| Alert | Meaning | Cause | Action |\n|---|---|---|---|\n");
    for (name, of) in &alerts {
        writeln!(page, "| `{name}` | {} | {} | {} |", of["summary"], of["cause"], of["action"])
            .unwrap();
    }
    page.push_str(
        "\n## Metrics\n\nEach histogram is exposed as `_bucket`, `_sum` and `_count` series.\n\n",
    );
    page.push_str("| Metric | Type | Description |\n|---|---|---|\n");
    for (name, (kind, help)) in &metrics {
        writeln!(page, "| `{name}` | {kind} | {help} |").unwrap();
    }
    if std::env::var_os("QUORATE_PAGE_UPDATE").is_some() {
        std::fs::write(root.join("docs/reference/metrics.md"), &page).unwrap();
    }
    assert!(
        read("docs/reference/metrics.md") == page,
        "docs/reference/metrics.md is out of date: run `cargo xtask generate`"
    );

    let mut expressions_used: Vec<String> =
        alerts.iter().map(|(_, of)| of["expr"].clone()).collect();
    expressions(
        &serde_json::from_str(&read("deploy/dashboard.json")).unwrap(),
        &mut expressions_used,
    );
    assert!(expressions_used.len() > alerts.len() + 10, "the dashboard has lost its expressions");
    let endings =
        |name: &String| ["_bucket", "_sum", "_count"].map(|ending| format!("{name}{ending}"));
    let histograms = metrics.iter().filter(|(_, (kind, _))| kind == "histogram");
    let series: BTreeSet<String> = histograms.flat_map(|(name, _)| endings(name)).collect();
    for expression in &expressions_used {
        let words =
            expression.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let mut names = words.filter(|word| word.starts_with("quorate_")).peekable();
        assert!(names.peek().is_some(), "{expression} names no metric");
        for name in names {
            let is_histogram = metrics.get(name).is_some_and(|(kind, _)| kind == "histogram");
            let exists = series.contains(name) || metrics.contains_key(name) && !is_histogram;
            assert!(exists, "{name} does not exist: {expression}");
        }
    }
}

const JOB: &str = r#"format = 1
machine = "job"
version = 1
initial = "Queued"
states.Queued.on.start = "Done"
states.Done.type = "final"
"#;

async fn with_jobs() -> Cluster {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    for id in ["a", "b"] {
        cluster.post("/v1/machines/job/instances", &format!(r#"{{"id":"{id}"}}"#)).await;
    }
    cluster.define("mail", MAIL).await;
    // The second round receives cached replies.
    for _ in 0..2 {
        let start = post("/v1/machines/job/instances/a/proposals", r#"{"event":"start"}"#);
        assert_eq!(cluster.check(start.clone().header("idempotency-key", "t")).await.0, 200);
        assert_eq!(cluster.check(start.header("idempotency-key", "p")).await.0, 409);
    }
    cluster
}

#[tokio::test]
async fn machines_have_series_until_they_are_deleted_and_retries_do_not_count() {
    let cluster = with_jobs().await;
    let page = cluster.metrics_with("quorate_state_oldest_age_seconds{").await;
    let lines = page.lines().filter(|line| line.contains(r#"machine="job""#));
    let (ages, mut lines): (Vec<_>, Vec<_>) = lines.partition(|line| line.contains("_age_"));
    lines.sort_unstable();
    assert_eq!(
        lines,
        [
            r#"quorate_rejections_total{machine="job",code="final"} 1"#,
            r#"quorate_state_instances{machine="job",state="Done"} 1"#,
            r#"quorate_state_instances{machine="job",state="Queued"} 1"#,
            r#"quorate_transitions_total{machine="job",from="Queued",event="start",to="Done"} 1"#,
        ]
    );
    assert!(matches!(ages[..], [age] if age.contains("Queued")), "{ages:?}");
    cluster.post("/v1/machines/job/instances/b/proposals", r#"{"event":"start"}"#).await;
    for path in ["/instances/a", "/instances/b", ""] {
        let delete = delete(&format!("/v1/machines/job{path}"));
        assert_eq!(cluster.check(delete).await.0, 200);
    }
    until(async || !cluster.text("/metrics").await.contains(r#"machine="job""#)).await;
}

#[tokio::test]
async fn a_timer_whose_assignment_fails_is_counted() {
    let cluster = Cluster::one().await;
    let job = format!(
        "{JOB}context.n = {{ type = 'int', default = 0 }}\nstates.Queued.after.0.assign.n = '1 / ctx.n'"
    );
    cluster.define("job", &job).await;
    cluster.post("/v1/machines/job/instances", r#"{"id":"a"}"#).await;
    let series = r#"quorate_timer_failures_total{machine="job",state="Queued",timer="0"} 1"#;
    cluster.metrics_with(series).await;
}
