//! The undo log, and the states that commit and compensate. See `docs/reference/compensation.md`.

use quorate_api::task::LeasedTask;
use quorate_machine::{Command, Import, Limits, Trigger};
use serde_json::{Value, json};

use super::{CHILD, Machines, creation};
use crate::support::propose;

const SAGA: &str = r#"
    on.cancel = "Undoing"
    tasks.charge = { output.id = { type = "string", optional = true }, key = "'ann'", priority = "7" }
    states.A.invoke = { task = "reserve", undo = "release", input = {}, onDone = "Charging" }
    states.Charging.invoke = { task = "charge", undo = "refund", forEach = 2, input.n = "item", onDone = "Held", onError = "Undoing" }
    states.Held.on.confirm = "Kept"
    states.Undoing = { compensate = true, onDone = "Failed", on.pause = "Paused" }
    states.Paused = {}
    states.Kept = { type = "final", commit = true }
    states.Failed = { type = "final", retain = "1h" }
"#;

impl Machines {
    /// Completes all tasks of `m` with this name that are ready, and returns them.
    fn complete_all(&mut self, task: &str) -> Vec<LeasedTask> {
        let tasks = self.poll(&format!("m/{task}"));
        tasks.iter().for_each(|task| self.complete(task));
        tasks
    }

    fn complete(&mut self, task: &LeasedTask) {
        self.report("m", task, json!({ "action": "complete", "output": { "id": "ch" } }));
    }

    /// The undo log of `m/p`, as pairs of a name and a number of entries.
    fn undo_log(&self) -> Value {
        self.get("m/p").undo_log.iter().map(|run| json!([run.name, run.entries])).collect()
    }

    fn force_skipping_undo(&mut self, state: &str) {
        let Command::Propose(mut proposal) = propose("m/p cancel") else { unreachable!() };
        proposal.trigger = Trigger::Force { state: state.into(), skip_undo: true };
        self.apply(&Command::Propose(proposal));
    }

    fn delete_skipping_undo(&mut self) -> String {
        let (machine, id) = ("m".into(), "p".into());
        self.apply(&Command::Delete { machine, id, force: true, skip_undo: true, etag: None })
    }
}

/// Has `m/p` of [`SAGA`] in `Charging`.
fn charging() -> Machines {
    let mut machines = Machines::start(&[("m", SAGA)]);
    machines.complete_all("reserve");
    machines
}

/// Has `m/p` of [`SAGA`] in `Held`, with three entries in its log.
fn held() -> Machines {
    let mut machines = charging();
    machines.complete_all("charge");
    machines
}

#[test]
fn runs_are_undone_newest_first_and_their_items_concurrently() {
    let mut machines = held();
    assert_eq!(machines.undo_log(), json!([["charge", 2], ["reserve", 1]]));
    machines.propose("m/p cancel");
    let refunds = machines.poll("m/refund");
    assert_eq!(refunds.len(), 2);
    machines.complete(&refunds[0]);
    machines.restart();
    assert_eq!(machines.undo_log(), json!([["charge", 1], ["reserve", 1]]));
    assert_eq!(machines.poll("m/release"), []);

    machines.complete(&refunds[1]);
    assert_eq!(machines.complete_all("release").len(), 1);
    assert_eq!(machines.state("m/p"), "Failed");
    assert_eq!(machines.undo_log(), json!([]));
    assert!(machines.events("m/p").ends_with("cancel (undone) (undone) (compensated)"));
}

#[test]
fn an_undo_task_receives_the_id_the_input_and_the_result_of_its_item() {
    let mut machines = charging();
    let charges = machines.poll("m/charge");
    machines.complete(&charges[0]);
    machines.fail("m", &charges[1], "declined");
    let refunds = machines.poll("m/refund");
    assert_eq!(
        json!(refunds[0].input),
        json!({ "id": charges[0].id, "input": { "n": 0 }, "outcome": "completed", "output": { "id": "ch" } })
    );
    let error = json!({ "code": "declined", "message": "no" });
    assert_eq!(
        json!(refunds[1].input),
        json!({ "id": charges[1].id, "input": { "n": 1 }, "outcome": "failed", "error": error })
    );
    let refund = json!(machines.driver.registry.task("m", refunds[0].id).unwrap());
    assert_eq!([&refund["key"], &refund["priority"]], [&json!("ann"), &json!(7)]);
}

#[test]
fn a_task_that_no_worker_has_leased_is_not_undone() {
    let mut machines = charging();
    machines.propose("m/p cancel");
    assert_eq!(machines.poll("m/refund"), []);
    assert_eq!(machines.complete_all("release").len(), 1);
    assert_eq!(machines.state("m/p"), "Failed");
}

#[test]
fn nothing_is_undone_until_all_cancelled_work_has_ended() {
    let mut machines = charging();
    let charges = machines.poll("m/charge");
    machines.fail("m", &charges[0], "declined");
    assert_eq!(machines.state("m/p"), "Undoing");
    assert_eq!(machines.poll("m/refund"), []);
    machines.wait(30_000);
    assert_eq!(machines.poll("m/refund")[1].input["outcome"], "unknown");
}

#[test]
fn entering_the_state_again_undoes_nothing_twice() {
    let mut machines = held();
    machines.propose("m/p cancel");
    let refunds = machines.poll("m/refund");
    machines.complete(&refunds[0]);
    machines.propose("m/p pause");
    machines.propose("m/p cancel");
    assert_eq!(machines.poll("m/refund"), []);
    machines.complete(&refunds[1]);
    assert_eq!(machines.complete_all("release").len(), 1);
    assert_eq!(machines.poll("m/refund"), []);
}

#[test]
fn older_runs_are_undone_only_in_a_compensate_state() {
    let mut machines = held();
    machines.propose("m/p cancel");
    machines.propose("m/p pause");
    assert_eq!(machines.complete_all("refund").len(), 2);
    assert_eq!(machines.poll("m/release"), []);
    assert_eq!(machines.undo_log(), json!([["reserve", 1]]));
}

#[test]
fn a_failed_undo_is_an_incident_that_blocks_older_runs_and_cannot_be_discarded() {
    let mut machines = held();
    machines.propose("m/p cancel");
    let refunds = machines.poll("m/refund");
    machines.complete(&refunds[0]);
    machines.fail("m", &refunds[1], "offline");
    assert_eq!(machines.incidents("m"), "p task refund: offline");
    assert_eq!(machines.discard("m"), "0 repaired, conflict");
    assert_eq!(machines.poll("m/release"), []);

    assert_eq!(machines.retry("m"), "1 repaired");
    let again = machines.poll("m/refund").remove(0);
    assert_eq!(again.id, refunds[1].id);
    machines.fail("m", &again, "offline");
    assert_eq!(machines.resolve("m", &json!({})), "1 repaired");
    assert_eq!(machines.poll("m/release").len(), 1);
}

#[test]
fn a_compensation_with_names_leaves_the_other_entries() {
    let chart = r#"
        states.A.invoke = { task = "reserve", undo = "release", onDone = "Charging" }
        states.Charging.invoke = { task = "charge", undo = "refund", onError = "NextCard" }
        states.NextCard = { compensate = ["charge"], onDone = "Charging" }
    "#;
    let mut machines = Machines::start(&[("m", chart)]);
    machines.complete_all("reserve");
    for _ in 0..2 {
        let charge = machines.poll("m/charge").remove(0);
        machines.fail("m", &charge, "declined");
        let refunds = machines.complete_all("refund");
        assert_eq!(json!([refunds.len(), refunds[0].input["id"]]), json!([1, charge.id]));
    }
    assert_eq!(machines.undo_log(), json!([["charge", 0], ["reserve", 1]]));
}

/// Pays one page in each round.
const PAYROLL: &str = r#"
    context.page = { type = "int", default = 0 }
    states.A.invoke = { task = "pay", undo = "reclaim", accumulate = true, onDone = "Paid" }
    states.Paid.on = { next = { target = "A", assign.page = "ctx.page + 1" }, keep = "Keeping", cancel = "Undoing" }
    states.Keeping = { commit = true, always = "Paid" }
    states.Undoing = { compensate = true, onDone = "Failed" }
    states.Failed.type = "final"
"#;

fn pay_more_pages(machines: &mut Machines, pages: usize) {
    for _ in 0..pages {
        machines.propose("m/p next");
        machines.complete_all("pay");
    }
}

#[test]
fn a_loop_with_accumulate_is_undone_back_to_its_last_commit() {
    let limits = Limits { background_budget: 1, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("m", PAYROLL)], limits);
    machines.create("m/p", json!({}));
    machines.complete_all("pay");
    pay_more_pages(&mut machines, 3);
    machines.propose("m/p keep");
    assert_eq!(machines.undo_log(), json!([]));
    pay_more_pages(&mut machines, 2);
    machines.propose("m/p cancel");
    for page in [5, 4] {
        assert_eq!(machines.complete_all("reclaim")[0].input["input"]["page"], page);
    }
    assert_eq!(machines.state("m/p"), "Failed");
}

#[test]
fn a_large_run_is_undone_in_bounded_steps() {
    let chart = r#"
        states.A.invoke = { task = "pay", undo = "reclaim", forEach = 20, input.n = "item", onDone = "Undoing" }
        states.Undoing = { compensate = true, onDone = "Failed" }
        states.Failed.type = "final"
    "#;
    let limits = Limits { max_items_per_step: 3, ..Limits::default() };
    let mut machines = Machines::with_limits(&[("m", chart)], limits);
    machines.create("m/p", json!({}));
    machines.complete_all("pay");
    let reclaims = machines.complete_all("reclaim");
    assert!(reclaims.iter().map(|it| it.input["input"]["n"].as_u64().unwrap()).eq(0..20));
    assert_eq!(machines.state("m/p"), "Failed");
}

#[test]
fn a_child_that_has_accepted_its_cancel_event_is_undone_as_cancelled() {
    let parent = r#"
        states.A.invoke = { machine = "child", undo = "recall", forEach = 2, input.n = "item" }
        states.A.on.stop = "Undoing"
        states.Undoing = { compensate = true, onDone = "Failed" }
        states.Failed.type = "final"
    "#;
    let mut machines = Machines::start(&[("child", CHILD), ("m", parent)]);
    machines.propose("child/p.1.0 finish");
    machines.propose("m/p stop");
    assert_eq!(machines.poll("m/recall"), []);
    machines.propose("child/p.1.1 undone");
    let recalls = machines.poll("m/recall");
    let seen = |it: &LeasedTask| json!([it.input["id"], it.input["input"], it.input["outcome"]]);
    assert_eq!(seen(&recalls[0]), json!(["p.1.0", { "n": 0 }, "completed"]));
    assert_eq!(seen(&recalls[1]), json!(["p.1.1", { "n": 1 }, "cancelled"]));
}

/// No caller has proposed `(compensated)`, although it can follow a proposal in the same entry.
#[test]
fn the_end_of_a_compensation_has_no_actor() {
    let chart =
        "states.A.on.stop = 'B'\nstates.B = { compensate = true, onDone = 'C' }\nstates.C = {}";
    let mut machines = Machines::new(&[("m", chart)]);
    machines.driver.actor = Some("ann".into());
    machines.create("m/p", json!({}));
    machines.propose("m/p stop");
    let actors: Vec<_> = machines.history("m/p").into_iter().map(|it| it.actor).collect();
    assert_eq!(json!(actors), json!(["ann", "ann", null]));
}

#[test]
fn forcing_applies_the_proof_from_the_new_state() {
    let mut machines = held();
    assert!(machines.propose("m/p !Failed").contains("neither kept nor undone"));
    assert!(machines.propose("m/p !Charging").contains(r#""charge" could be repeated"#));
    machines.propose("m/p !Undoing");
    assert!(machines.propose("m/p !Kept").starts_with("conflict"));
    assert_eq!(machines.poll("m/refund").len(), 2);
}

#[test]
fn forcing_into_a_commit_state_commits() {
    let mut machines = held();
    machines.propose("m/p !Kept");
    assert_eq!((machines.state("m/p"), machines.undo_log()), ("Kept".into(), json!([])));
}

#[test]
fn an_instance_that_was_forced_past_its_log_keeps_it_and_outlasts_retain() {
    let mut machines = held();
    machines.force_skipping_undo("Failed");
    machines.wait(7_200_000);
    assert_eq!(machines.undo_log(), json!([["charge", 2], ["reserve", 1]]));

    machines.propose("m/p !Undoing");
    assert_eq!(machines.poll("m/refund").len(), 2);
}

#[test]
fn a_logged_run_without_entries_does_not_postpone_retain() {
    let mut machines = Machines::start(&[("m", SAGA)]);
    machines.force_skipping_undo("Failed");
    machines.wait(3_600_000);
    assert_eq!(machines.find("m/p"), None);
}

#[test]
fn deleting_needs_skip_undo_from_the_first_lease_on() {
    let mut machines = Machines::new(&[("m", SAGA)]);
    machines.apply(&creation("m/p"));
    assert!(machines.delete("m/p").starts_with("deleted"));
    machines.apply(&creation("m/p"));
    machines.poll("m/reserve");
    assert!(machines.delete("m/p").contains("undo log has entries"));
    assert!(machines.delete_skipping_undo().starts_with("deleted"));
}

#[test]
fn deleting_cancels_the_undo_tasks_and_frees_the_log() {
    let empty = Machines::new(&[("m", SAGA)]).used_bytes();
    let mut machines = held();
    machines.propose("m/p cancel");
    machines.delete_skipping_undo();
    assert_eq!(machines.poll("m/refund"), []);
    assert_eq!(machines.used_bytes(), empty);
}

#[test]
fn an_import_after_a_step_with_undo_needs_skip_undo() {
    let mut machines = Machines::new(&[("m", SAGA)]);
    let mut import = |id: &str, state, skip_undo| {
        let import = Import { skip_undo, ..Import::in_state(state) };
        machines.apply(&Command::creation("m".into(), id.into(), None, Some(import)))
    };
    assert!(import("1", "Held", false).contains("comes after \"charge\""));
    assert!(import("2", "Held", true).starts_with("created"));
    assert!(import("3", "A", false).starts_with("created"));
    assert!(import("4", "Kept", false).starts_with("created"));
}
