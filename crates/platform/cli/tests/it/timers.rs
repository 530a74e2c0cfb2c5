//! How `quorate get` and `quorate history` show timers, and where the rules of time zones come from.

use crate::support::dev::Dev;
use crate::support::run::{binary, quorate, write};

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
#[ignore = "needs server processes"]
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

const DAILY: &str = r#"
format = 1
machine = "daily"
version = 1
initial = "A"
context.runs = { type = "int", default = 0 }
states.A.after.report = { cron = "0 12 * * *", zone = "Japan", assign.runs = "ctx.runs + 1" }
"#;

#[test]
fn time_zones_work_in_scenarios() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "daily.toml", DAILY);
    let scenario = "[[scenario]]\nname = 'daily'
        steps = [{ create = {} }, { skip = '10d', expect.context.runs = 10 }]";
    quorate(&["test", &write(dir.path(), "daily.test.toml", scenario)]).check(0, &[]);
}

/// A TZif file (RFC 9636) of version 1, for a zone that is always two hours ahead of UTC.
fn two_hours_ahead() -> Vec<u8> {
    let counts = [0u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    [&b"TZif"[..], &[0; 16], &counts, &7_200i32.to_be_bytes(), b"\0\0EET\0"].concat()
}

#[test]
#[ignore = "needs server processes"]
fn a_cluster_uses_the_bundled_time_zones_until_an_operator_adopts_those_of_the_host() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = Dev::spawn(
        binary(&["dev", "--nodes", "1"]).env("TZDIR", dir.path()),
        &dir.path().join("data"),
    );
    let hour_in_utc = |instance| {
        dev.run(&["create", instance]).check(0, &[]);
        let deadline_ms = dev.run(&["get", instance, "-o", "json"]).json()["deadline_ms"].as_u64();
        deadline_ms.expect("the timer runs") / 3_600_000 % 24
    };
    let findings = || dev.run(&["doctor", "-o", "json"]).json()["findings"].to_string();
    write(dir.path(), "tzdata.zi", "# version 2999a\nZ Tokyo 2 - EET\nL Tokyo Japan\n");
    dev.run(&["time-zones", "show"]).check(0, &["out:none", "out:2999a"]);
    assert!(!findings().contains("time_zones_outdated"), "no definition needs rules");

    dev.run(&["apply", &write(dir.path(), "daily.toml", DAILY)]).check(0, &[]);
    assert!(findings().contains("time_zones_outdated"));
    write(dir.path(), "Tokyo", "damaged");
    // With a timeout, the command would keep trying other nodes for that long.
    quorate(&["--endpoint", &dev.endpoints, "time-zones", "update"])
        .check(6, &["err:invalid rules for the time zone"]);
    assert_eq!(hour_in_utc("daily/1"), 3);

    write(dir.path(), "Tokyo", two_hours_ahead());
    assert_eq!(dev.run(&["time-zones", "update", "-o", "json"]).json()["version"], "2999a");
    assert_eq!(hour_in_utc("daily/2"), 10);
    assert!(!findings().contains("time_zones_outdated"));
}
