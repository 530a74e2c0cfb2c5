//! How `quorate get` and `quorate history` show timers.

use crate::support::dev::Dev;
use crate::support::run::write;

const CHART: &str = r#"
format = 1
machine = "chart"
version = 1
initial = "P"
after.3d = "P"
[states.P]
initial = "A"
timeout = "2d"
onTimeout = "P"
states.A.after.soon = { delay = 0, target = "B" }
states.B.after.1d = "A"
states.B.on."big order.*" = "B"
"#;

#[test]
fn get_lists_all_timers_and_history_names_the_one_that_fired() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::start(1, &dir.path().join("data"));
    dev.run(&["apply", &write(dir.path(), "chart.toml", CHART)]).check(0, &[]);
    dev.run(&["create", "chart/1"]).check(0, &["out:P.A"]);
    // The overdue timer fires before the proposal, at the latest.
    dev.run(&["propose", "chart/1", "big order.placed"]).check(0, &["out:P.B"]);
    dev.run(&["get", "chart/1"])
        .check(0, &["out:Z 1d", "out:times out", "out:Z (P)", "out:3d (top level)"]);
    let timers = dev.run(&["get", "chart/1", "-o", "json"]).json()["timers"].clone();
    assert_eq!((&timers[1]["name"], &timers[1]["state"]), (&"timeout".into(), &"P".into()));
    dev.run(&["history", "chart/1"]).check(0, &["out:after soon", "out:big order.placed"]);
}
