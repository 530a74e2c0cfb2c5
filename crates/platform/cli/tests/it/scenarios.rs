//! `quorate test`, and the examples that it runs.

use std::path::Path;

use crate::support::run::{Run, path, quorate, write};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/machines");

const LAMP: &str = r#"
format = 1
machine = "lamp"
version = 1
initial = "Off"
context.n = { type = "int", default = 0, max = 2 }
context.wait = { type = "duration", default = "15m" }
streams.log = { items.type = "string", roles = ["owner"] }
[states.Off]
on.on = { target = "On", roles = ["owner"] }
on.off = "ignore"
on.spin = "Spinning"
on.fix = "Fixing"
[tasks.fix]
output.part = { type = "string" }
priority = "ctx.n"
concurrency.max = 1
[states.Fixing]
invoke = { task = "fix", onDone = "Off" }
on.fix = { target = "Fixing", reenter = true }
[states.On]
initial = "Bright"
after.1h = "Broken"
states.Bright.after.dim = { delay = "ctx.wait", target = "Dim", assign = { n = "ctx.n + 1" } }
states.Dim = {}
[states.Spinning]
after.1s = { target = "Spinning", reenter = true }
[states.Broken]
type = "final"
retain = "1d"
"#;

fn test(dir: &Path, text: &str) -> Run {
    write(dir, "lamp.toml", LAMP);
    quorate(&["test", &write(dir, "lamp.test.toml", text)])
}

/// A scenario whose `steps` are on line 5.
fn scenario(steps: &str) -> String {
    format!("[[scenario]]\nname = \"s\"\nsteps = [\n{{ create = {{}} }},\n{steps}\n]\n")
}

#[test]
fn the_examples_pass_and_have_no_warnings() {
    quorate(&["test", EXAMPLES])
        .check(0, &["out:subscription.test", "out:approval.test", "err:, 0 failed"]);
    for name in ["subscription", "approval", "checkout", "billing"] {
        quorate(&["check", "--strict", &format!("{EXAMPLES}/{name}.toml")]).check(0, &[]);
    }
    quorate(&["test", EXAMPLES, "--filter", "no such name"]).check(2, &["err:no scenario"]);
}

#[test]
fn expectations_that_hold_pass() {
    let steps = r#"
        { event = "off", expect = { ignored = true, revision = 1, timers = {} } },
        { event = "on", roles = [], expect.rejected = "forbidden" },
        { to = "On.Bright", roles = ["owner"], expect.state = "On" },
        { skip = "5m", expect.timers = { dim = "10m", "On.1h" = 2026-01-01T01:00:00Z } },
        { skip = "10m", expect = { state = "On.Dim", context = { n = 1, wait = "15m" } } },
        { id = "b", create = { n = 2 }, startIn = "On", expect.timers = { dim = true, 1h = "1h" } },
        { id = "b", skip = "15m", expect.incidents.dim = "transition_failed" },
        { expect.where = "ctx.n == 1 && time == timestamp('2026-01-01T00:30:00Z')" },
        { until = 2026-01-03, expect.exists = false },
        { until = 9999-12-31T23:59:59Z, expect.exists = false },"#;
    test(tempfile::tempdir().expect("a directory").path(), &scenario(steps))
        .check(0, &["err:1 passed"]);
}

#[test]
fn the_worker_of_a_scenario_obeys_priorities_and_limits() {
    let steps = r#"
        { event = "fix" },
        { id = "b", create = { n = 2 }, startIn = "Fixing" },
        { start = "fix", expect.rejected = "conflict" },
        { start = "fix", expect.rejected = "limit_reached" },
        { id = "b", event = "fix", expect.tasks.fix = ["cancelling", "ready"] },
        { id = "b", fail = "fix", expect.tasks.fix = "ready" },
        { id = "b", complete = "fix", output.part = "bulb", expect.state = "Off" },
        { start = "fix", expect.tasks.fix = "running" },
        { skip = "30s", expect.tasks.fix = "scheduled" },"#;
    test(tempfile::tempdir().expect("a directory").path(), &scenario(steps))
        .check(0, &["err:1 passed"]);
}

#[test]
fn a_long_output_can_be_stored_indexed_and_limited() {
    let definition = r#"
        format = 1
        machine = "chat"
        version = 1
        initial = "Asking"
        indexes = ["ctx.answer"]
        context.answer = { type = "string", default = "" }
        tasks.ask.output.text = { type = "string" }
        states.Asking.invoke.task = "ask"
        states.Asking.invoke.onDone = { target = "Queued", assign.answer = "event.output.text" }
        states.Queued.always = "Done"
        states.Done = { type = "final", limit = { max = 1, per = "ctx.answer" } }"#;
    let complete = format!("complete = 'ask', output.text = '{}'", "x".repeat(250_000));
    let steps = format!(
        "{{ {complete}, expect.where = 'size(ctx.answer) == 250000' }},
         {{ id = 'b', create = {{}} }},
         {{ id = 'b', {complete}, expect.state = 'Queued' }},"
    );
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "chat.toml", definition);
    quorate(&["test", &write(dir.path(), "chat.test.toml", scenario(&steps))])
        .check(0, &["err:1 passed"]);
}

#[test]
fn check_run_starts_completes_and_fails_tasks() {
    let saga = format!("{EXAMPLES}/checkout.toml");
    let start = "{ create = { card = 'c', cents = 5, skus = [] } }, { complete = 'reserve' }";
    let run = |steps: &str| quorate(&["check", &saga, "--run", &format!("{start}, {steps}")]);
    run("{ fail = 'charge' }, { complete = 'charge', output.id = 'ch_1}, {' }")
        .check(0, &["out:charge scheduled", "out:Shipping", "out:ch_1}, {"]);
    run("{ fail = 'charge', code = 'declined', permanent = true }, { complete = 'refund' }")
        .check(0, &["out:refund ready", "out:release ready"]);
    run("{ start = 'charge' }, { event = 'cancel' }, { skip = '1m' }")
        .check(0, &["out:charge cancelling", "out:refund ready"]);
    run("{ complete = 'charge' }").check(3, &["out:charge failed", "err:output.id"]);
    run("{ complete = 'refund' }").check(3, &["err:the instance has [charge ready]"]);
    run("{ fail = 'charge', cod = 1 }").check(2, &["err:unknown field `cod`"]);
    run("{ expect.state = 'Shipping' }").check(1, &["out:charge ready", "err:expected state"]);
    run("pay, +1m").check(2, &["err:for example"]);
}

#[test]
fn the_same_steps_serve_as_a_scenario_and_for_check_run() {
    let steps = r#"[
        { append = "log", items = [1], expect.rejected = "payload_invalid" },
        { append = "log", items = ["a"], roles = [], expect.rejected = "forbidden" },
        { event = "fix" },
        { append = "log", items = ["a", "b"], task = "fix", expect.tasks.fix = "running" },
        { complete = "fix", expect = { incidents.fix = "output_invalid", streams.log = ["a", "b"] } },
        { retry = "fix", rerun = true },
    ]"#;
    let dir = tempfile::tempdir().expect("a directory");
    test(dir.path(), &format!("[[scenario]]\nname = 's'\nsteps = {steps}")).check(0, &[]);
    quorate(&["check", &path(dir.path(), "lamp.toml"), "--run", steps])
        .check(0, &[r#"out:log: "a", "b""#, "out:log: (failed)"]);
}

#[test]
#[ignore = "needs a long run"]
fn every_kind_of_expectation_can_fail() {
    let dir = tempfile::tempdir().expect("a directory");
    for (steps, message) in [
        (r#"{ event = "on", expect.state = "On.B" }"#, "expected state On.B, found On.Bright"),
        (r#"{ event = "o*" }"#, "event: invalid character"),
        (r#"{ event = "of" }"#, "unexpected rejection: unknown_event"),
        (r#"{ event = "on", expect.rejected = "final" }"#, "expected rejection final, found none"),
        (r#"{ event = "x", expect.rejected = "final" }"#, "found unknown_event"),
        (r#"{ event = "on", expect.ignored = true }"#, "expected ignored = true, found false"),
        ("{ expect.exists = false }", "expected exists = false, found true"),
        ("{ expect.revision = 2 }", "expected revision 2, found 1"),
        ("{ expect.context.n = 1 }", "expected ctx.n = 1, found 0"),
        ("{ expect.streams.log = ['a'] }", r#"expected streams.log = ["a"], found []"#),
        ("{ expect.streams.lug = [] }", "no stream `lug`"),
        ("{ expect.context.m = 1 }", "the context has no field `m`"),
        (r#"{ expect.where = "ctx.n > 0" }"#, "the condition is not true"),
        (r#"{ id = "b", create = { n = 1 } }, { expect.where = "ctx.n > 0" }"#, "is not true"),
        (r#"{ expect.where = "ctx.m > 0" }"#, "invalid `where`"),
        (r#"{ id = "b", expect.state = "Off" }"#, "the instance does not exist"),
        ("{ expect.timers.dim = true }", "expected timer dim, found []"),
        (r#"{ event = "on", expect.timers.dim = "1m" }"#, "found 2026-01-01T00:15:00.000Z"),
        (r#"{ event = "on", expect.timers.dim = true }"#, "no other timer, found On.1h"),
        (r#"{ complete = "fix" }"#, "unexpected rejection: task_not_found"),
        (r#"{ event = "fix", expect.tasks.fix = "running" }"#, "fix running, found [fix ready]"),
        (r#"{ event = "fix", expect.tasks = {} }"#, "no other task, found fix ready"),
        (r#"{ event = "fix" }, { start = "fix", expect.input.n = 1 }"#, "input.n = 1, found 0"),
        (r#"{ event = "fix" }, { complete = "fix" }"#, "task fix: output_invalid"),
        (r#"{ expect.incidents.fix = "error" }"#, "expected incident fix: error, found []"),
        (r#"{ event = "fix" }, { complete = "fix", expect.incidents.fix = "x" }"#, "fix: x, found"),
        (r#"{ event = "fix" }, { complete = "fix", expect.incidents = {} }"#, "no other incident"),
        (r#"{ expect.waiting.fix = "limit" }"#, "expected waiting work fix: limit, found []"),
        (r#"{ retry = "fix" }"#, "unexpected rejection: incident_not_found"),
        ("{ until = 2025-01-01 }", "cannot go back"),
        // A later timer of the same step leaves the state, and so ends this incident.
        (
            r#"{ id = "b", create = { n = 2 }, startIn = "On" }, { skip = "2h" }"#,
            "of lamp/b: timer dim",
        ),
        (r#"{ event = "spin" }, { skip = "99d" }"#, "timers fired"),
    ] {
        let expected = [&format!("err:{message}"), "err:lamp.test.toml:5:", "out:FAILED"];
        test(dir.path(), &scenario(steps)).check(1, &expected);
    }
}

#[test]
fn a_deferred_event_fails_a_scenario_unless_it_is_expected() {
    let dir = tempfile::tempdir().expect("a directory");
    write(
        dir.path(),
        "lamp.toml",
        LAMP.replace(r#"on.fix = "Fixing""#, "on.fix = 'defer'\non.hit = 'Fixing'"),
    );
    let run = |step| quorate(&["test", &write(dir.path(), "lamp.test.toml", scenario(step))]);
    run(r#"{ event = "fix" }"#).check(1, &["err:the event was deferred"]);
    run(r#"{ event = "fix", expect.deferred = true }"#).check(0, &[]);
}

#[test]
fn an_invalid_file_is_refused_with_the_position() {
    let dir = tempfile::tempdir().expect("a directory");
    for (steps, message) in [
        (r#"{ event = "on", state = "On" }"#, "unknown field `state`"),
        (r#"{ expect.stat = "On" }"#, "unknown field `stat`"),
        (r#"{ event = "on", skip = "1m" }"#, "only one of"),
        (r#"{ skip = "1month" }"#, "is not a duration"),
        (r#"{ fail = "fix", output = {} }"#, "`output` requires `complete`"),
        (r#"{ complete = "fix", code = "x" }"#, "require `fail`"),
        (r#"{ expect.tasks.fix = "done" }"#, "expected scheduled, ready"),
        (r#"{ discard = "fix", rerun = true }"#, "`rerun` requires `retry`"),
        ("{ append.log = [] }", "`append`: invalid type"),
        ("{ data = {} }", "requires `event` or `to`"),
        (r#"{ append = "log" }"#, "require each other"),
    ] {
        test(dir.path(), &scenario(steps)).check(2, &[&format!("err:{message}"), "err:toml:5:"]);
    }
    test(dir.path(), "").check(2, &["err:no scenarios"]);
    test(dir.path(), &format!("definition = 'no.toml'\n{}", scenario("")))
        .check(2, &["err:no.toml"]);
}
