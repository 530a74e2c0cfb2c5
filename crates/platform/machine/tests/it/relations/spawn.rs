//! Work that belongs to an instance. See "Spawned work" in `docs/reference/invocations.md`.

use quorate_api::task::LeasedTask;
use quorate_machine::{Command, EventFilter, Limits, MigrateCommand};
use serde_json::json;

use super::{CHILD, Machines};
use crate::support::{propose, summary};

const UPLOADS: &str = r#"
    context.clean = { type = "list", items = "string", default = [] }
    context.infected = { type = "list", items = "string", default = [] }
    events.upload.payload.file.type = "string"
    on.finish = "Done"
    states.B = {}
    states.Done = { type = "final", retain = "1m" }

    [states.A]
    on.next = "B"

    [states.A.on.upload.spawn]
    task = "scan"
    input.file = "event.file"
    onDone.assign.clean = "ctx.clean + [event.input.file]"
    onError = { guard = "event.error.code == 'virus'", assign.infected = "ctx.infected + [event.input.file]" }
"#;

/// Has `m/p` of [`UPLOADS`], and returns the leased scans of its files `a` and `b`.
fn scanning() -> (Machines, Vec<LeasedTask>) {
    let mut machines = Machines::start(&[("m", UPLOADS)]);
    machines.propose(r#"m/p upload data={"file":"a"}"#);
    machines.propose(r#"m/p upload data={"file":"b"}"#);
    let scans = machines.poll("m/scan");
    (machines, scans)
}

fn complete(machines: &mut Machines, task: &LeasedTask) -> &'static str {
    machines.report("m", task, json!({ "action": "complete" }))
}

/// Proposes `upload` to `m/p` without the audit, which reads all records.
fn upload_many(machines: &mut Machines, count: usize) {
    let upload = propose(r#"m/p upload data={"file":"f"}"#);
    (0..count).for_each(|_| drop(machines.driver.apply(&upload)));
}

#[test]
fn each_outcome_is_handled_with_its_own_input_after_the_state_was_left() {
    let (mut machines, scans) = scanning();
    machines.propose("m/p next");
    machines.restart();
    assert_eq!(machines.get("m/p").spawned_count, Some(2));

    complete(&mut machines, &scans[1]);
    machines.fail("m", &scans[0], "virus");
    let instance = machines.get("m/p");
    assert_eq!(json!(instance.context), json!({ "clean": ["b"], "infected": ["a"] }));
    assert_eq!((&*instance.state, instance.spawned_count), ("B", None));
}

#[test]
fn after_the_end_the_outcome_is_only_recorded() {
    let (mut machines, scans) = scanning();
    machines.propose("m/p finish");
    complete(&mut machines, &scans[0]);
    assert_eq!(machines.field("m/p", "clean"), json!([]));
    assert_eq!(machines.events("m/p"), "upload upload finish (done scan)");

    let filter = EventFilter { state: Some("Done".into()), ..EventFilter::default() };
    let ends = machines.driver.registry.feed_tail(&filter, 10, |_| true).unwrap();
    assert_eq!(ends.len(), 1, "a watch for the final state reports the instance once");
}

#[test]
fn after_the_end_a_failure_is_an_incident_even_if_on_error_would_match() {
    let (mut machines, scans) = scanning();
    machines.propose("m/p finish");
    machines.fail("m", &scans[0], "virus");
    assert_eq!(machines.incidents("m"), "p task scan: virus");
}

#[test]
fn retain_waits_for_spawned_work() {
    let (mut machines, scans) = scanning();
    complete(&mut machines, &scans[0]);
    machines.fail("m", &scans[1], "unreadable");
    machines.propose("m/p finish");
    machines.wait(60_000);
    assert_eq!(machines.wait(3_600_000), 0, "waiting takes log entries");
    assert_eq!(machines.incidents("m"), "p task scan: unreadable");

    assert_eq!(machines.discard("m"), "1 repaired");
    assert!(machines.find("m/p").is_none());
}

/// Found by swarm seed 1097.
#[test]
fn retain_continues_after_spawned_work_although_a_restore_has_set_the_time_back() {
    let (mut machines, scans) = scanning();
    scans.iter().for_each(|scan| machines.fail("m", scan, "unreadable"));
    machines.propose("m/p finish");
    machines.wait(60_000);
    machines.driver.clock_offset_ms = 1_000;
    machines.discard("m");
    assert!(machines.find("m/p").is_none());
}

#[test]
fn a_deletion_must_be_forced_while_spawned_work_is_open() {
    let (mut machines, _) = scanning();
    machines.propose("m/p finish");
    let reply = summary(&machines.driver.delete("m", "p", false));
    assert!(reply.contains("its spawned work has not ended"), "{reply}");
}

#[test]
fn an_outcome_that_no_guard_matches_is_only_recorded() {
    let chart = r#"
        states.A.entry.spawn = { task = "t", onDone = { guard = "stateIn('A')", target = "C" } }
        states.A.on.next = "B"
        states.B = {}
        states.C = {}
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    machines.propose("m/p next");
    let tasks = machines.poll("m/t");
    complete(&mut machines, &tasks[0]);
    assert_eq!((&*machines.state("m/p"), &*machines.events("m/p")), ("B", "next (done t)"));
}

#[test]
fn inputs_beyond_the_budget_of_a_transition_are_evaluated_in_later_entries() {
    let spawn = "{ task = 't', input.sum = 'ctx.list.all(x, ctx.list.all(y, x + y == 0))' }";
    let chart = format!(
        "context.list = {{ type = 'list', items = 'int', default = {:?} }}
        context.n = {{ type = 'int', default = 0 }}
        states.A.always = {{ guard = 'ctx.n < 5', assign.n = 'ctx.n + 1', spawn = [{}] }}",
        [0; 30],
        [spawn; 16].join(", ")
    );
    let mut machines = Machines::start(&[("m", &chart)]);
    let started = machines.history("m/p")[0].spawned.iter().filter(|it| it.id.is_some()).count();
    assert!(started < 40, "{started} tasks in one entry");
    assert_eq!(machines.poll("m/t").len(), 80);
}

#[test]
fn a_message_waits_for_the_child_that_its_transition_spawns() {
    let chart = r#"
        [states.A.on.go]
        spawn = { machine = "child", id = "'c'", abandon = true }
        send = { machine = "child", id = "'c'", event = "finish" }
    "#;
    let mut machines = Machines::start(&[("child", CHILD), ("m", chart)]);
    machines.driver.set_quota(1);
    machines.propose("m/p go");
    machines.driver.set_quota(1 << 30);
    machines.retry_waiting();
    assert_eq!(machines.state("child/c"), "Done");
}

#[test]
fn a_migration_that_loses_only_on_done_is_refused() {
    let (mut machines, _) = scanning();
    machines.define("m", 2, &UPLOADS.replace("onDone.assign", "# onDone.assign"));
    assert!(machines.migrate("m").contains("has no handlers"));
}

#[test]
fn a_final_state_can_spawn() {
    let chart = r#"
        states.A.on.pay = "Paid"
        states.Paid = { type = "final", entry.spawn = { task = "receipt", input.order = "id" } }
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    machines.propose("m/p pay");
    assert_eq!(json!(machines.poll("m/receipt")[0].input), json!({ "order": "p" }));
}

#[test]
fn the_input_reads_the_context_at_its_own_action() {
    let chart = r#"
        context.n = { type = "int", default = 0 }
        states.A.on.go = { target = "B", assign.n = "1", spawn = { machine = "child", id = "'c'", input.n = "ctx.n" } }
        states.B.entry.n = "2"
    "#;
    let mut machines = Machines::start(&[("child", CHILD), ("m", chart)]);
    machines.propose("m/p go");
    assert_eq!(machines.field("child/c", "n"), 1);
}

#[test]
fn a_spawned_child_reports_its_output() {
    let chart = r#"
        states.Done.type = "final"
        [states.A.entry.spawn]
        machine = "child"
        id = "'c'"
        input.n = "3"
        output.square.type = "int"
        onDone = { guard = "event.output.square == 9", target = "Done" }
    "#;
    let mut machines = Machines::start(&[("child", CHILD), ("m", chart)]);
    machines.propose("child/c finish");
    assert_eq!(machines.state("m/p"), "Done");
}

/// Found by the swarm seeds 102205 and 204149.
#[test]
fn an_instance_shows_the_incidents_of_a_spawned_child_that_has_ended() {
    let parent = "states.A.entry.spawn = { machine = 'worker' }";
    let worker =
        "states.A = { entry.spawn = { task = 't' }, always = 'B' }\nstates.B.type = 'final'";
    let mut machines = Machines::new(&[("worker", worker), ("m", parent)]);
    machines.create("m/p", json!({}));
    let tasks = machines.poll("worker/t");
    machines.fail("worker", &tasks[0], "broken");
    assert_eq!(machines.get("m/p").incidents.len(), 1);
}

/// Found by the swarm seed 3200187.
#[test]
fn an_input_that_fails_is_reported_as_such_at_the_greatest_depth() {
    let chart = r#"
        context.depth = { type = "int", default = 0 }
        [states.A.entry.spawn]
        machine = "m"
        input.depth = "(ctx.depth + 1) * (16 - ctx.depth) / (16 - ctx.depth)"
        onError.assign.depth = "event.input.depth"
    "#;
    let machines = Machines::start(&[("m", chart)]);
    assert_eq!(machines.count("m"), 17);
    assert!(machines.incidents("m").contains("input_invalid"), "{}", machines.incidents("m"));
}

#[test]
fn deleting_the_instance_cancels_its_spawned_children() {
    let chart = r#"states.A.entry.spawn = { machine = "child", id = "'c'" }"#;
    let mut machines = Machines::start(&[("child", CHILD), ("m", chart)]);
    machines.delete("m/p");
    assert_eq!(machines.state("child/c"), "Undoing");
}

#[test]
fn no_task_of_a_deleted_instance_starts_while_the_others_are_being_cancelled() {
    let limits = Limits { background_budget: 2_000, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("m", UPLOADS)], limits);
    let empty_bytes = machines.used_bytes();
    machines.create("m/p", json!({}));
    upload_many(&mut machines, 500);
    machines.driver.purge("m", "p");
    assert_eq!(machines.poll("m/scan"), []);
    assert_eq!(machines.used_bytes(), empty_bytes);
}

#[test]
fn a_new_instance_with_the_same_id_does_not_receive_an_earlier_outcome() {
    let (mut machines, scans) = scanning();
    machines.delete("m/p");
    machines.create("m/p", json!({}));
    complete(&mut machines, &scans[0]);
    assert_eq!(machines.get("m/p").revision, 1);
}

#[test]
#[ignore = "needs a long run"]
fn an_event_costs_the_same_with_ten_thousand_open_tasks() {
    let mut machines = Machines::start(&[("m", UPLOADS)]);
    // The minimum leaves out the entries that also take a checkpoint.
    let allocated_bytes = |machines: &mut Machines| {
        let measure = |_| allocation_counter::measure(|| upload_many(machines, 1)).bytes_total;
        (0..10).map(measure).min().unwrap()
    };
    let first = allocated_bytes(&mut machines);
    upload_many(&mut machines, 10_000);
    let later = allocated_bytes(&mut machines);
    assert!(later < 2 * first, "{later} bytes instead of {first}");

    let instance = machines.get("m/p");
    assert_eq!((instance.spawned_count, instance.invocations.len()), (Some(10_020), 100));
}

#[test]
fn the_new_version_handles_the_outcome() {
    let (mut machines, scans) = scanning();
    machines.upgrade("m", &UPLOADS.replace("[event.input.file]", "['new ' + event.input.file]"));
    complete(&mut machines, &scans[0]);
    assert_eq!(machines.field("m/p", "clean"), json!(["new a"]));
}

#[test]
fn a_migration_that_loses_the_handlers_must_be_forced() {
    let (mut machines, scans) = scanning();
    let (without_spawn, _) = UPLOADS.split_once("[states.A.on.upload.spawn]").unwrap();
    machines.define("m", 2, &format!("{without_spawn}on.upload = 'B'"));
    assert!(machines.migrate("m").contains("has no handlers"));

    machines.apply(&Command::Migrate(MigrateCommand { force: true, ..MigrateCommand::new("m") }));
    complete(&mut machines, &scans[0]);
    assert_eq!(machines.events("m/p"), "upload upload (done scan)");
}

#[test]
fn work_without_handlers_survives_a_version_that_lacks_it() {
    let mut machines = Machines::start(&[("m", "states.A.entry.spawn = { task = 'mail' }")]);
    machines.upgrade("m", "states.A = {}");
    let mail = machines.poll("m/mail");
    complete(&mut machines, &mail[0]);
    assert_eq!(machines.events("m/p"), "(done mail)");
}

#[test]
fn the_history_has_what_was_spawned_and_the_input_of_a_finished_task() {
    let (mut machines, scans) = scanning();
    complete(&mut machines, &scans[0]);
    let history = json!(machines.history("m/p"));
    assert_eq!(
        history[1]["spawned"],
        json!([{ "invocation": 1, "name": "scan", "task": "scan", "id": scans[0].id }])
    );
    assert_eq!(history[3]["tasks"][0]["input"], json!({ "file": "a" }));
}

#[test]
fn the_history_has_only_the_size_of_a_large_input() {
    let mut machines = Machines::start(&[("m", UPLOADS)]);
    machines.propose(&format!(r#"m/p upload data={{"file":"{}"}}"#, "x".repeat(5_000)));
    let scans = machines.poll("m/scan");
    complete(&mut machines, &scans[0]);
    let task = &machines.history("m/p")[2].tasks[0];
    assert_eq!((&task.input, task.omitted_bytes), (&None, Some(5_011)));
}
